"""Builds a home's settings from the arguments of `Cluster`, and applies changed arguments to an existing home.

Arguments are validated before anything is written, so a home is never created with invalid settings.
"""

from __future__ import annotations

import dataclasses
import os
import time
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final

import msgspec

from agentflow._util import validate
from agentflow.backends.checks import checked_bytes, checked_seed, worker_specs
from agentflow.backends.masters import master_names
from agentflow.backends.worker_spec import MAX_TASKS, Default, WorkerSpec
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig
from agentflow.errors.url_secrets import hide_secrets
from agentflow.execution.worker.locks import ClusterLocks
from agentflow.remote.defaults import HEALTH, raft_config
from agentflow.remote.homes.home import FORMAT, HomeSettings, WorkerSettings, new_cluster_id

LINGER_SECS: Final = 86_400.0
"""The default time for which a cluster keeps running without a client or an active run."""


FIXED: Final = {
    "masters": "nodes can be added and removed then",
    "workers": "nodes can be added and removed then",
    "max_tasks": "workers with other slots can be added then",
    "seed": "it only randomizes election timeouts",
    "locks": "another database would hand out the same fencing tokens again",
}
"""The arguments that cannot be changed for an existing home, each with the alternative or the reason."""


def new_settings(
    *,
    masters: int,
    workers: Any,
    max_tasks: int,
    config: RaftConfig | None,
    health: HealthCheckConfig | None,
    seed: int,
    linger_secs: Any,
    executor: str,
    max_result_bytes: int | None,
    locks: str | None,
    lock_ttl_secs: timedelta | float,
) -> HomeSettings:
    """Return the settings for a new cluster.

    Raises
    ------
    InvalidConfig
        If a setting is invalid.
    """
    names = master_names(masters)
    raft, health_check = config or raft_config(thrifty=True), health or HEALTH
    specs = [
        dataclasses.replace(spec, executor=executor)
        for spec in worker_specs(workers, max_tasks=max_tasks, executor=executor)
    ]
    return HomeSettings(
        format=FORMAT,
        cluster=new_cluster_id(),
        began=time.time(),
        asked={
            "masters": masters,
            "workers": dict(workers) if isinstance(workers, Mapping) else len(specs),
            "executor": executor,
            "max_tasks": _slots_of(specs, max_tasks),
        },
        raft={**dataclasses.asdict(raft), "peers": names},
        health={each: getattr(health_check, each) for each in health_check.__dataclass_fields__},
        masters=names,
        workers={f"worker-{i + 1}": settings_of(spec) for i, spec in enumerate(specs)},
        made=(masters, len(specs)),
        seed=checked_seed(seed),
        linger_secs=LINGER_SECS
        if linger_secs is None
        else validate.seconds("linger_secs", linger_secs, positive=True),
        max_result_bytes=checked_bytes("max_result_bytes", max_result_bytes),
        locks=locks,
        lock_ttl_secs=ClusterLocks(locks, lock_ttl_secs).ttl_s,
        trace_limit=100_000,
    )


def _slots_of(specs: list[WorkerSpec], max_tasks: int) -> int | list[int]:
    """Return the slots of every worker, or of each if the default has divided the cores unevenly."""
    slots = [int(spec.max_tasks) for spec in specs] or [int(max_tasks)]
    return slots[0] if len(set(slots)) == 1 else slots


def given_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of `Cluster` that the user has chosen. For the others, a home keeps its settings."""
    return {name: value for name, value in arguments.items() if not isinstance(value, Default | None)}


def check_fixed(home: os.PathLike[str], current: HomeSettings, given: Mapping[str, Any]) -> None:
    """Raise `InvalidConfig` if a given argument would change a setting that is fixed at creation."""
    made = _arguments_of(current)
    for field, alternative in FIXED.items():
        if field in given and given[field] != made[field]:
            alias = ", and also max_workers=" if field in ("workers", "max_tasks") else ""
            old, new = made[field], given[field]
            if field == "locks":
                ClusterLocks(new)  # refuses a malformed URL, in which a secret could be anywhere
                old, new = old and hide_secrets(old), hide_secrets(str(new))
            raise InvalidConfig(
                f"{os.fspath(home)} has a cluster that was made with {field}={old!r}, not {new!r}. "
                f"Leave {field}= out to open it{alias}; {alternative}. Or name another home",
                field=field,
            )


def changed_settings(
    home: os.PathLike[str], current: HomeSettings, wanted: HomeSettings, given: Mapping[str, Any]
) -> tuple[HomeSettings, tuple[str, ...]]:
    """Return a home's settings with the given arguments applied, and the names of those that change something.

    Parameters
    ----------
    home : Home
        The home, for error messages.
    current, wanted : HomeSettings
        The existing cluster's settings, and those that a new cluster would get from the arguments.
    given : mapping
        The arguments that the user passed explicitly. Other settings keep their current values.

    Raises
    ------
    InvalidConfig
        If an argument would change a setting that is fixed at creation.
    """
    check_fixed(home, current, given)
    made, asked = _arguments_of(current), _arguments_of(wanted)
    fields = tuple(field for field in given if field in made and made[field] != asked[field])
    for field in fields:
        if field == "config":
            changes: dict[str, Any] = {"raft": {**wanted.raft, "peers": current.raft["peers"]}}
        elif field == "executor":
            workers = {
                name: msgspec.structs.replace(each, executor=asked[field])
                for name, each in current.workers.items()
            }
            changes = {"asked": {**current.asked, field: asked[field]}, "workers": workers}
        else:
            changes = {field: getattr(wanted, field)}
        current = msgspec.structs.replace(current, **changes)
    return current, fields


def _arguments_of(settings: HomeSettings) -> dict[str, Any]:
    """Return the arguments of `Cluster` that correspond to a home's settings."""
    kept = ("health", "seed", "linger_secs", "max_result_bytes", "locks", "lock_ttl_secs")
    raft = RaftConfig(**{**settings.raft, "peers": ()})
    return {
        "max_tasks": MAX_TASKS,
        **settings.asked,
        "config": raft,
        **{name: getattr(settings, name) for name in kept},
    }


def spec_of(settings: WorkerSettings) -> WorkerSpec:
    """Convert a worker's stored settings to a `WorkerSpec`."""
    return WorkerSpec(**{name: getattr(settings, name) for name in settings.__struct_fields__})


def settings_of(spec: WorkerSpec) -> WorkerSettings:
    """Convert a `WorkerSpec` to the form in which a home stores it."""
    return WorkerSettings(
        spec.group,
        spec.max_tasks,
        float(spec.cpu_cores),
        spec.gpu_count,
        {name: float(amount) for name, amount in spec.resources.items()},
        dict(spec.attributes),
        spec.executor or "threads",
        spec.dedicated,
    )
