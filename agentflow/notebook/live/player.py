"""The player of a simulation: play, step and go back in time, and decide about each message under way.

Law: looking at the past changes nothing. An action in the past first rewinds the simulation, and its line of
Python says so. The player moves time only while no cell does.
"""

from __future__ import annotations

import bisect
import itertools
import math
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final

from agentflow.core.record import Record
from agentflow.ids import CLIENT
from agentflow.notebook.live import player_actions
from agentflow.notebook.live.cluster import CUTS, ClusterScene, master_row
from agentflow.notebook.live.diagram import Diagram, usual_secs
from agentflow.notebook.live.play_head import PlayHead
from agentflow.notebook.live.promises import Promises
from agentflow.notebook.live.scene import Action, Reading, short
from agentflow.notebook.live.slider_marks import slider_marks
from agentflow.notebook.live.tail import BROAD, Tail
from agentflow.observe.status import MasterStatus
from agentflow.observe.status.message_labels import name_of, saying
from agentflow.observe.status.record_words import fields_of, in_few_words
from agentflow.observe.status.spacetime import Incident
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
        make = player_actions.ACTIONS.get(name)
        if make is not None:
            return make(self, given)
        player_actions.check_of_cluster(name)
        action = super().action(name, given)
        return player_actions.act(self, action.line.removeprefix(f"{self.known_as}."), action.call)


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
