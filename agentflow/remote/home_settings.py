"""What a cluster at a home is made with, and which of that can be changed later.

Law: a home is made only with settings that can work: they are checked before the folder is touched.
"""

from __future__ import annotations

import dataclasses
import math
import os
import time
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final

import msgspec

from agentflow._util.numeric import seconds
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.checks import checked_bytes, checked_seed, worker_specs
from agentflow.deploy.masters import master_names
from agentflow.deploy.worker_spec import MAX_TASKS, Default, WorkerSpec
from agentflow.errors import InvalidConfig
from agentflow.execution.locks import ClusterLocks
from agentflow.remote.defaults import HEALTH, raft_config
from agentflow.remote.home import FORMAT, HomeSettings, WorkerSettings, new_cluster_id

__all__ = ["changed_settings", "new_settings", "settings_of", "spec_of"]

LINGER_SECS: Final = 86_400.0
"""How long a cluster stays without a client and a run, unless something else is set."""


FIXED: Final = {
    "masters": "nodes can be added and removed then",
    "workers": "nodes can be added and removed then",
    "max_tasks": "workers with other slots can be added then",
    "seed": "it only spreads the times of elections",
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
    """Describe a new cluster.

    Raises
    ------
    InvalidConfig
        If one of the settings cannot work.
    """
    names = master_names(masters)
    raft, watch = config or raft_config(thrifty=True), health or HEALTH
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
            "workers": dict(workers) if isinstance(workers, Mapping) else _plain(workers),
            "executor": executor,
            "max_tasks": _plain(max_tasks),
        },
        raft={**{each: getattr(raft, each) for each in raft.__dataclass_fields__}, "peers": names},
        health={each: getattr(watch, each) for each in watch.__dataclass_fields__},
        masters=names,
        workers={f"worker-{i + 1}": settings_of(spec) for i, spec in enumerate(specs)},
        made=(masters, len(specs)),
        seed=checked_seed(seed),
        linger_secs=LINGER_SECS if linger_secs is None else _checked_linger(linger_secs),
        max_result_bytes=checked_bytes("max_result_bytes", max_result_bytes),
        locks=locks,
        lock_ttl_secs=ClusterLocks(locks, lock_ttl_secs).ttl_s,
        trace_limit=100_000,
    )


def _plain(number: Any) -> Any:
    return int(number) if isinstance(number, Default) else number


def _checked_linger(linger_secs: Any) -> float:
    limit = seconds(linger_secs)
    if limit is None or not 0 < limit < math.inf:
        raise InvalidConfig(
            f"linger_secs must be a number of seconds > 0, not {linger_secs!r}", field="linger_secs"
        )
    return float(limit)


def changed_settings(
    home: os.PathLike[str], there: HomeSettings, wanted: HomeSettings, given: Mapping[str, Any]
) -> tuple[HomeSettings, tuple[str, ...]]:
    """Return a home's settings with the given arguments applied, and the names of those that change something.

    Parameters
    ----------
    home : Home
        The folder.
    there, wanted : HomeSettings
        Those of the cluster, and those that it would have been made with now.
    given : mapping
        The arguments that somebody gave; the others stay as they are.

    Raises
    ------
    InvalidConfig
        If an argument differs that is fixed when a cluster is made.
    """
    made, asked = _arguments_of(there), _arguments_of(wanted)
    fields = tuple(field for field in given if field in made and made[field] != asked[field])
    for field in fields:
        if field in FIXED:
            raise InvalidConfig(
                f"{os.fspath(home)} has a cluster that was made with {field}={made[field]!r}, not {given[field]!r}. "
                f"Leave {field}= out to open it; {FIXED[field]}. Or name another home",
                field=field,
            )
        if field == "config":
            changes: dict[str, Any] = {"raft": {**wanted.raft, "peers": there.raft["peers"]}}
        elif field == "executor":
            workers = {
                name: msgspec.structs.replace(each, executor=asked[field])
                for name, each in there.workers.items()
            }
            changes = {"asked": {**there.asked, field: asked[field]}, "workers": workers}
        else:
            changes = {field: getattr(wanted, field)}
        there = msgspec.structs.replace(there, **changes)
    return there, fields


def _arguments_of(settings: HomeSettings) -> dict[str, Any]:
    """Give what a cluster was made with, by the names of the arguments."""
    kept = ("health", "seed", "linger_secs", "max_result_bytes", "locks", "lock_ttl_secs")
    raft = RaftConfig(**{**settings.raft, "peers": ()})
    return {
        "max_tasks": MAX_TASKS,
        **settings.asked,
        "config": raft,
        **{name: getattr(settings, name) for name in kept},
    }


def spec_of(settings: WorkerSettings) -> WorkerSpec:
    """Give the specification of a worker that a home describes."""
    return WorkerSpec(**{name: getattr(settings, name) for name in settings.__struct_fields__})


def settings_of(spec: WorkerSpec) -> WorkerSettings:
    """Describe a worker for a home."""
    return WorkerSettings(
        spec.group,
        spec.max_tasks,
        float(spec.cpu_cores),
        spec.gpu_count,
        {name: float(amount) for name, amount in spec.resources.items()},
        dict(spec.attributes),
        spec.executor or "threads",
    )
