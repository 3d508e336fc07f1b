"""On generated replicas, `explore`, `sweep` and rounds give the verdicts of an enumeration of all crash-stop runs.

A replica holds a value. It merges each value that arrives by a random table, and relays its result at most once.
"""

import functools
import itertools
import random

import pytest

import agentflow as af

NAMES, VALUES = "abc", range(3)
REQUESTS = [("a", 1), ("b", 2)]


class Rules:
    def __init__(self, seed):
        rng = random.Random(seed)
        noise = rng.choice([0, 0, 0.2])
        pairs = list(itertools.product(VALUES, VALUES))
        self.merged = {pair: rng.choice(VALUES) if rng.random() < noise else max(pair) for pair in pairs}
        self.relayed = rng.choice([{2}, {2}, {1, 2}, set()])
        self.crash, self.is_uniform = rng.choice([0, 1, 1]), rng.random() < 0.3

    def receive(self, replica, value):
        """Return the next `(value, has_relayed)`, and what to broadcast, or None."""
        held, has_relayed = replica
        merged = self.merged[held, value]
        relays = merged != held and merged in self.relayed and not has_relayed
        return (merged, has_relayed or relays), merged if relays else None

    def ask(self, replica, value):
        return (max(replica[0], value), replica[1]), value

    def holds(self, correct, crashed):
        return len(set(correct)) == 1 and not (self.is_uniform and max(crashed, default=0) > correct[0])


def replica_class(rules):
    class Replica:
        replica = (0, False)

        def on_local(self, value, ctx):
            self.take(rules.ask, value, ctx)

        def on_message(self, value, source, ctx):
            self.take(rules.receive, value, ctx)

        def on_round(self, number, inbox, ctx):
            for source, value in inbox:
                self.on_message(value, source, ctx)

        def take(self, rule, value, ctx):
            self.replica, sent = rule(self.replica, value)
            if sent is not None:
                ctx.broadcast(sent)

    return Replica


def converges(rules):
    @af.eventually(within=3, stays=True)
    def replicas_converge(state):
        return rules.holds(
            *([node.replica[0] for node in part.values()] for part in (state.correct, state.crashed))
        )

    return replicas_converge


# --- the enumeration: a state is the replicas by name, the messages in flight and the node that has crashed ---


def stepped(state, rule, name, value):
    replicas, messages, dead = state
    if name == dead:
        return state
    at = NAMES.index(name)
    replica, sent = rule(replicas[at], value)
    new = [(name, to, sent) for to in NAMES if to != name and sent is not None]
    return (*replicas[:at], replica, *replicas[at + 1 :]), (*messages, *new), dead


def crashes(rules, state):
    replicas, messages, dead = state
    for name in NAMES if rules.crash and not dead else ():
        for kept in itertools.product(*([True, False] if each[0] == name else [True] for each in messages)):
            yield replicas, tuple(itertools.compress(messages, kept)), name


def ends_well(rules, state):
    values = {name: replica[0] for name, replica in zip(NAMES, state[0], strict=True)}
    crashed = [values.pop(state[2])] if state[2] else []
    return rules.holds(list(values.values()), crashed)


FIRST = (3 * ((0, False),), (), "")


def holds_in_all_orders(rules):
    @functools.cache
    def holds(replicas, messages, dead, requests):
        state = (replicas, messages, dead)
        after = [(each, requests) for each in crashes(rules, state)]
        after += [(stepped(state, rules.ask, *each), requests - {each}) for each in requests]
        for at, (_, to, value) in enumerate(messages):
            rest = (replicas, messages[:at] + messages[at + 1 :], dead)
            after.append((stepped(rest, rules.receive, to, value), requests))
        is_fine = bool(messages or requests) or ends_well(rules, state)
        return is_fine and all(holds(each[0], tuple(sorted(each[1])), each[2], left) for each, left in after)

    return holds(*FIRST, frozenset(REQUESTS))


def holds_in_rounds(rules, rounds):
    states = {functools.reduce(lambda state, each: stepped(state, rules.ask, *each), REQUESTS, FIRST)}
    for number in range(rounds + 1):
        states |= {each for state in states for each in crashes(rules, state)}
        if number < rounds:
            states = {
                functools.reduce(
                    lambda state, each: stepped(state, rules.receive, *each[1:]),
                    sorted(messages, key=lambda each: each[0]),
                    (replicas, (), dead),
                )
                for replicas, messages, dead in states
            }
    return all(ends_well(rules, state) for state in states)


# --- the engines ---


def swept(rules, **system):
    def scenario(seed):
        rng, sim = (
            random.Random(seed),
            af.Simulation(nodes=dict.fromkeys(NAMES, replica_class(rules)), seed=seed, **system),
        )
        for request in REQUESTS:
            sim.tell(*request)
        if rules.crash:
            sim.fault("crash", rng.choice(NAMES), at=rng.uniform(0, 1 if system else 0.005))
        return sim.run_for(8)

    verdicts = set(af.sweep(scenario, range(15), properties=[converges(rules)], restart=False).verdict)
    assert verdicts <= {"ok", "violated"}
    return verdicts == {"ok"}


def explored(rules, seconds=120, **system):
    nodes = dict.fromkeys(NAMES, replica_class(rules))
    found = af.explore(
        nodes, REQUESTS, [converges(rules)], crash=rules.crash, restart=False, seconds=seconds, **system
    )
    assert found or found.sim.check().is_violated
    return bool(found)


def seeds(count):
    return [*range(count), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(count, 100))]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", seeds(6))
def test_asynchronous_engines_agree_with_the_enumeration(seed):
    rules = Rules(seed)
    holds = holds_in_all_orders(rules)
    assert explored(rules, seconds=0.3 if holds else 120) is holds
    assert swept(rules) or not holds


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", seeds(12))
def test_rounds_agree_with_the_enumeration(seed):
    rules, rounds = Rules(seed), 1 + seed % 2
    holds = holds_in_rounds(rules, rounds)
    assert explored(rules, rounds=rounds) is holds
    assert swept(rules, rounds=rounds) or not holds


def test_the_generated_replicas_get_both_verdicts_with_a_crash():
    with_a_crash = [rules for rules in map(Rules, range(6)) if rules.crash]
    assert set(map(holds_in_all_orders, with_a_crash)) == {True, False}
    assert {holds_in_rounds(rules, 2) for rules in with_a_crash} == {True, False}
