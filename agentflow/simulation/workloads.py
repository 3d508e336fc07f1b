"""Workloads for a simulated cluster: key-value clients, workflows and membership changes.

Invariant: a workload draws all its choices from the random stream that it is given, so the seed determines them.
"""

from __future__ import annotations

import functools
import itertools
import math
import random
from typing import Any

from agentflow._util.validate import integer
from agentflow.core.control.commands import ClientCommand, KeyCas, KeyGet, KeySet
from agentflow.core.raft import ConfigChange, ConfState, Transfer, Transition
from agentflow.core.raft.quorum import majority
from agentflow.core.scheduling import Workflow
from agentflow.errors import InvalidConfig
from agentflow.execution.submission.compile import compile_flow
from agentflow.ids import CLIENT, NodeId
from agentflow.simulation.world import World

_FUNCTIONS = ("set", "get", "cas")

MIN_VOTERS = 1
"""The minimum number of voters that a `MembershipLoad` leaves."""


class KeyValueLoad:
    """Clients that read and write a few keys; `check` tests their history for linearizability.

    Parameters
    ----------
    clients : int
        The number of clients, each with one operation at a time.
    keys : int
        The number of keys.
    every : (float, float)
        Bounds of the pause between a reply and the client's next operation, in seconds.
    mix : (float, float, float)
        The proportions of `set`, `get` and `cas`: (1, 0, 0) only writes, and (0, 1, 0) only reads.
    timeout : float
        Seconds after which a client gives up, leaving the outcome unknown.
    until : float
        The time at which the clients stop.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> sim = Simulation(masters=3, seed=7)
    >>> sim.load(KeyValueLoad(clients=2, keys=1))
    >>> sim.run_for(20).check()
    <Verdict ok: simulation>
    """

    def __init__(
        self,
        clients: int = 3,
        keys: int = 3,
        *,
        every: tuple[float, float] = (0.0, 0.3),
        mix: tuple[float, float, float] = (0.4, 0.3, 0.3),
        timeout: float = 2.0,
        until: float = math.inf,
    ) -> None:
        self.clients = integer("clients", clients, minimum=1)
        self.keys = integer("keys", keys, minimum=1)
        if len(mix) != 3 or min(mix) < 0 or not sum(mix) > 0:
            raise InvalidConfig(f"mix must be the shares of set, get and cas, not {mix!r}", field="mix")
        low, high = every
        if not 0 <= low <= high < math.inf:
            raise InvalidConfig(f"every must be two numbers of seconds ≥ 0, not {every!r}", field="every")
        self.every, self.mix = tuple(every), tuple(mix)
        self._shares = tuple(itertools.accumulate(self.mix))
        self.timeout, self.until = timeout, until
        self.asked = 0

    def begin(self, world: World, rng: random.Random) -> None:
        """Add the clients and schedule their first operations."""
        self._world, self._rng = world, rng
        self._seen: dict[tuple[NodeId, str], Any] = {}
        number = len(world.loads)
        for client in range(self.clients):
            name = f"load-{number}-{client + 1}"
            world.deployment.add_client(name)
            world.driver.after(rng.uniform(*self.every), self._next, name)

    def _next(self, client: NodeId) -> None:
        world, rng = self._world, self._rng
        if world.driver.now >= self.until:
            return
        self.asked += 1
        key = f"k{rng.randrange(self.keys)}"
        function = rng.choices(_FUNCTIONS, cum_weights=self._shares)[0]
        command: ClientCommand
        if function == "set":
            command = KeySet(key, self.asked)
        elif function == "get":
            command = KeyGet(key)
        else:
            command = KeyCas(key, self._seen.get((client, key)), self.asked)
        on_answer = functools.partial(self._on_answer, client, key, command)
        world.requests.command(client, command, self.timeout, callback=on_answer)

    def _on_answer(self, client: NodeId, key: str, command: ClientCommand, result: Any, final: bool) -> None:
        if isinstance(command, KeyGet):
            if not isinstance(result, BaseException):
                self._seen[client, key] = result
        elif result is None or result is True:
            self._seen[client, key] = command.value  # type: ignore[union-attr]
        self._world.driver.after(self._rng.uniform(*self.every), self._next, client)

    def __repr__(self) -> str:
        return (
            f"af.KeyValueLoad({self.clients}, {self.keys}, every={self.every}, mix={self.mix}, "
            f"timeout={self.timeout}, until={_until(self.until)})"
        )


class WorkflowLoad:
    """Submits small workflows of random shape, one after another.

    Parameters
    ----------
    every : (float, float)
        Bounds of the seconds between two submissions.
    tasks : (int, int)
        Bounds of the number of tasks in a workflow.
    seconds : (float, float)
        Bounds of the duration of a task.
    failing : float
        The fraction of tasks that raise on every attempt.
    until : float
        The time at which submissions stop.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> sim = Simulation(masters=1, workers=2, seed=7)
    >>> sim.load(WorkflowLoad(until=8))
    >>> sim.run_for(15).check()
    <Verdict ok: simulation>
    """

    def __init__(
        self,
        *,
        every: tuple[float, float] = (0.5, 2.0),
        tasks: tuple[int, int] = (1, 8),
        seconds: tuple[float, float] = (0.01, 0.8),
        failing: float = 0.1,
        until: float = math.inf,
    ) -> None:
        self.every, self.tasks, self.seconds = tuple(every), tuple(tasks), tuple(seconds)
        self.failing, self.until = failing, until
        self.submitted = 0

    def begin(self, world: World, rng: random.Random) -> None:
        """Schedule the first submission."""
        self._world, self._rng = world, rng
        self._number = len(world.loads)
        world.driver.after(rng.uniform(*self.every), self._next)

    def _next(self) -> None:
        world, rng = self._world, self._rng
        if world.driver.now >= self.until:
            return
        self.submitted += 1
        key = f"load-{self._number}/{self.submitted}"
        command, table = compile_flow(self._flow(f"flow-{self.submitted}"), key=key, payload=key)
        world.runner.objects.put(("payload", key), table)
        world.requests.command(CLIENT, command, 5.0)
        world.driver.after(rng.uniform(*self.every), self._next)

    def _flow(self, name: str) -> Workflow:
        rng = self._rng
        flow = Workflow(name)
        handles: list[Any] = []
        for task in range(rng.randint(*self.tasks)):
            needs = rng.sample(handles, min(len(handles), rng.randint(0, 2)))
            fails = rng.random() < self.failing
            seconds = round(rng.uniform(*self.seconds), 3)
            retries = rng.randint(0, 2)
            fn = fail if fails else add_up
            handles.append(flow.add(fn, task, *needs, id=f"t{task}", duration=seconds, retries=retries))
        return flow

    def __repr__(self) -> str:
        return (
            f"af.WorkflowLoad(every={self.every}, tasks={self.tasks}, seconds={self.seconds}, "
            f"failing={self.failing}, until={_until(self.until)})"
        )


class MembershipLoad:
    """Random membership changes and leadership transfers.

    Running masters are removed from the configuration and added back, as learners or voters, either one
    at a time or several at once through a joint configuration. Other masters are started or stopped, as
    by `add_master` and `remove_master`. At the end, all remaining masters are voters.

    Enable `check_quorum`; without it, a removed master can depose leaders (Raft thesis, section 4.2.3).

    Parameters
    ----------
    every : (float, float)
        Bounds of the seconds between two attempts.
    transfers : float
        The fraction of attempts that transfer leadership instead.
    hires : float
        The fraction of attempts that start a master or stop one permanently. The number of masters stays
        within two of the initial number.
    until : float
        The time from which all masters are made voters again.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> sim = Simulation(masters=5, seed=7)
    >>> sim.load(MembershipLoad(until=40))
    >>> len({record.payload.conf for record in sim.run_for(60).trace if record.kind == "config"}) > 5
    True
    >>> sim.check()
    <Verdict ok: simulation>
    """

    def __init__(
        self,
        *,
        every: tuple[float, float] = (0.3, 2.0),
        transfers: float = 0.2,
        hires: float = 0.0,
        until: float = math.inf,
    ) -> None:
        self.every, self.transfers, self.hires, self.until = tuple(every), transfers, hires, until

    def begin(self, world: World, rng: random.Random) -> None:
        """Schedule the first change."""
        self._world, self._rng = world, rng
        self._usual = len(world.deployment.master_ids)
        world.driver.after(rng.uniform(*self.every), self._next)

    def _next(self) -> None:
        world, rng = self._world, self._rng
        deployment = world.deployment
        ending = world.driver.now >= self.until
        conf = deployment.membership()
        if conf is not None:
            if ending and set(conf.voters) == set(self._staying()) and not conf.voters_outgoing:
                return
            if not ending and self.hires and rng.random() < self.hires:
                self._add_or_remove()
            else:
                leader = deployment.leader()
                assert leader is not None, "only a leader reports a configuration"
                deployment.ask_master(leader, self._restored(conf) if ending else self._drawn(conf))
        world.driver.after(0.1 if ending else rng.uniform(*self.every), self._next)

    def _staying(self) -> list[NodeId]:
        deployment = self._world.deployment
        return [each for each in deployment.master_ids if each not in deployment.changes.leaving]

    def _add_or_remove(self) -> None:
        deployment, staying = self._world.deployment, self._staying()
        if len(staying) <= max(MIN_VOTERS, self._usual - 2) or (
            len(staying) < self._usual + 2 and self._rng.random() < 0.5
        ):
            deployment.add_master()
        else:
            deployment.remove_master(self._rng.choice(staying))

    def _drawn(self, conf: ConfState) -> ConfigChange | Transfer:
        rng, masters = self._rng, self._staying()
        if rng.random() < self.transfers:
            return Transfer(rng.choice(masters))
        if conf.voters_outgoing:
            return ConfigChange()
        lists: dict[str, list[NodeId]] = {"add": [], "learn": [], "remove": []}
        voters = set(conf.voters)
        for master in rng.sample(masters, min(len(masters), rng.choice((1, 1, 1, 2, 3)))):
            what = rng.choice(("add", "add", "learn", "remove"))
            if what == "add" or len(voters - {master}) < MIN_VOTERS:
                what, voters = "add", voters | {master}
            else:
                voters = voters - {master}
            lists[what].append(master)
        return ConfigChange.of(transition=rng.choice(tuple(Transition)), **lists)

    def _restored(self, conf: ConfState) -> ConfigChange:
        if conf.voters_outgoing:
            return ConfigChange()
        return ConfigChange.of(add=[each for each in self._staying() if each not in conf.voters])

    def __repr__(self) -> str:
        hires = f"hires={self.hires}, " if self.hires else ""
        return f"af.MembershipLoad(every={self.every}, transfers={self.transfers}, {hires}until={_until(self.until)})"


class LastWords:
    """Makes one last membership change, then permanently crashes as many masters as the majority can spare.

    The leader is among them, and its messages in flight are lost. The others must elect a new leader in
    time: the crash counts as the final healing, after which `check` requires liveness.

    Parameters
    ----------
    at : float
        The time at which to begin; all other faults should have ended by then.
    """

    def __init__(self, at: float) -> None:
        self.at = at

    def begin(self, world: World, rng: random.Random) -> None:
        """Schedule the membership change."""
        self._world, self._rng = world, rng
        world.driver.at(self.at, self._change)

    def _change(self) -> None:
        deployment = self._world.deployment
        if not self._is_settled():
            self._world.driver.after(0.05, self._change)
            return
        voters = deployment.voters
        if self._rng.random() < 0.4 or len(voters) < 4:
            deployment.add_master()
        else:
            deployment.remove_master(self._rng.choice(voters))
        self._world.driver.after(0.0, self._watch)

    def _is_settled(self) -> bool:
        deployment = self._world.deployment
        leader = deployment.leader()
        machine = None if leader is None else deployment.master(leader)
        is_idle = not deployment.changes.joining and not deployment.changes.leaving
        return machine is not None and machine.raft.is_settled and is_idle

    def _watch(self) -> None:
        if self._is_settled():
            self._world.driver.after(
                self._rng.choice((0.0, self._rng.uniform(0.0, 0.01))), self._crash_minority
            )
        else:
            self._world.driver.after(0.001, self._watch)

    def _crash_minority(self) -> None:
        world, deployment = self._world, self._world.deployment
        leader, voters = deployment.leader(), deployment.voters
        others = [each for each in voters if each != leader]
        spare = len(voters) - majority(voters)
        if leader is None or not spare:
            return
        for each in (leader, *self._rng.sample(others, spare - 1)):
            world.network.isolate(each)
            world.host.crash(each, "for good")
        world.heal()

    def __repr__(self) -> str:
        return f"af.LastWords({self.at!r})"


def add_up(*numbers: int) -> int:
    """Return the sum: the task function of a `WorkflowLoad`."""
    return sum(numbers)


def fail(*numbers: int) -> int:
    """Raise: the task function of a `WorkflowLoad`'s failing tasks."""
    raise ValueError(f"task {numbers[0]} was made to fail")


def _until(until: float) -> str:
    return "float('inf')" if until == math.inf else repr(until)
