"""The interface of an engine that keeps values between calls.

Invariant: an engine never runs a job again after its end. The cluster recomputes a lost value, by its own task alone.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

MAX_DEPTH: Final = 4
"""The largest `Capacity.depth` of any engine. Slots beyond it hold a backlog."""


class Channel(Protocol):
    """A running job's connection to the program. Any thread of the job may use it."""

    def post(self, data: bytes, values: Sequence[Any] = (), *, waits: bool = False) -> None:
        """Send a message to `Job.receive`, and leave values on the engine. If it `waits`, the message has left."""
        ...

    def is_wanted(self) -> bool:
        """Return False once the job is cancelled."""
        ...


class Returned(NamedTuple):
    """A message or the report of a job, and the references of the values that it has left on the engine with that."""

    report: bytes
    references: Sequence[Any] = ()


class Job(NamedTuple):
    """One or more calls as an engine receives them.

    Attributes
    ----------
    name : str
        Its name in the engine's dashboard.
    run : callable
        `run(channel, values)` is called on the engine. It returns a report, and the values to keep there.
    inputs : sequence
        The references of the `values`.
    receive : callable
        Is called in this process with what the job posts. It must not block.
    calls : int
        The number of its calls. It leaves at most so many values.
    priority : int
        Higher ones go first. Those of the engine's other users have 0.
    resources : mapping
        What it needs of the engine's resources.
    annotations : mapping
        Those of `dask.annotate` at its submission.
    runs_alone : bool
        Whether the program's other jobs must not run in its process meanwhile.
    runs_once : bool
        Whether it ends with `WorkerDied` if its process dies, where the engine would start it again.
    """

    name: str
    run: Callable[[Channel, Sequence[Any]], tuple[bytes, Sequence[Any]]]
    inputs: Sequence[Any]
    receive: Callable[[Returned], None]
    calls: int
    priority: int
    resources: Mapping[str, float]
    annotations: Mapping[str, Any]
    runs_alone: bool
    runs_once: bool


Ended: TypeAlias = Callable[[Returned | BaseException], None]
"""Receives the end of a job, on one of the engine's threads. It must not block."""


class InputLost(Exception):
    """A job did not begin because inputs are lost. The arguments are their positions, if the job was complete."""


class JobLost(Exception):
    """The engine lost a job, which may have begun. If that happens `tries` times, by default `MAX_LOSSES`, it fails with `error`."""

    def __init__(self, error: BaseException, tries: float | None = None) -> None:
        super().__init__(error, tries)
        self.error = error
        self.tries = tries


class WorkerDied(JobLost):
    """A worker died that had the job or one of its inputs. The job may have waited there, or run beside the cause."""


class WorkersDied(WorkerDied):
    """The engine gave a job up because that happened as often as it allows."""


class Capacity(NamedTuple):
    """What an engine can run."""

    calls: int
    """The number of calls that it runs at once."""
    depth: int = 2
    """The jobs to give it for each of those, so that no thread waits for a round trip."""
    backlog: int = 0
    """The most further jobs to give it, if its autoscaler needs to see them."""
    nodes: tuple[Mapping[str, float], ...] = ()
    """The resources of each of its workers or nodes."""
    needs: str = ""
    """The options of the executor that limit it to some of those."""


def has_resources(node: Mapping[str, float], asked: Mapping[str, float]) -> bool:
    """Return whether a worker or node of an engine has these amounts."""
    return all(node.get(name, 0) >= amount for name, amount in asked.items())


class Adapter(Protocol):
    """An engine. Every method but `is_lost` may block. A value is freed when its reference is garbage collected."""

    name: str
    engine: object
    """Equal for the adapters that can use each other's references."""
    copies_values: bool
    """Whether the engine copies what a job leaves, before anything else runs in that process."""

    def capacity(self) -> Capacity | None:
        """Return the current capacity, or None if the engine does not answer."""
        ...

    def submit(self, job: Job, ended: Ended) -> Callable[[], None]:
        """Start a job, and return a function that cancels it. Even then, `ended` is called only once it no longer runs."""
        ...

    def put(self, value: Any, size: int) -> Any:
        """Send a value to the engine, and return its reference."""
        ...

    def fetch(self, reference: Any, timeout_secs: float | None) -> Any:
        """Return a value, or None if it is lost, or raise `TimeoutError`. This also works after `close`."""
        ...

    def has_future(self, future: Any) -> bool:
        """Return whether a user's future can be among the inputs of a job."""
        ...

    def is_lost(self, reference: Any) -> bool:
        """Return whether a value is known to be lost for good."""
        ...

    def close(self) -> None:
        """Stop what the adapter has started on the engine."""
        ...


def install_hint() -> str:
    """Return the end of the error for a worker of an engine that lacks this version of agentflow."""
    version = importlib.import_module("agentflow").__version__
    return (
        f"this program has {version}, so the task did not run. Install it for all workers from the same checkout, "
        "wheel or git URL as here, and restart them"
    )


def version_guard(engine: str) -> Callable[..., Any]:
    """Return `enter(pickled, *args)`, which calls a pickled function if its process has this version of agentflow.

    It is a local function, so it is sent by value. Dask ends a worker that cannot unpickle a task, and its scheduler
    unpickles each task too.
    """
    version, hint = importlib.import_module("agentflow").__version__, install_hint()

    def enter(pickled: bytes, *args: Any) -> Any:
        # It has no globals, since cloudpickle searches all imported modules for the submodules of each.
        import importlib
        import pickle
        import socket

        try:
            found = getattr(importlib.import_module("agentflow"), "__version__", "of an unknown version")
        except ImportError as error:
            found = f"no agentflow ({error})"
        else:
            if found == version:
                return pickle.loads(pickled)(*args)
            found = f"agentflow {found}"
        raise ImportError(f"{engine}'s worker on {socket.gethostname()} has {found}, and {hint}")

    return enter
