"""What is explored, and what the search assumes about the nodes until it sees otherwise.

The search starts with the cheapest model: time stands still, random floats only feed timers, and properties look at nodes
alone. Code that needs more raises `Refine`, and the search starts again with a richer model.

Law: a proof is claimed only if no assumption failed and no obstacle was noted.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from types import FrameType
from typing import Any, NoReturn

import msgspec

from agentflow.check.properties import Property
from agentflow.core.topology import Topology
from agentflow.ids import NodeId

__all__ = ["Model", "Observer", "Problem", "Refine", "users_line"]


class Problem(msgspec.Struct, frozen=True):
    """The checked arguments of `explore`; `properties` are the `always` and `never` ones."""

    nodes: Mapping[NodeId, Callable[[], Any]]
    tells: Sequence[tuple[NodeId, Any]] = ()
    properties: Sequence[Property] = ()
    seed: int = 0
    crash: int = 0
    downtime: bool = True
    duplicate: int = 0
    lose: int = 0
    partition: int = 0
    latency: float | None = None
    topology: Topology = "complete"
    fifo: bool = False
    timeouts: int | None = None


class Model(msgspec.Struct, frozen=True):
    """What the search must keep track of. Each text names the code that made it necessary, and is empty until then.

    Attributes
    ----------
    time : str
        Time passes, and timers ring when they are due.
    draws : str
        Random floats and large integers have real values, of which a few are tried.
    requests : str
        The order of all requests and answers is part of a state.
    messages : str
        Properties see the messages under way.
    spans : tuple of float
        Durations that the code was seen to use with the time.
    """

    time: str = ""
    draws: str = ""
    requests: str = ""
    messages: str = ""
    spans: tuple[float, ...] = ()


class Refine(BaseException):
    """Restarts the search with another model; `except Exception` in a callback must not catch it."""

    def __init__(self, model: Model) -> None:
        self.model = model


class Observer:
    """Collects what nodes and properties are seen to do.

    Attributes
    ----------
    obstacles : dict
        Its keys are the reasons why a finished search is not a proof.
    clock : callable
        Makes the value of `ctx.now` and `state.now` from the time.
    """

    def __init__(self, model: Model, clock: Callable[[float], float] = float) -> None:
        self.model, self.clock = model, clock
        self.obstacles: dict[str, None] = {}
        self._needed: Model | None = None
        self._thread = threading.get_ident()

    def need(self, what: str, action: str) -> NoReturn:
        """Stop the user's code, which has just done something that needs the field `what` of the model."""
        self._needed = msgspec.structs.replace(self.model, **{what: f"{users_line()} {action}"})
        raise Refine(self._needed)

    def check(self) -> None:
        """Raise `Refine` again if a bare `except` has swallowed it."""
        if self._needed is not None:
            raise Refine(self._needed)

    def forget(self) -> None:
        """Let `check` pass again, as the model has been refined."""
        self._needed = None

    def read_time(self, now: float, name: str) -> float:
        """Return the time to code that reads it under `name`."""
        # The watchdog's thread reads it too, to describe a slow callback.
        if not self.model.time and threading.get_ident() == self._thread:
            self.need("time", f"reads {name}")
        return self.clock(now)


def users_line() -> str:
    """Name the innermost function and line on the stack that is neither the checker's nor the standard library's."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        is_ours = module.startswith("agentflow.") and not module.startswith("agentflow.labs.")
        if not is_ours and module.partition(".")[0] not in sys.stdlib_module_names:
            return f"{frame.f_code.co_name} (line {frame.f_lineno})"
        frame = frame.f_back
    return "a node"
