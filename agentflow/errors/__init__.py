"""The exceptions of agentflow, grouped by whether the operation may have taken effect.

::

    AgentflowError
    ├── Refused          the operation had no effect
    ├── Unknown          the operation may have taken effect
    ├── RemoteError      a remote handler raised an exception
    ├── TaskFailed       the user's function raised; its exception is __cause__
    ├── TaskCancelled, UpstreamFailed
    ├── NotYet, TaskSkipped, CommandFailed     raised by tasks
    ├── Unpicklable      a function, argument or result cannot go to another process
    ├── LockLost         renewal failed; the work under the lock must stop
    ├── StorageFailed    a disk failed, or its contents cannot be trusted
    ├── ObjectLost       a value has left the object store
    ├── ResultTooLarge   a task returned more than `max_result_bytes`
    ├── Closed           the object has been closed
    └── MissingExtra     an optional dependency is not installed
    InvariantViolated    an invariant does not hold

When the outcome is not certain, an operation raises `Unknown`. Retrying it with the same key is safe.

`tracebacks` builds tracebacks that show only the user's frames, and `user_code` decides which frames those are.
`http_replies` reads the status and the `Retry-After` header in the error of an HTTP library.
`url_secrets` hides the secrets of one URL, and `text_secrets` those in a message, a traceback or a log.
"""

from __future__ import annotations

import math
from numbers import Real
from typing import Any, Final

from agentflow.errors.http_replies import retry_after_secs
from agentflow.errors.tracebacks import for_ipython

DISTRIBUTION: Final = "agentflow-cluster"
"""The name under which this package is installed. No index has it, and PyPI's `agentflow` is another project."""

__all__ = [
    "AgentflowError",
    "Closed",
    "CommandFailed",
    "CycleInWorkflow",
    "Disconnected",
    "DuplicateTask",
    "Expired",
    "InvalidConfig",
    "InvalidTransition",
    "InvariantViolated",
    "LockHeld",
    "LockLost",
    "MailboxFull",
    "MissingDependency",
    "MissingExtra",
    "NoQuorum",
    "NoResponders",
    "NoSuchNode",
    "NoSuchTask",
    "NotLeader",
    "NotYet",
    "ObjectLost",
    "PeerDown",
    "QueueFull",
    "Refused",
    "RemoteError",
    "RequestTimeout",
    "ResultTooLarge",
    "StaleToken",
    "StorageFailed",
    "TaskCancelled",
    "TaskFailed",
    "TaskSkipped",
    "TimedOut",
    "Unknown",
    "Unpicklable",
    "UpstreamFailed",
]


class AgentflowError(Exception):
    """Base class of agentflow's exceptions.

    Parameters
    ----------
    message : str
        What happened and what to do next, in one or two sentences.
    **facts
        Details, which become attributes of the exception.

    Examples
    --------
    >>> error = NotLeader("master-2 follows master-1; ask that one", leader="master-1")
    >>> error.leader
    'master-1'
    """

    def __init__(self, message: str = "", **facts: Any) -> None:
        super().__init__(message)
        self.__dict__.update(facts)

    _shows_cause = False
    """Whether the error is shown with the notes and the chain of its cause."""

    def _render_traceback_(self) -> list[str]:
        """Return the traceback for IPython, limited to the user's frames."""
        return for_ipython(self)


class Refused(AgentflowError):
    """The operation had no effect. It can be retried once the cause is removed."""


class NotLeader(Refused):
    """The node is not the leader. `leader` is the leader that it follows, if it knows one."""

    leader: str | None = None


class NoQuorum(Refused):
    """No majority of masters can be reached. Nothing was appended to the log."""


class QueueFull(Refused):
    """A bounded queue is at its limit."""

    limit: int | None = None


class LockHeld(Refused):
    """Another owner holds the lock until `expires_at`."""

    key: str | None = None
    owner: str | None = None
    expires_at: Any = None


class StaleToken(Refused):
    """The resource has already seen a newer fencing token than this one."""

    token: int | None = None
    current: int | None = None


class CycleInWorkflow(Refused):
    """Tasks depend on each other in a cycle. `cycle` lists them in order."""

    cycle: tuple[str, ...] = ()


class MissingDependency(Refused):
    """A task names a dependency that the workflow does not contain."""

    task: str | None = None
    dependency: str | None = None


class DuplicateTask(Refused):
    """Two tasks of one workflow have the same id."""

    task: str | None = None


class NoSuchTask(Refused):
    """No task has this id."""

    task: str | None = None


class NoSuchNode(Refused):
    """No node has this id."""

    node: str | None = None


class NoResponders(Refused):
    """No agent is available to answer the request."""


class MailboxFull(Refused):
    """The receiver's mailbox is full and its policy is to reject."""

    agent: str | None = None


class Expired(Refused):
    """The message's time to live passed before it was handled."""


class InvalidConfig(Refused, ValueError):
    """An argument or setting is invalid. Nothing was changed."""


class InvalidTransition(Refused):
    """The requested state transition is not allowed."""


class Unknown(AgentflowError):
    """The operation may have taken effect, or still may. Retrying it with the same key is safe."""


class TimedOut(Unknown, TimeoutError):
    """No reply arrived before the timeout."""


class RequestTimeout(Unknown, TimeoutError):
    """The agent did not reply before the timeout."""

    agent: str = ""
    request: str = ""


class Disconnected(Unknown, ConnectionError):
    """The connection ended while a request was outstanding."""


class PeerDown(Unknown):
    """The other node went down while a request was outstanding."""

    node: str | None = None


class RemoteError(AgentflowError):
    """The remote handler raised an exception, which `report` describes."""

    report: Any = None


class TaskFailed(AgentflowError):
    """The task's function raised an exception, which is `__cause__`.

    It is also an instance of that exception's class, and has its attributes, so `except ValueError` catches it. That
    excludes `StopIteration`, `SystemExit`, `TimeoutError` and others that would be mistaken for the caller's own.

    The displayed traceback ends at the user's last frame. `traceback` is the full text, including library frames.
    """

    task: str | None = None
    attempt: int | None = None
    worker: str | None = None
    traceback: str = ""
    _shows_cause = True


class TaskCancelled(AgentflowError):
    """The task was cancelled before it finished."""

    task: str | None = None


class UpstreamFailed(AgentflowError):
    """The task did not run because a dependency failed. `root` is the task that failed first.

    It is also a `TaskFailed`, with the class of the exception that `root` raised.
    """

    task: str | None = None
    root: str | None = None
    _shows_cause = True


class TaskSkipped(UpstreamFailed):
    """Raised by a task to skip itself and the tasks that need its result.

    Reading the result of a skipped task also raises it, with `task` set to the task's id.
    """


class NotYet(AgentflowError):
    """Raised by a task to be called again later. The wait occupies no worker and does not count as a retry.

    Parameters
    ----------
    message : str
        What the task is waiting for. It is shown by `run.explain(task)`.
    wait_secs : float, str or None
        Seconds until the next call, 10 by default. A string is the value of a `Retry-After` header: seconds or a date,
        which count as an hour at most. Only this task waits.

    Examples
    --------
    >>> def arrived(path):
    ...     if not os.path.exists(path):
    ...         raise NotYet(f"{path} is not there", wait_secs=60)
    ...     return path
    """

    wait_secs: float = 10.0

    def __init__(self, message: str = "", wait_secs: float | str | None = None, **facts: Any) -> None:
        super().__init__(message, **facts)
        if wait_secs is None:  # also for a response without the header
            return
        secs = retry_after_secs(wait_secs) if isinstance(wait_secs, str) else wait_secs
        if not isinstance(secs, Real) or not 0 <= secs < math.inf:
            raise InvalidConfig(
                f"wait_secs must be seconds, 0 or more, or the value of a Retry-After header, not {wait_secs!r}",
                field="wait_secs",
            )
        self.wait_secs = float(secs)


class CommandFailed(AgentflowError):
    """A `shell` command exited with a non-zero status. `output` is what it wrote."""

    command: str = ""
    status: int = 0
    output: str = ""


class Unpicklable(AgentflowError, TypeError):
    """A function, argument or result cannot be sent to another process. `culprit` is the part that failed."""

    culprit: str = ""


class LockLost(AgentflowError):
    """The lock could not be renewed in time. The work that it protects must stop."""

    key: str | None = None
    token: int | None = None
    reason: str = ""


class StorageFailed(AgentflowError):
    """A disk failed, or its contents cannot be trusted.

    A write that failed is stored whole or not at all; reading the disk again shows which.
    """

    path: str | None = None
    reason: str = ""


class ObjectLost(AgentflowError):
    """The object store no longer holds this value; it must be computed again."""

    key: Any = None


class ResultTooLarge(AgentflowError):
    """A task returned more than the cluster's `max_result_bytes`; the value was not kept."""

    task: str | None = None
    size: int | None = None
    limit: int | None = None


class Closed(AgentflowError):
    """The object has been closed."""


class MissingExtra(AgentflowError, ImportError):
    """An optional dependency is not installed. The message gives the pip command."""

    extra: str | None = None
    package: str | None = None

    @classmethod
    def of(cls, package: str, extra: str, purpose: str) -> MissingExtra:
        """Create the error for a missing package, with the pip command that installs it.

        Parameters
        ----------
        package : str
            The import name that was not found.
        extra : str
            The extra of agentflow that installs it.
        purpose : str
            What needs it, as the subject of a sentence: "an export to Parquet".

        Examples
        --------
        >>> str(MissingExtra.of("fsspec", "files", "objects='s3://bucket'"))
        "objects='s3://bucket' needs the package 'fsspec': pip install 'fsspec>=2024.6'"
        """
        wanted = " ".join(f"'{each}'" for each in required_by(extra)) or package
        return cls(
            f"{purpose} needs the package {package!r}: pip install {wanted}",
            package=package,
            extra=extra,
        )


def required_by(extra: str) -> list[str]:
    """Return the requirements of an extra, or an empty list if agentflow is not installed.

    Examples
    --------
    >>> required_by("export")
    ['openpyxl>=3.1', 'pyarrow>=17']
    """
    from importlib.metadata import PackageNotFoundError, requires

    try:
        lines = requires(DISTRIBUTION) or []
    except PackageNotFoundError:
        return []
    halves = [line.replace('"', "'").partition(";") for line in lines]
    return [name.strip() for name, _, marker in halves if f"extra == '{extra}'" in marker]


class InvariantViolated(AssertionError):
    """An invariant does not hold.

    Parameters
    ----------
    message : str
        Which invariant was violated, where, and how.
    **facts
        `seed`, `trace` and other details that reproduce the violation. They become attributes.
    """

    seed: int | None = None
    trace: Any = None

    def __init__(self, message: str = "", **facts: Any) -> None:
        super().__init__(message)
        self.__dict__.update(facts)
