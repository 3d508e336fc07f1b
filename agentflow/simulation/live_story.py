"""What people did to a live cluster, so that it can be done again in virtual time.

Law: only what came from outside is taken over: faults, tasks, keys, members. The nodes decide anew, so the story is the
same, and not each message of it.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias, TypeVar

from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.cluster.local_backend import LocalBackend
from agentflow.core.control.commands import KeyCas, KeyGet, KeySet
from agentflow.core.control.runs import RunState
from agentflow.core.nodes.client import Command
from agentflow.core.raft import RaftConfig
from agentflow.core.raft.events import LEADER, RoleChanged
from agentflow.core.raft.inputs import Transfer
from agentflow.core.record import Record
from agentflow.core.scheduling import HealthCheckConfig, TaskNode, Workflow
from agentflow.core.topology import Topology
from agentflow.deploy.custom_nodes import NodeFactory
from agentflow.deploy.realtime_backend import RealtimeBackend
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.errors import AgentflowError, InvalidConfig, Refused
from agentflow.ids import NodeId
from agentflow.transport.network import network_from

if TYPE_CHECKING:
    from agentflow.simulation.simulation import Simulation

__all__ = ["Story", "story_of"]

_S = TypeVar("_S", bound="Simulation")

AT_ONCE_MS: Final = (0.01, 0.02)
"""How long a message takes that took no time: less than its handling, so that what people did next still comes next."""

Do: TypeAlias = "Callable[[Simulation], object]"

SEEDS: Final = 64
"""So many seeds are tried for one whose elections have the same winners."""

TRIED_SECS: Final = 600.0
"""So long is lived through for that, in virtual time."""


LATER: Final = frozenset({"deliver", "timer", "ask", "crash", "pause", "fault"})
"""What does not happen yet while a cluster begins."""

PATIENCE_SECS: Final = 60.0
"""How long an answer is waited for that there was in the cluster."""


class Deed(NamedTuple):
    """Something that was done, when, and when its answer was there."""

    at: float
    do: Do
    answered: float = math.inf


@dataclass(frozen=True)
class Story:
    """What a simulation needs to live through what a cluster did.

    Attributes
    ----------
    masters : int
        How many it began with.
    workers : dict
        The same, by group.
    max_tasks : int
        How many tasks each of these workers ran at once.
    nodes, topology
        The nodes of the user's own that it began with.
    latency_ms : (float, float)
        How long a message takes.
    raft, health
        Its other settings.
    deeds : list of Deed
        What was done to it, in order.
    winners : list of str
        Who won its elections.
    now : float
        When it was looked at.
    """

    masters: int
    workers: dict[str, int]
    max_tasks: int
    nodes: dict[NodeId, NodeFactory]
    topology: Topology
    latency_ms: tuple[float, float]
    raft: RaftConfig
    health: HealthCheckConfig
    deeds: list[Deed]
    winners: list[NodeId]
    now: float

    def best(self, make: Callable[[int], _S]) -> tuple[_S, list[str]]:
        """Live through it with the first seed whose elections have the same winners, or with the one that comes nearest."""
        nearest, most, lived = 0, -1, 0.0
        for seed in range(SEEDS if self.winners else 0):
            sim, _, same = self.play(make(seed), strictly=True)
            if same > most:
                nearest, most = seed, same
            lived += sim.now
            if same == len(self.winners) or lived > TRIED_SECS:
                break
        sim, left_out, _ = self.play(make(nearest))
        return sim, left_out

    def play(self, sim: _S, *, strictly: bool = False) -> tuple[_S, list[str], int]:
        """Do all of it to a new simulation; give what did not fit, and how many elections had the same winner.

        `strictly` ends it at the first that has another one.
        """
        left_out: list[str] = []
        winners: list[NodeId] = []
        seen = same = 0
        late, asked = 0.0, dict[int, Any]()
        for at, number, is_answer in self._moments():
            sim.run_to(max(sim.now, at + late))
            try:
                if is_answer:
                    sim.run_until(partial(_is_answered, asked.get(number)), PATIENCE_SECS)
                elif number < len(self.deeds):
                    asked[number] = self.deeds[number].do(sim)
            except AgentflowError as error:
                left_out.append(f"at {at:.3g} s: {error}")
            late = max(late, sim.now - at)  # what people did after an answer comes after it
            winners += winners_of(sim.trace.since(seen))
            seen = sim.trace.next
            while same < min(len(winners), len(self.winners)) and winners[same] == self.winners[same]:
                same += 1
            if strictly and same < len(winners):
                break
        return sim, left_out, same

    def _moments(self) -> list[tuple[float, int, bool]]:
        """List when something is done or answered, as (time, number of the deed, whether it is the answer)."""
        found = [(self.now, len(self.deeds), False)]
        for number, deed in enumerate(self.deeds):
            found.append((deed.at, number, False))
            if deed.answered <= self.now:
                found.append((deed.answered, number, True))
        return sorted(found)


def _is_answered(what: Any, sim: Any) -> bool:
    """Whether a request or a run is done; so is what could not be asked."""
    return what is None or bool(what.done)


def winners_of(records: Iterable[Record]) -> Iterator[NodeId]:
    """Say who won elections, in order."""
    for record in records:
        if (
            record.kind == "role"
            and isinstance(record.payload, RoleChanged)
            and record.payload.role is LEADER
        ):
            yield record.node


def story_of(cluster: Any) -> Story:
    """Read the story of a live cluster from its trace.

    Raises
    ------
    InvalidConfig
        If it is no live cluster.
    Refused
        If its trace does not tell everything.
    """
    if not isinstance(cluster, ClusterAPI) or not isinstance(backend_of(cluster), RealtimeBackend):
        raise InvalidConfig(f"give a live cluster, made with af.Cluster(), not {cluster!r}", field="cluster")
    backend = backend_of(cluster)
    if not isinstance(backend, LocalBackend):
        raise Refused(
            "the nodes of this cluster are other processes, whose faults nobody writes down; a cluster without a home "
            "can be replayed"
        )
    return backend.read(lambda: _read(backend))


def _read(backend: LocalBackend) -> Story:
    deployment = backend.deployment
    if deployment.trace.dropped:
        raise Refused(
            "the cluster's trace no longer has its beginning; af.Cluster(trace_limit=None) keeps all of it"
        )
    records = list(deployment.trace)
    first = next((record.seq for record in records if record.kind in LATER), len(records))
    founders = {record.node for record in records[:first] if record.kind == "start"}
    specs, makers = deployment.worker_specs, deployment.custom.factories
    wires = deployment.host.initial_network
    workers: dict[str, int] = {}
    for node in sorted(founders):
        if node.startswith("worker-"):
            group = specs[node].group if node in specs else "default"
            workers[group] = workers.get(group, 0) + 1
    answers = {
        (record.node, record.type): record.time for record in reversed(records) if record.kind == "answer"
    }
    deeds = [
        Deed(record.time, do, answers.get((record.node, record.type), math.inf))
        for record in records[first:]
        if (do := _deed(record, backend)) is not None
    ]
    deeds += [
        Deed(run.submitted_at, _submit(run), run.finished_at if run.done else math.inf)
        for run in backend.plane().runs.values()
    ]
    # The trace notes the wires at the next message, if there was one.
    told = [record.payload for record in records if record.kind == "fault" and record.type == "network"]
    if (last := backend.network.describe()) != (told[-1] if told else wires):
        deeds.append(Deed(backend.now, lambda sim: _rewire(sim, last)))
    return Story(
        masters=sum(node.startswith("master-") for node in founders),
        workers=workers,
        max_tasks=backend.max_tasks,
        nodes={node: make for node, make in makers.items() if node in founders},
        topology=deployment.custom.topology,
        latency_ms=wires.get("latency_ms", AT_ONCE_MS),
        raft=deployment.raft,
        health=deployment.health,
        deeds=sorted(deeds, key=lambda deed: deed.at),
        winners=list(winners_of(records)),
        now=backend.now,
    )


def _deed(record: Record, backend: LocalBackend) -> Do | None:
    """Say what somebody did, if the record tells of such a thing."""
    node, payload = record.node, record.payload
    own, specs = backend.deployment.custom.factories, backend.deployment.worker_specs
    match record.kind:
        case "crash" if record.type == "kill":
            return lambda sim: sim.kill(node)
        case "restart":
            return lambda sim: sim.restart(node)
        case "pause":
            return lambda sim: sim.pause(node)
        case "resume":
            return lambda sim: sim.resume(node)
        case "fault" if record.type == "network":
            return lambda sim: _rewire(sim, payload)
        case "start" if node in own:
            return lambda sim: sim.add_node(node, own[node])
        case "start" if node.startswith("worker-"):
            spec = specs.get(node, WorkerSpec())  # it may have been removed since
            usual = WorkerSpec(spec.group)
            more = {
                field.name: getattr(spec, field.name)
                for field in dataclasses.fields(spec)
                if field.name != "executor" and getattr(spec, field.name) != getattr(usual, field.name)
            }
            return lambda sim: sim.add_worker(spec.group, **more)
        case "start" if node.startswith("master-"):
            return lambda sim: sim.add_master()
        case "remove" if node.startswith("master-"):
            return lambda sim: sim.remove_master(node)
        case "remove" if node.startswith("worker-"):
            return lambda sim: sim.remove_worker(node)
        case "ask":
            return _asked(node, payload, is_own=node in own)
    return None


def _asked(node: NodeId, request: Any, *, is_own: bool) -> Do | None:
    """Say what a node was asked by its user."""
    if is_own:
        return lambda sim: sim.tell(node, request)
    if isinstance(request, Transfer):
        return lambda sim: sim.transfer_leadership(request.to)
    command = request.command if isinstance(request, Command) else None
    match command:
        case KeySet(key=key, value=value):
            return lambda sim: sim.request(node, "set", key, value, timeout=request.timeout)
        case KeyGet(key=key):
            return lambda sim: sim.request(node, "get", key, timeout=request.timeout)
        case KeyCas(key=key, expected=expected, value=value):
            return lambda sim: sim.request(node, "cas", key, expected, value, timeout=request.timeout)
    return None


def _rewire(sim: Simulation, facts: Mapping[str, Any]) -> None:
    """Slow and cut the wires as they were; how long a message takes otherwise is the simulation's."""
    wires = network_from(facts)
    if "latency_ms" not in facts:
        wires.latency_ms = sim.network.latency_ms
    sim.network.restore(wires)


def _submit(run: RunState) -> Do:
    """Submit tasks that take as long as those of a run did, and give nothing."""
    times = {row.task: row.finished - row.started for row in run.history}  # of the last attempt at each
    tasks = [
        TaskNode(
            name,
            priority=run.option(task).priority,
            dependencies=[run.ids[other] for other in run.dependencies[task]],
            estimated_duration_secs=max(0.0, times.get(task, 0.0)),
            group=run.option(task).group,
            resources=dict(run.option(task).resources),
            requires=dict(run.option(task).requires),
            retries=run.option(task).retries,
            when=run.option(task).when,
        )
        for task, name in enumerate(run.ids)
    ]
    flow = Workflow(run.name, tasks=tasks)
    return lambda sim: sim.submit(flow)
