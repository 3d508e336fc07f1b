"""The part of a cluster that repeats work."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from agentflow.cluster.submit import Submitting
from agentflow.core.scheduling import Workflow

if TYPE_CHECKING:
    from agentflow.cluster.schedule import Schedule

__all__ = ["Scheduled"]


class Scheduled(Submitting):
    """What submits work at times of the clock on the wall."""

    _schedules: tuple[Schedule, ...] = ()

    def schedule(
        self,
        work: Workflow | Callable[[], Any],
        *,
        every: timedelta | float | None = None,
        cron: str | None = None,
        name: str | None = None,
        timezone: str | None = None,
    ) -> Schedule:
        """Submit work again and again, as long as this program keeps the cluster open.

        Each time has one run, also if several programs keep the same schedule of a cluster at a home or on several machines.
        A time is left out while the run before it is under way, and so are times at which no program ran. After the
        machine has slept, only the last of the missed times has a run.

        Parameters
        ----------
        work : Workflow or callable
            A workflow, or a function without arguments; what that returns may be a workflow, which then runs.
        every : timedelta or float, optional
            Seconds between two times. They are counted from 1970, so `every=3600` means each full hour.
        cron : str, optional
            A line of cron instead: `"30 6 * * mon-fri"` is 6:30 on weekdays.
        name : str, optional
            A schedule takes the place of an earlier one of its name. By default it is the name of the work, with a digest
            of code and arguments for a lambda or a partial. If a default name replaces other work or other times, there is
            a warning, unless the notebook cell that made the earlier schedule is running again.
        timezone : str, optional
            Whose clock `cron` means, as in `"Europe/Berlin"`; by default this machine's.

        Returns
        -------
        Schedule
            Its `next` is when it is due, its `last` the last run, and its `stop()` ends it. A program that does nothing
            else ends with its `wait()`.

        Examples
        --------
        >>> import agentflow as af
        >>> with af.Cluster(masters=1, workers=1) as cluster:
        ...     nightly = cluster.schedule(lambda: print("report"), cron="0 2 * * *", name="nightly")
        ...     print(nightly.next.hour)
        2
        """
        from agentflow.cluster.schedule import Schedule

        self._check_open()
        made = Schedule(self, work, every=every, cron=cron, name=name, timezone=timezone)
        running = [each for each in self._schedules if not each.is_stopped]
        replaced = [each for each in running if made.is_successor_of(each)]
        for other in running:
            if other.name == made.name and other not in replaced:
                warnings.warn(
                    f"the new schedule stops {other!r}, which has the same name but other work or other times. "
                    "To keep both, give each its own name=; to replace one without this warning, give both the same",
                    RuntimeWarning,
                    stacklevel=2,
                )
                replaced.append(other)
        for other in replaced:
            other.stop()
        made.start()
        self._schedules = (*(each for each in running if each not in replaced), made)
        return made

    def _end_schedules(self) -> None:
        for each in self._schedules:
            each.end()  # without masters its submission would hold up the closing
