"""Validates the arguments of a cluster before anything is started."""

from __future__ import annotations

import dataclasses
import math
import warnings
from collections.abc import Mapping
from typing import Any

import msgspec

from agentflow._util import validate
from agentflow._util.numeric import number, whole
from agentflow.backends.engine_shares import share_of
from agentflow.backends.worker_spec import MAX_TASKS, WORKERS, Default, WorkerSpec
from agentflow.core.control.commands import Batch, ClientOp, LoggedCommand, RegisterWorker, check_writable
from agentflow.core.nodes.messages import sendable
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig
from agentflow.errors.tracebacks import level_of_caller
from agentflow.execution.engines.adapters import adapter_for
from agentflow.executors.adapter import Capacity
from agentflow.executors.choose import ENGINES
from agentflow.executors.spawning import core_count
from agentflow.transport.network import Network


class EvenMasters(UserWarning):
    """The number of masters is even. That works, but tolerates no more failures than one master fewer."""


def checked_masters(masters: Any, *, may_be_none: bool = False) -> int:
    """Validate the number of masters, and warn if it is even.

    With `may_be_none`, zero is allowed: agents and custom nodes need no masters.

    Examples
    --------
    >>> checked_masters(3)
    3
    """
    count = whole(masters)
    if count is None:
        raise InvalidConfig(
            f"masters must be a whole number, usually 3 or 5, not {masters!r}", field="masters"
        )
    if count == 0 and may_be_none:
        return 0
    if count < 1:
        raise InvalidConfig(
            f"masters={masters}: a cluster needs at least one master to decide anything; 3 survive the loss of one",
            field="masters",
        )
    if count % 2 == 0:
        warnings.warn(
            f"masters={count} is even: a majority is {count // 2 + 1}, so it survives the loss of "
            f"{(count - 1) // 2}, as {count - 1} masters do with less traffic. Take an odd number",
            EvenMasters,
            stacklevel=level_of_caller(),
        )
    return count


def check_has_masters(masters: int, workers: list[WorkerSpec]) -> None:
    """Raise if there are workers but no masters."""
    if workers and not masters:
        raise InvalidConfig("workers need masters to assign tasks to them; give masters=", field="masters")


def checked_seed(seed: Any) -> int:
    """Validate a seed."""
    return validate.integer("seed", seed)


def checked_bytes(field: str, value: Any) -> int | None:
    """Validate a number of bytes; None means no limit."""
    size = whole(value)
    if value is not None and (size is None or size < 0):
        raise InvalidConfig(
            f"{field} must be a number of bytes, or None for no limit, not {value!r}", field=field
        )
    return size


def checked_speed(speed: Any) -> float:
    """Validate a speed in cluster seconds per real second."""
    rate = number(speed)
    if rate is None or not 0.0 <= rate < math.inf:
        raise InvalidConfig(
            f"speed must be ≥ 0 (cluster seconds per real second), not {speed!r}", field="speed"
        )
    return float(rate)


def checked_timeout(timeout: Any) -> float | None:
    """Validate a timeout in seconds; None means no limit."""
    return None if timeout is None else validate.seconds("timeout", timeout, allow_infinity=True)


def check_readable(command: LoggedCommand | RegisterWorker) -> None:
    """Raise if a command could not be written to the masters' log and read back."""
    op = command if isinstance(command, RegisterWorker) else ClientOp("client", 1, 1, command)
    try:
        check_writable(Batch(0.0, (op,)))
    except (msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidConfig(
            f"{type(command).__name__} cannot be written to the log ({sendable(str(error))}); names are text, and "
            "settings are text, numbers and truth values",
            field="work",
        ) from None


def checked_type(field: str, value: Any, kind: type, example: str) -> None:
    """Raise unless a setting is None or of the given type."""
    if value is not None and not isinstance(value, kind):
        raise InvalidConfig(
            f"{field} must be a {kind.__name__} such as {example}, not {value!r}", field=field
        )


def check_setting_types(*, config: Any, health: Any, network: Any, name: Any) -> None:
    """Check the types of a cluster's `config`, `health`, `network` and `name`."""
    checked_type("config", config, RaftConfig, "RaftConfig.fast()")
    checked_type("health", health, HealthCheckConfig, "HealthCheckConfig()")
    checked_type("network", network, Network, "Network()")
    if name is not None and (not isinstance(name, str) or not name):
        raise InvalidConfig(f"name must be a non-empty string, not {name!r}", field="name")


def worker_specs(
    workers: Any, *, max_tasks: int = MAX_TASKS, executor: Any = None, engines: bool = False
) -> list[WorkerSpec]:
    """Turn `workers=4` or `workers={"default": 4, "gpu": 1}` into one specification per worker.

    With `engines`, a group may name an executor. It then has one worker, with as many slots as the
    executor reports. If the cluster's `executor` is "processes", numbers that were left at their defaults
    are chosen so that there is one process per core; if it is "threads", at least one slot per core; if it is Dask or
    Ray, so that one worker follows its capacity.

    Examples
    --------
    >>> [spec.group for spec in worker_specs({"default": 1, "gpu": 2})]
    ['default', 'gpu', 'gpu']
    """
    has_processes = isinstance(executor, str) and executor == "processes"
    if has_processes and isinstance(workers, Default):
        slots = 1 if isinstance(max_tasks, Default) else whole(max_tasks) or 1
        workers = max(min(workers, core_count() // slots), 1)
    elif (
        isinstance(executor, str) and executor == "threads" and workers is WORKERS and max_tasks is MAX_TASKS
    ):
        workers = max(WORKERS, math.ceil(core_count() / MAX_TASKS))
    follows = engines and isinstance(max_tasks, Default) and adapter_for(executor) is not None
    if follows and isinstance(workers, Default):
        workers = 1
    groups = workers if isinstance(workers, Mapping) else {"default": workers}
    specs = []
    for group, count in groups.items():
        if engines and _is_engine(count):
            specs.append(following(checked_spec(WorkerSpec(group, slots_of(count), executor=count)), count))
            continue
        amount = whole(count)
        if amount is None:
            engine = ", or an executor for a group" if engines else ""
            raise InvalidConfig(
                f"workers must be a number, or a number for each group{engine}, not {workers!r}",
                field="workers",
            )
        if amount < 0:
            raise InvalidConfig(f"workers must be ≥ 0, not {workers!r}", field="workers")
        spec = checked_spec(WorkerSpec(group, max_tasks))
        specs += [following(spec, executor, amount or 1) if follows else spec] * amount
    if has_processes and isinstance(max_tasks, Default):
        return _sharing_cores(specs)
    return specs


def following(spec: WorkerSpec, executor: Any, workers: int = 1) -> WorkerSpec:
    """Make a worker follow the capacity of its executor, if that is Dask or Ray. So many `workers` share it."""
    if (adapter := adapter_for(executor)) is None:
        return spec
    capacity = adapter.capacity() or Capacity(0)
    slots, engine = share_of(capacity, capacity.depth, workers)
    return dataclasses.replace(spec, max_tasks=slots, follows_engine=True, engine=engine)


def _sharing_cores(specs: list[WorkerSpec]) -> list[WorkerSpec]:
    """Divide the cores among the workers that have no executor of their own; each gets at least one slot."""
    sharing = [at for at, spec in enumerate(specs) if spec.executor is None]
    for i, at in enumerate(sharing):
        slots = (core_count() + len(sharing) - 1 - i) // len(sharing)
        specs[at] = dataclasses.replace(specs[at], max_tasks=max(slots, 1))
    return specs


def _is_engine(value: Any) -> bool:
    if isinstance(value, str):
        return value in ENGINES
    return not (value is None or isinstance(value, bool) or number(value) is not None)


def slots_of(executor: Any) -> int:
    """Return the number of calls that an executor runs at once, or the default if it does not say."""
    if isinstance(executor, str) and executor == "processes":
        return core_count()
    slots = getattr(executor, "_max_workers", None)
    return slots if isinstance(slots, int) and slots > 0 else int(MAX_TASKS)


def checked_spec(spec: WorkerSpec) -> WorkerSpec:
    """Raise if a worker with this specification could not register."""
    try:
        registration = spec.registration("worker", 0)
    except (TypeError, ValueError) as error:
        raise InvalidConfig(f"{spec} cannot register: {error}", field="attributes") from None
    check_readable(registration)
    return spec
