"""The player of a simulation: play, step and go back in time, and decide about each message under way.

Law: looking at the past changes nothing. An action in the past first rewinds the simulation, and its line of
Python says so. The player moves time only while no cell does.
"""

from __future__ import annotations

import bisect
import itertools
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias

from agentflow.check import Verdict
from agentflow.core.record import Record
from agentflow.errors import AgentflowError, InvalidConfig, Refused
from agentflow.ids import CLIENT
from agentflow.notebook.live.cluster import CUTS, ClusterScene, master_row, verdict_rows
from agentflow.notebook.live.diagram import WIDTHS, Diagram, usual_secs
from agentflow.notebook.live.play_head import PlayHead
from agentflow.notebook.live.scene import Action, Reading, number, short
from agentflow.notebook.live.tail import BROAD, Tail
from agentflow.notebook.pictures.marks import TONES
from agentflow.observe.status import MasterStatus
from agentflow.observe.status.message_labels import name_of, saying
from agentflow.observe.status.milestones import WORDS, sentence
from agentflow.observe.status.narration import cuts_told
from agentflow.observe.status.record_labels import fields_of, in_few_words
from agentflow.observe.status.spacetime import Cut, Incident, SpaceTime
from agentflow.simulation.story import Step, still_true
from agentflow.transport.network import NO_NEIGHBOUR

PENDING: Final = 60
OWN_NODES: Final = 24
CLIENTS: Final = 4

PATIENCE_SECS: Final = 0.05
"""How long the player waits for a cell that moves the simulation before it says so."""


class PlayerScene(ClusterScene):
    """What the player of a simulation shows."""

    module: ClassVar[str] = "player.js"
    label: ClassVar[str] = "simulation"
    variable: ClassVar[str] = "sim"
    share: ClassVar[float] = 0.35

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self.head = PlayHead()
        self.diagram = Diagram()
        self._promises = Promises()
        self._then: tuple[tuple[Any, int], Any, Tail] | None = None
        self._last: dict[str, Any] = {}
        if subject.story:
            self.head.cursor = subject.story[0].time

    def fixed(self, reading: Reading) -> dict[str, Any] | None:
        """Return the diagram, if it has changed."""
        sim = self.subject
        if not sim.turn.acquire(timeout=PATIENCE_SECS):
            return None
        try:
            return self.draw(sim)
        finally:
            sim.turn.release()

    def draw(self, sim: Any) -> dict[str, Any] | None:
        """Return the diagram around the cursor, if it has changed."""
        self._promises.look(sim)
        grows = self.head.playing and self.point() is None
        return self.diagram.draw(sim, self.instant(sim), self._promises.broken, grows=grows)

    def resend_fixed(self) -> None:
        """Make the next call of `fixed` return the diagram."""
        self.diagram.resend()

    def snapshot(self, reading: Reading) -> dict[str, Any]:
        """Return one instant of the simulation, or the last known one while a cell moves it."""
        sim = self.subject
        if not sim.turn.acquire(timeout=PATIENCE_SECS):
            return {**self._last, "busy": True}
        try:
            self.play_on(sim)
            self._last = self._look(sim, reading, self.steps(sim))
        finally:
            sim.turn.release()
        return self._last

    def play_on(self, sim: Any) -> None:
        """Let time pass while it plays."""
        happened, stops = self.diagram.happenings, [step.time for step in self.steps(sim)]
        self.head.go_on(sim, happened.instants, usual_secs(sim), stops, beats=happened.beats)

    # --- where people look --------------------------------------------------------------------------------

    def point(self) -> tuple[str, Any] | None:
        """Return the place of the cursor, in Python and as a value; None at the end."""
        cursor = self.head.cursor
        return None if cursor is None else (repr(cursor), cursor)

    def come_back(self) -> None:
        """Look at the end again."""
        self.head.cursor = None

    def instant(self, sim: Any) -> float:
        """When it is at the cursor."""
        return self.head.at(sim)

    def shown(self, sim: Any, tail: Tail) -> tuple[Any, Tail]:
        """Return the simulation as it was at the cursor, and what was news then."""
        at = self.head.at(sim)
        return self._past(sim, at) if at < sim.now else (sim, tail)

    def steps(self, sim: Any) -> list[Step]:
        """The steps of its story, if it has one."""
        return still_true(sim.story, sim.trace.since(0)) if sim.story else []

    def _look(self, sim: Any, reading: Reading, steps: Sequence[Step]) -> dict[str, Any]:
        reading.tail.look(sim.trace)
        self._promises.look(sim)
        at = self.instant(sim)
        shown, tail = self.shown(sim, reading.tail)
        data = super().snapshot(Reading(shown, tail))
        return data | {
            "title": "simulation",
            "alerts": [self.head.halted] * bool(self.head.halted) + data["alerts"],
            "seed": sim.seed,
            "now": round(at, 6),
            "end": round(sim.now, 6),
            "share": round(self.diagram.happenings.share_at(at, sim.now), 4),
            "marks": self.marks(sim),
            "past": self.head.cursor is not None,
            "playing": self.head.playing,
            "pace": self.head.pace,
            "busy": False,
            "zoom": self.diagram.window.zoom,
            "beats": self.diagram.happenings.beats,
            "pending": pending_rows(shown),
            "under_way": len(shown._deployment.host.driver.pending()),
            "flights": [],
            "verdicts": self._promises.verdicts,
            "event": event_before(shown.trace.since(0), at),
            "story": step_at(steps, at),
            "peers": peers_of(shown, data["leader"]),
            "clients": clients_of(shown),
            **({"own": [], "more_own": 0} if shown.masters else self._own(shown, tail, at)),
        }

    def marks(self, sim: Any) -> list[list[Any]]:
        """Return the marks of the slider as [share, tone, words, where a click goes]."""
        happened = self.diagram.happenings
        happened.look(sim.trace)
        violations = [
            Incident("", each.first_bad.time, "violation", f"violated: {each.promise}")
            for each in self._promises.broken
        ]
        return [
            [round(happened.share_at(at, sim.now), 4), tone, f"{said} at {at:.6g} s", at]
            for at, tone, said in slider_marks([*happened.faults.marks, *violations], happened.faults.cuts)
        ]

    def _cuts(self, cuts: Sequence[tuple[str, str]], rewired_at: float, now: float) -> list[list[Any]]:
        """Tell how long the network has been cut like this; a look at the past remembers nothing of other looks."""
        return [[*pair, round(now - rewired_at, 6)] for pair in cuts[:CUTS]]

    def _own(self, shown: Any, tail: Tail, at: float) -> dict[str, Any]:
        """Return nodes of the user's own, in the form of masters, and the cuts between them."""
        host = shown._deployment.host
        nodes, blocked = host.nodes[:OWN_NODES], host.network.blocked
        whole = ("", NO_NEIGHBOUR)
        cuts = [
            (a, b)
            for a, b in itertools.combinations(nodes, 2)
            if blocked(a, b) not in whole or blocked(b, a) not in whole
        ]
        rows = [master_row(MasterStatus(node, state_of(shown, node), "")) for node in nodes]
        return {
            "own": rows,
            "more_own": len(host.nodes) - len(nodes),
            "cuts": self._cuts(cuts, tail.rewired_at, at),
        }

    def _past(self, sim: Any, at: Any) -> tuple[Any, Tail]:
        """Return a copy of the simulation as it was at an instant, or just before a record."""
        key = (at, sim.trace.next)
        if self._then is None or self._then[0] != key:
            then = sim.as_of(at)
            tail = Tail()
            tail.look(then.trace)
            self._then = (key, then, tail)
        return self._then[1], self._then[2]

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the action behind a button: of the player, of one message, or of the cluster."""
        make = ACTIONS.get(name)
        if make is not None:
            return make(self, given)
        check_of_cluster(name)
        action = super().action(name, given)
        return act(self, action.line.removeprefix(f"{self.known_as}."), action.call)


def state_of(shown: Any, node: str) -> str:
    """Return what a node is; before time moves, the user's own have not begun."""
    return "starting" if node in shown._world.unstarted else str(shown._deployment.host.state(node))


# --- rows -------------------------------------------------------------------------------------------------


def pending_rows(shown: Any, *, in_words: bool = False) -> list[list[Any]]:
    """List the messages under way, the next to arrive first; by type, or in the words of a diagram."""
    return [
        [
            sent.message,
            sent.source,
            sent.destination,
            short((in_words and saying(sent).label) or name_of(sent)),
            BROAD.get(sent.type, "work"),
            int(getattr(sent.payload, "term", 0) or 0),
            round(sent.time, 6),
            None if math.isinf(arrives) else round(arrives, 6),
        ]
        for arrives, sent in shown._deployment.host.driver.pending()[:PENDING]
    ]


def event_before(records: Sequence[Record], at: float) -> dict[str, Any] | None:
    """Return the last event up to an instant."""
    place = bisect.bisect_right(records, at + 1e-9, key=lambda record: record.time)
    if not place:
        return None
    record = records[place - 1]
    cause = record.cause - records[0].seq
    return {
        "seq": record.seq,
        "time": round(record.time, 6),
        "said": short(in_few_words(record)),
        "fields": fields_of(record),
        "cause": short(in_few_words(records[cause])) if cause >= 0 else "",
    }


def step_at(steps: Sequence[Step], at: float) -> dict[str, Any] | None:
    """Return the step of a story that an instant has reached."""
    reached = [step for step in steps if step.time <= at + 1e-9]
    if not reached:
        return None
    step = reached[-1]
    return {
        "step": len(reached),
        "steps": len(steps),
        "happened": step.happened,
        "matters": step.matters,
        "coming": step.coming,
    }


def peers_of(shown: Any, leader: str | None) -> dict[str, list[int]]:
    """Return what the leader knows of each log: up to where it matches, and what it sends next."""
    status = shown.masters[leader].status() if leader else None
    if status is None:
        return {}
    return {peer: [known.match, known.next] for peer, known in status.peers.items() if peer != leader}


def clients_of(shown: Any) -> list[str]:
    """Return the clients that people gave names."""
    return [node for node in shown._deployment.client_ids if node != CLIENT][:CLIENTS]


# --- checking properties ------------------------------------------------------------------------------------

CHECK_SHARE: Final = 0.1
"""The share of a core that the judges may take while time moves."""


class Promises:
    """The last verdicts, as [promise, outcome, explanation, when the first bad thing happened]."""

    def __init__(self) -> None:
        self.verdicts: list[list[Any]] = []
        self.broken: list[Verdict] = []
        """The violated promises whose first bad event is a record of the trace."""
        self._judged = (-1, -1)
        self._due = 0.0

    def look(self, sim: Any) -> None:
        """Ask the judges if something has happened and their share allows it."""
        now, key = time.monotonic(), (id(sim.trace), sim.trace.next)
        if key[0] != self._judged[0]:
            self.broken, self._due = [], 0.0  # after a rewind, the old verdicts are about other records
        if key == self._judged or now < self._due:
            return
        began = time.perf_counter()
        try:
            single = sim.check().promises()
            self.broken = [part for part in single if part.is_violated and isinstance(part.first_bad, Record)]
            self.verdicts = verdict_rows(single)
        except AgentflowError as error:
            self.broken = []
            self.verdicts = [["judges", "unknown", str(error)[:300], None]]
        self._judged = key
        self._due = now + (time.perf_counter() - began) / CHECK_SHARE


# --- marks on the slider ------------------------------------------------------------------------------------

MAX_SLIDER_MARKS: Final = 40
"""Marks on one slider: all violations, then the latest faults."""

_WORST_FIRST: Final = ("violation", "bad", "warn", "good")


class SliderMark(NamedTuple):
    """What happened at one place of the slider; `tone` is `violation`, `bad`, `warn` or `good`."""

    at: float
    tone: str
    said: str


def slider_marks(incidents: Iterable[Incident], cuts: Iterable[Cut]) -> list[SliderMark]:
    """Return one mark for each instant with a fault, a repair or a violation, in order.

    Examples
    --------
    >>> slider_marks([Incident("a", 2.0, "crash", "killed"), Incident("b", 2.0, "pause", "paused")], [])
    [SliderMark(at=2.0, tone='bad', said='a was killed; b was paused')]
    """
    story = SpaceTime("", 0.0, 0.0, cuts=tuple(cuts))
    begins = {cut.start for cut in story.cuts}
    single = [SliderMark(at, "bad" if at in begins else "good", said) for at, said in cuts_told(story)]
    for each in incidents:
        if each.kind == "violation":
            single.append(SliderMark(each.time, "violation", each.said))
        elif each.kind in WORDS:
            single.append(SliderMark(each.time, TONES[each.kind], sentence(each.node, each.said)))
    joined: dict[float, SliderMark] = {}
    for mark in single:
        other = joined.setdefault(mark.at, mark)
        if other is not mark:
            tone = min(other.tone, mark.tone, key=_WORST_FIRST.index)
            joined[mark.at] = SliderMark(mark.at, tone, short(f"{other.said}; {mark.said}"))
    return sorted(
        sorted(joined.values(), key=lambda mark: (mark.tone == "violation", mark.at))[-MAX_SLIDER_MARKS:]
    )


# --- actions ------------------------------------------------------------------------------------------------

PACES: Final = (1e-4, 100.0)
ZOOMS: Final = (1 / 64, 64.0)
ELECTION_SECS: Final = 120.0
"""Virtual seconds within which there is a leader, if there can be one."""

FARTHEST_SECS: Final = 600.0
SNAP_SECS: Final = 1e-5
"""By so much an instant may be later than what is shown, so that its line of Python is short."""

WRITER: Final = "client"
KEY: Final = "x"

Make: TypeAlias = "Callable[[PlayerScene, Mapping[str, Any]], Action]"


def act(scene: PlayerScene, line: str, call: Callable[[], Any]) -> Action:
    """Do something at the cursor; if that is in the past, rewind the simulation first."""
    sim, variable = scene.subject, scene.known_as
    point = scene.point()

    def do() -> Any:
        with sim.turn:
            if point is not None:
                sim.rewind(to=point[1])
                scene.come_back()
            result = call()
        return result if isinstance(result, Mapping) else None

    return Action(f"{variable}.{line}" if point is None else f"{variable}.rewind(to={point[0]}).{line}", do)


def check_of_cluster(name: str) -> None:
    """Refuse what only a live cluster can do."""
    if name in ("speed", "add_worker"):
        raise InvalidConfig(f"the player has no action {name!r}", field="do")


# --- time -------------------------------------------------------------------------------------------------


def _play(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    return Action("", lambda: scene.head.play(True))


def _pause(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    sim, cursor = scene.subject, scene.head.cursor
    line = f"run_to({round(sim.now, 4)!r})" if cursor is None else f"state_at({cursor!r})"

    def pause() -> None:
        scene.head.play(False)
        scene.diagram.window.refit()

    return Action(f"{scene.known_as}.{line}", pause)


def _pace(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    pace = None if given.get("value") == "auto" else number(given, "value", *PACES)
    return Action("", lambda: setattr(scene.head, "pace", pace))


def _seek(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    to, now = number(given, "value", 0, 1e9), scene.subject.now
    # The browser knows the end with six digits, and going there must not move it.
    return _go(scene, now if round(now, 6) == to else to)


def _scrub(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    share = number(given, "value", 0, 1)
    return _go(scene, scene.diagram.happenings.at_share(share, scene.subject.now))


def _go(scene: PlayerScene, to: float) -> Action:
    sim, head, variable = scene.subject, scene.head, scene.known_as
    if to <= sim.now:
        to = short_instant(sim, to)
        at = None if to == sim.now else to
        return Action(f"{variable}.state_at({to!r})", lambda: setattr(head, "cursor", at))
    to = min(to, sim.now + FARTHEST_SECS)

    def run() -> None:
        with sim.turn:
            head.cursor = None
            sim.run_to(max(to, sim.now))

    return Action(f"{variable}.run_to({to!r})", run)


def short_instant(sim: Any, at: float) -> float:
    """Return the same moment with few digits: a little later, but before anything else happens.

    What was done by hand at an instant is undone there, and done a little later; then the instant stays as it is.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> short_instant(Simulation(masters=3, seed=7).run_for(1), 0.1234567)
    0.12346
    """
    later = round(math.ceil(at / SNAP_SECS) * SNAP_SECS, 5)
    records = sim.trace.since(0)
    quiet = _place(records, later) == _place(records, at) and all(
        not at <= act.now <= later for act in sim._journal.acts
    )
    return later if later <= sim.now and quiet else at


def _place(records: Sequence[Record], at: float) -> int:
    """How many records there are up to an instant."""
    return bisect.bisect_right(records, at, key=lambda record: record.time)


def _back(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    scene.head.play(False)
    sim = scene.subject
    records = sim.trace.since(0)
    at = scene.head.at(sim)
    place = _place(records, at)
    if place and at - records[place - 1].time <= SNAP_SECS:
        place = bisect.bisect_left(records, records[place - 1].time, key=lambda record: record.time)
    return _go(scene, float(records[place - 1].time) if place else 0.0)


def _step(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    scene.head.play(False)
    sim, cursor = scene.subject, scene.head.cursor
    if cursor is None:
        return act(scene, "step()", sim.step)
    records = sim.trace.since(0)
    place = _place(records, cursor)
    return _go(scene, float(records[place].time if place < len(records) else sim.now))


def _next(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    """To the next step of the story."""
    scene.head.play(False)
    sim = scene.subject
    at = scene.head.at(sim)
    coming = [step.time for step in scene.steps(sim) if step.time > at + 1e-9]
    return _go(scene, coming[0] if coming else sim.now)


def _until_leader(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    sim = scene.subject

    def run() -> None:
        sim.run_until(lambda s: s.leader, ELECTION_SECS)
        scene.diagram.window.refit()

    return act(scene, "run_until(lambda s: s.leader)", run)


# --- the diagram ------------------------------------------------------------------------------------------


def _zoom(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    zoom = number(given, "value", *ZOOMS)

    def change() -> None:
        scene.diagram.window.zoom = zoom
        scene.diagram.window.refit()

    return Action("", change)


def _width(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    width = number(given, "value", 0, 1e5)

    def change() -> None:
        scene.diagram.width = min(max(width, WIDTHS[0]), WIDTHS[1])
        scene.diagram.window.refit()

    return Action("", change)


def _beats(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    def change() -> None:
        scene.diagram.happenings.beats = bool(given.get("value"))
        scene.diagram.window.refit()

    return Action("", change)


# --- nodes, messages, requests ----------------------------------------------------------------------------


def _script(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    sim = scene.subject
    return Action(f"print({scene.known_as}.script())", lambda: {"script": sim.script()})


def _timeout(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    """Of a node with several timers of its own, the one that is named."""
    named = [given[key] for key in ("node", "name") if key in given]
    return act(scene, f"timeout({', '.join(map(repr, named))})", lambda: scene.subject.timeout(*named))


def _write(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    sim = scene.subject
    value = len(sim.requests) + 1
    return act(
        scene, f"request({WRITER!r}, 'set', {KEY!r}, {value})", lambda: sim.request(WRITER, "set", KEY, value)
    )


def _which(given: Mapping[str, Any]) -> int:
    which = given.get("message")
    if not isinstance(which, int) or isinstance(which, bool):
        raise InvalidConfig(f"{which!r} is not the number of a message", field="message")
    return which


def _on_message(method: str) -> Make:
    def make(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
        which = _which(given)
        return act(scene, f"{method}({which})", lambda: getattr(scene.subject, method)(which))

    return make


def _on_kind(method: str) -> Make:
    """Of the kind of a message: what is held is released as it was held."""

    def make(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
        call = getattr(scene.subject, method)
        if method == "release" and "message" not in given:
            return act(scene, "release()", call)
        sent = _sent(scene, _which(given))
        kind = (sent.source, sent.destination, str(sent.type))
        return act(scene, f"{method}({', '.join(map(repr, kind))})", lambda: call(*kind))

    return make


def _message(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    """Tell what a message says."""
    which = _which(given)
    return Action("", lambda: {"message": which, "fields": fields_of(_sent(scene, which))})


def _sent(scene: PlayerScene, which: int) -> Any:
    for record in reversed(scene.subject.trace.since(0)):
        if record.message == which and record.kind == "send":
            return record
    raise Refused(f"no message {which} is under way")


ACTIONS: Final[dict[str, Make]] = {
    "play": _play,
    "pause_play": _pause,
    "pace": _pace,
    "seek": _seek,
    "scrub": _scrub,
    "back": _back,
    "step": _step,
    "next": _next,
    "until_leader": _until_leader,
    "zoom": _zoom,
    "width": _width,
    "beats": _beats,
    "script": _script,
    "timeout": _timeout,
    "write": _write,
    "deliver": _on_message("deliver"),
    "drop": _on_message("drop"),
    "hold": _on_kind("hold"),
    "release": _on_kind("release"),
    "message": _message,
}
"""The player's own actions; all others are those of a cluster."""
