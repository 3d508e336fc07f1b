"""The git service's state machine: which push starts which run, and which statuses the forge has yet to receive.

Invariants: a commit runs once per workflow, however often a webhook or a poll reports it, and the last status
sent for a commit is the outcome of its run. The ledger does no I/O, and time is an argument.

Store `changes` before performing the effects that `due` returns. A ledger built from the stored records then
continues where this one stopped.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final, Literal, TypeAlias

import msgspec

State: TypeAlias = Literal["pending", "success", "failure", "error"]
"""The status of a commit on the forge."""

MAX_BACKOFF_SECS: Final = 300.0
"""The maximum delay between retries of an effect."""

WATCH_SECS: Final = 1.0
"""The interval between checks of a run."""

REPORT_SECS: Final = 7 * 86_400.0
"""How long sending a status is retried."""

RecordKey: TypeAlias = tuple[str, str]


class Head(msgspec.Struct, frozen=True, tag="head"):
    """The newest known commit of a branch. With an empty `branch`, it marks that the repository has been polled."""

    repository: str
    branch: str
    commit: str = ""

    @property
    def key(self) -> RecordKey:
        """The key under which it is stored."""
        return self.repository, self.branch


class Job(msgspec.Struct, frozen=True, tag="job"):
    """The request to run a workflow at a commit. `run` is the run's id once it has been submitted."""

    workflow: str
    repository: str
    branch: str
    commit: str
    run: str = ""
    is_open: bool = True
    tries: int = 0
    due_at: float = 0.0

    @property
    def key(self) -> RecordKey:
        """The key under which it is stored."""
        return self.workflow, self.commit


class Report(msgspec.Struct, frozen=True, tag="report"):
    """A commit status to send to the forge."""

    workflow: str
    repository: str
    commit: str
    state: State
    text: str
    run: str
    since: float
    tries: int = 0
    due_at: float = 0.0

    @property
    def key(self) -> RecordKey:
        """The key under which it is stored."""
        return self.workflow, self.commit


Record: TypeAlias = Head | Job | Report


class Start(msgspec.Struct, frozen=True):
    """Submit a job's workflow. Complete it with `started` or `ended`."""

    job: Job


class Watch(msgspec.Struct, frozen=True):
    """Check a job's run. Complete it with `ended`."""

    job: Job


class Release(msgspec.Struct, frozen=True):
    """Release a job's run on the cluster. Complete it with `released`."""

    job: Job


class SendReport(msgspec.Struct, frozen=True):
    """Send a status to the forge. Complete it with `reported`."""

    report: Report


class Poll(msgspec.Struct, frozen=True):
    """List a repository's branches. Complete it with `polled`.

    `asked_at` is the ledger's count of pushes when the poll was issued. Later pushes are newer than its result.
    """

    repository: str
    asked_at: int


Effect: TypeAlias = Start | Watch | Release | SendReport | Poll
"""An action for the service to perform. If it fails or has no result yet, complete it with `postpone`."""


class Ledger:
    """The state of the git service.

    Parameters
    ----------
    wanted : callable
        `wanted(repository, branch)` returns the workflows that run for commits to that branch.
    repositories : iterable of str
        The repositories to poll.
    poll_secs : float
        The interval between polls.
    keep_runs : int
        How many finished runs are kept on the cluster.
    records : iterable of Record
        The stored state.
    """

    def __init__(
        self,
        wanted: Callable[[str, str], Iterable[str]],
        repositories: Iterable[str],
        poll_secs: float,
        keep_runs: int,
        records: Iterable[Record] = (),
    ) -> None:
        self._wanted = wanted
        self._poll_secs = poll_secs
        self._keep_runs = keep_runs
        self._heads: dict[RecordKey, Head] = {}
        self._jobs: dict[RecordKey, Job] = {}
        self._reports: dict[RecordKey, Report] = {}
        self._polls: dict[str, float] = dict.fromkeys(repositories, 0.0)
        self._open: dict[RecordKey, None] = {}
        self._kept: dict[RecordKey, None] = {}
        self._busy: set[tuple[str, RecordKey]] = set()
        self._clock = 0
        self._pushed_at: dict[RecordKey, int] = {}
        for record in records:
            self._table_of(type(record))[record.key] = record
            if isinstance(record, Job) and (record.is_open or record.run):
                (self._open if record.is_open else self._kept)[record.key] = None
        self.changes: dict[tuple[type[Record], RecordKey], Record | None] = {}
        """The records that have changed, with None for deleted ones. The caller clears it after storing them."""

    # --- commits ------------------------------------------------------------------------------------------

    def push(self, repository: str, branch: str, commit: str, now: float) -> list[Job]:
        """Record a branch's new commit, and return the new jobs.

        An empty `commit` means that the branch was deleted.
        """
        workflows = list(self._wanted(repository, branch))
        if not workflows:
            return []
        key = repository, branch
        self._clock += 1
        self._pushed_at[key] = self._clock
        if not commit:
            self._drop(Head, key)
            return []
        self._put(Head(repository, branch, commit))
        return [
            self._add_job(Job(workflow, repository, branch, commit, due_at=now), now)
            for workflow in workflows
            if (workflow, commit) not in self._jobs
        ]

    def polled(self, poll: Poll, heads: Mapping[str, str], now: float) -> list[Job]:
        """Compare a repository's branches with the known ones, and return the jobs for missed pushes.

        The first poll of a repository only records unknown branches, so commits that predate the service
        are not run.
        """
        repository = poll.repository
        self._polled(poll, now)
        is_first = (repository, "") not in self._heads
        if is_first:
            self._put(Head(repository, ""))
        made: list[Job] = []
        known = {branch for name, branch in self._heads if name == repository and branch}
        for branch in {**heads, **dict.fromkeys(sorted(known))}:
            key = repository, branch
            commit = heads.get(branch, "")
            # A push that arrived during the poll is newer than the poll's result.
            if self._pushed_at.get(key, 0) > poll.asked_at or self._commit_at(key) == commit:
                continue
            if not is_first or key in self._heads:
                made += self.push(repository, branch, commit, now)
            elif list(self._wanted(repository, branch)):
                self._put(Head(repository, branch, commit))
        return made

    def _polled(self, poll: Poll, now: float) -> None:
        self._busy.discard(("poll", (poll.repository, "")))
        self._polls[poll.repository] = now + self._poll_secs

    def _commit_at(self, key: RecordKey) -> str:
        head = self._heads.get(key)
        return "" if head is None else head.commit

    # --- runs ---------------------------------------------------------------------------------------------

    def started(self, job: Job, run: str, now: float) -> None:
        """Record that a job's run has been submitted."""
        self._busy.discard(("job", job.key))
        self._put(msgspec.structs.replace(job, run=run, tries=0, due_at=now))
        self._queue_report(job, "pending", f"{run} is under way", run, now)

    def ended(self, job: Job, state: State, text: str, now: float) -> None:
        """Record a job's outcome."""
        self._busy.discard(("job", job.key))
        self._open.pop(job.key, None)
        if job.run:
            self._kept[job.key] = None
        self._put(msgspec.structs.replace(job, is_open=False))
        self._queue_report(job, state, text, job.run, now)

    def released(self, job: Job) -> None:
        """Record that a job's run has been released."""
        self._busy.discard(("job", job.key))
        self._kept.pop(job.key, None)
        self._put(msgspec.structs.replace(job, run=""))

    def _surplus(self) -> list[Job]:
        """Return the oldest finished runs in excess of `keep_runs`."""
        return [self._jobs[key] for key in islice(self._kept, max(0, len(self._kept) - self._keep_runs))]

    def _add_job(self, job: Job, now: float) -> Job:
        self._put(job)
        self._open[job.key] = None
        self._queue_report(job, "pending", "waits to be submitted", "", now)
        return job

    # --- commit statuses ----------------------------------------------------------------------------------

    def _queue_report(self, job: Job, state: State, text: str, run: str, now: float) -> None:
        """Queue a commit status, replacing any that has not been sent yet."""
        self._put(Report(job.workflow, job.repository, job.commit, state, text, run, now, due_at=now))

    def reported(self, report: Report) -> None:
        """Record that the forge has accepted a status."""
        self._busy.discard(("report", report.key))
        if self._reports.get(report.key) == report:
            self._drop(Report, report.key)

    # --- effects ------------------------------------------------------------------------------------------

    def due(self, now: float) -> list[Effect]:
        """Return the effects to perform now. An effect is not returned again until it has been completed."""
        found: list[Effect] = []
        for key in self._open:
            job = self._jobs[key]
            if job.due_at <= now and self._claim("job", key):
                found.append(Watch(job) if job.run else Start(job))
        found += [
            Release(job) for job in self._surplus() if job.due_at <= now and self._claim("job", job.key)
        ]
        for key, report in self._reports.items():
            if report.due_at <= now and self._claim("report", key):
                found.append(SendReport(report))
        for repository, due_at in self._polls.items():
            if due_at <= now and self._claim("poll", (repository, "")):
                found.append(Poll(repository, self._clock))
        return found

    def postpone(self, effect: Effect, now: float) -> None:
        """Schedule an effect to be tried again later."""
        match effect:
            case Poll():
                self._polled(effect, now)
            case Watch(job):
                self._busy.discard(("job", job.key))
                # Not stored, because every run is checked after a restart anyway.
                self._jobs[job.key] = msgspec.structs.replace(job, due_at=now + WATCH_SECS)
            case Start(job) | Release(job):
                self._busy.discard(("job", job.key))
                self._put(
                    msgspec.structs.replace(job, tries=job.tries + 1, due_at=now + backoff_secs(job.tries))
                )
            case SendReport(report):
                self._busy.discard(("report", report.key))
                if self._reports.get(report.key) != report:  # a newer status has replaced it
                    return
                if now - report.since > REPORT_SECS:
                    self._drop(Report, report.key)
                    return
                due_at = now + backoff_secs(report.tries)
                self._put(msgspec.structs.replace(report, tries=report.tries + 1, due_at=due_at))

    def next_at(self) -> float:
        """Return the time at which the next effect is due, if nothing else happens."""
        times = [self._jobs[key].due_at for key in self._open if ("job", key) not in self._busy]
        times += [each.due_at for each in self._surplus() if ("job", each.key) not in self._busy]
        times += [each.due_at for key, each in self._reports.items() if ("report", key) not in self._busy]
        times += [at for name, at in self._polls.items() if ("poll", (name, "")) not in self._busy]
        return min(times, default=math.inf)

    def _claim(self, kind: str, key: RecordKey) -> bool:
        if (kind, key) in self._busy:
            return False
        self._busy.add((kind, key))
        return True

    # --- records ------------------------------------------------------------------------------------------

    def _table_of(self, kind: type[Record]) -> dict[RecordKey, Record]:
        tables: dict[type, dict[RecordKey, Record]] = {
            Head: self._heads,  # type: ignore[dict-item]
            Job: self._jobs,  # type: ignore[dict-item]
            Report: self._reports,  # type: ignore[dict-item]
        }
        return tables[kind]

    def _put(self, record: Record) -> None:
        self._table_of(type(record))[record.key] = record
        self.changes[type(record), record.key] = record

    def _drop(self, kind: type[Record], key: RecordKey) -> None:
        if self._table_of(kind).pop(key, None) is not None:
            self.changes[kind, key] = None


def backoff_secs(tries: int) -> float:
    """Return the delay before the next retry, given the number of earlier failures.

    Examples
    --------
    >>> [backoff_secs(tries) for tries in (0, 1, 2, 20)]
    [1.0, 2.0, 4.0, 300.0]
    """
    return min(2.0 ** min(tries, 20), MAX_BACKOFF_SECS)
