"""`sim.lock` and `sim.force_release`: how cells and agents use the locks of a simulated world."""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Protocol, cast

from agentflow.core.leases import Holder
from agentflow.core.nodes.messages import Order
from agentflow.errors import LockHeld, Refused
from agentflow.execution.task_context.current_task import current_task
from agentflow.ids import NodeId
from agentflow.locks.checks import checked_holders, checked_key, checked_metadata, permit_key, seconds
from agentflow.locks.info import LockInfo, loss_of
from agentflow.simulation.locks import POLL_SECS, VirtualLease
from agentflow.simulation.ports import running
from agentflow.simulation.replaying.script import call_of
from agentflow.simulation.world import World

if TYPE_CHECKING:
    from agentflow.locks import BlockingLock


class _Backend(Protocol):
    world: World

    def recording(self, write: Callable[[], str]) -> AbstractContextManager[None]: ...

    def wait_for(self, done: Callable[[], bool], timeout: float | None) -> bool: ...


class SimulatedLocks:
    """The `Locks` of a simulation, whose world is replaced by every rewind."""

    def __init__(self, backend: _Backend) -> None:
        self._backend = backend

    def hold(self, owner: str, key: str, metadata: Any = None, **settings: Any) -> BlockingLock:
        """Return a lock that is used like a `BlockingLock`."""
        return cast("BlockingLock", SimulatedLock(owner, key, metadata, **settings))

    def hold_all(self, worker: NodeId, order: Order) -> AbstractContextManager[dict[str, BlockingLock]]:
        """Take no locks for a task that is called again by hand: that call is no part of the simulated history."""
        return contextlib.nullcontext({})

    def force_release(self, key: str, reason: str | None) -> bool:
        """Release a lock regardless of its holder. Return False if it was free."""
        _refuse_in_task(f"release {key!r} by force", "do it in a cell, in an agent or with sim.at()")
        with self._backend.recording(lambda: call_of("force_release", key, reason)):
            return _world_of(self._backend).locks.force_release(key, reason)

    def rows(self) -> list[LockInfo]:
        """Return the locks that are currently held, sorted by key."""
        world = _world_of(self._backend)
        return [lease.info(world.driver.now) for _, lease in sorted(world.locks.leases.items())]


def _world_of(backend: _Backend) -> World:
    """Return the simulation's world or, for a handler in a replay, the world that it runs in."""
    current = running.get()
    return current if isinstance(current, World) and current.spec is backend.world.spec else backend.world


def _refuse_in_task(action: str, instead: str) -> None:
    if running.get() is not None and current_task() is not None:
        raise Refused(f"a simulated task cannot {action}, because a rewind does not call it again; {instead}")


class SimulatedHold:
    """What `with sim.lock(...)` yields: one lease, with the attributes of a held `BlockingLock`."""

    def __init__(self, backend: _Backend, lease: VirtualLease) -> None:
        self.key, self.token, self.owner = lease.key, lease.token, lease.holder.owner
        self.info = lease.info(lease.start)
        self.lost: threading.Event | asyncio.Event = threading.Event()
        self.lost_reason = ""
        self._backend = backend
        self._identity = lease.token, lease.holder, lease.start

    def remaining(self) -> float:
        """Return the virtual seconds for which the lease stays valid without another renewal."""
        world = _world_of(self._backend)
        lease = world.locks.leases.get(self.key)
        # After a rewind, someone else may have been given the same token.
        if lease is None or lease.is_leaving or (lease.token, lease.holder, lease.start) != self._identity:
            return 0.0
        return lease.expires - world.driver.now

    def ensure_held(self) -> None:
        """Raise `LockLost` unless the lease is still valid."""
        if not self.remaining():
            raise loss_of(self.key, self.token, self.lost_reason or "it was released, or undone by a rewind")

    def __repr__(self) -> str:
        return f"<simulated lock {self.key!r} token={self.token} {self.remaining():.1f} s left>"


class SimulatedLock:
    """A lock for `with` and `async with`. A cell that waits for it advances time; see `ClusterAPI.lock` for the rest."""

    def __init__(
        self,
        owner: str,
        key: str,
        metadata: Any,
        *,
        backend: _Backend,
        max_duration: timedelta | float | None,
        on_lost: Callable[[str], None] | None,
        holders: int,
        keep_secs: timedelta | float,
    ) -> None:
        self._backend, self._holder, self._key, self._on_lost = backend, Holder(owner), key, on_lost
        count = checked_holders(checked_key(key), holders)
        self._permits = [key] if count == 1 else [permit_key(key, number + 1) for number in range(count)]
        self._metadata = json.loads(checked_metadata(metadata) or "null")
        self._limit_s = None if max_duration is None else seconds(max_duration, "max_duration")
        self._keep_s = seconds(keep_secs, "keep_secs")
        self._entered: list[tuple[asyncio.Task[Any] | None, SimulatedHold]] = []

    def __enter__(self) -> SimulatedHold:
        _refuse_in_task(f"take the lock {self._key!r}", f"declare it with locks=[{self._key!r}]")
        name = "lock"
        with self._backend.recording(lambda: f"({name} := {self._source()}).__enter__()"):
            if self._must_wait():
                if running.get() is not None:
                    raise Refused(
                        f"{self._key!r} is held, and time cannot advance while a handler blocks; "
                        "wait with `async with` in an `async def` handler"
                    )
                with self._waiting():
                    self._backend.wait_for(lambda: not self._must_wait(), self._limit_s)
            held = self._acquire(None)
            name = _variable_of(held)
        return held

    async def __aenter__(self) -> SimulatedHold:
        if running.get() is None or current_task() is not None:
            return self.__enter__()
        if self._must_wait():
            driver = _world_of(self._backend).driver
            deadline = math.inf if self._limit_s is None else driver.now + self._limit_s
            with self._waiting():
                while self._must_wait() and driver.now < deadline:  # noqa: ASYNC110 - in virtual time
                    await asyncio.sleep(min(POLL_SECS, deadline - driver.now))
        held = self._acquire(asyncio.current_task())
        held.lost = asyncio.Event()
        return held

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._leave(None, error)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        # The handlers of a world that a rewind has left behind are closed by the garbage collector.
        if not isinstance(error, GeneratorExit):
            self._leave(None if running.get() is None else asyncio.current_task(), error)

    def _must_wait(self) -> bool:
        return self._limit_s != 0 and all(
            key in _world_of(self._backend).locks.leases for key in self._permits
        )

    @contextlib.contextmanager
    def _waiting(self) -> Iterator[None]:
        locks = _world_of(self._backend).locks
        locks.record_wait("wait", self._key, self._holder)
        try:
            yield
        except (Exception, asyncio.CancelledError, KeyboardInterrupt):  # not `GeneratorExit`; see `__aexit__`
            locks.record_wait("waited", self._key, self._holder)
            raise
        locks.record_wait("waited", self._key, self._holder)

    def _acquire(self, task: asyncio.Task[Any] | None) -> SimulatedHold:
        world = _world_of(self._backend)
        free = next((key for key in self._permits if key not in world.locks.leases), None)
        if free is None:
            lease = world.locks.leases[self._permits[0]]
            raise LockHeld(
                f"{lease.key!r} is held by {lease.holder} until t={lease.expires:.1f} s (token {lease.token}); "
                "try again then, or wait longer with max_duration=",
                key=self._key,
                owner=lease.holder.owner,
                expires_at=lease.info(world.driver.now).expires_at,
                token=lease.token,
            )
        held = SimulatedHold(
            self._backend, world.locks.grant(free, self._holder, self._metadata, self._keep_s)
        )

        def on_lost(reason: str) -> None:
            held.lost_reason = reason
            held.lost.set()
            if task is not None:
                task.cancel(f"lock {held.key!r} was lost")
            if self._on_lost is not None:
                self._on_lost(reason)

        world.locks.listeners[held.key, held.token] = on_lost
        self._entered.append((task, held))
        return held

    def _leave(self, task: asyncio.Task[Any] | None, error: BaseException | None) -> None:
        held = next(held for its_task, held in reversed(self._entered) if its_task is task)
        self._entered.remove((task, held))
        if held.remaining():
            with self._backend.recording(lambda: f"{_variable_of(held)}.__exit__(None, None, None)"):
                _world_of(self._backend).locks.release(held.key, held.token)
            return
        # As in `asyncio.timeout`: if other code also cancelled the task, the cancellation must propagate.
        is_cancelled_by_loss = task is not None and not task.uncancel()
        if error is None or (is_cancelled_by_loss and isinstance(error, asyncio.CancelledError)):
            held.ensure_held()
        else:
            error.add_note(f"lock {held.key!r} (token {held.token}) had been lost: {held.lost_reason}")

    def _source(self) -> str:
        settings = f"max_duration={self._limit_s}, holders={len(self._permits)}, keep_secs={self._keep_s}"
        return f"sim.lock({self._key!r}, {self._metadata!r}, {settings})"


def _variable_of(held: SimulatedHold) -> str:
    """Name a held lock in the script, whose lines cannot be nested in a `with` block."""
    return "lock_" + "".join(
        char if char.isascii() and char.isalnum() else f"_{ord(char)}_" for char in held.key
    )
