"""The same cluster in virtual time: what takes a minute takes a moment, and one seed is one history."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Self

from agentflow._util.numeric import whole
from agentflow._util.other_names import advising_arguments
from agentflow._util.short_tracebacks import errors_end_at_caller
from agentflow._util.text import plural
from agentflow.check import Property, State, Verdict
from agentflow.check.decisions import DECISIONS, checked_decisions
from agentflow.check.properties import checked_properties
from agentflow.check.shared_state import warn_of_sharing
from agentflow.cluster.judged import STEPS
from agentflow.cluster.names_elsewhere import ARGUMENTS_OF_SIMULATION
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.core.topology import checked_topology
from agentflow.deploy.checks import check_led, checked_masters, checked_seed, worker_specs
from agentflow.deploy.makers import checked_nodes
from agentflow.deploy.worker_spec import MAX_TASKS, WorkerSpec
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.simulation.by_hand import ByHand
from agentflow.simulation.faults import Breaking
from agentflow.simulation.other_classes import OtherClasses, warn_of_left_out
from agentflow.simulation.recording import alone
from agentflow.simulation.reproduce import Question
from agentflow.simulation.spec import DEFAULT_CONFIG, DEFAULT_HEALTH, LATENCY_MS, Spec
from agentflow.simulation.world import World
from agentflow.transport.network import Network


@errors_end_at_caller()
class Simulation(ByHand, Breaking, OtherClasses):
    """A cluster in virtual time, fixed by a seed.

    Parameters
    ----------
    masters : int, optional
        How many masters; by default 5, or none where there are nodes of your own.
    workers : int or mapping
        How many workers; or how many per group.
    seed : int
        Fixes every chance: latencies, losses, election time-outs.
    network : Network, optional
        The wires. A message takes 1 to 10 ms unless `latency_ms` says otherwise.
    config : RaftConfig, optional
        Settings of the masters; by default the specification's (elections within 5 s).
    max_tasks : int
        How many tasks each of the workers runs at once.
    health : HealthCheckConfig, optional
        How often workers beat, and when silence means death.
    disk_ms : float or (float, float)
        How long a write takes to become durable.
    compact_after : int, optional
        Entries after which a master saves its tables and drops the log before them, or fewer if they have 16 MB; a master
        that is further behind gets a snapshot.
    codec_check : bool
        Send every message of masters, workers, clients and agents through its bytes and back.
    nodes : mapping, sequence or class, optional
        Nodes of your own, by name: classes with callbacks; see `add_node`. A list of classes, such as `5 * [Flood]`,
        makes nodes `n1` to `n5`; one class stands on every node of a graph.
    topology : str, graph or mapping
        Which of these nodes are neighbours: `complete` (all), `ring`, `line`, `star`, `tree`, `grid`, or a graph of
        networkx whose nodes are the names. A node sends to its neighbours only, and `ctx.peers` names them.
    judged : bool
        Judge the run while it goes on, and raise `InvariantViolated` where a promise is broken.
    properties : iterable of Property
        What else must hold, as `check` takes it; `check` asks it always, and with `judged=True` the run stops at the
        event that breaks an `always` or a `never`.

    Examples
    --------
    >>> sim = Simulation(masters=3, workers=2, seed=7)
    >>> sim.run_until(lambda s: s.leader)
    True
    >>> run = sim.submit(sum, [1, 2, 3])
    >>> run.result()
    6
    >>> sim.now < 10
    True
    """

    @advising_arguments(ARGUMENTS_OF_SIMULATION)
    def __init__(
        self,
        masters: int | None = None,
        workers: int | dict[str, int] = 0,
        seed: int = 0,
        *,
        max_tasks: int = MAX_TASKS,
        network: Network | None = None,
        config: RaftConfig | None = None,
        health: HealthCheckConfig | None = None,
        disk_ms: float | tuple[float, float] = 0.0,
        compact_after: int | None = None,
        codec_check: bool = False,
        nodes: Mapping[NodeId, Callable[[], Any]]
        | Sequence[Callable[[], Any]]
        | Callable[[], Any]
        | None = None,
        topology: Any = "complete",
        judged: bool = False,
        properties: Iterable[Property | Callable[[State], Any]] = (),
    ) -> None:
        neighbours = checked_topology(topology)
        own = checked_nodes(nodes, neighbours)
        if masters is None:
            masters = 0 if own else 5
        masters = checked_masters(masters, may_be_none=True)
        specs = worker_specs(workers, max_tasks=max_tasks)
        check_led(masters, specs)
        entries = whole(compact_after)
        if compact_after is not None and (entries is None or entries < 1):
            raise InvalidConfig(
                f"compact_after must be a number of entries ≥ 1, not {compact_after!r}", field="compact_after"
            )
        for name, given, kind in (
            ("network", network, Network),
            ("config", config, RaftConfig),
            ("health", health, HealthCheckConfig),
        ):
            if given is not None and not isinstance(given, kind):
                raise InvalidConfig(
                    f"{name} must be a {kind.__name__}, or left out for the default, not {given!r}",
                    field=name,
                )
        self._open(checked_seed(seed))
        network = Network() if network is None else network
        network.unless_told(LATENCY_MS)
        spec = Spec(
            masters=masters,
            workers=tuple(specs),
            seed=seed,
            network=network.copy(),
            config=config or DEFAULT_CONFIG,
            health=health or DEFAULT_HEALTH,
            disk_ms=disk_ms,
            compact_after=compact_after,
            codec_check=codec_check,
            nodes=own,
            topology=neighbours,
        )
        spec.guard.inspect_all(own.values())
        self.judged, self.properties = judged, checked_properties(properties)
        self._move_in(World(spec, self._journal, network=network))

    @staticmethod
    def replay(cluster: Any, *, seed: int | None = None) -> Simulation:
        """Live through what was done to a live cluster again, in virtual time.

        The simulation begins as the cluster did, with its settings. Faults, keys, messages to your own nodes, members and
        workers come and go at the same times. Tasks take as long as they took and give nothing. The nodes decide anew, so
        the story is the same, and not each message. Agents and locks are not in it.

        Parameters
        ----------
        cluster : Cluster
            An open or closed cluster without a home.
        seed : int, optional
            Fixes every chance; by default the first one with which the same masters win the elections, or nearly so.

        Raises
        ------
        Refused
            If the cluster's trace does not tell everything.

        Examples
        --------
        >>> from agentflow import Cluster, Simulation
        >>> with Cluster(masters=3, workers=2) as cluster:
        ...     cluster.client("c").set("x", 1)
        ...     victim = cluster.leader
        ...     cluster.kill(victim)
        ...     cluster.client("c").set("x", 2)
        >>> sim = Simulation.replay(cluster)
        >>> sim.plane().keys, sim.masters[victim].state
        ({'x': 2}, 'down')
        >>> sim.rewind(to=sim.now / 2).check()
        <Verdict ok: simulation>
        """
        # A browser has no clusters in real time.
        from agentflow.simulation.live_story import story_of

        story = story_of(cluster)

        def make(seed: int) -> Simulation:
            return Simulation(
                story.masters,
                story.workers,
                seed,
                max_tasks=story.max_tasks,
                network=Network(story.latency_ms),
                config=story.raft,
                health=story.health,
                nodes=story.nodes or None,
                topology=story.topology,
            )

        if seed is None:
            sim, left_out = story.best(make)
        else:
            sim, left_out, _ = story.play(make(seed))
        warn_of_left_out(left_out)
        return sim

    @alone
    def check(
        self,
        *properties: Property | Callable[[State], Any],
        decisions: Iterable[str] = tuple(DECISIONS),
        steps: int = STEPS,
        within: float | None = None,
    ) -> Verdict:
        """Judge the whole run so far, with properties of your own.

        Judged are: the safety of Raft and its liveness after a nemesis has mended everything; whether what
        clients of the keys saw is linearizable; whether each of their commands took effect once; whether tasks are completed once, each after what it waits
        for; whether masters that have applied the same entries hold the same tables; and whether agents
        handled each message at most once, in order, and were answered what they had asked. A node of your own keeps
        its promise if none of its callbacks raises and what it sends goes to nodes there are; being killed is no
        failure.

        Parameters
        ----------
        *properties : Property
            What else must hold, made with `af.always`, `af.never` or `af.eventually`. The run is made again, and each
            is asked about the state after every event; what your nodes print is printed once.
        decisions : iterable of str
            What is asked of values given to `ctx.decide`: `agreement`, that no two differ, and `validity`, that the
            user of some node said them before. `()` asks nothing.
        steps : int
            How long to look for an order that explains what clients saw.
        within : float, optional
            Seconds after everything was mended by which the cluster must work again; by default six times
            the election time-out, and at least five.

        Returns
        -------
        Verdict
            If it is violated: `raise_if_violated()` raises with the seed and the line that reproduces it,
            `shrink()` finds fewer faults that still break the promise, `first_bad` is where to look:
            `sim.rewind(to=verdict.first_bad)`.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> Simulation(masters=3, seed=7).run_for(10).check()
        <Verdict ok: simulation>
        >>> class Greedy:
        ...     def on_start(self, ctx): self.leads = True
        >>> sim = Simulation(seed=1, nodes={"a": Greedy, "b": Greedy}).run_for(1)
        >>> def one_leader(state):
        ...     return sum(node.leads for node in state.values()) <= 1
        >>> sim.check(one_leader)
        <Verdict violated: simulation: one leader: it does not hold at t=0 s, when a started>
        """
        names = checked_decisions(decisions)
        asked = (*self.properties, *checked_properties(properties))
        self._journal.look()
        warn_of_sharing(self._deployment.own.common.values())
        own = self._ask_again(asked) if asked else []
        verdict = self._judge.whole(steps, within, names, own)
        if not verdict.is_violated:
            return verdict
        promises = sorted({part.promise for part in verdict.violations()})
        return verdict.reproducible(self._reproduction(*promises, question=Question(asked, names)))

    def close(self) -> None:
        """Do nothing: a simulation has no thread, port or file to end, and can be looked at for ever.

        It is there, as `with` is, for programs that are written for a `Cluster`.
        """

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        runs = f" {plural(len(self._runs), 'run')}" if self._runs else ""
        leader = f" leader={self.leader}" if self._deployment.master_ids else ""
        host = self._deployment.host
        names = ", ".join(node_id for node_id in host.nodes if host.raised(node_id))
        failed = f" failed: {names}" if names else ""
        return f"<Simulation seed={self.seed} t={self.now:.3f} s{leader}{runs}{failed}>"


__all__ = ["Simulation", "WorkerSpec"]
