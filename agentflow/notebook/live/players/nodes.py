"""The player for custom nodes, which steps event by event and shows each node's state.

As in `player`, viewing the past changes nothing, and an action in the past first rewinds the simulation. The
cursor is an event number, so it can separate simultaneous events.
"""

from __future__ import annotations

import ast
import bisect
import math
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final, NamedTuple

import msgspec

from agentflow.check import Verdict
from agentflow.cluster.api import backend_of
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.record import Record
from agentflow.notebook.custom_nodes import custom_nodes_html, custom_nodes_text
from agentflow.notebook.graph_runs import MAX_NODES
from agentflow.notebook.live.players.button_line import Point
from agentflow.notebook.live.players.diagram import MARGIN, rows_of
from agentflow.notebook.live.players.logs import MAX_ENTRIES, log_changes
from agentflow.notebook.live.players.player import (
    PlayerScene,
    act,
    look_line,
    pending_rows,
    short_instant,
    slider_marks,
    state_of,
    step_at_end,
)
from agentflow.notebook.live.players.topology import MAX_MESSAGES, PlayerGraph, encoded
from agentflow.notebook.live.scene import Action, ClusterReading, number, short, word
from agentflow.notebook.live.tail import Tail
from agentflow.notebook.log_reader import logs_of
from agentflow.notebook.node_reader import Selector
from agentflow.notebook.pictures.logs import Log
from agentflow.notebook.pictures.messages.spacetime import SIDE, strip_svg
from agentflow.notebook.pictures.plots import chart_of
from agentflow.notebook.pictures.time_axis import EVENT_PX, Band, Piece
from agentflow.observe.status.spacetime import DECIDES, SpaceTime
from agentflow.simulation.node_states import Held, held_by
from agentflow.simulation.simulation import world_of

EVENT_SECS: Final = 0.7
"""How long each event is shown when the past is replayed."""


class NodesState(NamedTuple):
    """The attributes of the nodes, and the logs of those that have one."""

    held: Held
    logs: list[Log]


class NodesScene(PlayerScene):
    """The scene of the player for custom nodes.

    Attributes
    ----------
    cursor : int or None
        The number of events before the cursor; None at the end.
    ordered : bool or None
        Whether the diagram spaces events evenly. If None, it does so when no message takes time.
    """

    max_nodes: ClassVar[int] = MAX_NODES

    def __init__(self, subject: Any, state: Selector = None, edges: Selector = None) -> None:
        super().__init__(subject)
        self._graph = PlayerGraph(subject, state, edges)
        self.cursor: int | None = None
        self.ordered: bool | None = None
        self._read: tuple[tuple[Any, ...], SpaceTime] | None = None
        self._first = 1
        self._strip: tuple[Any, ...] = ()
        self._moved_at = 0.0
        self._seen = NodesState({}, [])
        self._earlier: tuple[tuple[Any, ...], NodesState] = ((), self._seen)

    def still(self) -> dict[str, Any]:
        """Return the static display, with the colours and marks of this player."""
        sim = self.subject
        if sim is None or not self._graph.is_selected:
            return super().still()
        return {
            "text/plain": custom_nodes_text(sim),
            "text/html": custom_nodes_html(sim, self._graph.html(sim)),
        }

    # --- events -------------------------------------------------------------------------------------------

    def full_chart(self, sim: Any) -> SpaceTime:
        """Return the diagram of all events so far, laid out by event order."""
        broken = self.verdicts.broken
        key = (sim.trace, sim.trace.next, len(broken), self.diagram.event_index.beats)
        if self._read is None or self._read[0] != key:
            self._read = (key, self._chart(sim, broken))
        return self._read[1]

    def _chart(self, sim: Any, broken: list[Verdict]) -> SpaceTime:
        kinds = "all" if self.diagram.event_index.beats else None
        return chart_of(sim, broken=broken, by="events", kinds=kinds, most=sys.maxsize)

    def number(self, sim: Any) -> int:
        """Return the number of events before the cursor."""
        count = len(self.full_chart(sim).clock)
        return count if self.cursor is None else min(self.cursor, count)

    def go(self, number: int) -> None:
        """Move the cursor to just after an event."""
        count = len(self.full_chart(self.subject).clock)
        self.cursor = None if number >= count else max(0, number)

    def is_ordered(self, sim: Any) -> bool:
        """Whether the diagram is laid out by events."""
        if self.ordered is not None:
            return self.ordered
        chart = self.full_chart(sim)
        return not any(hop.ended and chart.when(hop.ended) > chart.when(hop.sent) for hop in chart.hops)

    def point(self) -> Point | None:
        """Return the cursor's position, or None at the end."""
        sim, number = self.subject, self.cursor
        chart = self.full_chart(sim)
        if number is None or number >= len(chart.clock):
            return None
        coming: Record = sim.trace.at(chart.events[number])
        if number:
            at = chart.clock[number - 1]
            later = short_instant(sim, at)
            if at < later < coming.time:
                return later
        return coming

    def seek_to_end(self) -> None:
        """Move the cursor to the end."""
        self.cursor = None

    def instant(self, sim: Any) -> float:
        """Return the time at the cursor."""
        number = self.number(sim)
        if self.cursor is None:
            return float(sim.now)
        return self.full_chart(sim).clock[number - 1] if number else 0.0

    def advance(self, sim: Any) -> None:
        """Advance playback. In the past, step one event at a time and pause at the end."""
        if self.cursor is None or not self.head.playing:
            super().advance(sim)
            return
        now = time.monotonic()
        if now - self._moved_at >= EVENT_SECS:
            self._moved_at = now
            self.go(self.cursor + 1)
            if self.cursor is None:
                self.head.play(False)

    # --- the diagram --------------------------------------------------------------------------------------

    def resend_fixed(self) -> None:
        """Make the next call of `fixed` return the diagram."""
        super().resend_fixed()
        self._strip = ()

    def draw(self, sim: Any) -> dict[str, Any] | None:
        """Return the diagram around the cursor, if it has changed."""
        self.verdicts.look(sim)
        if not self.is_ordered(sim):
            self._strip = ()
            return super().draw(sim)
        chart, width = self.full_chart(sim), self.diagram.width
        count, number = len(chart.clock), self.number(sim)
        room = width - SIDE - MARGIN
        shown = min(max(1, count), max(4, int(room / (EVENT_PX * self.diagram.window.zoom))))
        if not self._first <= max(1, number) < self._first + shown:
            self._first = max(1, min(number - shown // 3, count - shown + 1))
        first, last = self._first, min(max(1, count), self._first + shown - 1)
        key = (*(self._read or ((),))[0], first, last, width, self.hides_future and number)
        if key == self._strip:
            return None
        self._strip = key
        self.diagram.resend()
        band = Band((Piece(first - 0.5, last + 0.5, 0.0, room * (last - first + 1) / shown),))
        if self.hides_future:
            chart = self._chart(*self.revealed(sim))
        part = around(chart, band, [*world_of(sim).nodes])
        return {
            "svg": strip_svg(part, band, width) if count else "",
            "side": SIDE,
            "pieces": [[each.start, each.end, each.x, round(each.wide, 2)] for each in band.pieces],
            "hidden": "",
        }

    # --- nodes --------------------------------------------------------------------------------------------

    def shown(self, sim: Any, tail: Tail) -> tuple[Any, Tail]:
        """Return the simulation and its trace summary as of the cursor."""
        point = self.point()
        return (sim, tail) if point is None else self.past(sim, point)

    def snapshot_at_cursor(self, sim: Any, reading: ClusterReading, steps: Any) -> dict[str, Any]:
        """Extend the player's snapshot with event numbers and the nodes' state."""
        data = super().snapshot_at_cursor(sim, reading, steps)
        chart, number = self.full_chart(sim), self.number(sim)
        shown, _ = self.shown(sim, reading.tail)
        count, ordered = len(chart.clock), self.is_ordered(sim)
        names = [*world_of(shown).nodes][: self.max_nodes]
        after = NodesState(held_by(backend_of(shown), names), logs_of(shown) if data["own_logs"] else [])
        before = self._before(sim, names, chart, number)
        self._seen = after
        nodes = self._nodes(shown, names, before.held, after.held, chart, number)
        changes = log_changes(before.logs, after.logs)
        event = self.trace_steps.encode(sim.trace.at(chart.events[number - 1])) if number else None
        # During playback at the end, the changes may be those of several events.
        if event and not self._is_running:
            event["text"] = "; ".join([event["text"], *(short(each.text) for each in changes)])
        stage = self._graph.stage(
            sim, self.verdicts.broken, self.diagram.width, has_logs=bool(data["own_logs"])
        )
        frame = stage.run.frame(shown.now, shown.trace.next, chart.events[number - 1] if number else 0)
        return data | {
            "share": round(number / count, 4) if count else 1.0,
            "past": self.cursor is not None,
            "number": number,
            "events": count,
            "ordered": ordered,
            "place": number + 0.5 if ordered else data["now"],
            "verdicts": [
                [promise, outcome, why, self._event_of(chart, promise)]
                for promise, outcome, why, _ in data["verdicts"]
            ],
            "event": event,
            "overwritten": {
                short(each.node): each.overwritten[-MAX_ENTRIES:] for each in changes if each.overwritten
            },
            "pending": pending_rows(shown, MAX_MESSAGES, in_words=True),
            "nodes": nodes,
            "graph": encoded(stage, frame),
        }

    def marks(self, sim: Any) -> list[list[Any]]:
        """Return the slider's marks, positioned by event number."""
        chart = self.full_chart(sim)
        return [
            [round(min(1.0, at / max(1, len(chart.clock))), 4), tone, f"{text} at event {at:.0f}", at]
            for at, tone, text in slider_marks(chart.marks, chart.cuts)
        ]

    def _event_of(self, chart: SpaceTime, promise: str) -> int | None:
        """Return the number of the event that violated a property, or None."""
        seq = next((each.first_bad.seq for each in self.verdicts.broken if each.promise == promise), None)
        return None if seq is None else bisect.bisect_right(chart.events, seq)

    def _nodes(
        self, shown: Any, names: list[str], before: Held, held: Held, chart: SpaceTime, number: int
    ) -> list[dict[str, Any]]:
        """Return each node's attributes, marking those that the last event changed."""
        host = backend_of(shown).deployment.host
        decided: dict[str, list[str]] = {}
        for mark in chart.marks:
            if mark.kind == "decide" and mark.time <= number:
                decided.setdefault(mark.node, []).append(mark.text.removeprefix(DECIDES))
        rows = []
        for name in names:
            machine, old = host.machine(name), before.get(name, {})
            timers = machine.timers if isinstance(machine, CallbackMachine) else {}
            rows.append(
                {
                    "id": short(name),
                    "state": state_of(shown, name),
                    "held": [
                        [attribute, value, name in before and old.get(attribute) != value]
                        for attribute, value in held.get(name, {}).items()
                    ],
                    "timers": [[str(timer), round(at, 6)] for timer, at in timers.items()][:4],
                    "decided": decided.get(name, [])[-3:],
                }
            )
        return rows

    @property
    def _is_running(self) -> bool:
        """Whether playback is advancing the simulation itself."""
        return self.head.playing and self.cursor is None

    def _before(self, sim: Any, names: list[str], chart: SpaceTime, number: int) -> NodesState:
        """Return the nodes' state before the last event or, during playback, that shown last."""
        if self._is_running:
            return self._seen
        if not number:
            return NodesState({}, [])
        seq = chart.events[number - 1]
        if self._earlier[0] != (sim.trace, seq):
            then = sim.as_of(sim.trace.at(seq))
            self._earlier = ((sim.trace, seq), NodesState(held_by(backend_of(then), names), logs_of(then)))
        return self._earlier[1]

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the action behind a button."""
        make = ACTIONS.get(name)
        return super().action(name, given) if make is None else make(self, given)


# --- encoding ----------------------------------------------------------------------------------------


def around(chart: SpaceTime, band: Band, names: list[str]) -> SpaceTime:
    """Return the part of a diagram within a band, with the nodes that get a line.

    Examples
    --------
    >>> around(SpaceTime("", 0.5, 1.5), Band((Piece(0.5, 1.5, 0, 9),)), ["a", "b"]).nodes
    ('a', 'b')
    """
    start, end = band.start, band.end
    hops = tuple(
        hop
        for hop in chart.hops
        if hop.sent <= end and (hop.sent if hop.ended is None else hop.ended) >= start
    )
    marks = tuple(mark for mark in chart.marks if start <= mark.time <= end)
    part = msgspec.structs.replace(chart, hops=hops, marks=marks)
    return msgspec.structs.replace(part, nodes=tuple(rows_of(part, names)))


# --- buttons ----------------------------------------------------------------------------------------------


def _go(scene: NodesScene, to: int) -> Action:
    """Return the action that moves the cursor to just after an event."""
    before = scene.cursor
    scene.go(to)
    point = scene.point()
    there, scene.cursor = scene.cursor, before
    return Action(look_line(scene, point), lambda: setattr(scene, "cursor", there))


def _seek(scene: NodesScene, given: Mapping[str, Any]) -> Action:
    to, chart = number(given, "value", 0, 1e9), scene.full_chart(scene.subject)
    if scene.is_ordered(scene.subject):
        return _go(scene, math.floor(to))
    return _go(scene, bisect.bisect_right(chart.clock, to + 1e-9))


def _scrub(scene: NodesScene, given: Mapping[str, Any]) -> Action:
    return _go(scene, round(number(given, "value", 0, 1) * len(scene.full_chart(scene.subject).clock)))


def _event(scene: NodesScene, given: Mapping[str, Any]) -> Action:
    return _go(scene, round(number(given, "value", 0, 1e9)))


def _back(scene: NodesScene, _: Mapping[str, Any]) -> Action:
    scene.head.play(False)
    return _go(scene, scene.number(scene.subject) - 1)


def _step(scene: NodesScene, _: Mapping[str, Any]) -> Action:
    scene.head.play(False)
    if scene.cursor is None:
        return step_at_end(scene)
    return _go(scene, scene.cursor + 1)


def _play(scene: NodesScene, _: Mapping[str, Any]) -> Action:
    """Play on; from the beginning if the run has ended, because nothing is left to happen or in a violation."""

    def play() -> None:
        with scene.subject.turn:
            has_ended = world_of(scene.subject).driver.is_idle or bool(scene.verdicts.broken)
            if scene.cursor is None and has_ended:
                scene.go(0)
        scene.head.play(True)

    return Action("", play)


def _by(scene: NodesScene, given: Mapping[str, Any]) -> Action:
    return Action("", lambda: setattr(scene, "ordered", given.get("value") == "events"))


def _tell(scene: NodesScene, given: Mapping[str, Any]) -> Action:
    """Send a user request to a node. Input that is not a Python literal is sent as a string."""
    node, text = word(given, "node"), word(given, "value")
    try:
        message = ast.literal_eval(text)
    except (ValueError, SyntaxError):
        message = text
    return act(scene, f"tell({node!r}, {message!r})", lambda: scene.subject.tell(node, message))


ACTIONS: Final[dict[str, Callable[[NodesScene, Mapping[str, Any]], Action]]] = {
    "seek": _seek,
    "scrub": _scrub,
    "event": _event,
    "back": _back,
    "step": _step,
    "play": _play,
    "by": _by,
    "tell": _tell,
}
"""The actions that override or extend those of `PlayerScene`."""
