"""Calls to one database, made in a pool of threads that have a connection each.

Law: a connection belongs to one thread; no call outlives its budget by more than a moment; a call is tried again only
if doing it twice does no harm.

The threads are not those of a `ThreadPoolExecutor`: it would keep the interpreter from exiting while a server is silent,
and keep its threads, and with them the connections, for good.
"""

from __future__ import annotations

import os
import random
import threading
import time
from collections import deque
from collections.abc import Callable
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, Final, TypeVar

from sqlalchemy import create_engine, event
from sqlalchemy.exc import DBAPIError
from sqlalchemy.pool import NullPool

from agentflow.errors import AgentflowError, Closed, Disconnected, Refused, TimedOut, Unknown
from agentflow.locks.connection import DriverConnection, Statement
from agentflow.locks.database_call import DatabaseCall, Work
from agentflow.locks.dialects.base import ErrorMeaning

if TYPE_CHECKING:
    from sqlalchemy import Engine
    from sqlalchemy.engine import URL
    from sqlalchemy.sql.elements import TextClause

    from agentflow.locks.dialects.base import Dialect

__all__ = ["Database", "open_engine"]

T = TypeVar("T")

IDLE_S: Final = 20.0
FIRST_PAUSE_S: Final = 0.01
LONGEST_PAUSE_S: Final = 0.2
CLOSING_S: Final = 2.0


def open_engine(dialect: Dialect, url: URL, timeout_s: float) -> Engine:
    """An engine whose every connection is in autocommit mode and prepared by the dialect."""
    engine = create_engine(
        url,
        poolclass=NullPool,
        pool_reset_on_return=None,
        isolation_level="AUTOCOMMIT",
        connect_args=dialect.connect_args(timeout_s),
    )

    @event.listens_for(engine, "connect")
    def prepare(raw: Any, record: Any) -> None:
        dialect.prepare(raw, timeout_s)

    return engine


class DatabaseThread(threading.Thread):
    """A thread with its inbox and the call that it is making."""

    def __init__(self, serve: Callable[[DatabaseThread], None]) -> None:
        super().__init__(target=serve, args=(self,), name="agentflow-lock", daemon=True)
        self.inbox: SimpleQueue[DatabaseCall[Any] | None] = SimpleQueue()
        self.call: DatabaseCall[Any] | None = None
        self.is_free = True


class Database:
    """A pool of threads, each with a connection of its own, which start when there is work and end when idle.

    Parameters
    ----------
    dialect, engine
        The statements, and SQLAlchemy's engine for the connections.
    where : str
        The database's URL for error messages, without its password.
    threads : int
        The most threads and connections at one time.
    """

    def __init__(self, dialect: Dialect, engine: Engine, where: str, *, threads: int) -> None:
        self.dialect = dialect
        self.engine = engine
        self.where = where
        self._most = threads
        self._errors: tuple[type[Exception], ...] = (engine.dialect.loaded_dbapi.Error, DBAPIError)
        self._statements: dict[TextClause, Statement] = {}
        self._start_afresh()

    def _start_afresh(self) -> None:
        # Also what a forked child does: its parent's threads do not exist here, and their connections,
        # referenced by frames that never run again, stay untouched.
        self._pid = os.getpid()
        self._guard = threading.Lock()
        self._backlog: deque[DatabaseCall[Any]] = deque()
        self._threads: set[DatabaseThread] = set()
        self._idle: list[DatabaseThread] = []
        self._users = 0
        self._closing = False

    def submit(self, what: str, work: Work[T], budget_s: float) -> DatabaseCall[T]:
        """Run `work` in one of the threads.

        Parameters
        ----------
        what : str
            Its name in error messages: "acquire of 'etl'".
        work : callable
            Called with the dialect, a connection, and whether an earlier try may have taken effect.
        budget_s : float
            How long it may take, retries included.
        """
        call = DatabaseCall(self, what, work, budget_s)
        self.start(call)
        return call

    def start(self, call: DatabaseCall[Any]) -> None:
        """Queue a call for one of the threads."""
        self._here()
        with self._guard:
            if self._closing and not self._users:
                raise Closed(
                    f"{call.what}: the lock's database connections were closed; make a new DistributedLock"
                )
            if self._idle:
                self._idle.pop().inbox.put(call)
            elif len(self._threads) < self._most:
                thread = DatabaseThread(self._serve)
                thread.inbox.put(call)
                self._threads.add(thread)
                thread.start()
            else:
                self._backlog.append(call)

    def retain(self) -> None:
        """Keep the threads at work until `drop`, even if closed meanwhile."""
        self._here()
        with self._guard:
            self._users += 1

    def drop(self) -> None:
        """Undo one `retain`."""
        with self._guard:
            self._users = max(0, self._users - 1)
            self._end_idle()

    def dismiss(self) -> None:
        """Close once the work in hand is done; does not wait."""
        if self._pid == os.getpid():
            with self._guard:
                self._closing = True
                self._end_idle()

    def close(self) -> None:
        """Close, and wait until no thread and no connection is left."""
        self.dismiss()
        if self._pid != os.getpid():
            return
        ends = time.monotonic() + CLOSING_S
        with self._guard:
            threads = list(self._threads)
        for thread in threads:
            thread.join(max(0.0, ends - time.monotonic()))
        for thread in threads:
            if thread.is_alive() and (stuck := thread.call) is not None:
                stuck.abort()
                thread.join(0.5)

    def _end_idle(self) -> None:
        if self._closing and not self._users:
            for thread in self._idle:
                thread.inbox.put(None)
            self._idle.clear()

    def _here(self) -> None:
        if self._pid != os.getpid():
            self._start_afresh()

    # --- in a thread ------------------------------------------------------------------------------

    def _serve(self, thread: DatabaseThread) -> None:
        conn: DriverConnection | None = None
        while (call := self._next(thread)) is not None:
            thread.call, thread.is_free = call, False
            conn = self._make(thread, call, conn)
            self._free(thread)
            thread.call = None
            del call  # keeps no object of a caller's alive while waiting for the next
        _close(conn)

    def _next(self, thread: DatabaseThread) -> DatabaseCall[Any] | None:
        while True:
            try:
                call = thread.inbox.get(timeout=IDLE_S)
            except Empty:
                with self._guard:
                    if thread not in self._idle:
                        continue  # a call is on its way into the inbox
                    self._idle.remove(thread)
                call = None
            if call is None:
                with self._guard:
                    self._threads.discard(thread)
            return call

    def _free(self, thread: DatabaseThread) -> None:
        # Before the result is handed over, so that the caller's next call finds this thread and starts no other.
        if thread.is_free:
            return
        thread.is_free = True
        with self._guard:
            if self._backlog:
                thread.inbox.put(self._backlog.popleft())
            elif self._closing and not self._users:
                thread.inbox.put(None)
            else:
                self._idle.append(thread)

    def _make(
        self, thread: DatabaseThread, call: DatabaseCall[Any], conn: DriverConnection | None
    ) -> DriverConnection | None:
        pause, doubtful = FIRST_PAUSE_S, False
        while not call.done:
            begun = False
            try:
                conn = conn or DriverConnection(self.engine, self._statements)
                call.on_wire(self._breaker(conn))
                begun, conn.has_written = True, False
                result = call.work(self.dialect, conn, doubtful)
            except self._errors as error:
                call.on_wire(None)
                cause = error.orig if isinstance(error, DBAPIError) and error.orig is not None else error
                meaning = self._meaning_of(cause, begun)
                # A conflict undoes its own statement, not one before it.
                doubtful |= begun and (
                    meaning is ErrorMeaning.LOST or (conn is not None and conn.has_written)
                )
                if meaning is not ErrorMeaning.AGAIN:
                    _close(conn)
                    conn = None
                if isinstance(meaning, AgentflowError):
                    call.fail(_told(meaning, cause, doubtful))
                elif not self._sleep(call, pause):
                    call.fail(self._gave_up(call, meaning, cause, doubtful))
                pause = min(2 * pause, LONGEST_PAUSE_S)
            except BaseException as error:
                call.on_wire(None)
                _close(conn)
                conn = None
                if begun or not isinstance(error, Exception):
                    call.fail(error)
                else:
                    call.fail(_told(self.dialect.unopened(error, self.where), error, doubtful))
            else:
                self._free(thread)
                take_back = call.settle(result)
                if take_back is not None and not self._undone(take_back, conn):
                    _close(conn)
                    conn = None
        return conn

    def _undone(self, take_back: Work[Any], conn: DriverConnection) -> bool:
        try:
            take_back(self.dialect, conn, False)
        except Exception:  # the lease runs out by itself
            return False
        return True

    def _breaker(self, conn: DriverConnection) -> Callable[[], None]:
        return lambda: self.dialect.abort(conn.raw)

    def _meaning_of(self, error: Exception, begun: bool) -> ErrorMeaning | AgentflowError:
        meaning = self.dialect.classify(error, self.where)
        dbapi: Any = self.engine.dialect.loaded_dbapi
        broken = isinstance(error, dbapi.OperationalError | dbapi.InterfaceError | dbapi.InternalError)
        if meaning is not ErrorMeaning.LOST or broken:
            return meaning
        if begun:
            return Unknown(f"{self.where} gave an unexpected answer: {error}")
        return self.dialect.unopened(error, self.where)

    def _sleep(self, call: DatabaseCall[Any], pause_s: float) -> bool:
        pause_s *= random.uniform(0.5, 1.5)
        if time.monotonic() + pause_s >= call.deadline:
            return False
        time.sleep(pause_s)
        return True

    def _gave_up(
        self,
        call: DatabaseCall[Any],
        meaning: ErrorMeaning | AgentflowError,
        error: BaseException,
        doubtful: bool,
    ) -> AgentflowError:
        said = " ".join(str(error).split())
        kind = TimedOut if meaning is ErrorMeaning.AGAIN else Disconnected
        outcome = "it may have happened, asking again settles it" if doubtful else "nothing was changed"
        failure = kind(
            f"{call.what}: {self.where} did not answer within {call.budget_s:.3g} s ({said}); {outcome}",
            budget_s=call.budget_s,
        )
        failure.__cause__ = error
        return failure


def _told(meaning: AgentflowError, cause: Exception, doubtful: bool) -> AgentflowError:
    """The error for the caller: a refusal does not tell whether an earlier try without an answer took effect."""
    if doubtful and isinstance(meaning, Refused):
        meaning = Unknown(f"{meaning}. An earlier try may have happened; asking again settles it")
    meaning.__cause__ = cause
    return meaning


def _close(conn: DriverConnection | None) -> None:
    if conn is not None:
        conn.close()
