"""What can go wrong, sorted by whose fault it is and whether it happened.

::

    AgentflowError
    ├── Refused          definite: nothing took place
    ├── Unknown          it may have happened, or may yet
    ├── RemoteError      the other side's handler raised; its report is attached
    ├── TaskFailed       the user's function raised; its exception is __cause__
    ├── TaskCancelled, UpstreamFailed
    ├── NotYet, TaskSkipped, CommandFailed     raised by tasks
    ├── Unpicklable      a function, argument or result cannot go to another process
    ├── LockLost         renewal failed; the work under the lock must stop
    ├── StorageFailed    a disk failed, or its contents cannot be trusted
    ├── ObjectLost       a value has left the object store
    ├── ResultTooLarge   a task returned more than `max_result_bytes`
    ├── Closed           you closed it
    └── MissingExtra     names the pip line
    InvariantViolated    our bug

In doubt an operation raises `Unknown`: retrying with the same key is then always safe.
"""

from __future__ import annotations

import math
from numbers import Real
from typing import Any, Final

from agentflow._util.tracebacks import for_ipython

DISTRIBUTION: Final = "agentflow-cluster"
"""The name of this package on PyPI, where `agentflow` is another project."""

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
    """Base class of everything agentflow raises on purpose.

    Parameters
    ----------
    message : str
        Subject, fact and next step, in one or two sentences.
    **facts
        The same facts as attributes, for programs.

    Examples
    --------
    >>> error = NotLeader("master-2 follows master-1; ask that one", leader="master-1")
    >>> error.leader
    'master-1'
    """

    def __init__(self, message: str = "", **facts: Any) -> None:
        super().__init__(message)
        self.__dict__.update(facts)

    _tells_cause = False
    """Whether the error is shown with the notes and the chain of its cause."""

    def _render_traceback_(self) -> list[str]:
        """Return what IPython shows: the user's lines and the message, in the shell's own style."""
        return for_ipython(self)


class Refused(AgentflowError):
    """Nothing took place; make the same request again once the reason is gone."""


class NotLeader(Refused):
    """The node is not the leader; `leader` names the one it follows, if it knows one."""

    leader: str | None = None


class NoQuorum(Refused):
    """No majority of masters can be reached, and nothing was appended anywhere."""


class QueueFull(Refused):
    """A bounded queue is at its limit."""

    limit: int | None = None


class LockHeld(Refused):
    """Another holder has the lock until `expires_at`."""

    key: str | None = None
    owner: str | None = None
    expires_at: Any = None


class StaleToken(Refused):
    """The resource has already seen a newer fencing token than this one."""

    token: int | None = None
    current: int | None = None


class CycleInWorkflow(Refused):
    """Tasks depend on one another in a cycle; `cycle` names them in order."""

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
    """Nobody is there to answer the request."""


class MailboxFull(Refused):
    """The receiver's mailbox is full and its policy is to reject."""

    agent: str | None = None


class Expired(Refused):
    """The message's time to live ended before it was handled."""


class InvalidConfig(Refused, ValueError):
    """An argument or setting cannot work; nothing was changed."""


class InvalidTransition(Refused):
    """A state machine was asked for a step that its table does not contain."""


class Unknown(AgentflowError):
    """It may have happened, or may yet; asking again with the same key settles it."""


class TimedOut(Unknown, TimeoutError):
    """No answer within the time allowed."""


class RequestTimeout(Unknown, TimeoutError):
    """The agent did not answer within the time allowed."""

    agent: str = ""
    request: str = ""


class Disconnected(Unknown, ConnectionError):
    """The connection ended while a request was outstanding."""


class PeerDown(Unknown):
    """The other node went down while a request was outstanding."""

    node: str | None = None


class RemoteError(AgentflowError):
    """The handler on the other side raised; `report` says what."""

    report: Any = None


class TaskFailed(AgentflowError):
    """The user's function raised; its exception is `__cause__`.

    The traceback shown ends at the user's own line; `traceback` is the full text, with the frames of libraries.
    """

    task: str | None = None
    attempt: int | None = None
    worker: str | None = None
    traceback: str = ""
    _tells_cause = True


class TaskCancelled(AgentflowError):
    """The task was cancelled before it finished."""

    task: str | None = None


class UpstreamFailed(AgentflowError):
    """The task never ran because a task before it failed; `root` names the first one."""

    task: str | None = None
    root: str | None = None
    _tells_cause = True


class TaskSkipped(UpstreamFailed):
    """A task raises it when there is nothing to do: it is skipped, and so are those after it that need its result.

    Reading the result of a task that was skipped, though nothing failed, raises it too; `task` then names the task.
    """


class NotYet(AgentflowError):
    """A task raises it when it is too early: it is called again after a pause, which costs no worker and no retry.

    Parameters
    ----------
    message : str
        What it waits for; `run.explain(task)` tells it.
    wait_secs : float
        Seconds until it is called again.

    Examples
    --------
    >>> def arrived(path):
    ...     if not os.path.exists(path):
    ...         raise NotYet(f"{path} is not there", wait_secs=60)
    ...     return path
    """

    wait_secs: float = 10.0

    def __init__(self, message: str = "", wait_secs: float = 10.0, **facts: Any) -> None:
        super().__init__(message, **facts)
        if not isinstance(wait_secs, Real) or not 0 < wait_secs < math.inf:
            raise InvalidConfig(
                f"wait_secs must be seconds, more than 0, not {wait_secs!r}", field="wait_secs"
            )
        self.wait_secs = float(wait_secs)


class CommandFailed(AgentflowError):
    """A command of `shell` ended with another status than 0; `output` is what it wrote until then."""

    command: str = ""
    status: int = 0
    output: str = ""


class Unpicklable(AgentflowError, TypeError):
    """A function, an argument or a result cannot travel between processes; `culprit` is the part that fails."""

    culprit: str = ""


class LockLost(AgentflowError):
    """The lock could not be renewed in time; the work under it must stop."""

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
    """The object was closed by its owner."""


class MissingExtra(AgentflowError, ImportError):
    """An optional package is not installed; the message names the pip line."""

    extra: str | None = None
    package: str | None = None

    @classmethod
    def of(cls, package: str, extra: str, purpose: str) -> MissingExtra:
        """Name the pip line that installs `package`, and what needs it.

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
    """List the requirements of an extra, as pip takes them; empty if agentflow itself is not installed.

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
    """agentflow broke one of its own promises: a bug of ours, with the facts that reproduce it.

    Parameters
    ----------
    message : str
        Which promise was broken, where, and what happened instead.
    **facts
        `seed`, `trace` and other facts that reproduce it.
    """

    seed: int | None = None
    trace: Any = None

    def __init__(self, message: str = "", **facts: Any) -> None:
        super().__init__(message)
        self.__dict__.update(facts)
