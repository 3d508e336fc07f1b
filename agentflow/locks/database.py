"""Runs calls to one database in a pool of threads, each with its own connection.

A connection is used by one thread only. A call ends shortly after its timeout at the latest. Calls are
retried, so they must be idempotent.

`ThreadPoolExecutor` is not used: it would block the interpreter's exit while a server does not respond,
and it never ends idle threads, which would keep their connections open.
"""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, Final, Generic, TypeAlias, TypeVar, cast

from agentflow.errors import AgentflowError, Closed, Disconnected, InvalidConfig, Refused, TimedOut, Unknown
from agentflow.introspection.global_generators import jitter
from agentflow.locks.dialects.base import Connection, Dialect, ErrorKind
from agentflow.locks.thread_events import AwaitableEvent

if TYPE_CHECKING:
    from sqlalchemy import Engine
    from sqlalchemy.engine import URL
    from sqlalchemy.sql.elements import TextClause


T = TypeVar("T")
Work: TypeAlias = Callable[[Dialect, Connection, bool], T]
"""Runs statements. Its last argument says whether an earlier attempt may have taken effect."""

GRACE_S: Final = 0.25
"""Extra time for the driver's own timeout error to arrive, because it is more informative than ours."""

IDLE_S: Final = 20.0
FIRST_PAUSE_S: Final = 0.01
LONGEST_PAUSE_S: Final = 0.2
CLOSING_S: Final = 2.0

WITHHELD: Final = (
    "the driver's message is hidden, because it is unclear where the URL's password ends: write every '@' but the "
    "one before the host as %40, '/' in a user's name as %2F and '&' in a password as %26, and put password= last"
)
"""Replaces the message of a driver, which quotes what it takes for the host, the database and the options."""


def open_engine(dialect: Dialect, url: URL, timeout_s: float, *, is_ambiguous: bool) -> Engine:
    """Create an engine whose connections are in autocommit mode and are set up by the dialect.

    `is_ambiguous` is as for `Database`.
    """
    from sqlalchemy import create_engine, event
    from sqlalchemy.exc import ArgumentError
    from sqlalchemy.pool import NullPool

    try:
        engine = create_engine(
            url,
            poolclass=NullPool,
            pool_reset_on_return=None,
            isolation_level="AUTOCOMMIT",
            connect_args=dialect.connect_args(timeout_s),
        )
    except (ArgumentError, ValueError):
        if not is_ambiguous:
            raise
        engine = None
    if engine is None:  # raised here, so that SQLAlchemy's error is not even its context
        raise InvalidConfig(f"an option of the lock database's URL is invalid; {WITHHELD}", field="url")

    @event.listens_for(engine, "connect", insert=dialect.prepares_first)
    def prepare(raw: Any, record: Any) -> None:
        dialect.prepare(raw, timeout_s)

    return engine


class DatabaseCall(Generic[T]):
    """One call that a `Database` runs in a thread; see `Database.submit` for the parameters.

    A call completes exactly once. If it was abandoned and still succeeds, `undo` receives the result and
    returns the work that reverts it. A call that timed out is not undone, because the same holder may
    already be retrying.
    """

    def __init__(
        self,
        database: Database,
        what: str,
        work: Work[T],
        budget_s: float,
        undo: Callable[[T], Work[Any]] | None = None,
    ) -> None:
        self.what = what
        self.work = work
        self.budget_s = budget_s
        self.deadline = time.monotonic() + budget_s
        self.connect_error: Exception | None = None
        """Why the latest attempt could not connect. The call's thread sets it."""
        self._database = database
        self._undo = undo
        self._result: T | None = None
        self._error: BaseException | None = None
        self._abandoned = False
        self._guard = threading.Lock()
        self._interrupt: Callable[[], None] | None = None
        self._ended = AwaitableEvent()

    @property
    def done(self) -> bool:
        """Whether the call has a result or an error."""
        return self._ended.is_set()

    # --- the caller's side ---------------------------------------------------------------------------

    def wait(self, limit_s: float | None = None) -> T:
        """Block until the call completes and return its result. Only one caller may wait."""
        left_s = self._left_s()
        self._ended.event.wait(left_s if limit_s is None else min(left_s, limit_s))
        return self._get()

    async def result(self) -> T:
        """Await the result, on any event loop."""
        await self._ended.wait(self._left_s())
        return self._get()

    def abort(self) -> None:
        """Fail the call with `TimedOut`, and interrupt the driver if it is waiting for the server."""
        with self._guard:
            if self.done:
                return
            self.deadline = 0.0
            self._error = TimedOut(
                f"{self.what}: no answer within {self.budget_s:.3g} s; "
                "it may have taken effect; retry to find out",
                budget_s=self.budget_s,
            )
            self._ended.set()
            if self._interrupt is not None:
                self._interrupt()

    def abandon(self) -> None:
        """Undo the call's effect, now or when it completes, because the caller will not use the result."""
        with self._guard:
            self._abandoned = True
            if not self.done or self._error is not None or self._undo is None:
                return
            undo = self._undo(cast("T", self._result))
        self._database.submit(f"undoing {self.what}", undo, self.budget_s)

    def _left_s(self) -> float:
        return max(0.0, self.deadline - time.monotonic()) + GRACE_S

    def _get(self) -> T:
        self.abort()  # does nothing if the call completed in time
        if self._error is not None:
            raise self._error
        return cast("T", self._result)

    # --- the thread's side ----------------------------------------------------------------------------

    def set_interrupt(self, interrupt: Callable[[], None] | None) -> None:
        """Set the function that interrupts the driver, or None while no statement is running."""
        with self._guard:
            self._interrupt = interrupt

    def settle(self, result: T) -> Work[Any] | None:
        """Set the result. If the call was abandoned, return the work that undoes it."""
        with self._guard:
            self._interrupt = None
            if self.done:
                return None
            self._result = result
            self._ended.set()
            return self._undo(result) if self._abandoned and self._undo is not None else None

    def fail(self, error: BaseException) -> None:
        """Set the error, unless the call has already completed."""
        with self._guard:
            self._interrupt = None
            if not self.done:
                self._error = error
                self._ended.set()


class Statement:
    """A statement compiled for the driver, with the function that binds its named parameters."""

    def __init__(self, engine: Engine, text: TextClause) -> None:
        made = text.compile(dialect=engine.dialect)
        self.sql = str(made)
        order = getattr(made, "positiontup", None)
        self.bind: Callable[[Mapping[str, Any]], Any] = (
            dict if order is None else lambda named: tuple(named[name] for name in order)
        )


class DriverConnection:
    """A `Connection` that SQLAlchemy opens and whose statements run directly on the driver's cursor.

    SQLAlchemy's result handling costs 30 µs per statement, many times what SQLite needs, so it only
    compiles the statements. Every result is fetched completely so that no statement stays open.
    """

    def __init__(self, engine: Engine, statements: dict[TextClause, Statement]) -> None:
        self._engine = engine
        self._statements = statements
        self._conn = engine.connect()
        raw: Any = self._conn.connection.dbapi_connection
        self.raw = raw
        self._cursor: Any = self.raw.cursor()
        self.has_written = False

    def fetch(self, statement: TextClause, **parameters: Any) -> list[Any]:
        """Run a statement and return its rows."""
        self._execute(statement, parameters)
        return list(self._cursor.fetchall())

    def change(self, statement: TextClause, **parameters: Any) -> int:
        """Run a statement and return the number of rows that it matched."""
        self._execute(statement, parameters)
        self.has_written = True
        return int(self._cursor.rowcount)

    def run(self, sql: str) -> list[Any]:
        """Run SQL in the driver's own syntax; return its rows, if it has any."""
        self._cursor.execute(sql)
        return list(self._cursor.fetchall()) if self._cursor.description else []

    def close(self) -> None:
        """Close the connection, even if it is already broken."""
        with suppress(Exception):
            self._conn.close()

    def _execute(self, statement: TextClause, parameters: dict[str, Any]) -> None:
        found = self._statements.get(statement)
        if found is None:
            found = self._statements[statement] = Statement(self._engine, statement)
        self._cursor.execute(found.sql, found.bind(parameters))


class DatabaseThread(threading.Thread):
    """A thread of the pool, with its inbox and its current call."""

    def __init__(self, serve: Callable[[DatabaseThread], None]) -> None:
        super().__init__(target=serve, args=(self,), name="agentflow-lock", daemon=True)
        self.inbox: SimpleQueue[DatabaseCall[Any] | None] = SimpleQueue()
        self.call: DatabaseCall[Any] | None = None
        self.is_free = True


class Database:
    """A pool of threads with one connection each. Threads start on demand and exit when idle.

    Parameters
    ----------
    dialect, engine
        The SQL statements, and the SQLAlchemy engine that opens the connections.
    where : str
        The database's URL for error messages, without its secrets.
    threads : int
        The maximum number of threads, and therefore of connections.
    is_ambiguous : bool
        Whether a part of the password may have been taken for another part of the URL. The driver's message about a
        failed connection is then hidden. Once a server has accepted the login, the URL was read correctly.
    """

    def __init__(
        self, dialect: Dialect, engine: Engine, where: str, *, threads: int, is_ambiguous: bool
    ) -> None:
        from sqlalchemy.exc import DBAPIError

        self.dialect = dialect
        self.engine = engine
        self.where = where
        self._max_threads = threads
        self._is_ambiguous = is_ambiguous
        self._errors: tuple[type[Exception], ...] = (engine.dialect.loaded_dbapi.Error, DBAPIError)
        self._statements: dict[TextClause, Statement] = {}
        self._reset()

    def _reset(self) -> None:
        # A forked child calls this too. It leaves its parent's connections open: they are referenced by
        # frames that never run again.
        self._pid = os.getpid()
        self._guard = threading.Lock()
        self._backlog: deque[DatabaseCall[Any]] = deque()
        self._threads: set[DatabaseThread] = set()
        self._idle: list[DatabaseThread] = []
        self._users = 0
        self._closing = False

    def submit(self, what: str, work: Work[T], budget_s: float) -> DatabaseCall[T]:
        """Start `work` in one of the threads and return the call.

        Parameters
        ----------
        what : str
            The name of the call in error messages, such as "acquire of 'etl'".
        work : callable
            Called with the dialect, a connection, and whether an earlier attempt may have taken effect.
        budget_s : float
            The timeout in seconds, including retries.
        """
        call = DatabaseCall(self, what, work, budget_s)
        self.start(call)
        return call

    def start(self, call: DatabaseCall[Any]) -> None:
        """Queue a call for one of the threads."""
        self._reset_after_fork()
        with self._guard:
            if self._closing and not self._users:
                raise Closed(
                    f"{call.what}: the lock's database connections were closed; create a new DistributedLock"
                )
            if self._idle:
                self._idle.pop().inbox.put(call)
            elif len(self._threads) < self._max_threads:
                thread = DatabaseThread(self._serve)
                thread.inbox.put(call)
                self._threads.add(thread)
                thread.start()
            else:
                self._backlog.append(call)

    def retain(self) -> None:
        """Keep accepting calls until `drop`, even if the pool is closed in the meantime."""
        self._reset_after_fork()
        with self._guard:
            self._users += 1

    def drop(self) -> None:
        """Undo one `retain`."""
        with self._guard:
            self._users = max(0, self._users - 1)
            self._end_idle()

    def dismiss(self) -> None:
        """Close the pool once its pending calls are done, without waiting."""
        if self._pid == os.getpid():
            with self._guard:
                self._closing = True
                self._end_idle()

    def close(self) -> None:
        """Close the pool and wait for its threads, aborting calls that do not complete in time."""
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

    def _reset_after_fork(self) -> None:
        if self._pid != os.getpid():
            self._reset()

    # --- in a thread ------------------------------------------------------------------------------

    def _serve(self, thread: DatabaseThread) -> None:
        conn: DriverConnection | None = None
        while (call := self._next(thread)) is not None:
            thread.call, thread.is_free = call, False
            conn = self._execute(thread, call, conn)
            self._free(thread)
            thread.call = None
            del call  # do not keep the caller's objects alive while idle
        _close(conn)

    def _next(self, thread: DatabaseThread) -> DatabaseCall[Any] | None:
        while True:
            try:
                call = thread.inbox.get(timeout=IDLE_S)
            except Empty:
                with self._guard:
                    if thread not in self._idle:
                        continue  # a call is about to be put into the inbox
                    self._idle.remove(thread)
                call = None
            if call is None:
                with self._guard:
                    self._threads.discard(thread)
            return call

    def _free(self, thread: DatabaseThread) -> None:
        # Called before the result is set, so that the caller's next call reuses this thread.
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

    def _execute(
        self, thread: DatabaseThread, call: DatabaseCall[Any], conn: DriverConnection | None
    ) -> DriverConnection | None:
        """Run a call, retrying with backoff. Return the connection to reuse, or None if it was closed."""
        pause, maybe_applied = FIRST_PAUSE_S, False
        while not call.done:
            begun = False
            try:
                conn = conn or DriverConnection(self.engine, self._statements)
                call.set_interrupt(partial(self.dialect.abort, conn.raw))
                begun, conn.has_written = True, False
                call.connect_error = None
                result = call.work(self.dialect, conn, maybe_applied)
            except self._errors as error:
                call.set_interrupt(None)
                cause = _driver_error(error)
                outcome = self._classify(cause, begun)
                if self._is_ambiguous and not begun:
                    cause = ConnectionError(WITHHELD)
                    if isinstance(outcome, AgentflowError):
                        outcome = self.dialect.connect_error(cause, self.where)
                if outcome is ErrorKind.DISCONNECTED and not begun:
                    call.connect_error = cause
                # A conflict rolls back only its own statement, not an earlier one of the same attempt.
                maybe_applied |= begun and (
                    outcome is ErrorKind.DISCONNECTED or (conn is not None and conn.has_written)
                )
                if outcome is not ErrorKind.CONFLICT:
                    _close(conn)
                    conn = None
                if isinstance(outcome, AgentflowError):
                    call.fail(_final_error(outcome, cause, maybe_applied))
                elif not self._sleep(call, pause):
                    call.fail(self._timeout_error(call, outcome, cause, maybe_applied))
                pause = min(2 * pause, LONGEST_PAUSE_S)
            except BaseException as error:
                call.set_interrupt(None)
                _close(conn)
                conn = None
                if begun or not isinstance(error, Exception):
                    call.fail(error)
                else:
                    cause = ConnectionError(WITHHELD) if self._is_ambiguous else error
                    call.fail(
                        _final_error(self.dialect.connect_error(cause, self.where), cause, maybe_applied)
                    )
            else:
                self._free(thread)
                undo = call.settle(result)
                if undo is not None and not self._try_undo(undo, conn):
                    _close(conn)
                    conn = None
        return conn

    def _try_undo(self, undo: Work[Any], conn: DriverConnection) -> bool:
        try:
            undo(self.dialect, conn, False)
        except Exception:  # the lease will expire anyway
            return False
        return True

    def _classify(self, error: Exception, begun: bool) -> ErrorKind | AgentflowError:
        outcome = self.dialect.classify(error, self.where)
        dbapi: Any = self.engine.dialect.loaded_dbapi
        broken = isinstance(error, dbapi.OperationalError | dbapi.InterfaceError | dbapi.InternalError)
        is_worth_retrying = broken and not (begun and self.dialect.is_permanent(error))
        if outcome is not ErrorKind.DISCONNECTED or is_worth_retrying:
            return outcome
        if begun:
            return Unknown(f"{self.where} gave an unexpected answer: {error}; the call may have taken effect")
        return self.dialect.connect_error(error, self.where)

    def _sleep(self, call: DatabaseCall[Any], pause_s: float) -> bool:
        pause_s *= jitter(0.5, 1.5)
        if time.monotonic() + pause_s >= call.deadline:
            return False
        time.sleep(pause_s)
        return True

    def _timeout_error(
        self,
        call: DatabaseCall[Any],
        outcome: ErrorKind | AgentflowError,
        error: BaseException,
        maybe_applied: bool,
    ) -> AgentflowError:
        detail = " ".join(str(error).split())
        kind = TimedOut if outcome is ErrorKind.CONFLICT else Disconnected
        effect = "it may have taken effect; retry to find out" if maybe_applied else "nothing was changed"
        failed = "still reported an error after" if self.dialect.is_answer(error) else "did not answer within"
        failure = kind(
            f"{call.what}: {self.where} {failed} {call.budget_s:.3g} s ({detail}); {effect}",
            budget_s=call.budget_s,
        )
        failure.__cause__ = error
        return failure


def _driver_error(error: Exception) -> Exception:
    """Return the driver's exception that SQLAlchemy has wrapped, or `error` itself."""
    from sqlalchemy.exc import DBAPIError

    return error.orig if isinstance(error, DBAPIError) and isinstance(error.orig, Exception) else error


def _final_error(outcome: AgentflowError, cause: Exception, maybe_applied: bool) -> AgentflowError:
    """Return the error to raise. `Refused` becomes `Unknown` if an earlier attempt may have taken effect."""
    if maybe_applied and isinstance(outcome, Refused):
        outcome = Unknown(f"{outcome}. An earlier attempt may have taken effect; retry to find out")
    outcome.__cause__ = cause
    return outcome


def _close(conn: DriverConnection | None) -> None:
    if conn is not None:
        conn.close()
