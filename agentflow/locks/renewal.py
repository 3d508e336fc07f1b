"""The thread that renews one lease and tracks how long the lease can be trusted.

Invariant: a lease is trusted until `sent + ttl - margin` by the local clock, where `sent` is the time
just before the last successful renewal was sent. A slow reply therefore cannot extend the trust, as in
River's elector (internal/leadership). A lost lease stays lost, whatever replies arrive later.
"""

from __future__ import annotations

import atexit
import logging
import os
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

from agentflow.core.leases import LeaseChange, LeaseEvent
from agentflow.errors import AgentflowError, LockLost
from agentflow.introspection.global_generators import jitter
from agentflow.locks.database import Database
from agentflow.locks.info import loss_of
from agentflow.locks.request import Grant, margin, releasing, renewing
from agentflow.locks.thread_events import AwaitableEvent
from agentflow.locks.witness import Witness

log = logging.getLogger("agentflow")

RETRY_S: Final = (0.02, 0.5)
"""The first and the longest pause after a failed renewal."""
PAUSED_S: Final = 0.05
"""How often a paused holder checks whether it was resumed."""
EXIT_S: Final = 1.0
"""How long the interpreter's exit waits for leases to be released."""


class TrustWindow:
    """Computes when to renew a lease and until when to trust it. It reads no clock.

    Parameters
    ----------
    ttl_s : float
        How long each renewal extends the lease.
    trusted_until : float
        The time until which the initial grant can be trusted.
    now : float
        The time of the grant.

    Examples
    --------
    >>> window = TrustWindow(30.0, trusted_until=27.0, now=0.0)
    >>> window.renew_at
    10.0
    >>> window.renewed(sent=10.0, left_s=30.0)   # the reply may come at any time: only `sent` counts
    >>> window.trusted_until, window.renew_at
    (37.0, 20.0)
    """

    def __init__(self, ttl_s: float, *, trusted_until: float, now: float) -> None:
        self.ttl_s = ttl_s
        self.trusted_until = trusted_until
        self.renew_at = now + ttl_s / 3
        self._pause_s = RETRY_S[0]

    def is_trusted(self, now: float) -> bool:
        """Return whether the lease can be trusted at `now`."""
        return now < self.trusted_until

    def renewed(self, *, sent: float, left_s: float) -> None:
        """Record that a renewal sent at `sent` succeeded, with `left_s` remaining by the database's clock."""
        self.trusted_until = max(self.trusted_until, sent + min(left_s, self.ttl_s) - margin(self.ttl_s))
        self.renew_at = sent + self.ttl_s / 3
        self._pause_s = RETRY_S[0]

    def failed(self, now: float, jitter: float) -> None:
        """Schedule a retry, with backoff, after a renewal that got no reply."""
        self.renew_at = now + self._pause_s * jitter
        self._pause_s = min(2 * self._pause_s, RETRY_S[1], self.ttl_s / 6)

    def attempt_timeout_s(self, now: float) -> float:
        """Return the timeout of one renewal, short enough to leave time for a retry."""
        return max(0.01, min(self.trusted_until - now, max(0.1, self.ttl_s / 4)))


class Renewal:
    """Renews one lease in a daemon thread until it is stopped or the lease is lost.

    Parameters
    ----------
    database : Database
        A pool that is used only for renewals, so that waiters cannot delay them.
    grant : Grant
        The lease.
    ttl_s : float
        How long each renewal extends the lease.
    timeout_s : float
        The timeout of the release.
    clock : callable
        The clock of `grant.trusted_until`.
    on_release : callable
        Called in the thread after the release, whether or not it succeeded.
    witness : Witness
        Records the lease. While it says that the holder is paused, the database is not contacted.
    """

    def __init__(
        self,
        database: Database,
        grant: Grant,
        *,
        ttl_s: float,
        timeout_s: float,
        clock: Callable[[], float],
        on_release: Callable[[], None],
        witness: Witness,
    ) -> None:
        self.info = grant.info
        self.lost = AwaitableEvent()
        self.reason = ""
        self.released: Future[bool] = Future()
        self._listeners: list[Callable[[str], None]] = []
        self._database = database
        self._keep_s = grant.keep_s
        self._timeout_s = timeout_s
        self._on_release = on_release
        self._clock = clock
        self._witness = witness
        self._granted_at = clock()
        self._window = TrustWindow(ttl_s, trusted_until=grant.trusted_until, now=clock())
        # Jitter spreads out the renewals of locks that were acquired together.
        self._window.renew_at -= jitter(0.0, ttl_s / 6)
        self._guard = threading.Lock()
        self._stop = threading.Event()
        self.is_abandoned = False
        self._pid = os.getpid()
        self._thread = threading.Thread(
            target=self._run, name=f"agentflow-renew-{self.info.key}", daemon=True
        )

    @property
    def is_in_this_process(self) -> bool:
        """Whether this is the process that acquired the lease, and not a forked child of it."""
        return self._pid == os.getpid()

    def start(self) -> None:
        """Start the thread."""
        self._database.retain()
        _alive.add(self)
        self._record("grant", self.info.remaining_s)
        self._thread.start()

    def listen(self, listener: Callable[[str], None]) -> None:
        """Call `listener(reason)` once when the lease is lost, or immediately if it is already lost."""
        with self._guard:
            if not self.lost.is_set():
                self._listeners.append(listener)
                return
        listener(self.reason)

    def ensure_held(self) -> None:
        """Raise `LockLost` unless the lease can be trusted now."""
        key, token = self.info.key, self.info.token
        if self._pid != os.getpid():
            raise LockLost(
                f"{key!r} belongs to the process that acquired it, not to its fork; acquire it here",
                key=key,
                token=token,
                reason="forked",
            )
        if not self.lost.is_set():
            if self._stop.is_set() and not self.is_abandoned:
                raise LockLost(
                    f"{key!r} (token {token}) was released; acquire it again",
                    key=key,
                    token=token,
                    reason="released",
                )
            if self._window.is_trusted(self._clock()):
                return
            self._lose("no renewal succeeded in time")
        raise self.loss()

    def loss(self) -> LockLost:
        """Return the error that reports the loss of the lease."""
        return loss_of(self.info.key, self.info.token, self.reason)

    def revoke(self, reason: str) -> None:
        """Lose the lease now, after a forced release, instead of at the next renewal."""
        # A holder that is leaving may have released the lock first. Its release finds out which came first.
        if not self._stop.is_set():
            self._lose(reason)

    def mark_lost_at_release(self) -> None:
        """Record that the release found the lease gone. Listeners are not called, because the work has ended."""
        if not self.lost.is_set():
            self.reason = "it was already gone when it was released"
            self.lost.set()

    def remaining(self) -> float:
        """Return the seconds for which the lease can be trusted without another renewal."""
        over = self._stop.is_set() and not self.is_abandoned
        if self.lost.is_set() or over or self._pid != os.getpid():
            return 0.0
        return max(0.0, self._window.trusted_until - self._clock())

    def stop(self) -> Future[bool]:
        """Stop renewing and release the lease. The future's result is whether the lock was still held."""
        if self._pid != os.getpid():
            gone: Future[bool] = Future()
            gone.set_result(False)
            return gone
        self._stop.set()
        return self.released

    def abandon(self) -> None:
        """Stop renewing without releasing, so that the lease expires."""
        self.is_abandoned = True
        self._stop.set()

    def join(self, limit_s: float | None = None) -> None:
        """Block until the thread has ended."""
        if self._pid == os.getpid() and self._thread is not threading.current_thread():
            self._thread.join(limit_s)

    # --- the thread ----------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            while not self.lost.is_set() and not self._stop.is_set():
                self._step()
            self._stop.wait()
            while self._is_paused() and self._window.is_trusted(self._clock()):
                time.sleep(PAUSED_S)
            if not self.is_abandoned and not self._is_paused():
                self._release()
        finally:
            _alive.discard(self)
            self._database.drop()
            if not self.released.done():
                self.released.set_result(False)

    def _step(self) -> None:
        now = self._clock()
        if not self._window.is_trusted(now):
            self._lose("no renewal succeeded in time")
            return
        wait_s = min(self._window.renew_at, self._window.trusted_until) - now
        if wait_s > 0:
            self._stop.wait(wait_s)
            return
        if self._is_paused():
            self._stop.wait(PAUSED_S)
            return
        try:
            sent = self._clock()
            work = renewing(self.info, self._window.ttl_s)
            call = self._database.submit(
                f"renewal of {self.info.key!r}", work, self._window.attempt_timeout_s(sent)
            )
            left_s = call.wait(self._window.trusted_until - sent)
        except AgentflowError as error:
            self._window.failed(self._clock(), jitter(0.5, 1.5))
            log.warning(
                "lock %r could not be renewed: %s", self.info.key, error, extra={"key": self.info.key}
            )
            return
        if left_s is None:
            self._record("stale")
            self._lose("the database says it expired or was taken away")
        else:
            self._window.renewed(sent=sent, left_s=left_s)
            self._record("renew", left_s)

    def _is_paused(self) -> bool:
        return self._witness.is_paused(self.info.owner)

    def _record(self, change: LeaseChange, left_s: float = 0.0) -> None:
        info, held_s = self.info, self._clock() - self._granted_at
        self._witness.record(LeaseEvent(change, info.key, self._witness.holder, info.token, held_s, left_s))

    def _lose(self, reason: str) -> None:
        with self._guard:
            if self.lost.is_set():
                return
            self.reason = reason
            self.lost.set()
            listeners, self._listeners = self._listeners, []
        log.warning(
            "lock %r (token %d) was lost: %s",
            self.info.key,
            self.info.token,
            reason,
            extra={"key": self.info.key, "token": self.info.token, "reason": reason},
        )
        for listener in listeners:
            try:
                listener(reason)
            except Exception:
                log.exception("a listener for the loss of lock %r raised", self.info.key)

    def _release(self) -> None:
        # Also after a loss: if the row is still ours, others need not wait for the lease to expire.
        try:
            work = releasing(self.info, self._keep_s)
            mine = self._database.submit(f"release of {self.info.key!r}", work, self._timeout_s).wait()
        except AgentflowError as error:
            self.released.set_exception(error)
        else:
            kept_s = max(0.0, self._granted_at + self._keep_s - self._clock())
            self._record("release" if mine else "stale", kept_s)
            self.released.set_result(mine)
        self._on_release()


def _stop_all() -> None:
    ends = time.monotonic() + EXIT_S
    running = list(_alive)
    for renewal in running:
        renewal.stop()
    for renewal in running:
        renewal.join(max(0.0, ends - time.monotonic()))


_alive: weakref.WeakSet[Renewal] = weakref.WeakSet()
atexit.register(_stop_all)
