"""`Setup`: the validated description of one run of a workload, independent of what drives it."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import msgspec

from agentflow._util import validate
from agentflow.cluster.api import ClusterAPI
from agentflow.core.topology import neighbours
from agentflow.deploy.checks import checked_seed
from agentflow.errors import InvalidConfig
from agentflow.labs.workloads.catalog import WORKLOADS
from agentflow.labs.workloads.client import Assignment, Client
from agentflow.labs.workloads.network import WorkloadNetwork
from agentflow.labs.workloads.services import SERVICES
from agentflow.observe.histories import check_history
from agentflow.runtime.nemesis import KINDS, Fault, Nemesis
from agentflow.transport.network import Network

MAX_NODES: Final = 100
MAX_CLIENTS: Final = 1_000
MAX_SECONDS: Final = 3_600
MAX_OPERATIONS: Final = 100_000
MAX_SET_OPERATIONS: Final = 10_000
"""Each read of a set returns all of it, so the size of the history grows with the square of this number."""

TOPOLOGIES: Final = ("grid", "line", "total", "tree2", "tree3", "tree4")
FAULTS: Final = tuple(kind for kind in KINDS if kind not in ("fail_disk", "worker_crash"))


@dataclass(frozen=True, kw_only=True)
class Setup:
    """The settings of a run, as `prepare` returns them. `agentflow.workload` explains the fields.

    The times of `faults` count from the start of the clients.
    """

    name: str
    nodes: int
    seconds: float
    rate: float
    concurrency: int
    latency: tuple[float, float] | None
    topology: str | None
    faults: tuple[Fault, ...]
    consistency: str | None
    availability: float | None
    timeout: float
    recovery: float
    seed: int

    @property
    def servers(self) -> list[str]:
        """The names of the servers."""
        return [f"n{number + 1}" for number in range(self.nodes)]

    @property
    def clients(self) -> list[str]:
        """The names of the clients. Every server has one, though only `concurrency` of them invoke operations."""
        return [f"c{number + 1}" for number in range(max(self.nodes, self.concurrency))]

    def network(self) -> Network:
        """Return a new network without faults."""
        return WorkloadNetwork(self.latency)

    def others(self, client: type[Client] = Client) -> dict[str, Callable[[], Any]]:
        """Return the factories of the clients and the services, by name."""
        servers, clients = self.servers, self.clients
        links = None if self.topology is None else links_of(self.topology, servers)
        found: dict[str, Callable[[], Any]] = {}
        for number, name in enumerate(clients):
            assignment = Assignment(
                workload=self.name,
                server=servers[number % self.nodes],
                number=number,
                clients=len(clients),
                rate=self.rate / self.concurrency if number < self.concurrency else 0.0,
                total_rate=self.rate,
                seconds=self.seconds,
                recovery=self.recovery,
                timeout=self.timeout,
                is_first=number < self.nodes,
                topology=links,
            )
            found[name] = functools.partial(client, assignment)
        return found | SERVICES

    def is_done(self, world: ClusterAPI) -> bool:
        """Return whether all clients have finished."""
        return all(getattr(world.node(name), "is_done", False) for name in self.clients)


def links_of(topology: str, servers: Sequence[str]) -> dict[str, list[str]]:
    """Return each server's neighbours in one of `TOPOLOGIES`.

    Examples
    --------
    >>> links_of("tree2", "abcd")
    {'a': ['b', 'c'], 'b': ['a', 'd'], 'c': ['a'], 'd': ['b']}
    """
    if not topology.startswith("tree"):
        shape = "complete" if topology == "total" else topology
        return {name: list(others) for name, others in neighbours(shape, servers).items()}
    links: dict[str, list[str]] = {name: [] for name in servers}
    for number, child in enumerate(servers[1:]):
        parent = servers[number // int(topology[-1])]
        links[parent].append(child)
        links[child].append(parent)
    return links


def prepare(
    name: str,
    *,
    nodes: int = 5,
    seconds: float = 20,
    rate: float = 50,
    concurrency: int | None = None,
    latency: float | tuple[float, float] | None = None,
    topology: str | None = None,
    faults: str | Nemesis | Iterable[Fault] | None = None,
    consistency: str | None = None,
    availability: float | None = None,
    timeout: float | None = None,
    recovery: float = 10,
    seed: int = 0,
) -> Setup:
    """Validate the arguments of `agentflow.workload`, fill in the defaults, and plan the faults.

    Raises
    ------
    InvalidConfig
        If an argument is invalid, beyond a limit, or does not apply to the workload.
    """
    workload = WORKLOADS[_one_of("name", name, WORKLOADS)]
    nodes = _count("nodes", nodes, MAX_NODES)
    seconds = validate.number("seconds", seconds, minimum=0.1, maximum=MAX_SECONDS)
    rate = validate.number("rate", rate, positive=True, unit="operations per second")
    most = MAX_SET_OPERATIONS if workload.is_set else MAX_OPERATIONS
    if rate * seconds > most:
        raise InvalidConfig(
            f"{rate:g} operations per second for {seconds:g} s are more than the {most:,} that {name} can check; "
            "lower rate or seconds",
            field="rate",
        )
    if name == "broadcast":
        topology = _one_of("topology", "grid" if topology is None else topology, TOPOLOGIES)
    elif topology is not None:
        raise InvalidConfig(f"only broadcast has a topology; leave it out for {name}", field="topology")
    if consistency is not None:
        if workload.model not in ("list-append", "rw-register", "kafka"):
            raise InvalidConfig(
                f"only transactions and kafka have a choice of consistency; leave it out for {name}",
                field="consistency",
            )
        check_history([], workload.model, consistency=consistency)  # it refuses one that it does not know
    latency_ms = None if latency is None else Network(latency).latency_ms
    if timeout is None:
        timeout = min(MAX_SECONDS, max(workload.timeout_s, 10 * latency_ms[1] / 1000 if latency_ms else 0))
    if availability is not None:
        availability = validate.number("availability", availability, minimum=0, maximum=1)
    setup = Setup(
        name=name,
        nodes=nodes,
        seconds=seconds,
        rate=rate,
        concurrency=nodes if concurrency is None else _count("concurrency", concurrency, MAX_CLIENTS),
        latency=latency_ms,
        topology=topology,
        faults=(),
        consistency=consistency or workload.consistency,
        availability=availability,
        timeout=validate.number("timeout", timeout, minimum=0.001, maximum=MAX_SECONDS),
        recovery=validate.number("recovery", recovery, minimum=0, maximum=MAX_SECONDS),
        seed=checked_seed(seed),
    )
    return setup if faults is None else replace(setup, faults=tuple(_plan(faults, setup)))


def _one_of(field: str, given: Any, choices: Iterable[str]) -> str:
    if not isinstance(given, str) or given not in choices:
        raise InvalidConfig(f"{field} must be one of {', '.join(choices)}, not {given!r}", field=field)
    return given


def _count(field: str, given: Any, most: int) -> int:
    count = validate.integer(field, given, minimum=1)
    if count > most:
        raise InvalidConfig(f"{field} is at most {most:,} in a workload, not {count:,}", field=field)
    return count


def _plan(faults: Any, setup: Setup) -> list[Fault]:
    """Return the faults of the run. They affect only servers, and end with the main phase."""
    seconds = setup.seconds
    listed: list[Any] = (
        [*faults] if isinstance(faults, Iterable) and not isinstance(faults, str) else [faults]
    )
    if all(isinstance(each, Fault) for each in listed):
        for fault in listed:
            _one_of("faults", fault.kind, FAULTS)
            if fault.at >= seconds or not set(fault.nodes) <= set(setup.servers):
                raise InvalidConfig(
                    f"{fault} must begin before {seconds:g} s, and name only the servers n1 to n{setup.nodes}",
                    field="faults",
                )
        return [msgspec.structs.replace(f, seconds=min(f.seconds, seconds - f.at)) for f in listed]
    if any(isinstance(each, Fault) for each in listed):
        raise InvalidConfig(
            "faults mixes Fault objects with other things; give only one sort", field="faults"
        )
    if isinstance(faults, Nemesis):
        for kind in () if faults.kinds == KINDS else faults.kinds:
            _one_of("faults", kind, FAULTS)
    else:
        names = [name.strip() for each in listed for name in str(each).split(",")]
        kinds = [_one_of("faults", name, ("kill", *FAULTS, "all")).replace("kill", "crash") for name in names]
        faults = Nemesis(
            *(FAULTS if "all" in kinds else kinds),
            every=(seconds / 10, seconds / 4),
            seconds=(seconds / 20, seconds / 5),
        )
    plan = faults.plan(setup.seed, setup.servers, until=seconds, leads=False)
    return [fault for fault in plan if fault.kind in FAULTS]
