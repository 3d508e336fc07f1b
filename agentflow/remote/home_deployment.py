"""The nodes of a home: masters and workers can be started there, and the folder remembers them."""

from __future__ import annotations

import dataclasses

import msgspec

from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.ids import NodeId
from agentflow.remote.home import HomeSettings, WorkerSettings
from agentflow.remote.home_fleet import HomeFleet
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.process_deployment import ProcessDeployment
from agentflow.remote.process_host import ProcessHost

__all__ = ["HomeDeployment", "settings_of", "spec_of"]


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


class HomeDeployment(ProcessDeployment):
    """Masters and workers that are processes of a home.

    Parameters
    ----------
    host, merged
        As of `ProcessDeployment`.
    fleet : HomeFleet
        The processes.
    """

    _fleet: HomeFleet

    def __init__(self, host: ProcessHost, fleet: HomeFleet, merged: MergedTrace) -> None:
        settings = fleet.settings
        super().__init__(
            host,
            fleet,
            merged,
            raft=RaftConfig(**settings.raft),
            health=HealthCheckConfig(**settings.health),
            seed=settings.seed,
        )
        self._adopt(settings)

    def follow(self) -> None:
        """Know the nodes that the home names now: other clients add and remove some too."""
        self._fleet.follow()
        if self._fleet.settings != self._adopted:
            self._adopt(self._fleet.settings)

    def _adopt(self, settings: HomeSettings) -> None:
        self._adopted = settings
        self.health = HealthCheckConfig(**settings.health)
        self._know_here(settings.masters)
        self.worker_specs = {each: spec_of(worker) for each, worker in settings.workers.items()}

    # --- masters --------------------------------------------------------------------------------------------

    def start_master(self) -> NodeId:
        """Start a master that is not a member yet, unless a client that has gone left one; give its id."""
        if left := self.outsiders():
            return left[0]
        made: list[NodeId] = []

        def add(settings: HomeSettings) -> HomeSettings:
            count = settings.made[0] + 1
            made[:] = [f"master-{count}"]
            return msgspec.structs.replace(
                settings, masters=(*settings.masters, made[0]), made=(count, settings.made[1])
            )

        self._fleet.change(add)
        self._know(self._fleet.settings.masters)
        self._fleet.start(made[0])
        return made[0]

    def stop_master(self, node_id: NodeId) -> None:
        """End the process of a master that has left the members."""
        self.host.remove(node_id)
        self._know(self._fleet.settings.masters)

    # --- workers --------------------------------------------------------------------------------------------

    def add_worker(self, spec: WorkerSpec) -> NodeId:
        """Start a worker; give its id."""
        made: list[NodeId] = []

        def add(settings: HomeSettings) -> HomeSettings:
            count = settings.made[1] + 1
            while f"worker-{count}" in self.host.nodes:
                count += 1  # a client has that name
            made[:] = [f"worker-{count}"]
            return msgspec.structs.replace(
                settings,
                workers={**settings.workers, made[0]: settings_of(spec)},
                made=(settings.made[0], count),
            )

        self._fleet.change(add)
        self.worker_specs[made[0]] = dataclasses.replace(spec)
        self._fleet.start(made[0])
        return made[0]
