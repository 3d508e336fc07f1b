"""What the buttons of the player do.

Law: a button that changes the simulation does what one line of Python does, and gives that line. In the past it first
goes back there; a button that only looks changes nothing.
"""

from __future__ import annotations

import bisect
import math
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from agentflow.core.record import Record
from agentflow.errors import InvalidConfig, Refused
from agentflow.notebook.live.diagram import WIDTHS
from agentflow.notebook.live.scene import Action, number
from agentflow.observe.status.record_words import fields_of

if TYPE_CHECKING:
    from agentflow.notebook.live.player import PlayerScene

PACES: Final = (1e-4, 100.0)
ZOOMS: Final = (1 / 64, 64.0)
ELECTION_SECS: Final = 120.0
"""Virtual seconds within which there is a leader, if there can be one."""

FARTHEST_SECS: Final = 600.0
SNAP_SECS: Final = 1e-5
"""By so much an instant may be later than what is shown, so that its line of Python is short."""

CLIENT: Final = "client"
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
        scene, f"request({CLIENT!r}, 'set', {KEY!r}, {value})", lambda: sim.request(CLIENT, "set", KEY, value)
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
