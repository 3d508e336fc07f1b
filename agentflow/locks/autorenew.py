"""Locks that renew their lease in the background: `AutoRenewLock` for coroutines and `BlockingLock` for threads.

Leaving the block releases the lock. A loss is never silent: the `lost` event is set, `on_lost` is called,
and the block raises `LockLost` unless its body raised another exception. `AutoRenewLock` also cancels the
task in the block. A thread cannot be cancelled, so the body of a `BlockingLock` must call `ensure_held`.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from datetime import timedelta
from types import TracebackType
from typing import Any, Self

from agentflow._util.suggestions import suggests_arguments
from agentflow._util.system.forks import free_in_children
from agentflow.errors import AgentflowError
from agentflow.locks.acquire import LockWaiter
from agentflow.locks.awaited import may_enter
from agentflow.locks.checks import checked_holders, checked_key, checked_owner, seconds
from agentflow.locks.info import LockInfo
from agentflow.locks.lock import DistributedLock, acquiring, start_renewal
from agentflow.locks.renewal import Renewal
from agentflow.locks.request import Grant
from agentflow.locks.suggestions import ARGUMENTS_OF_HOLD_ALL, ARGUMENTS_OF_HOLDING
from agentflow.locks.thread_events import AwaitableEvent, call_soon, finished

log = logging.getLogger("agentflow")
_guard = free_in_children(threading.Lock())


class Held:
    """The read-only view of a renewed lease that `AutoRenewLock` and `BlockingLock` both offer."""

    _renewal: Renewal
    _finalizer: weakref.finalize[Any, Any]

    @property
    def info(self) -> LockInfo:
        """The lease as it was granted."""
        return self._renewal.info

    @property
    def key(self) -> str:
        """The key of the lock."""
        return self._renewal.info.key

    @property
    def owner(self) -> str:
        """The name of the holder."""
        return self._renewal.info.owner

    @property
    def token(self) -> int:
        """The fencing token; it stays readable after a loss."""
        return self._renewal.info.token

    @property
    def lost_reason(self) -> str:
        """Why the lock was lost, or an empty string."""
        return self._renewal.reason

    def ensure_held(self) -> None:
        """Raise `LockLost` unless the lease is still valid.

        This does not contact the database, so it is cheap enough to call before every write.

        Examples
        --------
        >>> import tempfile
        >>> from agentflow.locks import LockTable
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db")
        >>> LockTable(lock).init_schema()
        >>> with BlockingLock(lock, "etl") as held:
        ...     held.ensure_held()
        >>> held.ensure_held()
        Traceback (most recent call last):
        agentflow.errors.LockLost: 'etl' (token 1) was released; acquire it again
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        self._renewal.ensure_held()

    def remaining(self) -> float:
        """Return the seconds for which the lease stays valid without another renewal."""
        return self._renewal.remaining()

    @contextmanager
    def _logging_failure(self) -> Iterator[None]:
        """Log a failed release. The block's work is done and the lease will expire, so raising would help no caller."""
        try:
            yield
        except AgentflowError as error:
            log.warning("lock %r could not be released and will expire: %s", self.key, error)

    def _report_loss(self, error: BaseException | None, *, replace: bool = False) -> None:
        """If the lease was lost, raise `LockLost`; if the block raised `error`, add a note to it unless `replace`."""
        if not self._renewal.lost.is_set():
            return
        if error is None or replace:
            raise self._renewal.loss() from error
        error.add_note(f"lock {self.key!r} (token {self.token}) had been lost: {self.lost_reason}")

    def __getstate__(self) -> dict[str, Any]:
        if hasattr(self, "_renewal") and self.remaining():
            raise TypeError(
                f"{self!r} belongs to this process; pass its token to others, or let them acquire the lock"
            )
        return {name: value for name, value in vars(self).items() if name not in ("_renewal", "_finalizer")}

    def __repr__(self) -> str:
        renewal = getattr(self, "_renewal", None)
        if renewal is None:
            return f"<{type(self).__name__} not held>"
        state = f"lost: {renewal.reason}" if renewal.lost.is_set() else f"{renewal.remaining():.1f} s trusted"
        return f"<{type(self).__name__} {renewal.info.key!r} token={renewal.info.token} {state}>"


class AutoRenewLock(Held):
    """A lock for coroutines. A background thread renews it, so a busy cell or event loop does not lose it.

    Create one with `AutoRenewLock.acquire`. The lock is released when the object is garbage collected.

    Attributes
    ----------
    token : int
        Pass it to the resource that the lock protects; see `FencedResource`.
    lost : AwaitableEvent
        Set once the lease is lost: `held.lost.is_set()`, `await held.lost.wait()`.

    Examples
    --------
    >>> import tempfile
    >>> async def main(folder):
    ...     async with DistributedLock(f"sqlite:///{folder}/locks.db") as lock:
    ...         await lock.init_schema()
    ...         async with AutoRenewLock.acquire(lock, "etl") as held:
    ...             held.ensure_held()
    ...             return held.token, held.lost.is_set()
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     asyncio.run(main(folder))
    (1, False)
    """

    def __init__(self, lock: DistributedLock, grant: Grant, on_lost: Callable[[str], None] | None) -> None:
        self._lock = lock
        self._renewal = start_renewal(lock, grant)
        self._finalizer = weakref.finalize(self, self._renewal.stop)
        self._task: asyncio.Task[Any] | None = None
        self._cancels_before = 0
        self._cancelled = False
        self._inside = False
        if on_lost is not None:
            self._renewal.listen(on_lost)

    @classmethod
    @may_enter
    @suggests_arguments(ARGUMENTS_OF_HOLDING)
    async def acquire(
        cls,
        lock: DistributedLock,
        key: str,
        metadata: Any = None,
        *,
        max_duration: timedelta | float | None = 0.0,
        on_lost: Callable[[str], None] | None = None,
        holders: int = 1,
        keep_secs: timedelta | float = 0.0,
    ) -> AutoRenewLock:
        """Acquire the lock and start renewing it. Use the result with `await` or directly in `async with`.

        Parameters
        ----------
        lock : DistributedLock
            The database and the TTL. The lease is renewed after each third of the TTL.
        key, metadata
            As for `DistributedLock.acquire`. This is a separate holder: `lock.release(key)` does not release it.
        max_duration : timedelta or float, optional
            How long to wait for a busy lock. None waits indefinitely.
        on_lost : callable, optional
            Called with the reason, from another thread, when the lease is lost.
        holders, keep_secs
            As for `BlockingLock`.

        Raises
        ------
        LockHeld
            If the lock did not become free within `max_duration`.

        Examples
        --------
        >>> import tempfile
        >>> async def main(folder):
        ...     async with DistributedLock(f"sqlite:///{folder}/locks.db") as lock:
        ...         await lock.init_schema()
        ...         held = await AutoRenewLock.acquire(lock, "etl", max_duration=10)
        ...         return held.token, await held.release()
        >>> with tempfile.TemporaryDirectory() as folder:
        ...     asyncio.run(main(folder))
        (1, True)
        """
        limit_s = None if max_duration is None else seconds(max_duration, "max_duration")
        holders, keep_s = checked_holders(checked_key(key), holders), seconds(keep_secs, "keep_secs")
        with acquiring(lock, key, metadata, limit_s=limit_s, holders=holders, keep_s=keep_s) as waiter:
            grant = await waiter.acquire()
        return cls(lock, grant, on_lost)

    @property
    def lost(self) -> AwaitableEvent:
        """An event that is set when the lease is lost."""
        return self._renewal.lost

    async def release(self) -> bool:
        """Stop renewing and release the lock. Return False if it was already lost."""
        self._finalizer.detach()
        return await finished(self._renewal.stop())

    async def __aenter__(self) -> AutoRenewLock:
        self.ensure_held()
        task = asyncio.current_task()
        assert task is not None
        self._task, self._inside, self._cancelled = task, True, False
        loop, myself = asyncio.get_running_loop(), weakref.ref(self)
        self._renewal.listen(lambda _: call_soon(loop, _cancel_body, myself))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._inside = False  # from here on a loss must not cancel the task, or the release would not run
        if not self._renewal.is_in_this_process:
            return  # a forked child has nothing to release
        with self._logging_failure():
            if not await self.release():
                self._renewal.mark_lost_at_release()
        is_our_cancellation = self._uncancel() and isinstance(error, asyncio.CancelledError)
        self._report_loss(error, replace=is_our_cancellation)

    def _uncancel(self) -> bool:
        # As in asyncio.timeout: if other code also cancelled the task, the cancellation must propagate.
        if not self._cancelled or self._task is None:
            return False
        return self._task.uncancel() <= self._cancels_before


def _cancel_body(reference: weakref.ref[AutoRenewLock]) -> None:
    held = reference()
    if held is None or not held._inside or held._task is None:
        return
    held._cancelled = True
    held._cancels_before = held._task.cancelling()
    held._task.cancel(f"lock {held.key!r} was lost")


class BlockingLock(Held):
    """A self-renewing lock for a `with` statement. In `async with` it yields an `AutoRenewLock`.

    The object is reusable and can be shared between threads; each `with` block acquires a separate lease.

    Parameters
    ----------
    lock : DistributedLock
        The database and the TTL.
    key, metadata
        As for `DistributedLock.acquire`.
    max_duration : timedelta or float, optional
        How long to wait for a busy lock. None waits indefinitely.
    on_lost : callable, optional
        Called with the reason, from another thread, when the lease is lost.
    give_up : threading.Event, optional
        Set it to make a waiting thread stop early. To stop a waiting coroutine, cancel it.
    owner : str, optional
        The name shown as the holder; by default the owner of `lock`.
    holders : int
        How many holders may have the lock at once. Each takes a permit, such as `api#1` to `api#5`. The
        permit is the `key` of the held lock and has its own sequence of tokens.
    keep_secs : timedelta or float
        The minimum time that the lock stays taken, even if it is released earlier. This keeps a machine
        whose clock is late from running the same job again. With `holders` it is a rate limit:
        `holders=5, keep_secs=1` allows five acquisitions per second.

    Raises
    ------
    LockHeld
        On entering, if the lock does not become free within `max_duration`.
    LockLost
        On leaving, if the lease was lost and the body raised no exception.

    Examples
    --------
    >>> import tempfile
    >>> from agentflow.locks import LockTable
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     lock = DistributedLock(f"sqlite:///{folder}/locks.db")
    ...     LockTable(lock).init_schema()
    ...     with BlockingLock(lock, "etl") as held:
    ...         held.ensure_held()
    ...         print(held.token, held.lost.is_set())
    ...     lock.shutdown()
    1 False
    """

    @suggests_arguments(ARGUMENTS_OF_HOLDING)
    def __init__(
        self,
        lock: DistributedLock,
        key: str,
        metadata: Any = None,
        *,
        max_duration: timedelta | float | None = 0.0,
        on_lost: Callable[[str], None] | None = None,
        give_up: threading.Event | None = None,
        owner: str | None = None,
        holders: int = 1,
        keep_secs: timedelta | float = 0.0,
    ) -> None:
        self._lock = lock
        self._owner = lock.owner if owner is None else checked_owner(owner)
        self._wanted = checked_key(key)
        self._holders = checked_holders(key, holders)
        self._keep_s = seconds(keep_secs, "keep_secs")
        self._metadata = metadata
        self._limit_s = None if max_duration is None else seconds(max_duration, "max_duration")
        self._on_lost = on_lost
        self._give_up = give_up
        self._entered: list[tuple[int, Self]] = []
        """The id of each thread that is inside a `with` block, and the object that holds its lease."""
        self._awaited: list[tuple[object, AutoRenewLock]] = []
        """Each task that is inside an `async with` block, and its lease."""

    @property
    def lost(self) -> threading.Event:
        """An event that is set when the lease is lost."""
        return self._renewal.lost.event

    def _acquiring(self) -> AbstractContextManager[LockWaiter]:
        return acquiring(
            self._lock,
            self._wanted,
            self._metadata,
            limit_s=self._limit_s,
            owner=self._owner,
            holders=self._holders,
            keep_s=self._keep_s,
        )

    def __enter__(self) -> Self:
        with self._acquiring() as waiter:
            grant = waiter.acquire_blocking(self._give_up)
        with _guard:
            # Threads may share this object like a semaphore, so every further lease gets a copy of it.
            held = self._copy() if self._entered else self
            held._renewal = start_renewal(self._lock, grant)
            self._entered.append((threading.get_ident(), held))
        held._finalizer = weakref.finalize(held, held._renewal.stop)
        if self._on_lost is not None:
            held._renewal.listen(self._on_lost)
        return held

    def __getstate__(self) -> dict[str, Any]:
        return {**super().__getstate__(), "_entered": [], "_awaited": []}

    async def __aenter__(self) -> AutoRenewLock:
        with self._acquiring() as waiter:
            grant = await waiter.acquire()
        held = AutoRenewLock(self._lock, grant, self._on_lost)
        self._renewal = held._renewal
        self._awaited.append((asyncio.current_task(), held))
        return await held.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        task = asyncio.current_task()
        entry = [each for each in self._awaited if each[0] is task][-1]
        self._awaited.remove(entry)
        await entry[1].__aexit__(kind, error, trace)

    def forsake(self) -> None:
        """Stop renewing without releasing, as if this process had died, so that the lease expires."""
        self._finalizer.detach()
        self._renewal.abandon()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        me = threading.get_ident()
        with _guard:
            mine = [entry for entry in self._entered if entry[0] == me] or self._entered
            entry = mine[-1]
        try:
            entry[1]._leave(error)
        finally:
            with _guard:
                self._entered.remove(entry)

    def _copy(self) -> Self:
        copy = object.__new__(type(self))
        vars(copy).update(vars(self), _entered=[], _awaited=[])
        return copy

    def _leave(self, error: BaseException | None) -> None:
        self._finalizer.detach()
        if self._renewal.is_abandoned or not self._renewal.is_in_this_process:
            return  # a forked child has nothing to release
        with self._logging_failure():
            if not self._renewal.stop().result():
                self._renewal.mark_lost_at_release()
        self._report_loss(error)


@suggests_arguments(ARGUMENTS_OF_HOLD_ALL)
@contextmanager
def hold_all(
    lock: DistributedLock,
    keys: Iterable[str],
    metadata: Any = None,
    *,
    max_duration: timedelta | float | None = 0.0,
    on_lost: Callable[[str], None] | None = None,
    give_up: threading.Event | None = None,
    owner: str | None = None,
) -> Iterator[dict[str, BlockingLock]]:
    """Hold several locks at once, and yield them by key.

    The locks are acquired in sorted order, so two callers cannot deadlock. The arguments are those of
    `BlockingLock`; `max_duration` applies to each lock.

    Examples
    --------
    >>> import tempfile
    >>> from agentflow.locks import LockTable
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     lock = DistributedLock(f"sqlite:///{folder}/locks.db")
    ...     LockTable(lock).init_schema()
    ...     with hold_all(lock, ["b", "a"]) as held:
    ...         print(sorted(held))
    ...     lock.shutdown()
    ['a', 'b']
    """
    wanted = sorted({checked_key(key) for key in keys}, key=str.encode)
    with ExitStack() as stack:
        held = {}
        for key in wanted:
            one = BlockingLock(
                lock,
                key,
                metadata,
                max_duration=max_duration,
                on_lost=on_lost,
                give_up=give_up,
                owner=owner,
            )
            held[key] = stack.enter_context(one)
        yield held
