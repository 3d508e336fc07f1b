"""A cluster in real time: its nodes take their turns on a loop in another thread, and callers read and wait from outside.

Law: a wait that could never end is refused: on the loop itself, while time is stopped, or in a forked child.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, TypeVar

from agentflow.cluster.facade import Facade
from agentflow.cluster.submission import is_in_coroutine
from agentflow.errors import Refused
from agentflow.execution.slot_lending import is_in_task
from agentflow.ids import NodeId
from agentflow.runtime.realtime import RealtimeDriver
from agentflow.runtime.wait import Waitable, wait_until

_T = TypeVar("_T")


class OnLoop(Facade):
    """The part of a cluster that knows its loop and its clock."""

    _driver: RealtimeDriver

    # --- time ---------------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """Seconds since the cluster began; it stops with the cluster."""
        return self._last[3] if self._closed else self._now()

    def _now(self) -> float:
        """Return the present time as the masters' tables count it."""
        return self._driver.now

    @property
    def speed(self) -> float:
        """Cluster seconds in one of the wall's; may be set, 0 stops it."""
        return self._driver.speed

    @speed.setter
    def speed(self, value: float) -> None:
        self._check_open()
        self._driver.speed = value

    # --- what the facade asks -----------------------------------------------------------------------------

    def clock(self) -> float:
        """Seconds on the wall's clock."""
        return time.monotonic()

    @property
    def moves_time(self) -> bool:
        """No: time passes by itself. In a forked child nothing happens, and who waits is told so at once."""
        return not self._driver.birthplace.is_here

    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn` between two turns of the loop."""
        return self._driver.call(fn)

    def _voters(self) -> tuple[NodeId, ...]:
        # In a forked child nothing turns, and what was known can be read.
        return super()._voters() if self._driver.birthplace.is_here else self._deployment.voters

    def _check_open(self) -> None:
        super()._check_open()
        self._driver.birthplace.check()

    def _check_time_moves(self) -> None:
        if self._driver.speed == 0.0:
            raise Refused(
                "the cluster's time is stopped (speed=0), so no master can answer; set cluster.speed above 0"
            )
        self._check_elsewhere()

    def _check_elsewhere(self) -> None:
        """Refuse to wait on the loop for what the loop does."""
        if self._can_only_await():
            raise Refused(
                "a coroutine of an agent runs on the cluster's own loop, which would wait for itself forever; write "
                "await asyncio.to_thread(...) around this call, or make the handler a plain function"
            )
        if self._driver.is_on_loop and not self._closed:
            raise Refused(
                "this code runs on the cluster's own loop, which would wait for itself forever; a task of "
                "executor='inline' does. Let the task return a Workflow, or use executor='threads'"
            )

    def _can_only_await(self) -> bool:
        return self._driver.is_on_loop and not self._closed and is_in_coroutine() and not is_in_task()

    def _ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> None:
        self._driver.ask(node_id, request, callback)

    def wait(self, signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:
        """Block until `done()`, for at most `timeout` seconds."""
        if not done():
            self._driver.birthplace.check()
            self._check_elsewhere()
        return wait_until(signal, done, timeout)

    # --- after the end ------------------------------------------------------------------------------------

    def _freeze(self) -> None:
        """Keep the state to be read after the end: the tables of a closed cluster stay true."""
        self._last = self.read(
            lambda: (
                super(OnLoop, self).plane(),
                super(OnLoop, self).masters_up(),
                super(OnLoop, self).heartbeat_ages(),
                self._now(),
                super(OnLoop, self).own_nodes(),
            )
        )

    def plane(self) -> Any:
        """The control plane to read from; after the end, as it was then."""
        return self._last[0] if self._closed else super().plane()

    def masters_up(self) -> Any:
        """Every master's machine; after the end, as they were then."""
        return self._last[1] if self._closed else super().masters_up()

    def own_nodes(self) -> dict[NodeId, bool]:
        """The nodes that a user wrote, and whether each is alive; after the end, as they were then."""
        return self._last[4] if self._closed else super().own_nodes()

    def heartbeat_ages(self) -> dict[NodeId, float]:
        """Seconds since the leader last heard each worker; after the end, as it was then."""
        return self._last[2] if self._closed else super().heartbeat_ages()
