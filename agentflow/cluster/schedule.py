"""Submits work periodically, by the wall clock.

Each due time has exactly one run, no matter how many programs keep the schedule or how often they
restart. Its idempotency key consists of the schedule's name and the time, and the masters decide whether
it starts; see `agentflow.core.control.ticks`.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import enum
import functools
import hashlib
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from itertools import zip_longest
from pathlib import Path, PurePath
from types import BuiltinMethodType, CellType, FunctionType, MethodType, ModuleType
from typing import Any, Final, TypeAlias
from zoneinfo import ZoneInfo

from agentflow._util.masked_logs import masked_logger
from agentflow._util.numeric import seconds
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.runs.unread_failures import report_at_end
from agentflow.cluster.submitting.submit import flow_of
from agentflow.core.control.commands import Tick
from agentflow.core.control.ticks import key_of, open_run_of
from agentflow.core.scheduling import MapHandle, Option, TaskHandle, Workflow
from agentflow.core.scheduling.cron import Cron
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.subgraphs import target_of
from agentflow.errors import Closed, InvalidConfig, NoQuorum, NotLeader, Refused, Unknown
from agentflow.errors.tracebacks import level_of_caller
from agentflow.errors.user_code import is_user_source
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.executors.own_modules import module_attribute
from agentflow.introspection.cells import current_cell
from agentflow.introspection.code_reading import reading_of

Work: TypeAlias = Workflow | Callable[[], Any]

_log = masked_logger("agentflow")

POLL_SECS: Final = 20.0
"""The longest sleep between readings of the clock, which may be changed or jump after a suspend."""

RETRY_SECS: Final = 2.0
"""The delay before retrying when no majority of masters is reachable."""


def next_time(after: float, every: float | None, cron: Cron | None, zone: dt.tzinfo | None = None) -> float:
    """Return the first due time after `after`. Both are Unix times.

    Examples
    --------
    >>> next_time(7201.0, 3600.0, None)
    10800.0
    >>> next_time(7201.0, None, Cron("30 * * * *"), ZoneInfo("UTC"))
    9000.0
    """
    if cron is None:
        assert every is not None, "a schedule has one of the two"
        number = after // every + 1
        # Rounding can give `after` itself, as with 0.1.
        return number * every if number * every > after else (number + 1) * every
    return cron.after(dt.datetime.fromtimestamp(after, zone or _LocalZone())).timestamp()


class Schedule:
    """Submits work whenever it is due; returned by `Cluster.schedule`.

    Its own thread owns its state; any thread may read that, or stop it.

    Attributes
    ----------
    name : str
        Identifies it among the cluster's schedules.
    last : Run or None
        The run that it submitted last.
    """

    def __init__(
        self,
        runs: RunManager,
        work: Work,
        *,
        every: Any,
        cron: str | None,
        name: str | None,
        timezone: str | None,
    ) -> None:
        if (every is None) == (cron is None):
            raise InvalidConfig(
                "say when: every=600 for each ten minutes, or cron='30 6 * * mon-fri' for 6:30 on weekdays",
                field="cron",
            )
        span = None if every is None else seconds(every)
        if every is not None and (span is None or not 0 < span < float("inf")):
            raise InvalidConfig(
                f"every must be seconds or a timedelta, not {every!r}", field="every", value=every
            )
        self.name = name or default_name(work)
        self._digest = "" if name else work_digest(work)
        """Lets the masters detect different work under this name; empty if the caller chose the name."""
        self._cell = current_cell()
        self.last: Run | None = None
        self._runs, self._work = runs, work
        self._settings = CallerSettings.capture()
        self._every, self._cron = span, None if cron is None else Cron(cron)
        self._zone = None if timezone is None else _zone(timezone)
        self._seen = time.time()
        """The last reading of the clock."""
        self._due = self._after(self._seen)
        self._failure: Closed | None = None
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._keep, name="agentflow-schedule", daemon=True)

    def start(self) -> None:
        """Start submitting."""
        self._thread.start()

    @property
    def next(self) -> dt.datetime:
        """The next due time."""
        return dt.datetime.fromtimestamp(self._due, self._zone or dt.UTC).astimezone(self._zone)

    def wait(self) -> None:
        """Block until the schedule is stopped or the cluster is closed. A program that only keeps schedules ends with this.

        Raises
        ------
        Closed
            If the schedule stopped because its cluster is gone, for example because the home was deleted.
        """
        self._thread.join()
        if self._failure is not None:
            raise self._failure

    def stop(self) -> None:
        """Stop submitting. An unfinished run continues."""
        self.end()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join()

    def end(self) -> None:
        """Stop without waiting for a submission that is in progress."""
        self._end.set()

    def is_successor_of(self, other: Schedule) -> bool:
        """Return whether this schedule is clearly meant to replace another."""
        if not self._digest:
            return self.name == other.name
        if self._cell and other._cell and self._cell[0] == other._cell[0] and self._cell != other._cell:
            # The cell runs again, perhaps edited.
            return self.name == other.name or (
                bool(other._digest) and plain_name(self._work) == plain_name(other._work)
            )
        is_alike = (self.name, self._when(), self._zone) == (other.name, other._when(), other._zone)
        return is_alike and is_same_work(other._work, self._work)

    @property
    def is_stopped(self) -> bool:
        """Whether the schedule has stopped."""
        return self._end.is_set()

    def _when(self) -> str:
        return f"every {self._every:g} s" if self._cron is None else self._cron.line

    def _latest(self, now: float) -> float:
        """Return the last due time from `_due` to `now`: after a suspend, one run covers all missed times."""
        span = 1.0
        while (due := self._after(max(now - span, self._due))) > now:
            if now - span <= self._due:
                return self._due
            span *= 2
        while (following := self._after(due)) <= now:
            due = following
        return due

    def _after(self, moment: float) -> float:
        return next_time(moment, self._every, self._cron, self._zone)

    def _keep(self) -> None:
        pause = 0.0
        while not self._end.wait(max(pause, min(POLL_SECS, self._due - time.time()))):
            pause, before, self._seen = 0.0, self._seen, time.time()
            if self._seen < before - POLL_SECS:  # the clock was set back, perhaps by years
                self._due = self._after(self._seen)
            if self._seen < self._due:
                continue
            self._due = self._latest(self._seen)
            try:
                self.submit(self._due)
            except Closed as error:
                if not self._end.is_set():
                    _log.warning("schedule %r has stopped: %s", self.name, error)
                    self._failure = error
                    self.end()
                return
            except (NoQuorum, NotLeader, Unknown) as error:
                if self._end.is_set():
                    return
                _log.warning("schedule %r: %s; it is submitted again under the same key", self.name, error)
                pause = RETRY_SECS
                continue
            except Exception:
                _log.exception("schedule %r could not submit its work", self.name)
            self._due = self._after(max(self._due, time.time()))

    def submit(self, due: float) -> Run | None:
        """Submit the run for a due time, unless the previous run is unfinished.

        Calling it again returns the same run.
        """
        backend = self._runs.backend
        backend.check_open()
        moment = dt.datetime.fromtimestamp(due, dt.UTC).isoformat(timespec="milliseconds")
        key = key_of(self.name, moment)
        # The masters would refuse it too, but only after its functions and arguments were stored.
        before = backend.read(lambda: open_run_of(backend.plane().tables, self.name))
        if before is not None and self.last is None:
            self.last = self._runs.attach(before.id)
        is_known_done = (
            before is not None and self.last is not None and self.last.id == before.id and self.last.done
        )
        if before is not None and before.key != key and not is_known_done:
            reason = f"{before.id} is still under way"
        else:
            flow, tick = _flow_to_repeat(self._work), Tick(self.name, due, self._digest)
            try:
                self.last = self._runs.submit(flow, key, settings=self._settings, tick=tick)
            except Refused as error:
                if not getattr(error, "is_left_out", False):
                    raise
                reason = str(error)
            else:
                report_at_end(progress_of(self.last), f"schedule {self.name!r}")
                return self.last
        _log.warning("schedule %r skips %s: %s", self.name, moment, reason)
        return None

    def __repr__(self) -> str:
        last = "" if self.last is None else f", last {self.last.id}"
        state = "stopped" if self._end.is_set() else f"next {self.next:%Y-%m-%d %H:%M:%S}"
        return f"<Schedule {self.name!r} ({self._when()}): {state}{last}>"


def replace_schedules(schedules: list[Schedule], new: Schedule) -> list[Schedule]:
    """Stop the schedules that `new` replaces, start it, and return those that are running."""
    running = [each for each in schedules if not each.is_stopped]
    replaced = [each for each in running if new.is_successor_of(each)]
    for other in running:
        if other.name == new.name and other not in replaced:
            warnings.warn(
                f"the new schedule stops {other!r}, which has the same name but other work or other times. "
                "To keep both, give each its own name=; to replace one without this warning, give both the same",
                RuntimeWarning,
                stacklevel=level_of_caller(),
            )
            replaced.append(other)
    for other in replaced:
        other.stop()
    new.start()
    return [*(each for each in running if each not in replaced), new]


class _LocalZone(dt.tzinfo):
    """The machine's time zone, including daylight saving time; `astimezone()` has only the offset at one moment."""

    def utcoffset(self, moment: dt.datetime | None) -> dt.timedelta | None:
        return None if moment is None else moment.replace(tzinfo=None).astimezone().utcoffset()

    def fromutc(self, moment: dt.datetime) -> dt.datetime:
        return dt.datetime.fromtimestamp(moment.replace(tzinfo=dt.UTC).timestamp()).replace(tzinfo=self)

    def dst(self, moment: dt.datetime | None) -> None:
        return None

    def tzname(self, moment: dt.datetime | None) -> None:
        return None


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (ValueError, OSError, KeyError, TypeError):
        raise InvalidConfig(
            f"there is no time zone {name!r}; they have names such as 'Europe/Berlin'",
            field="timezone",
            value=name,
        ) from None


# --- Default names ------------------------------------------------------------------------------------------

# A name depends only on code and immutable values, so it is the same in every program and each time a cell runs.

_SHOWN_BY_REPR: Final = (
    *(int, float, complex, str, bytes, range, type(None), type),
    *(enum.Enum, PurePath, dt.date, dt.timedelta, TaskHandle, MapHandle),
)


def plain_name(work: Work) -> str:
    """Return the name of a workflow or function. Two tasks of one workflow may each have a schedule."""
    if not isinstance(work, Workflow):
        return name_of(work)
    target = target_of(work)
    return work.name if target is None else f"{work.name}.{target}"


def default_name(work: Work) -> str:
    """Return the name of the work, with a digest for a lambda or partial, whose names are not distinctive.

    Examples
    --------
    >>> default_name(print), default_name(lambda: 1) == default_name(lambda: 1) != default_name(lambda: 2)
    ('print', True)
    """
    name = plain_name(work)
    return f"{name}-{digest_of(work)}" if name == "lambda" or isinstance(work, functools.partial) else name


def digest_of(work: Work) -> str:
    """Return a short digest of the code and immutable arguments. Other objects contribute only their type."""
    parts = [each if type(each) is str else type(each).__name__ for each in _parts(work, {}, (tuple,))]
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:8]


def work_digest(work: Work) -> str:
    """Return `digest_of`, extended by the source of the user's modules that the work is defined in or refers to.

    Two projects can make identical calls of `utils.report` and mean different work.
    """
    seen: dict[int, Any] = {}
    used = list(_parts(work, seen, (tuple,)))
    for function in [each for each in seen.values() if isinstance(each, FunctionType)]:
        used += [function, *map(function.__globals__.get, reading_of(function.__code__).names)]
    sources = set()
    for each in used:
        module = sys.modules.get(each.__module__) if isinstance(each, FunctionType | type) else each
        file = module_attribute(module, "__file__") if isinstance(module, ModuleType) else None
        if (
            isinstance(file, str)
            and is_user_source(file)
            and module_attribute(module, "__name__") != "__main__"
        ):
            with contextlib.suppress(OSError):  # it was deleted, or is inside an archive
                sources.add(Path(file).read_text(encoding="latin-1"))
    return hashlib.sha256(ascii([digest_of(work), *sorted(sources)]).encode()).hexdigest()[:8]


def is_same_work(old: Work, new: Work) -> bool:
    """Return whether both certainly run the same code with the same arguments."""
    pairs = zip_longest(*(_parts(each, {}, (tuple, list, dict)) for each in (old, new)))
    return all(one is other or (type(one) is type(other) is str and one == other) for one, other in pairs)


def _parts(value: Any, seen: dict[int, Any], containers: tuple[type, ...]) -> Iterator[Any]:
    """Yield strings that describe a value, and the opaque objects in it."""
    if isinstance(value, _SHOWN_BY_REPR):
        yield repr(value)
    elif isinstance(value, ModuleType):
        yield value.__name__
    elif id(value) in seen:
        yield "..."
    elif (inner := _contents(value, containers)) is None:
        yield value
    else:
        yield f"{type(value).__name__} of {len(inner)}"
        if type(value) is not tuple:  # whether equal tuples are one object is up to the compiler
            seen[id(value)] = value
        for each in inner:
            yield from _parts(each, seen, containers)


def _contents(value: Any, containers: tuple[type, ...]) -> list[Any] | None:
    """Return the parts of a value, or None if it is opaque."""
    if type(value) in containers:
        return list(value.items() if type(value) is dict else value)
    if isinstance(value, FunctionType):
        code = reading_of(value.__code__).digest
        return [code, value.__defaults__, *(value.__kwdefaults__ or {}).items(), *(value.__closure__ or ())]
    if isinstance(value, CellType):
        return [] if value == CellType() else [value.cell_contents]
    if isinstance(value, functools.partial):
        return [value.func, value.args, *sorted(value.keywords.items())]
    if isinstance(value, MethodType | BuiltinMethodType):
        return [value.__name__, value.__self__]
    if isinstance(value, Workflow):
        calls = value.calls.items()
        return [value.name, *((task, call.fn, call.args, *call.kwargs.items()) for task, call in calls)]
    return None


def _flow_to_repeat(work: Work) -> Workflow:
    """Return the workflow to submit. A scheduled function is never cached, or it would be called only once."""
    return flow_of(work, (), {} if isinstance(work, Workflow) else {"cache": Option(False)})
