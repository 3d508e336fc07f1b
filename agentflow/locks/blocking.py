"""`BlockingLock`: the self-renewing lock for code that blocks, such as a cell, a script or a worker's thread.

Law: the same as `AutoRenewLock`, except that a thread cannot be cancelled: the body asks `ensure_held()`, and leaving
the scope raises `LockLost` if it did not notice.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from agentflow._util.forks import free_in_children
from agentflow.errors import AgentflowError
from agentflow.locks.autorenew import AutoRenewLock, Held, renew_from_now
from agentflow.locks.checks import checked_key, checked_owner, seconds
from agentflow.locks.places import checked_holders

if TYPE_CHECKING:
    from agentflow.locks.acquire import LockWaiter
    from agentflow.locks.lock import DistributedLock

__all__ = ["BlockingLock", "hold_all"]

log = logging.getLogger("agentflow")
_guard = free_in_children(threading.Lock())


class BlockingLock(Held):
    """A lock for a `with` statement; a coroutine writes `async with`, and gets an `AutoRenewLock`.

    Threads may share it, and enter it again.

    Parameters
    ----------
    lock : DistributedLock
        The database and the ttl.
    key, metadata
        As for `DistributedLock.acquire`.
    max_duration : timedelta or float, optional
        How long to wait for a busy lock; None: as long as it takes.
    on_lost : callable, optional
        Called with the reason, from another thread, when the lease is lost.
    give_up : threading.Event, optional
        Ends the waiting of a thread early when set; a coroutine is cancelled instead.
    owner : str, optional
        Name that is shown as the holder; by default the owner of `lock`.
    holders : int
        How many may hold the lock at once. Each has a place of its own, `api#1` to `api#5`: that is the `key` of what is
        held, and each place has its own tokens.
    keep_secs : timedelta or float
        How long the lock stays taken after it was acquired, even if it is released before. The same job on a machine
        whose clock is late then finds it busy. With `holders` it limits a rate: `holders=5, keep_secs=1` is five a second.

    Raises
    ------
    LockHeld
        On entering, if the lock does not become free within `max_duration`.
    LockLost
        On leaving, if the lease was lost inside and the body raised nothing.

    Examples
    --------
    >>> import tempfile
    >>> from agentflow.locks import DistributedLock, LockTable
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     lock = DistributedLock(f"sqlite:///{folder}/locks.db")
    ...     LockTable(lock).init_schema()
    ...     with BlockingLock(lock, "etl") as held:
    ...         held.ensure_held()
    ...         print(held.token, held.lost.is_set())
    ...     lock.shutdown()
    1 False
    """

    _let_go: weakref.finalize[[], BlockingLock]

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
        """The threads that have entered it, each with its lease."""
        self._awaited: list[tuple[object, AutoRenewLock]] = []
        """The same of coroutines, by their tasks."""

    @property
    def lost(self) -> threading.Event:
        """Set once the lease is lost."""
        return self._renewal.lost.event

    def _waiter(self) -> LockWaiter:
        return self._lock._waiter(
            self._wanted,
            self._metadata,
            limit_s=self._limit_s,
            owner=self._owner,
            holders=self._holders,
            keep_s=self._keep_s,
        )

    def __enter__(self) -> Self:
        waiter = self._waiter()
        with self._lock._own().remembering(waiter):
            grant = waiter.granted_blocking(self._give_up)
        with _guard:
            # Several threads may share this object, as they share a semaphore: each lease is an object of its own.
            held = self._twin() if self._entered else self
            held._renewal = renew_from_now(self._lock, grant)
            self._entered.append((threading.get_ident(), held))
        held._let_go = weakref.finalize(held, held._renewal.stop)
        if self._on_lost is not None:
            held._renewal.listen(self._on_lost)
        return held

    def __getstate__(self) -> dict[str, Any]:
        return {**super().__getstate__(), "_entered": [], "_awaited": []}

    async def __aenter__(self) -> AutoRenewLock:
        waiter = self._waiter()
        with self._lock._own().remembering(waiter):
            grant = await waiter.granted()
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
        """Stop renewing without releasing, as if this process had died: the lease expires."""
        self._let_go.detach()
        self._renewal.forsake()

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

    def _twin(self) -> Self:
        twin = object.__new__(type(self))
        vars(twin).update(vars(self), _entered=[], _awaited=[])
        return twin

    def _leave(self, error: BaseException | None) -> None:
        self._let_go.detach()
        if self._renewal.forsaken or not self._renewal.is_here:
            return  # a forked child has nothing to release
        try:
            held_to_the_end = self._renewal.stop().result()
        except AgentflowError as failure:
            log.warning("lock %r could not be released and will expire: %s", self.key, failure)
            held_to_the_end = True
        lost = self._renewal.lost
        if not lost.is_set() and not held_to_the_end:
            self._renewal.reason = "it was already gone when it was released"
            lost.set()
        if not lost.is_set():
            return
        if error is None:
            raise self._renewal.loss()
        error.add_note(f"lock {self.key!r} (token {self.token}) had been lost: {self.lost_reason}")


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
    """Hold several locks at once, acquired in the same order by every caller, so that no two callers deadlock.

    The arguments are those of `BlockingLock`; `max_duration` applies to each lock.

    Examples
    --------
    >>> import tempfile
    >>> from agentflow.locks import DistributedLock, LockTable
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
