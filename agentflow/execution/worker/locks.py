"""A cluster's lock database, and the thread that holds a task's locks during an attempt.

`ClusterLocks` serves both `cluster.lock()` and the locks that tasks declare. For each attempt of such a task, `WorkerRunner`
starts a `LockedWork`. A lock is held as a *lease*, which expires unless its holder keeps renewing it.

Invariant: an attempt starts only while its worker holds all its locks, and a lock is released only after the
work has finished. A worker that dies releases nothing: its leases expire, and the next holder gets a larger
fencing token.
"""

from __future__ import annotations

import enum
import shutil
import tempfile
import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from datetime import timedelta
from pathlib import Path
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Protocol

from agentflow._util.system.forks import free_in_children
from agentflow._util.text import local_time
from agentflow.core.control.limits.gate import describe_holder
from agentflow.core.leases import Holder, LeaseEvent
from agentflow.core.nodes.messages import Order
from agentflow.errors import Closed, InvalidConfig, LockHeld, LockLost, Refused, Unknown
from agentflow.errors.suspect_results import warn_of_results
from agentflow.execution.task_context.current_task import current_task
from agentflow.executors.base import CallOutcome, Clock
from agentflow.ids import CLIENT, NodeId
from agentflow.locks.checks import SHORTEST_LEASE_S, checked_key, seconds
from agentflow.locks.tally import LockTally
from agentflow.locks.witness import NO_WITNESS, Witness

if TYPE_CHECKING:
    from agentflow.locks import BlockingLock, DistributedLock, LockInfo
    from agentflow.locks.listing import LeaseListing
    from agentflow.runtime.host import Host
    from agentflow.runtime.realtime import RealtimeDriver


PATIENCE_S = 0.25
"""How long a worker waits for a lock before it returns the task to the leader. The task occupies a slot meanwhile."""

PEEK_S = 0.75
"""How long `peek` waits for the database. `rows` waits as briefly if the database is known to be down."""


class Locks(Protocol):
    """The locks of a cluster, in a database or in virtual time."""

    def hold(self, owner: str, key: str, metadata: Any = None, **settings: Any) -> BlockingLock:
        """Return a lock to use in a `with` statement."""

    def hold_all(self, worker: NodeId, order: Order) -> AbstractContextManager[dict[str, BlockingLock]]:
        """Return a context manager that holds all the locks of an order."""

    def force_release(self, key: str, reason: str | None) -> bool:
        """Release a lock regardless of its holder. Return False if it was free."""

    def rows(self) -> list[LockInfo]:
        """Return the locks that are currently held, sorted by key."""


class ClusterLocks:
    """A cluster's lock database, which is opened on first use.

    Any thread may use it; `_guard` guards opening and closing, and `_schema_guard` the creation of the tables.

    Parameters
    ----------
    url : str, optional
        A database that other programs may share. By default, a temporary SQLite file that is deleted with the
        cluster.
    ttl_secs : float or timedelta
        How long a lease lasts after its holder has died.
    is_checked : bool
        Whether the URL has already been validated. Validation needs an import that takes half a second.
    """

    def __init__(
        self, url: str | None = None, ttl_secs: timedelta | float = 10.0, *, is_checked: bool = False
    ) -> None:
        self.ttl_s = seconds(ttl_secs, "lock_ttl_secs", shortest=SHORTEST_LEASE_S)
        if url is not None and not is_checked:
            from agentflow.locks.dialects import dialect_for

            dialect_for(url)  # reject an unsupported URL here, not at the first lock
        self.tally = LockTally()
        self.record = NO_WITNESS.record
        """Passes an event on to the trace, from any thread."""
        self._is_paused = NO_WITNESS.is_paused
        self._url = url
        self.is_external = url is not None
        """Whether the user specified the database."""
        self._guard = free_in_children(threading.Lock())
        self._schema_guard = free_in_children(threading.Lock())
        self._has_schema = False
        self._folder: Path | None = None
        self._lock: DistributedLock | None = None
        self._listing: LeaseListing | None = None
        self._is_closed = False

    def attach(self, driver: RealtimeDriver) -> None:
        """Record the leases in a driver's trace, and let the leases of its paused nodes expire."""
        host = driver.host

        def is_paused(owner: str) -> bool:
            node = host.hosted.get(owner)
            # Pausing the notebook's node does not stop the cell that holds a lock.
            return node is not None and node.paused and owner != CLIENT

        self.record = lambda event: driver.call_threadsafe(lambda: record_lease(host, event))
        self._is_paused = is_paused

    def hold(self, owner: str, key: str, metadata: Any = None, **settings: Any) -> BlockingLock:
        """Return a lock to use in a `with` statement. `settings` are passed to `BlockingLock`."""
        from agentflow.execution.worker.lending_lock import LendingLock

        checked_key(key)
        return LendingLock(self._opened(), key, metadata, owner=owner, **settings)

    def hold_all(
        self, worker: NodeId, order: Order, **settings: Any
    ) -> AbstractContextManager[dict[str, BlockingLock]]:
        """Return a context manager that holds all the locks of an order."""
        from agentflow.locks import hold_all

        facts = facts_of(order)
        return hold_all(self._opened(), order.locks, facts, owner=worker, max_duration=PATIENCE_S, **settings)

    def force_release(self, key: str, reason: str | None) -> bool:
        """Release a lock regardless of its holder. Return False if it was free."""
        from agentflow.locks.lock import revoke

        return revoke(self._opened(), key, reason)

    def rows(self) -> list[LockInfo]:
        """Return the locks that are currently held, sorted by key. Raise `Unknown` if the database is down."""
        if self._url is None and self._lock is None:
            return []
        # `_opened` could block here: a task holds `_schema_guard` for as long as it tries to create the tables.
        leases = self._lease_listing().read(creates_tables=not self._has_schema)
        self._has_schema = True
        return leases

    def rows_or_known(self) -> list[LockInfo]:
        """Like `rows`, but if the database is down, warn and return what is known."""
        try:
            return self.rows()
        except Unknown as error:
            outage = str(error)
        listing = self._lease_listing()
        others = (
            f"those that others held at {local_time(listing.last.at)}" if listing.last else "none of others"
        )
        warn_of_results(
            f"{outage}, so this may be out of date or incomplete: it has the locks that this process holds, and "
            f"{others}. Ask again when the database is back"
        )
        return listing.known()

    def peek(self) -> list[LockInfo]:
        """Like `rows`, but create no tables, and raise `Unknown` soon even if the database is only slow."""
        from agentflow.locks.lock import read_leases

        if self._url is None and not self._has_schema:
            return []
        return read_leases(self._client(), PEEK_S)

    def close(self) -> None:
        """Release the locks that are still held, and delete the temporary database if there is one."""
        with self._guard:
            self._is_closed = True
            lock = self._lock
            self._lock = None
        if lock is not None:
            lock.shutdown()
        if self._folder is not None:
            shutil.rmtree(self._folder, ignore_errors=True)

    def _witness_of(self, owner: str, metadata: Any) -> Witness:
        """Return the object that records a holder's lease events in the trace."""
        task = current_task()
        holder = Holder.of(owner, metadata) if task is None else Holder(owner, task.run, task.task)
        return Witness(holder, self.record, self._is_paused)

    def _opened(self) -> DistributedLock:
        """Return the database's client, after creating the tables if necessary."""
        from agentflow.locks import LockTable

        lock = self._client()
        with self._schema_guard:
            if not self._has_schema:
                LockTable(lock).init_schema()
                self._has_schema = True
        return lock

    def _lease_listing(self) -> LeaseListing:
        from agentflow.locks.listing import LeaseListing

        lock = self._client()
        with self._guard:
            self._listing = self._listing or LeaseListing(lock, PEEK_S)
            return self._listing

    def _client(self) -> DistributedLock:
        """Return the database's client, without connecting."""
        from agentflow._util.system.paths import sqlite_url
        from agentflow.locks.file_systems import private_folder
        from agentflow.locks.lock import DistributedLock, witness_with

        with self._guard:
            if self._is_closed:
                raise Closed("the cluster was closed, and its locks with it; make a new one")
            if self._lock is None:
                url = self._url
                if url is None:
                    self._folder = Path(tempfile.mkdtemp(prefix="agentflow-locks-", dir=private_folder()))
                    url = sqlite_url(self._folder / "locks.db")
                lock = DistributedLock(url, owner="cluster", ttl_secs=self.ttl_s)
                lock.tally = self.tally
                witness_with(lock, self._witness_of)
                self._lock = lock
            return self._lock


class UnsharedLocks(ClusterLocks):
    """Rejects every lock request, for a cluster on several machines that has no shared lock database."""

    def _opened(self) -> DistributedLock:
        raise InvalidConfig(
            "the machines of this cluster share no lock database; pass the same one to all of them: "
            "`agentflow worker --locks postgresql+psycopg://...`, af.connect(..., locks=...), or AGENTFLOW_LOCKS for both",
            field="locks",
        )


class _Interruption(enum.Enum):
    """What the thread of a `LockedWork` may receive while it waits for the attempt's outcome."""

    LOCK_LOST = enum.auto()
    WITHDRAWN = enum.auto()
    """The work was taken back from its runner before it started."""
    FORSAKEN = enum.auto()
    """The worker has died."""


class LockedWork:
    """A thread that acquires an attempt's locks, starts the attempt, waits for it, and releases the locks.

    Other threads only set `_give_up` and put events into `_events`. `_guard` ensures that the attempt does not begin once
    `_give_up` is set.

    Parameters
    ----------
    locks : ClusterLocks
        The lock database.
    worker : str
        The owner of the locks.
    order : Order
        The attempt.
    begin : callable
        `begin(held, done)` starts the work once the locks are held. It must call `done(outcome)` when the
        work finishes.
    stop : callable
        Stops the work, if possible, after a lock was lost.
    done : callable
        Receives the attempt's outcome, or `LockHeld` if the attempt did not start.
    gone : callable
        Called when the locks have been released or left to expire.
    clock : callable
        The clock for the timestamps of outcomes.
    """

    def __init__(
        self,
        locks: ClusterLocks,
        worker: NodeId,
        order: Order,
        *,
        begin: Callable[[Mapping[str, BlockingLock], Callable[[CallOutcome], None]], None],
        stop: Callable[[], None],
        done: Callable[[CallOutcome | LockHeld], None],
        gone: Callable[[], None],
        clock: Clock,
    ) -> None:
        self.has_begun = False
        self.order = order
        self._has_notified = False
        self._locks = locks
        self._worker = worker
        self._begin = begin
        self._stop = stop
        self._done = done
        self._gone = gone
        self._clock = clock
        self._began = clock()
        self._give_up = threading.Event()
        self._events: SimpleQueue[CallOutcome | _Interruption] = SimpleQueue()
        self._guard = threading.Lock()
        self._thread = threading.Thread(
            target=self._run, name=f"agentflow-locks-{worker}-{order.attempt}", daemon=True
        )

    def start(self) -> None:
        """Start acquiring the locks."""
        self._thread.start()

    def take_back(self) -> bool:
        """Stop acquiring the locks. Return True if the work has not started, in which case it never will."""
        with self._guard:
            self._give_up.set()
            return not self.has_begun

    def withdraw(self) -> None:
        """Release the locks without reporting an outcome, after the work was withdrawn from the runner's queue."""
        self._events.put(_Interruption.WITHDRAWN)

    def forsake(self) -> None:
        """Stop renewing the locks without releasing them, as if the worker had died."""
        with self._guard:
            self._give_up.set()
        self._events.put(_Interruption.FORSAKEN)

    def join(self, limit_s: float) -> None:
        """Wait for the thread to exit."""
        self._thread.join(limit_s)

    # --- the thread -----------------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            self._perform()
        except LockHeld as held:
            if not self._give_up.is_set():
                text = describe_holder(held.owner or "another owner", getattr(held, "token", None))
                self._notify(LockHeld(text, key=held.key, owner=held.owner))
        except Exception as error:
            is_transient = isinstance(error, Refused | Unknown) and not isinstance(error, InvalidConfig)
            if not is_transient:
                self._notify(CallOutcome(None, error, self._began, self._clock()))
                return
            # Nothing ran, so it is safe to try again later. A database that is restarting or full must not
            # fail the task.
            unknown = LockHeld(f"unknown whether it is free: {error}")
            unknown.__cause__ = error
            self._notify(unknown)
        finally:
            self._gone()

    def _perform(self) -> None:
        outcome: CallOutcome | None = None
        try:
            with self._locks.hold_all(
                self._worker,
                self.order,
                on_lost=lambda _: self._events.put(_Interruption.LOCK_LOST),
                give_up=self._give_up,
            ) as held:
                with self._guard:
                    if self._give_up.is_set():
                        return
                    self.has_begun = True
                self._began = self._clock()
                self._begin(held, self._events.put)
                outcome = self._wait(held)
        except LockLost as lost:
            # A result computed without the lock is discarded. The task's own error, if any, is more
            # informative.
            if outcome is None or outcome.error is None:
                started = self._began if outcome is None else outcome.started
                outcome = CallOutcome(None, lost, started, self._clock())
            else:
                outcome.error.add_note(str(lost))
        if outcome is not None:
            self._notify(outcome)

    def _wait(self, held: Mapping[str, BlockingLock]) -> CallOutcome | None:
        """Wait until the work finishes.

        A thread that keeps running after losing one lock retains the task's other locks.
        """
        while True:
            event = self._events.get()
            if isinstance(event, CallOutcome):
                return event
            if event is _Interruption.FORSAKEN:
                for lock in held.values():
                    lock.forsake()
                return None
            if event is _Interruption.WITHDRAWN:
                return None
            # A lock was lost. Report that now, but keep waiting, because the work may be impossible to stop.
            self._stop()
            try:
                for lock in held.values():
                    lock.ensure_held()
            except LockLost as lost:
                self._notify(CallOutcome(None, lost, self._began, self._clock()))

    def _notify(self, outcome: CallOutcome | LockHeld) -> None:
        """Pass the first outcome to `done`, and ignore any later one."""
        if not self._has_notified:
            self._has_notified = True
            self._done(outcome)


def record_lease(host: Host, event: LeaseEvent) -> None:
    """Append an event to a host's trace, on its loop."""
    is_by_holder = event.change not in ("seen", "force")
    node = event.holder.owner if is_by_holder else ""
    host.trace.append(host.driver.now, node, "lock", type=event.change, payload=event)


def facts_of(order: Order) -> dict[str, Any]:
    """Return the metadata of an attempt's leases."""
    return {"run": order.run, "task": order.id, "attempt": order.attempt}
