"""The immutable data that describes clusters and runs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

import msgspec

from agentflow._util.text import plural, seconds
from agentflow.backends.waiting import Wait
from agentflow.core.control.runs import StateCode
from agentflow.core.origin import Origin
from agentflow.core.raft.quorum import majority
from agentflow.observe.status.milestones import Milestone
from agentflow.observe.tables.elections import Candidacy, Reign, leaderless
from agentflow.observe.tables.rows import state_of_run

LAST_SEEN: Final = "no quorum, counts as last seen"
"""What a view adds to its counts while the masters cannot record that a call has ended."""

UNKNOWN: Final = "unknown while all masters are down"


class MasterStatus(msgspec.Struct, frozen=True):
    """A master's role and log, and the votes that it has received as a candidate.

    `tail` lists the last log entries as (index, term). `timeout_share` is the elapsed fraction of its election timeout.
    """

    id: str
    state: str = "up"
    role: str = "follower"
    term: int = 0
    commit: int = 0
    applied: int = 0
    last: int = 0
    tail: tuple[tuple[int, int], ...] = ()
    votes: tuple[str, ...] = ()
    timeout_share: float = 0.0


class WorkerStatus(msgspec.Struct, frozen=True):
    """A worker. `status` is as in the `workers` table, or `STARTING`, `UNKNOWN`, `DOWN` or `PAUSED`.

    Attributes
    ----------
    running : int
        The number of its slots that have a call in progress.
    cpu_percent : float or None
        Its current CPU use; 100 is one core. It is an average since the previous status, so it is None in the
        first one for a few seconds.
    memory_bytes : int or None
        The resident memory of its processes. Both are None in a simulation, for a worker that is down, and for
        one in this process that uses the user's executor.
    shares_memory : bool
        Whether its tasks are threads of this process. `memory_bytes` is then that of the whole process, and must
        not be summed over workers.
    is_unhealthy : bool
        Whether it is `OFFLINE` only because it was marked unhealthy, so that `resume` brings it back.
    """

    id: str
    group: str = "default"
    status: str = "ACTIVE"
    running: int = 0
    slots: int = 1
    load: float = 0.0
    heartbeat_age_s: float | None = None
    reason: str = ""
    cpu_percent: float | None = None
    memory_bytes: int | None = None
    shares_memory: bool = False
    is_dedicated: bool = False
    is_unhealthy: bool = False

    @property
    def absent(self) -> bool:
        """Whether the worker is unavailable for tasks."""
        return self.status in ("OFFLINE", "DOWN", "PAUSED", "STARTING", "UNKNOWN")

    @property
    def usable_slots(self) -> int:
        """Its slots or, while it is draining, those that are still in use."""
        return min(self.running, self.slots) if self.status == "DRAINING" else self.slots

    @property
    def own_memory_bytes(self) -> int | None:
        """Its memory, unless that is shared with other workers."""
        return None if self.shares_memory else self.memory_bytes

    @property
    def activity(self) -> str:
        """`idle` or `busy` for a worker that accepts tasks; otherwise `unhealthy`, or its status in lower case."""
        if self.status in ("ACTIVE", "BUSY"):
            return "busy" if self.running else "idle"
        return "unhealthy" if self.is_unhealthy else self.status.lower()

    @property
    def note(self) -> str:
        """Whether it is dedicated, and why it was marked unhealthy."""
        return ", ".join(["dedicated"] * self.is_dedicated + [self.reason] * self.is_unhealthy)


def shared_memory_bytes(workers: Sequence[WorkerStatus]) -> int | None:
    """Return the memory of this process, if the tasks of any worker are its threads."""
    return next((each.memory_bytes for each in workers if each.shares_memory), None)


class QueuePoint(msgspec.Struct, frozen=True):
    """The number of waiting tasks at one moment, by priority."""

    time: float
    low: int = 0
    medium: int = 0
    high: int = 0
    urgent: int = 0
    oldest_s: float | None = None

    @property
    def depth(self) -> int:
        """The number of waiting tasks."""
        return self.low + self.medium + self.high + self.urgent


class RunSummary(msgspec.Struct, frozen=True):
    """The summary of a run. `counts` holds the number of tasks in each state."""

    id: str
    name: str
    counts: tuple[int, ...]
    submitted: float = 0.0
    finished: float | None = None
    origin: Origin | None = None
    waits: tuple[Wait, ...] = ()
    priorities: tuple[int, ...] = ()
    """The priorities of its unfinished tasks."""
    paused: float = 0.0
    """The seconds between its ends and its retries."""
    failed_before: int = 0
    """How many of its ready tasks wait for a retry."""

    def seconds(self, now: float) -> float:
        """Return how long the run took, or has taken so far, without its pauses."""
        return max(0.0, (now if self.finished is None else self.finished) - self.submitted - self.paused)

    @property
    def state(self) -> str:
        """The run's state, as in the `runs` table."""
        return state_of_run(self.counts)


class Quorum(msgspec.Struct, frozen=True):
    """How many masters are up and on the largest side of any partition, and how many a majority needs."""

    together: int
    needed: int
    masters: int
    is_uncertain: bool = False
    """Whether a majority depends on masters that do not respond."""

    @property
    def is_met(self) -> bool:
        """Whether a majority is together."""
        return self.together >= self.needed

    @property
    def share(self) -> str:
        """The masters that are together, such as "2 of 3 masters"."""
        return f"{self.together} of {plural(self.masters, 'master')}"

    @property
    def text(self) -> str:
        """Whether there is a quorum, and of how many masters."""
        if self.is_uncertain:
            return f"quorum unknown: {self.share}"
        return f"quorum {self.share}" if self.is_met else f"no quorum: {self.share}"


class ClusterStatus(msgspec.Struct, frozen=True):
    """The state of a cluster at one moment. `milestones` lists the key events so far."""

    title: str
    now: float
    closed: bool = False
    leader: str | None = None
    masters: tuple[MasterStatus, ...] = ()
    workers: tuple[WorkerStatus, ...] = ()
    reigns: tuple[Reign, ...] = ()
    candidacies: tuple[Candidacy, ...] = ()
    queue: tuple[QueuePoint, ...] = ()
    waiting: QueuePoint = QueuePoint(0.0)
    runs: tuple[RunSummary, ...] = ()
    cuts: tuple[tuple[str, str], ...] = ()
    alerts: tuple[str, ...] = ()
    stale: bool = False
    milestones: tuple[Milestone, ...] = ()
    last_seen_at: float | None = None
    """When the quorum was lost; None while there is one."""
    seen_term: int = 0
    seen_commit: int = 0
    """What a client of other processes remembers of the masters, also after they have gone down."""
    silent: tuple[str, ...] = ()
    """The masters whose processes exist but do not respond."""

    @property
    def is_unknown(self) -> bool:
        """Whether all masters are down and nothing is remembered of them, so that no count is known."""
        are_down = bool(self.masters) and all(each.state == "down" for each in self.masters)
        return are_down and not self.seen_commit

    @property
    def is_last_seen(self) -> bool:
        """Whether the counts of tasks and slots are only the last ones seen, because there is no quorum."""
        return self.last_seen_at is not None

    @property
    def known_until(self) -> float:
        """The time up to which unfinished runs are known to have been running."""
        return self.now if self.last_seen_at is None else self.last_seen_at

    @property
    def quorum(self) -> Quorum:
        """The masters that respond and can reach one another."""
        assumed = quorum_of(self.masters, self.cuts)
        responding = [
            MasterStatus(each.id, "paused") if each.id in self.silent else each for each in self.masters
        ]
        seen = quorum_of(responding, self.cuts)
        # A master that does not answer this client may only be busy.
        return msgspec.structs.replace(seen, is_uncertain=assumed.is_met and not seen.is_met)

    @property
    def term(self) -> int:
        """The highest term of any master."""
        return max([self.seen_term, *(master.term for master in self.masters)])

    @property
    def commit(self) -> int:
        """The highest commit index of any master."""
        return max([self.seen_commit, *(master.commit for master in self.masters)])

    @property
    def up(self) -> int:
        """How many masters are up."""
        return sum(1 for master in self.masters if master.state == "up")

    @property
    def vacant(self) -> list[tuple[float, float]]:
        """The intervals without a leader."""
        return leaderless(self.reigns, self.now, self.closed)

    @property
    def cut_off(self) -> tuple[str, ...]:
        """The masters that are up but cannot reach most of the others."""
        return cut_off(self.masters, self.cuts, self.leader)

    @property
    def cut_off_text(self) -> str:
        """The names or the number of the masters that are cut off or silent; empty if there are none."""
        troubles = {"cut off": self.cut_off, "not responding": self.silent}
        return ", ".join(
            f"{len(names) if len(names) > 2 else ' and '.join(names)} {trouble}"
            for trouble, names in troubles.items()
            if names
        )


def quorum_of(masters: Sequence[MasterStatus], cuts: Sequence[tuple[str, str]]) -> Quorum:
    """Count the masters that can reach one another.

    Examples
    --------
    >>> quorum_of([MasterStatus("a"), MasterStatus("b"), MasterStatus("c", "down")], [("a", "b")]).text
    'no quorum: 1 of 3 masters'
    """
    up = sum(master.state == "up" for master in masters)
    return Quorum(up - len(cut_off(masters, cuts)), majority([each.id for each in masters]), len(masters))


def cut_off(
    masters: Sequence[MasterStatus], cuts: Sequence[tuple[str, str]], leader: str | None = None
) -> tuple[str, ...]:
    """Return the masters that are up but outside the largest side of a partition.

    A side is a master and all that it can reach. In a tie, the leader's side counts as the largest.

    Examples
    --------
    >>> three = [MasterStatus(name) for name in "abc"]
    >>> cut_off(three, [("a", "b"), ("a", "c")]), cut_off(three, [])
    (('a',), ())
    """
    up = [master.id for master in masters if master.state == "up"]
    apart = {*cuts, *((b, a) for a, b in cuts)}
    if not apart or not up:
        return ()
    sides = {each: {other for other in up if (each, other) not in apart} for each in up}
    middle = max(up, key=lambda each: (len(sides[each]), each == leader))
    return tuple(each for each in up if each not in sides[middle])


Span: TypeAlias = tuple[float, float]
"""The start and the end of an interval."""

BAD_ENDS: Final = frozenset({"FAILED", "LOST", "TIMED_OUT"})
"""The states of attempts that went wrong."""


class AttemptStatus(msgspec.Struct, frozen=True, gc=False):
    """One attempt at a task. `task` is the task's position in the run; `finished` is None while it runs.

    Attributes
    ----------
    stdout : str
        What it has printed or logged so far, up to about 64 KiB. It may contain any control character.
    progress : float or None
        Its finished share from 0 to 1: 1 if it completed, otherwise as last reported. None if it is unknown.
    done, total : float or None
        The amounts that it last reported, unless it completed. A tqdm bar without a total has only `done`.
    peak_memory_bytes : int or None
        As in the `attempts` table.
    batch : int
        The batch in which it ended, or 0.
    carried : tuple of int
        The other tasks that share its call because of `batch_size=`, if it stands for their attempts too, as while it runs.
    """

    task: int
    number: int
    worker: str
    state: str
    started: float
    finished: float | None = None
    error: str = ""
    cpu_s: float = 0.0
    stdout: str = ""
    progress: float | None = None
    done: float | None = None
    total: float | None = None
    peak_memory_bytes: int | None = None
    batch: int = 0
    carried: tuple[int, ...] = ()

    @property
    def tasks(self) -> tuple[int, ...]:
        """Its own task and the `carried` ones."""
        return self.task, *self.carried

    def seconds(self, now: float) -> float:
        """Return how long the attempt took, or has taken so far."""
        return max(0.0, (now if self.finished is None else self.finished) - self.started)

    def span(self, now: float) -> Span:
        """Return when the attempt started, and when it ended or else `now`."""
        return self.started, now if self.finished is None else self.finished


class FailedTask(msgspec.Struct, frozen=True):
    """A failed task: its position and id, its call with the arguments if that is known, and its error's message."""

    task: int
    id: str
    call: str
    message: str


class Cause(msgspec.Struct, frozen=True):
    """The tasks that failed in the same way. `place` and `source` describe the line that raised, if it is known."""

    type: str
    count: int
    examples: tuple[FailedTask, ...]
    place: str = ""
    source: str = ""

    @property
    def more(self) -> int:
        """The number of tasks that are not among the examples."""
        return self.count - len(self.examples)

    @property
    def title(self) -> str:
        """The number of tasks, the exception and its place."""
        return f"{plural(self.count, 'task')}: {self.type}" + (f" at {self.place}" if self.place else "")


class Verdict(msgspec.Struct, frozen=True):
    """What cost a run the most time, as a word, and as sentences that include the remedy."""

    bottleneck: str = "unknown"
    text: str = ""
    halving_option: str = ""
    """The remedy as code, if it is one option that would save at least half of the time."""
    is_stopped: bool = False
    """Whether something stops the run at present. The text then names that, and has no remedy."""
    headline: str = ""
    """The one sentence of the text that views show. A brief run has none, nor has one with failed tasks."""


class Idle(msgspec.Struct, frozen=True):
    """A stretch of a timeline in which nothing ran. Its times leave out the run's pauses, so a pause has no length."""

    start: float
    end: float
    label: str


class RunStatus(msgspec.Struct, frozen=True):
    """The state of a run at one moment.

    Tasks are identified by their position in `ids`, `needs` lists the dependencies of each, and `functions`
    the name of its function. `causes` groups the `errors`. `milestones` lists the cluster's key events during the run.
    """

    id: str
    name: str
    now: float
    ids: tuple[str, ...] = ()
    states: bytes = b""
    needs: tuple[tuple[int, ...], ...] = ()
    tries: tuple[AttemptStatus, ...] = ()
    errors: tuple[tuple[str, str, str], ...] = ()
    submitted: float = 0.0
    finished: float | None = None
    done: bool = False
    critical: tuple[int, ...] = ()
    note: str = ""
    milestones: tuple[Milestone, ...] = ()
    origin: Origin | None = None
    functions: tuple[str, ...] = ()
    causes: tuple[Cause, ...] = ()
    cached: bytes = b""
    """1 for each task whose result came from the cache; empty if that is unknown."""
    provenance: str = ""
    """How many results came from the cache and how old they are, how many are stale, and which redefined functions a retry used."""
    pauses: tuple[Span, ...] = ()
    """The intervals from each end of the run to its retry."""
    verdict: Verdict = Verdict()
    idle: tuple[Idle, ...] = ()
    places: dict[str, str] = {}
    """Where each function ran, such as "processes", if that is known."""
    failed_before: int = 0
    """How many of its ready tasks wait for a retry."""
    is_last_seen: bool = False
    """Whether there is no quorum. `now` is then the time at which it was lost."""

    @property
    def counts(self) -> tuple[int, ...]:
        """Tasks by state, in the order of `StateCode`."""
        return tuple(self.states.count(state) for state in StateCode)

    @property
    def elapsed(self) -> float:
        """Seconds from submission until the run finished, or until now, without its pauses."""
        paused = sum(end - start for start, end in self.pauses)
        return max(0.0, (self.now if self.finished is None else self.finished) - self.submitted - paused)

    @property
    def explanation(self) -> str:
        """The run's duration and its verdict; empty if its times are unknown."""
        so_far = "" if self.done else " when last seen" if self.is_last_seen else " so far"
        return self.verdict.text and f"{seconds(self.elapsed)}{so_far}. {self.verdict.text}"
