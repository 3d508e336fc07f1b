"""Work that is submitted again and again, at times of the clock on the wall.

Law: a time of a schedule has one run, however many programs keep the schedule, and however often they are started again:
its idempotency key is made of the schedule's name and that time.
"""

from __future__ import annotations

import datetime as dt
import logging
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final
from zoneinfo import ZoneInfo

from agentflow.cluster.work.caller_settings import CallerSettings
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.cron import Cron
from agentflow.core.scheduling.task_options import name_of
from agentflow.errors import Closed, InvalidConfig, NoQuorum, NotLeader, Unknown
from agentflow.ids import RunId
from agentflow.numeric import seconds

if TYPE_CHECKING:
    from agentflow.cluster.run import Run
    from agentflow.cluster.submit import Submitting

__all__ = ["Schedule", "next_time"]

_log = logging.getLogger("agentflow")

LOOK_SECS: Final = 20.0
"""The clock is looked at again so often: somebody may set it, or the machine may have slept."""

AGAIN_SECS: Final = 2.0
"""How long to wait where no majority of masters could be reached."""


def next_time(after: float, every: float | None, cron: Cron | None, zone: dt.tzinfo | None = None) -> float:
    """Return when a schedule is next due, in seconds since 1970, as is the time after which.

    Examples
    --------
    >>> next_time(7201.0, 3600.0, None)
    10800.0
    >>> next_time(7201.0, None, Cron("30 * * * *"), ZoneInfo("UTC"))
    9000.0
    """
    if cron is None:
        assert every is not None, "a schedule has one of the two"
        return (after // every + 1) * every
    wall = dt.datetime.fromtimestamp(after, zone).replace(tzinfo=None)
    while True:
        wall = cron.after(wall)
        found = wall.replace(tzinfo=zone).timestamp()
        if found > after:  # an hour that comes twice, when clocks are put back, counts once
            return found


class Schedule:
    """Submits work whenever it is due; made by `cluster.schedule`.

    Attributes
    ----------
    name : str
        What tells it from the cluster's other schedules.
    last : Run or None
        The run that it submitted last.
    """

    def __init__(
        self,
        cluster: Submitting,
        work: Workflow | Callable[[], Any],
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
        self.name = name or (work.name if isinstance(work, Workflow) else name_of(work))
        self.last: Run | None = None
        self._cluster, self._work = cluster, work
        self._settings = CallerSettings.capture()
        self._every, self._cron = span, None if cron is None else Cron(cron)
        self._zone = None if timezone is None else _zone(timezone)
        self._seen = time.time()
        """What the clock said last."""
        self._due = self._after(self._seen)
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._keep, name="agentflow-schedule", daemon=True)

    def start(self) -> None:
        """Submit from now on."""
        self._thread.start()

    @property
    def next(self) -> dt.datetime:
        """When it is next due."""
        return dt.datetime.fromtimestamp(self._due, self._zone or dt.UTC).astimezone(self._zone)

    def wait(self) -> None:
        """Block until it is stopped or the cluster is closed: the last line of a program that only keeps schedules."""
        self._thread.join()

    def stop(self) -> None:
        """Submit no more; a run that is under way goes on."""
        self.end()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join()

    def end(self) -> None:
        """Stop without waiting for a submission that may be on its way to the masters."""
        self._end.set()

    def _after(self, moment: float) -> float:
        return next_time(moment, self._every, self._cron, self._zone)

    def _keep(self) -> None:
        pause = 0.0
        while not self._end.wait(max(pause, min(LOOK_SECS, self._due - time.time()))):
            pause, before, self._seen = 0.0, self._seen, time.time()
            if self._seen < before - LOOK_SECS:  # somebody has set it back, perhaps by years
                self._due = self._after(self._seen)
            if self._seen < self._due:
                continue
            try:
                self.submit(self._due)
            except Closed:
                return
            except (NoQuorum, NotLeader, Unknown) as error:
                if self._end.is_set():
                    return
                _log.warning("schedule %r: %s; it is submitted again under the same key", self.name, error)
                pause = AGAIN_SECS
                continue
            except Exception:
                _log.exception("schedule %r could not submit its work", self.name)
            self._due = self._after(max(self._due, time.time()))

    def submit(self, due: float) -> Run | None:
        """Submit the run of a time, unless the one before it is still under way; asked again, it is the same run."""
        moment = dt.datetime.fromtimestamp(due, dt.UTC).isoformat(timespec="milliseconds")
        key = f"{self.name} at {moment}"
        if self.last is None:
            self.last = self._left_by_another()
        if self.last is not None and not self.last.done and self.last.key != key:
            _log.warning("schedule %r leaves out %s: %s is still under way", self.name, moment, self.last.id)
            return None
        self._cluster._check_open()
        self.last = self._cluster._submit(self._flow(), key, None, settings=self._settings)
        return self.last

    def _flow(self) -> Workflow:
        if isinstance(self._work, Workflow):
            return self._work
        flow = Workflow(name_of(self._work))
        flow.add(self._work)
        return flow

    def _left_by_another(self) -> Run | None:
        """Find a run under way that an earlier program submitted for this schedule."""

        def look() -> list[RunId]:
            runs = self._cluster.plane().runs.values()
            return [run.id for run in runs if not run.done and run.key.startswith(f"{self.name} at ")]

        found = self._cluster.read(look)
        return self._cluster.attach(found[-1]) if found else None

    def __repr__(self) -> str:
        when = f"every {self._every:g} s" if self._cron is None else self._cron.line
        last = "" if self.last is None else f", last {self.last.id}"
        state = "stopped" if self._end.is_set() else f"next {self.next:%Y-%m-%d %H:%M:%S}"
        return f"<Schedule {self.name!r} ({when}): {state}{last}>"


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (ValueError, OSError, KeyError, TypeError):
        raise InvalidConfig(
            f"there is no time zone {name!r}; they have names such as 'Europe/Berlin'",
            field="timezone",
            value=name,
        ) from None
