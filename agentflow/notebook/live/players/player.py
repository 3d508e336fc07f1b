"""The simulation player: play, step, go back in time, and deliver, hold or drop each message.

Viewing the past changes nothing. A button that changes the simulation adds to the line of Python that the player
displays; in the past, it first rewinds the simulation. The player advances time only while no cell does.
"""

from __future__ import annotations

import bisect
import itertools
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias

from agentflow.check import Verdict
from agentflow.cluster.api import backend_of
from agentflow.core.record import NO_NEIGHBOUR, Record
from agentflow.errors import AgentflowError, InvalidConfig, Refused
from agentflow.ids import CLIENT
from agentflow.notebook.live.cluster import CUTS, ClusterScene, master_row, verdict_rows
from agentflow.notebook.live.players.button_line import (
    ButtonLine,
    Call,
    Point,
    expression_of,
    source_of_point,
)
from agentflow.notebook.live.players.diagram import WIDTHS, Diagram, typical_latency
from agentflow.notebook.live.players.logs import MAX_ENTRIES, encode_logs
from agentflow.notebook.live.players.play_head import PlayHead
from agentflow.notebook.live.players.steps import TraceSteps
from agentflow.notebook.live.scene import Action, ClusterReading, number, short
from agentflow.notebook.live.tail import CATEGORIES, Tail
from agentflow.notebook.pictures.marks import TONES
from agentflow.observe.status import MasterStatus
from agentflow.observe.status.captions import HEALED
from agentflow.observe.status.message_labels import brief, message_label, name_of
from agentflow.observe.status.milestones import WORDS, sentence
from agentflow.observe.status.narration import partition_events
from agentflow.observe.status.record_labels import fields_of
from agentflow.observe.status.spacetime import Cut, Incident, SpaceTime
from agentflow.simulation.simulation import recorder_of, world_of
from agentflow.simulation.story import Step, current_steps

PENDING: Final = 60
CLIENTS: Final = 4
WORKERS: Final = 8
TASKS_PER_WORKER: Final = 6

PATIENCE_SECS: Final = 0.05
"""How long to wait for a cell that is running the simulation before showing the player as busy."""


class PlayerScene(ClusterScene):
    """The scene of the simulation player."""

    module: ClassVar[str] = "player.js"
    label: ClassVar[str] = "simulation"
    share: ClassVar[float] = 0.35
    max_nodes: ClassVar[int] = 24
    """The most nodes that are shown of a simulation without masters."""

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self.head = PlayHead()
        self.diagram = Diagram()
        self.verdicts = VerdictCache()
        self.trace_steps = TraceSteps()
        self.line = ButtonLine()
        self.stepped: tuple[object, range] = (None, range(0))
        """The trace and the numbers of the records that the latest step at the end has added to it."""
        self.hides_future = False
        self._then: tuple[tuple[Any, int], Any, Tail] | None = None
        self._last: dict[str, Any] = {}
        if subject.story:
            self.head.seek(subject.story[0].time)

    @property
    def variable_name(self) -> str:
        """The expression for the simulation in lines of Python."""
        return expression_of(self.subject)

    def fixed(self, reading: ClusterReading) -> dict[str, Any] | None:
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
        self.verdicts.look(sim)
        revealed, broken = self.revealed(sim)
        grows = self.head.playing and (self.hides_future or self.point() is None)
        return self.diagram.draw(revealed, self.instant(sim), broken, grows=grows)

    def revealed(self, sim: Any) -> tuple[Any, list[Verdict]]:
        """Return the simulation and its violations, only up to the cursor while the future is hidden."""
        if self.hides_future:
            sim, _ = self.shown(sim, Tail())
        return sim, [each for each in self.verdicts.broken if each.first_bad.seq < sim.trace.next]

    def resend_fixed(self) -> None:
        """Make the next call of `fixed` return the diagram."""
        self.diagram.resend()

    def snapshot(self, reading: ClusterReading) -> dict[str, Any]:
        """Return the state at the cursor, or the last known state while a cell is running the simulation."""
        sim = self.subject
        if not sim.turn.acquire(timeout=PATIENCE_SECS):
            return {**self._last, "busy": True}
        try:
            self.advance(sim)
            self._last = self.snapshot_at_cursor(sim, reading, self.steps(sim))
            if self.hides_future:
                self._last = without_future(self._last)
        finally:
            sim.turn.release()
        return self._last

    def advance(self, sim: Any) -> None:
        """Advance playback, if it is running."""
        happened, stops = self.diagram.event_index, [step.time for step in self.steps(sim)]
        happened.look(sim.trace)
        with self.line.moving(sim):
            self.head.advance(sim, happened.instants, typical_latency(sim), stops, beats=happened.beats)

    # --- the cursor --------------------------------------------------------------------------------

    def point(self) -> Point | None:
        """Return the cursor's position, or None at the end."""
        before = self.head.before
        # A cell may have rewound the simulation since.
        is_valid = before is not None and self.subject.trace.at(before.seq) is before
        return before if is_valid else self.head.cursor

    def seek_to_end(self) -> None:
        """Move the cursor to the end."""
        self.head.seek(None)

    def instant(self, sim: Any) -> float:
        """Return the time at the cursor."""
        return self.head.at(sim)

    def shown(self, sim: Any, tail: Tail) -> tuple[Any, Tail]:
        """Return the simulation and its trace summary as of the cursor."""
        point = self.point()
        is_past = isinstance(point, Record) or (point is not None and point < sim.now)
        return self.past(sim, point) if is_past else (sim, tail)

    def steps(self, sim: Any) -> list[Step]:
        """Return the steps of the scenario's story that still match the trace."""
        return current_steps(sim.story, sim.trace.since(0)) if sim.story else []

    def snapshot_at_cursor(self, sim: Any, reading: ClusterReading, steps: Sequence[Step]) -> dict[str, Any]:
        """Return the snapshot at the cursor. The caller holds the simulation's lock."""
        reading.tail.look(sim.trace)
        self.verdicts.look(sim)
        at = self.instant(sim)
        shown, tail = self.shown(sim, reading.tail)
        data = super().snapshot(ClusterReading(shown, tail))
        if steps and at < sim.now:
            data["alerts"] = []  # a scenario's faults are intended, and its narration explains them
        records = self.step_records(sim, shown)
        overwritten = {
            each.node: each.overwritten for each in self.trace_steps.captions(records) if each.overwritten
        }
        return data | {
            **encode_logs(shown, data["masters"]),
            "overwritten": {short(node): entries[-MAX_ENTRIES:] for node, entries in overwritten.items()},
            "title": "simulation",
            "hides_future": self.hides_future,
            "alerts": [self.head.halted] * bool(self.head.halted) + data["alerts"],
            "seed": sim.seed,
            "now": round(at, 6),
            "end": round(sim.now, 6),
            "share": round(self.diagram.event_index.share_at(at, sim.now), 4),
            "marks": self.marks(sim),
            "past": self.head.cursor is not None,
            "playing": self.head.playing,
            "pace": self.head.pace,
            "busy": False,
            "zoom": self.diagram.window.zoom,
            "beats": self.diagram.event_index.beats,
            "pending": pending_rows(shown),
            "under_way": len(backend_of(shown).deployment.host.driver.pending()),
            "flights": [],
            "verdicts": self.verdicts.verdicts,
            "event": self.trace_steps.event(records),
            "note": explain_ignored(tail.ignored_vote) if tail.ignored_vote else "",
            "story": step_at(steps, at),
            "peers": peers_of(shown, data["leader"]),
            "clients": clients_of(shown),
            "tasks": task_rows(
                shown, [worker[0] for worker in data["workers"][:WORKERS]], data["last_seen_at"] or at
            ),
            **({"own": [], "more_own": 0} if shown.masters else self._own(shown, tail, at)),
        }

    def step_records(self, sim: Any, shown: Any) -> Sequence[Record]:
        """Return the records of the step that has led to the state shown."""
        self.trace_steps.look(sim.trace)
        trace, added = self.stepped
        # At the end, a step may be only the disk write that completes the previous one.
        is_just_added = shown is sim and trace is sim.trace and added and added.stop == shown.trace.next
        return self.trace_steps.records(shown.trace.next, added.start if is_just_added else 0)

    def marks(self, sim: Any) -> list[list[Any]]:
        """Return the slider's marks as [position, tone, label, target of a click]."""
        happened = self.diagram.event_index
        happened.look(sim.trace)
        violations = [
            Incident("", each.first_bad.time, "violation", f"violated: {each.promise}")
            for each in self.verdicts.broken
        ]
        return [
            [round(happened.share_at(at, sim.now), 4), tone, f"{text} at {at:.6g} s", after_actions(sim, at)]
            for at, tone, text in slider_marks([*happened.faults.marks, *violations], happened.faults.cuts)
        ]

    def cut_rows(self, cuts: Sequence[tuple[str, str]], rewired_at: float, now: float) -> list[list[Any]]:
        """Return the partitioned pairs with their age, taken from the trace because the cursor can jump."""
        return [[*pair, round(now - rewired_at, 6)] for pair in cuts[:CUTS]]

    def _own(self, shown: Any, tail: Tail, at: float) -> dict[str, Any]:
        """Encode custom nodes in the format of masters, with the partitions between them."""
        host = backend_of(shown).deployment.host
        nodes, blocked = host.nodes[: self.max_nodes], host.network.blocked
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
            "cuts": self.cut_rows(cuts, tail.rewired_at, at),
        }

    def past(self, sim: Any, at: Any) -> tuple[Any, Tail]:
        """Return a cached copy of the simulation as of a time, or just before a record."""
        key = (at, sim.trace.next)
        if self._then is None or self._then[0] != key:
            then = sim.as_of(at)
            tail = Tail()
            tail.look(then.trace)
            self._then = (key, then, tail)
        return self._then[1], self._then[2]

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the action behind a button of the player, of a message, or of the cluster."""
        make = ACTIONS.get(name)
        if make is not None:
            return make(self, given)
        if name in ("speed", "add_worker"):  # only a live cluster supports these
            raise InvalidConfig(f"the player has no action {name!r}", field="do")
        action = super().action(name, given)
        if not action.changes:
            return action
        return act(self, action.line.removeprefix(f"{self.variable_name}."), action.call)


def without_future(data: dict[str, Any]) -> dict[str, Any]:
    """Return a snapshot without what it tells about the time after the cursor."""
    data = data | {"story": data["story"] and data["story"] | {"coming": ""}}
    if data["past"]:
        # A manual action at the very time of the cursor is yet to come, and verdicts are about the whole run.
        data |= {"marks": [mark for mark in data["marks"] if mark[0] < data["share"]], "verdicts": []}
    return data


def state_of(shown: Any, node: str) -> str:
    """Return a node's state. Custom nodes are `starting` until the clock first advances."""
    return (
        "starting"
        if node in world_of(shown).unstarted
        else str(backend_of(shown).deployment.host.state(node))
    )


# --- rows -------------------------------------------------------------------------------------------------


def pending_rows(shown: Any, most: int = PENDING, *, in_words: bool = False) -> list[list[Any]]:
    """Encode the messages in flight in order of arrival, named by type or, with `in_words`, by label."""
    return [
        [
            sent.message,
            sent.source,
            sent.destination,
            short((in_words and message_label(sent).label) or name_of(sent)),
            CATEGORIES.get(sent.type, "work"),
            int(getattr(sent.payload, "term", 0) or 0),
            round(sent.time, 6),
            None if math.isinf(arrives) else round(arrives, 6),
        ]
        for arrives, sent in backend_of(shown).deployment.host.driver.pending()[:most]
    ]


def explain_ignored(vote: Record) -> str:
    """Explain an ignored vote request. The event itself passes too quickly to be read during playback."""
    return (
        f"At {vote.time:.3f} s, {vote.node} ignored {vote.payload.candidate}'s request for a vote. "
        "A master ignores candidates while it leads, and for an election timeout after it last heard from a leader. "
        "To turn this off, use af.Simulation(..., config=af.RaftConfig(check_quorum=False))."
    )


def step_at(steps: Sequence[Step], at: float) -> dict[str, Any] | None:
    """Encode the step of the narration that is current at a time."""
    reached = [step for step in steps if step.time <= at + 1e-9]
    if not reached:
        return None
    step = reached[-1]
    return {
        "step": len(reached),
        "steps": len(steps),
        "happened": step.happened,
        "matters": step.matters,
        # A manual action may have removed the steps that followed.
        "coming": step.coming if len(reached) < len(steps) else "",
    }


def peers_of(shown: Any, leader: str | None) -> dict[str, list[int]]:
    """Return the leader's match index and next index for each follower."""
    status = shown.masters[leader].status() if leader else None
    if status is None:
        return {}
    return {peer: [known.match, known.next] for peer, known in status.peers.items() if peer != leader}


def task_rows(shown: Any, workers: Sequence[str], at: float) -> list[list[list[Any]]]:
    """Encode the first tasks that the masters have assigned to each worker, as [id, attempt, seconds since then]."""
    rows: dict[str, list[list[Any]]] = {worker: [] for worker in workers}
    for live in backend_of(shown).plane().live.values():
        row = rows.get(short(live.worker.id))
        if row is not None and len(row) < TASKS_PER_WORKER:
            row.append([short(live.run.ids[live.task]), live.number, round(max(0.0, at - live.assigned), 3)])
    return [rows[worker] for worker in workers]


def clients_of(shown: Any) -> list[str]:
    """Return the clients that the user created."""
    return [node for node in backend_of(shown).deployment.client_ids if node != CLIENT][:CLIENTS]


# --- checking properties ------------------------------------------------------------------------------------

CHECK_SHARE: Final = 0.1
"""The fraction of a core that checking may use. A long run is therefore checked less often."""


class VerdictCache:
    """The latest verdicts on a simulation, encoded by `verdict_rows`."""

    def __init__(self) -> None:
        self.verdicts: list[list[Any]] = []
        self.broken: list[Verdict] = []
        """The violated properties whose first bad event is a trace record."""
        self._checked = (-1, -1)
        self._due = 0.0

    def look(self, sim: Any) -> None:
        """Check the simulation again if its trace has grown and the CPU budget allows it."""
        now, key = time.monotonic(), (id(sim.trace), sim.trace.next)
        if key[0] != self._checked[0]:
            self.broken, self._due = [], 0.0  # after a rewind, the old verdicts are about other records
        if key == self._checked or now < self._due:
            return
        began = time.perf_counter()
        try:
            single = sim.check().promises()
            self.broken = [part for part in single if part.is_violated and isinstance(part.first_bad, Record)]
            self.verdicts = verdict_rows(single)
        except AgentflowError as error:
            self.broken = []
            self.verdicts = [["check", "unknown", brief(str(error), 300), None]]
        self._checked = key
        self._due = now + (time.perf_counter() - began) / CHECK_SHARE


# --- marks on the slider ------------------------------------------------------------------------------------

MAX_SLIDER_MARKS: Final = 40
"""The maximum number of marks. Violations take precedence, then the latest faults."""

_WORST_FIRST: Final = ("violation", "bad", "warn", "good")


class SliderMark(NamedTuple):
    """A mark on the slider. `tone` is `violation`, `bad`, `warn` or `good`."""

    at: float
    tone: str
    text: str


def slider_marks(incidents: Iterable[Incident], cuts: Iterable[Cut]) -> list[SliderMark]:
    """Return one mark for each time with a fault, a recovery or a violation, in order.

    Examples
    --------
    >>> slider_marks([Incident("a", 2.0, "crash", "killed"), Incident("b", 2.0, "pause", "paused")], [])
    [SliderMark(at=2.0, tone='bad', text='a was killed; b was paused')]
    """
    story = SpaceTime("", 0.0, 0.0, cuts=tuple(cuts))
    single = [
        SliderMark(at, "good" if text == HEALED else "bad", text) for at, text in partition_events(story)
    ]
    for each in incidents:
        if each.kind == "violation":
            single.append(SliderMark(each.time, "violation", each.text))
        elif each.kind in WORDS:
            single.append(SliderMark(each.time, TONES[each.kind], sentence(each.node, each.text)))
    joined: dict[float, SliderMark] = {}
    for mark in single:
        other = joined.setdefault(mark.at, mark)
        if other is not mark:
            tone = min(other.tone, mark.tone, key=_WORST_FIRST.index)
            joined[mark.at] = SliderMark(mark.at, tone, short(f"{other.text}; {mark.text}"))
    return sorted(
        sorted(joined.values(), key=lambda mark: (mark.tone == "violation", mark.at))[-MAX_SLIDER_MARKS:]
    )


# --- actions ------------------------------------------------------------------------------------------------

PACES: Final = (1e-4, 100.0)
ZOOMS: Final = (1 / 64, 64.0)
ELECTION_SECS: Final = 120.0
"""The virtual seconds to wait for a leader before giving up."""

FARTHEST_SECS: Final = 600.0
SNAP_SECS: Final = 1e-5
"""How far a time may be rounded up to shorten its line of Python."""

TICK_SECS: Final = 1e-9
"""The time after an instant at which the manual actions of that instant have happened."""

WRITER: Final = "client"
KEY: Final = "x"

Make: TypeAlias = "Callable[[PlayerScene, Mapping[str, Any]], Action]"


def act(scene: PlayerScene, text: str, call: Callable[[], Any]) -> Action:
    """Return an action that runs at the cursor, first rewinding the simulation if the cursor is in the past."""
    return _change(scene, Call(text, scene.point()), call)


def _change(scene: PlayerScene, written: Call, call: Callable[[], Any]) -> Action:
    sim, variable = scene.subject, scene.variable_name

    def do() -> dict[str, Any]:
        with sim.turn:
            with scene.line.calling(sim, written):
                scene.seek_to_end()
                result = call()
            # Playback may have gone on since the action was made.
            return {**(result if isinstance(result, Mapping) else {}), "line": scene.line.text(sim, variable)}

    return Action(scene.line.text(sim, variable, written), do)


def look_line(scene: PlayerScene, point: Point | None) -> str:
    """Return the line of an action that shows a point in the past, or the end."""
    variable = scene.variable_name
    looks = [] if point is None else [Call(f"state_at({source_of_point(point, variable)})")]
    return scene.line.text(scene.subject, variable, *looks)


def step_at_end(scene: PlayerScene) -> Action:
    """Return the action that lets the simulation process one event."""
    sim = scene.subject

    def step() -> None:
        with sim.turn, scene.line.moving(sim):
            start = sim.trace.next
            sim.step()
            scene.stepped = (sim.trace, range(start, sim.trace.next))

    return Action(scene.line.text(sim, scene.variable_name, steps=1), step)


# --- time -------------------------------------------------------------------------------------------------


def _play(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    return Action("", lambda: scene.head.play(True))


def _pause(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    def pause() -> dict[str, str]:
        scene.head.play(False)
        with scene.subject.turn:  # playback may be in its last move
            scene.diagram.window.refit()
            return {"line": look_line(scene, scene.point())}

    return Action(look_line(scene, scene.point()), pause)


def _pace(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    pace = None if given.get("value") == "auto" else number(given, "value", *PACES)
    return Action("", lambda: setattr(scene.head, "pace", pace))


def _seek(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    to, now = number(given, "value", 0, 1e9), scene.subject.now
    # The browser has the end rounded to six digits; seeking to it must not advance the simulation.
    return _go(scene, now if round(now, 6) == to else to)


def _scrub(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    share = number(given, "value", 0, 1)
    return _go(scene, scene.diagram.event_index.at_share(share, scene.subject.now))


def _go(scene: PlayerScene, to: Point) -> Action:
    sim = scene.subject
    if isinstance(to, Record):
        return Action(look_line(scene, to), lambda: scene.head.seek(to))
    if to <= sim.now:
        at = short_instant(sim, to)
        return Action(look_line(scene, at), lambda: scene.head.seek(None if at == sim.now else at))
    end = min(to, sim.now + FARTHEST_SECS)
    return _change(scene, Call(f"run_to({end!r})"), lambda: sim.run_to(max(end, sim.now)))


def after_actions(sim: Any, at: float) -> float:
    """Return the time that shows an instant together with its manual actions, which `at` itself precedes."""
    has_actions = any(act.now == at for act in recorder_of(sim).journal.acts)
    return float(min(at + TICK_SECS, sim.now)) if has_actions else at


def short_instant(sim: Any, at: float) -> float:
    """Round a time up to fewer digits, if no event lies in between.

    A time with a manual action is not rounded, because rewinding to exactly that time undoes the action.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> short_instant(Simulation(masters=3, seed=7).run_for(1), 0.1234567)
    0.12346
    """
    later = round(math.ceil(at / SNAP_SECS) * SNAP_SECS, 5)
    records = sim.trace.since(0)
    quiet = _place(records, later) == _place(records, at) and all(
        not at <= act.now <= later for act in recorder_of(sim).journal.acts
    )
    return later if later <= sim.now and quiet else at


def _place(records: Sequence[Record], at: float) -> int:
    """Return the number of records at or before a time."""
    return bisect.bisect_right(records, at, key=lambda record: record.time)


def _back(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    scene.head.play(False)
    index = _current_step(scene)
    firsts = scene.trace_steps.firsts
    # From the quiet time after a step, go back to that step.
    is_at_step = index >= 0 and scene.head.at(scene.subject) - firsts[index].time <= 2 * SNAP_SECS
    return _go(scene, _end_of_step(scene, max(0, index - 1 if is_at_step else index)))


def _step(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    scene.head.play(False)
    if scene.head.cursor is None:
        return step_at_end(scene)
    index, point = _current_step(scene) + 1, scene.point()
    # The state shown may precede the cursor, since a request is undone together with its effects.
    if isinstance(point, Record):
        index = max(index, scene.trace_steps.index(point.seq))
    return _go(scene, _end_of_step(scene, index))


def _current_step(scene: PlayerScene) -> int:
    """Return the index of the step that has led to the state shown."""
    sim = scene.subject
    with sim.turn:
        scene.trace_steps.look(sim.trace)
        shown, _ = scene.shown(sim, Tail())
        return scene.trace_steps.index(shown.trace.next - 1)


def _end_of_step(scene: PlayerScene, index: int) -> Point:
    """Return the point just after a step, or the end if there is no such step."""
    sim, firsts = scene.subject, scene.trace_steps.firsts
    if index >= len(firsts):
        return float(sim.now)
    time = after_actions(sim, firsts[index].time)
    is_followed_at_once = index + 1 < len(firsts) and firsts[index + 1].time <= time
    return firsts[index + 1] if is_followed_at_once else time


def _next(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    """Move to the next step of the narration."""
    scene.head.play(False)
    sim = scene.subject
    at = scene.head.at(sim)
    coming = [step.time for step in scene.steps(sim) if step.time > at + 1e-9]
    return _go(scene, coming[0] if coming else sim.now)


def _election(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    """Move to the beginning of a term's election."""
    term, tail = number(given, "term", 0, math.inf), Tail()
    tail.look(scene.subject.trace)
    election = tail.elections.of_term(term)
    if election is None:
        raise Refused(f"the election of term {term:g} is not among the latest; use the slider to go there")
    scene.head.play(False)
    return _go(scene, election.start)


def _until_leader(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    sim = scene.subject

    def run() -> None:
        sim.run_until(lambda s: s.leader, ELECTION_SECS)
        scene.diagram.window.refit()

    return act(scene, f"run_until(lambda s: s.leader, limit={ELECTION_SECS:g})", run)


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
        scene.diagram.event_index.beats = bool(given.get("value"))
        scene.diagram.window.refit()

    return Action("", change)


def _hide_future(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    def change() -> None:
        scene.hides_future = bool(given.get("value"))
        scene.diagram.window.refit()
        scene.resend_fixed()

    return Action("", change)


# --- nodes, messages, requests ----------------------------------------------------------------------------


def _script(scene: PlayerScene, _: Mapping[str, Any]) -> Action:
    sim = scene.subject
    return Action(f"print({scene.variable_name}.script())", lambda: {"script": sim.script()})


def _timeout(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    """Fire a node's timer; for a custom node with several, the named one."""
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
    """Return the action that holds or releases all messages with the same source, destination and type."""

    def make(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
        call = getattr(scene.subject, method)
        if method == "release" and "message" not in given:
            return act(scene, "release()", call)
        sent = _sent(scene, _which(given))
        kind = (sent.source, sent.destination, str(sent.type))
        return act(scene, f"{method}({', '.join(map(repr, kind))})", lambda: call(*kind))

    return make


def _message(scene: PlayerScene, given: Mapping[str, Any]) -> Action:
    """Return the fields of a message."""
    which = _which(given)
    return Action("", lambda: {"message": which, "fields": fields_of(_sent(scene, which))})


def _sent(scene: PlayerScene, which: int) -> Any:
    for record in reversed(scene.subject.trace.since(0)):
        if record.message == which and record.kind == "send":
            return record
    raise Refused(f"no message {which} is in flight")


ACTIONS: Final[dict[str, Make]] = {
    "play": _play,
    "pause_play": _pause,
    "pace": _pace,
    "seek": _seek,
    "scrub": _scrub,
    "back": _back,
    "step": _step,
    "next": _next,
    "election": _election,
    "until_leader": _until_leader,
    "zoom": _zoom,
    "width": _width,
    "beats": _beats,
    "hide_future": _hide_future,
    "script": _script,
    "timeout": _timeout,
    "write": _write,
    "deliver": _on_message("deliver"),
    "drop": _on_message("drop"),
    "hold": _on_kind("hold"),
    "release": _on_kind("release"),
    "message": _message,
}
"""The player's actions. All others are inherited from the cluster panel."""
