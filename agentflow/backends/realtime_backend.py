"""The base class of the backends that run in real time, on an event loop in another thread.

A wait that could never end is refused: on the loop itself, while time is stopped, and in a forked child.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from agentflow._util.speed_changes import SpeedChange
from agentflow.backends.backend import Backend, Callback
from agentflow.core.control.commands import TaskWarning
from agentflow.core.control.plane import Plane
from agentflow.core.nodes.master import Master
from agentflow.errors import Closed, Refused, Unpicklable
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.locks import ClusterLocks
from agentflow.execution.worker.slot_lending import is_in_task
from agentflow.ids import NodeId
from agentflow.runtime.realtime import RealtimeDriver
from agentflow.runtime.wait import Waitable, wait_until
from agentflow.task_output.task_warnings import ShownWarnings

if TYPE_CHECKING:
    from agentflow.locks import LockInfo


_T = TypeVar("_T")

SLOW_MOTION_SPEED = 0.2
SLOW_MOTION_LATENCY_MS = 20.0
"""The default latency at `SLOW_MOTION_SPEED` and below. Without one, an election is over between two frames."""


class LeftRunning(UserWarning):
    """A function or node was still running when its cluster was closed, and could not be stopped."""


class _FinalState(NamedTuple):
    """The state at `close`, from which the tables of a closed cluster are read."""

    now: float
    plane: Plane
    masters: dict[NodeId, Master | None]
    heartbeat_ages: dict[NodeId, float]
    custom_nodes: dict[NodeId, bool]


def display_name(name: str | None) -> str:
    """Return how messages refer to the cluster of this name."""
    return "the cluster" if name is None else f"cluster {name!r}"


class RealtimeBackend(Backend):
    """A backend whose host is driven by an event loop.

    Parameters
    ----------
    name : str or None
        The cluster's name.
    began : float
        The Unix time at which the cluster started.
    driver : RealtimeDriver
        Runs the nodes of this process.
    calls : CallRunner
        Holds the object store.
    locks : ClusterLocks
        The lock database.
    client : str
        The prefix of generated idempotency keys; unique among the programs that use the cluster.
    """

    locks: ClusterLocks

    def __init__(
        self,
        *,
        name: str | None,
        began: float,
        driver: RealtimeDriver,
        calls: CallRunner,
        locks: ClusterLocks,
        client: str,
    ) -> None:
        self.name = name
        self.began = began
        self.closed = False
        self.driver = driver
        self.locks = locks
        self.meter: Any = None
        """The `agentflow.monitoring.meter.Meter`, created when metrics are first read."""
        self._calls = calls
        self._client = client
        self._submissions = itertools.count(1)
        self._final: _FinalState | None = None
        self._warnings = ShownWarnings()

    def show_warning(self, warning: TaskWarning) -> None:  # noqa: D102
        self._warnings.show(warning, is_filtered=self.deployment.holds_nodes)

    def __reduce__(self) -> str:
        # Clients, locks and handles refer to the backend. Refusing here gives them the same error as the cluster, and
        # keeps `submit` from walking through the whole cluster when it hashes one of them.
        if self.deployment.holds_nodes:
            fact, other_way = "made it, so a task in another one", ", or use executor='threads'"
        else:
            fact, other_way = "opened it, so a task", ""
        raise Unpicklable(
            f"a cluster stays in the process that {fact} cannot submit to it. Let the task return a Workflow, whose "
            f"tasks then run in its place{other_way}. A task can use a cluster.agent(...) or cluster.client(...) "
            f"that was created outside it",
            culprit="a Cluster",
        )

    @property
    def calls(self) -> CallRunner:  # noqa: D102
        return self._calls

    @property
    def called(self) -> str:  # noqa: D102
        return display_name(self.name)

    @property
    def is_forked(self) -> bool:
        """Whether this is a forked child of the process that opened the cluster. The loop does not run there."""
        return not self.driver.fork_guard.is_here

    def check_open(self) -> None:  # noqa: D102
        if self.closed:
            advice = f"{self.reopening} opens it again" if self.reopening else "make a new one"
            raise Closed(f"{self.called} is closed; {advice}")
        self.driver.fork_guard.check()

    def new_key(self) -> str:  # noqa: D102
        return f"{self._client}/{next(self._submissions)}"

    def is_generated(self, key: str) -> bool:
        """Return whether an idempotency key came from `new_key`."""
        return key.startswith(f"{self._client}/")

    # --- Time -----------------------------------------------------------------------------------------------

    @property
    def speed_changes(self) -> tuple[SpeedChange, ...]:  # noqa: D102
        return self.driver.speed_changes

    @property
    def now(self) -> float:
        """Cluster seconds since the start; constant after `close`."""
        return self.driver.now if self._final is None else self._final.now

    @property
    def moves_time(self) -> bool:
        """True only in a forked child, so that callers go straight to `wait`, which raises there."""
        return self.is_forked

    @property
    def must_await(self) -> bool:  # noqa: D102
        return self.driver.is_on_loop and not self.closed and _is_in_coroutine() and not is_in_task()

    def set_speed(self, speed: float) -> None:
        """Set the cluster seconds per real second."""
        self.check_open()
        self.driver.speed = speed
        if self.driver.speed:  # stopping time changes nothing else
            latency_ms = SLOW_MOTION_LATENCY_MS if self.driver.speed <= SLOW_MOTION_SPEED else 0.0
            self.change_network(lambda: self.network.unless_told(latency_ms))

    def clock(self) -> float:  # noqa: D102
        return time.monotonic()

    def read(self, fn: Callable[[], _T]) -> _T:  # noqa: D102
        return self.driver.call(fn)

    def ask(self, node_id: NodeId, request: Any, callback: Callback) -> None:  # noqa: D102
        self.driver.ask(node_id, request, callback)

    def wait(self, signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:  # noqa: D102
        if not done():
            self.driver.fork_guard.check()
            self._check_off_loop()
        return wait_until(signal, done, timeout)

    def check_can_wait(self) -> None:  # noqa: D102
        if self.driver.speed == 0.0:
            raise Refused(
                "the cluster's time is stopped (speed=0), so no master can answer; set cluster.speed above 0"
            )
        self._check_off_loop()

    def _check_off_loop(self) -> None:
        if self.must_await:
            raise Refused(
                "a coroutine of an agent runs on the cluster's own loop, which would wait for itself forever; write "
                "await asyncio.to_thread(...) around this call, or make the handler a plain function"
            )
        if self.driver.is_on_loop and not self.closed:
            raise Refused(
                "this code runs on the cluster's own loop, which would wait for itself forever; a task of "
                "executor='inline' does. Let the task return a Workflow, or use executor='threads'"
            )

    # --- State ----------------------------------------------------------------------------------------------

    def plane(self) -> Plane:  # noqa: D102
        return self.deployment.plane() if self._final is None else self._final.plane

    def masters_up(self) -> dict[NodeId, Master | None]:  # noqa: D102
        return super().masters_up() if self._final is None else self._final.masters

    def heartbeat_ages(self) -> dict[NodeId, float]:  # noqa: D102
        return super().heartbeat_ages() if self._final is None else self._final.heartbeat_ages

    def custom_nodes(self) -> dict[NodeId, bool]:  # noqa: D102
        return super().custom_nodes() if self._final is None else self._final.custom_nodes

    def voters(self) -> tuple[NodeId, ...]:  # noqa: D102
        return self.deployment.voters if self.is_forked else super().voters()

    def lock_rows_or_known(self) -> list[LockInfo]:  # noqa: D102
        return [] if self.closed else self.locks.rows_or_known()

    def leases(self, keys: Collection[str]) -> dict[str, LockInfo]:  # noqa: D102
        # The tables may not exist yet, or the cluster is closed. A task reports a wrong URL by failing.
        with contextlib.suppress(Refused, Closed):
            return {row.key: row for row in self.locks.peek() if row.key in keys}
        return {}

    def process_metrics(self) -> dict[NodeId, bytes | None]:
        """Return the encoded metrics of each node that is a separate process; None for one that does not reply."""
        return {}

    # --- Reuse and closing ----------------------------------------------------------------------------------

    def is_reusable(self) -> bool:
        """Return whether the cluster can be returned again when the cell that created it is rerun."""
        return not self.closed

    def ensure_running(self) -> None:
        """Prepare the cluster for being returned again."""
        return

    def check_can_shut_down(self) -> None:
        """Raise if this client must not stop the nodes."""
        return

    def close(self, *, shut_down: bool) -> str:
        """Release all threads, connections and files. With `shut_down`, also stop nodes in other processes.

        Returns
        -------
        str
            The text of a `LeftRunning` warning; empty if everything stopped.
        """
        self._final = self.read(
            lambda: _FinalState(
                self.now, self.plane(), self.masters_up(), self.heartbeat_ages(), self.custom_nodes()
            )
        )
        self.closed = True
        try:
            return self._stop(shut_down=shut_down)
        finally:  # the user may interrupt the wait for running tasks
            self.locks.close()
            self.calls.objects.close()

    @abc.abstractmethod
    def _stop(self, *, shut_down: bool) -> str:
        """Stop the driver; return what `close` does."""


def _is_in_coroutine() -> bool:
    try:
        return asyncio.current_task() is not None
    except RuntimeError:
        return False
