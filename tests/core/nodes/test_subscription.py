"""One subscription brings every client all changes of its runs, once and in order, whatever the network does."""

import random

import pytest

import agentflow as af
from agentflow.core.control.attempts import LiveAttempts
from agentflow.core.control.commands import SubmitRun, TaskOptions
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import start_run
from agentflow.core.nodes.leadership import RunFollowers
from agentflow.core.nodes.messages import Position
from agentflow.core.nodes.subscription import Subscription

TASKS = 6


class World:
    """A leader's followers and two clients' subscriptions, with a network between them."""

    def __init__(self, seed):
        self.rng, self.term, self.network = random.Random(seed), 1, []
        self.leader = RunFollowers(self.term)
        command = SubmitRun("", "flow", tuple("abcdef"), ((),) * TASKS, (TaskOptions(),), rules=RULES)
        self.runs = {name: start_run(name, command, "a", 0.0) for name in ("run-1", "run-2", "run-3")}
        self.clients = {"a": Subscription(), "b": Subscription()}
        self.received = {}

    def watch(self):
        name, run = self.rng.choice("ab"), self.rng.choice(list(self.runs))
        position = Position(run, len(self.received.setdefault((name, run), [])), TASKS)
        self.clients[name].add(position, 0)
        self.network.append((name, [position]))

    def complete(self):
        run = self.rng.choice(list(self.runs.values()))
        if not run.done:
            run.changes.append(len(run.changes))
            run.left -= 1
            self.leader.notify([run], LiveAttempts())
            self.flush()

    def renew(self):
        self.network += [(name, each.in_doubt()) for name, each in self.clients.items()]

    def elect(self):
        self.term += 1
        self.leader = RunFollowers(self.term)

    def flush(self):
        self.leader.flush(effects := [])
        self.network += [(each.to, each.message) for each in effects]

    def deliver(self, trouble=0.2):
        if not self.network:
            return
        rng = self.rng
        name, message = self.network.pop(rng.randrange(len(self.network)) if rng.random() < trouble else 0)
        if rng.random() < trouble:
            self.network.append((name, message))
        if rng.random() < trouble:
            return
        if isinstance(message, list):
            self.leader.renew(name)
            for each in message:
                self.leader.follow(name, self.runs[each.run], each.have, each.known)
            self.flush()
        else:
            for answer in self.clients[name].receive(message):
                self.received[name, answer.result.run] += answer.result.tasks


@pytest.mark.parametrize("seed", range(0, 1000, 250))
def test_after_any_trouble_three_renewals_bring_every_run_up_to_date(seed):
    for world in map(World, range(seed, seed + 250)):
        steps = [world.watch, world.complete, world.renew, world.elect, world.deliver]
        for step in world.rng.choices(steps, [2, 4, 1, 0.3, 10], k=world.rng.randrange(100)):
            step()
        for _ in range(3):
            world.renew()
            while world.network:
                world.deliver(trouble=0)
        for (name, run), tasks in world.received.items():
            assert tasks == world.runs[run].changes
            assert (run in world.clients[name]) != world.runs[run].done
        assert not any(each.in_doubt() for each in world.clients.values())


def messages_of_client(sim, seconds):
    before = len(sim.frames.events())
    sim.run_for(seconds)
    events = sim.frames.events().iloc[before:]
    return int(((events.kind == "send") & events.type.isin(["Follow", "Updates"])).sum())


def test_many_waiting_runs_cause_no_more_messages_than_one_and_finish_under_a_new_leader():
    sim = af.Simulation(masters=3, workers=0, config=af.RaftConfig.fast())
    runs = [sim.submit(abs, 0)]
    of_one = messages_of_client(sim, 5)
    runs += [sim.submit(abs, -number) for number in range(1, 40)]
    assert 0 < messages_of_client(sim, 5) <= of_one + 3
    sim.kill(sim.leader)
    sim.add_worker()
    assert [run.result() for run in runs] == list(range(40))
