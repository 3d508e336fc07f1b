"""The differences between Dask, Ray, ipyparallel, MPI and the standard pools, and an executor for Ray.

A task must run as often as it is submitted. By default Dask runs equal calls only once (`pure=True`), which
is wrong for functions with side effects.
"""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import Executor, Future
from typing import Any

import msgspec

from agentflow.errors import InvalidConfig, MissingExtra


class Engine(msgspec.Struct, frozen=True):
    """How one engine behaves.

    Parameters
    ----------
    submit : mapping
        Keywords that each of its `submit` calls needs.
    always_pickles : bool
        Whether calls are pickled even for a worker in this process.
    deaths : frozenset of str
        Names of its exceptions, or of their base classes, which mean that the process died.
    cancellations : frozenset of str
        Names of its exceptions which mean that the call was cancelled.
    cancelled : {"never began", "killed", "unknown", "ignored"}
        The meaning of a successful `Future.cancel`, respectively: the call never ran; its process was killed;
        it may still run, and its outcome is not reported; it keeps running, and its outcome is reported.
    forgets : bool
        Whether it cancels all calls by itself when it loses the connection to its scheduler.
    is_local : bool
        Whether its workers are known to be on this machine.
    spans_machines : bool
        Whether its workers may be on other machines.
    """

    submit: Mapping[str, Any] = {}
    always_pickles: bool = False
    deaths: frozenset[str] = frozenset()
    cancellations: frozenset[str] = frozenset({"CancelledError"})
    cancelled: str = "unknown"
    forgets: bool = False
    spans_machines: bool = False
    is_local: bool = False


_STANDARD = Engine(cancelled="never began", is_local=True)
_ENGINES = {
    "concurrent.futures.thread": _STANDARD,
    "concurrent.futures.process": _STANDARD,
    "loky": _STANDARD,
    "mpi4py": Engine(cancelled="never began", spans_machines=True),
    "distributed": Engine(
        {"pure": False}, True, frozenset({"KilledWorker"}), forgets=True, spans_machines=True
    ),
    "ipyparallel": Engine(
        always_pickles=True,
        deaths=frozenset({"EngineError"}),
        cancellations=frozenset({"CancelledError", "TaskAborted"}),
        cancelled="ignored",
        spans_machines=True,
    ),
    "ray": Engine(
        always_pickles=True,
        deaths=frozenset(
            {
                "WorkerCrashedError",
                "OutOfMemoryError",
                "NodeDiedError",
                "LocalRayletDiedError",
                "ObjectLostError",  # the result was lost with the node that held it, or with its owner
                "RaySystemError",
            }
        ),
        cancellations=frozenset({"CancelledError", "TaskCancelledError"}),
        cancelled="killed",
        spans_machines=True,
    ),
}
_UNKNOWN = Engine()

RAY_DEATHS = _ENGINES["ray"].deaths


def engine_of(executor: Executor) -> Engine:
    """Return how the engine behind an executor behaves.

    Examples
    --------
    >>> from concurrent.futures import ThreadPoolExecutor
    >>> engine_of(ThreadPoolExecutor(1)).cancelled
    'never began'
    """
    if isinstance(executor, RayExecutor):
        return _ENGINES["ray"]
    for kind in type(executor).__mro__:
        for name in (kind.__module__, kind.__module__.partition(".")[0]):
            if name in _ENGINES:
                return _ENGINES[name]
    return _UNKNOWN


def names_of(error: BaseException) -> set[str]:
    """Return the names of an error's class and its bases, and of the class that it had in a remote process."""
    return {*(kind.__name__ for kind in type(error).__mro__), str(getattr(error, "ename", ""))}


def problem_of(executor: Executor) -> str:
    """Return the reason why an engine is currently unusable, or an empty string if none is known.

    Examples
    --------
    >>> from concurrent.futures import ThreadPoolExecutor
    >>> problem_of(ThreadPoolExecutor(1))
    ''
    """
    status = _status_of(executor)
    return "" if status == "running" else f"its Dask client is {status}: the scheduler does not answer"


def has_given_up(executor: Executor) -> bool:
    """Return whether an engine has permanently given up on reaching its scheduler."""
    return _status_of(executor) in ("closing", "closed")


def _status_of(executor: Executor) -> str:
    client = getattr(executor, "_client", None) if engine_of(executor).forgets else None
    return str(getattr(client, "status", "running"))


class RayExecutor(Executor):
    """An executor that runs calls as Ray tasks. Call `ray.init` first.

    Parameters
    ----------
    **options
        Options for `ray.remote`: `num_cpus`, `num_gpus`, `resources`, `max_retries`, ... Ray's
        own retries are off by default, because the cluster counts attempts and retries by itself.

    Raises
    ------
    MissingExtra
        Ray is not installed.
    """

    def __init__(self, **options: Any) -> None:
        try:
            import ray
        except ImportError as error:
            raise MissingExtra.of("ray", "ray", "RayExecutor") from error
        if not ray.is_initialized():
            raise InvalidConfig("Ray is not running; call ray.init() first", field="executor")
        self.options = options
        self._ray: Any = ray
        self._remote = ray.remote(**{"max_retries": 0, **options})(_call)
        self._is_down = False
        share = options.get("num_cpus", 1)
        self._max_workers = int(self._ray.cluster_resources().get("CPU", 0) / share) if share else None

    def submit(self, fn: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        """Run `fn(*args, **kwargs)` as a Ray task."""
        if self._is_down:
            raise RuntimeError("cannot schedule new futures after shutdown")
        return _RayFuture(self._ray, self._remote.remote(fn, args, kwargs))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Reject further calls. Ray itself keeps running."""
        self._is_down = True


class _RayFuture(Future[Any]):
    """A Ray reference as a future. Cancelling it kills the process that runs the task; no other task runs there."""

    def __init__(self, ray: Any, reference: Any) -> None:
        super().__init__()
        self._ray = ray
        self._reference = reference
        reference.future().add_done_callback(self._copy_result)

    def cancel(self) -> bool:
        is_cancelled = super().cancel()
        if is_cancelled and self._ray.is_initialized():
            self._ray.cancel(self._reference, force=True)
        return is_cancelled

    def _copy_result(self, inner: Future[Any]) -> None:
        if not self.set_running_or_notify_cancel():
            return
        error = inner.exception()
        if error is not None:
            self.set_exception(error)
        else:
            self.set_result(inner.result())


def _call(fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    return fn(*args, **kwargs)
