"""The lock database of a simulated world: leases that are renewed and expire in virtual time.

Invariant: as in a real database, the leases of a key never overlap and their tokens increase. The database is always
reachable, and a holder learns of a loss at once.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

from agentflow.core.control.limits.gate import describe_holder
from agentflow.core.leases import Holder, LeaseChange, LeaseEvent
from agentflow.core.nodes.messages import Order
from agentflow.errors import LockHeld
from agentflow.execution.worker.locks import facts_of, record_lease
from agentflow.executors.base import CallOutcome
from agentflow.ids import CLIENT, AttemptId, NodeId
from agentflow.locks.info import LockInfo, forced, info_of, loss_of
from agentflow.runtime.ports import ReportEnds
from agentflow.simulation.ports import WorldPort
from agentflow.simulation.replaying.journal import Journal, noted
from agentflow.simulation.spec import VIRTUAL_EPOCH

if TYPE_CHECKING:
    from agentflow.locks import BlockingLock

TTL_SECS: Final = 10.0
"""The length of a lease, as on a cluster by default."""

POLL_SECS: Final = 0.1
"""How often a waiter asks again, and a paused holder checks whether it was resumed."""


class VirtualLease(msgspec.Struct):
    """A lease. Its holder renews it while that `incarnation` of its node is up, until it `is_leaving`."""

    key: str
    token: int
    holder: Holder
    metadata: Any
    incarnation: int | None
    start: float
    expires: float
    keep_s: float
    is_leaving: bool = False
    is_released: bool = False
    lost_reason: str = ""

    def ensure_held(self) -> None:
        """Raise `LockLost` if the lease has ended."""
        if self.lost_reason or self.is_leaving:
            raise loss_of(self.key, self.token, self.lost_reason or "it was released")

    def info(self, now: float) -> LockInfo:
        """Return the row that a database would have."""
        secs = VIRTUAL_EPOCH + self.start, VIRTUAL_EPOCH + self.expires, self.expires - now
        acquired_us, expires_us, left_us = (round(each * 1e6) for each in secs)
        info = info_of(self.key, "", self.token, acquired_us, expires_us, left_us, self.metadata)
        return msgspec.structs.replace(info, owner=self.holder.owner)


class _Listeners(dict[tuple[str, int], Callable[[str], None]]):
    """What `with` blocks do when their leases are lost. A copy of the world must not call them again."""

    def __deepcopy__(self, memo: dict[int, Any]) -> _Listeners:
        return _Listeners()


class VirtualLocks:
    """The leases of a world. It is also the host's launcher, which takes a task's locks before the driver runs it.

    Attributes
    ----------
    leases : dict
        The lease of each key that is held.
    listeners : dict
        By key and token, a function that is called with the reason if that lease is lost.
    declined : int
        The number of attempts that found a lock held.
    """

    def __init__(self, world: WorldPort) -> None:
        self.leases: dict[str, VirtualLease] = {}
        self.listeners = _Listeners()
        self.declined = 0
        self._world = world
        self._tokens: dict[str, int] = {}
        self._attempts: dict[AttemptId, tuple[Order, ReportEnds, list[VirtualLease]]] = {}

    @property
    def journal(self) -> Journal:
        """The world's journal."""
        return self._world.journal

    @noted("locks")
    def grant(self, key: str, holder: Holder, metadata: Any, keep_s: float = 0.0) -> VirtualLease:
        """Give a free key to a holder."""
        assert key not in self.leases, "a key has one holder at a time"
        now, node = self._world.driver.now, self._world.host.hosted.get(holder.owner)
        # A cell goes on whatever happens to the notebook's node.
        incarnation = None if node is None or holder.owner == CLIENT else node.incarnation
        token = self._tokens[key] = self._tokens.get(key, 0) + 1
        lease = VirtualLease(key, token, holder, metadata, incarnation, now, now + TTL_SECS, keep_s)
        self.leases[key] = lease
        self._record("grant", lease)
        self._world.driver.after(TTL_SECS / 3, self._maintain, lease)
        return lease

    @noted("locks")
    def release(self, key: str, token: int) -> None:
        """Release a lease, unless it has ended. A paused holder does so when it is resumed, and a dead one never."""
        self.listeners.pop((key, token), None)
        lease = self.leases.get(key)
        if lease is not None and lease.token == token:
            lease.is_leaving = True
            if self._is_up(lease):
                self._release(lease)

    @noted("locks")
    def force_release(self, key: str, reason: str | None) -> bool:
        """Release a lock regardless of its holder. Return False if it was free."""
        lease = self.leases.get(key)
        if lease is None:
            return False
        self._tokens[key] += 1  # as the databases do
        self._record("force", lease, reason or "")
        self._lose(lease, forced(reason))
        return True

    @noted("locks")
    def record_wait(self, change: LeaseChange, key: str, holder: Holder) -> None:
        """Record the start or the end of a wait."""
        record_lease(self._world.host, LeaseEvent(change, key, holder))

    def _maintain(self, lease: VirtualLease) -> None:
        driver = self._world.driver
        if self.leases.get(lease.key) is not lease or lease.is_released:
            return
        if driver.now >= lease.expires:
            self._lose(lease, "no renewal succeeded in time")
        elif not self._is_up(lease):
            driver.at(min(driver.now + POLL_SECS, lease.expires), self._maintain, lease)
        elif lease.is_leaving:
            self._release(lease)
        else:
            lease.expires = driver.now + TTL_SECS
            self._record("renew", lease)
            driver.after(TTL_SECS / 3, self._maintain, lease)

    def _is_up(self, lease: VirtualLease) -> bool:
        if lease.incarnation is None:
            return True
        node = self._world.host.hosted.get(lease.holder.owner)
        return node is not None and node.state == "up" and node.incarnation == lease.incarnation

    def _release(self, lease: VirtualLease) -> None:
        driver = self._world.driver
        lease.expires, lease.is_released = max(driver.now, lease.start + lease.keep_s), True
        self._record("release", lease)
        if lease.expires > driver.now:
            driver.at(lease.expires, self._free, lease)
        else:
            self._free(lease)

    def _free(self, lease: VirtualLease) -> None:
        if self.leases.get(lease.key) is lease:
            del self.leases[lease.key]

    def _lose(self, lease: VirtualLease, reason: str) -> None:
        self._free(lease)
        lease.lost_reason = reason
        if lease.holder.task and not lease.is_leaving:
            self._fail(lease)
        if (listener := self.listeners.pop((lease.key, lease.token), None)) is not None:
            listener(reason)

    def _record(self, change: LeaseChange, lease: VirtualLease, reason: str = "") -> None:
        now = self._world.driver.now
        held_s, left_s = now - lease.start, lease.expires - now
        event = LeaseEvent(change, lease.key, lease.holder, lease.token, held_s, left_s, reason)
        record_lease(self._world.host, event)

    # --- the locks of tasks -------------------------------------------------------------------------------

    def launch(
        self, node_id: NodeId, incarnation: int, attempt: AttemptId, work: Any, done: ReportEnds
    ) -> None:
        """Start work with its locks, or return it to the masters if one of them is held."""
        if isinstance(work, Order) and work.locks:
            holder = Holder(node_id, work.run, work.id)
            if busy := next((self.leases[key] for key in work.locks if key in self.leases), None):
                self.declined += 1
                self.record_wait("wait", busy.key, holder)
                self.record_wait("waited", busy.key, holder)
                done([(attempt, LockHeld(describe_holder(busy.holder.owner, busy.token)))])
                return
            leases = [self.grant(key, holder, facts_of(work)) for key in work.locks]
            self._attempts[attempt] = work, done, leases
            done = partial(self._finish, attempt, done)
        self._world.driver.launch(node_id, incarnation, attempt, work, done)

    def recall(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Pass a recall on to the driver."""
        self._world.driver.recall(node_id, incarnation, attempt)

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Cancel work, and release its locks."""
        self._world.driver.abandon(node_id, incarnation, attempt)
        self._release_all(attempt)

    def held_by(self, attempt: AttemptId) -> dict[str, BlockingLock]:
        """Return an attempt's leases for its `CurrentTask`, which uses only `token` and `ensure_held`."""
        _, _, leases = self._attempts[attempt]
        return {lease.key: cast("BlockingLock", lease) for lease in leases}

    def _finish(self, attempt: AttemptId, done: ReportEnds, ends: Any) -> None:
        self._release_all(attempt)
        done(ends)

    def _release_all(self, attempt: AttemptId) -> None:
        if attempt in self._attempts:
            _, _, leases = self._attempts.pop(attempt)
            for lease in leases:
                self.release(lease.key, lease.token)

    def _fail(self, lost: VirtualLease) -> None:
        """End the attempt that has lost a lease. Its function is not called."""
        order, done, _ = self._attempts[lost.metadata["attempt"]]
        assert lost.incarnation is not None, "a task runs on a node"
        self.abandon(lost.holder.owner, lost.incarnation, order.attempt)
        error = loss_of(lost.key, lost.token, lost.lost_reason)
        outcome = CallOutcome(None, error, lost.start, self._world.driver.now)
        done([(order.attempt, self._world.runner.complete(order, outcome))])
