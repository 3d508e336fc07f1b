"""`explore` checks an `eventually` under the delays and the faults that it was given."""

import math
import random
import time

import pytest

import agentflow as af

# This ends a search after a fixed number of random orders, on any machine.
BRIEFLY = {"seconds": math.inf, "states": 1}


def detector(period):
    class Detector:
        def on_start(self, ctx):
            self.alive, self.detected = set(ctx.peers), set()
            ctx.set_timer("beat", period)

        def on_timer(self, name, ctx):
            self.detected |= set(ctx.peers) - self.alive
            self.alive = set()
            ctx.broadcast(("ASK",))
            ctx.set_timer("beat", period)

        def on_ASK(self, msg, source, ctx):
            ctx.reply(("HERE",))

        def on_HERE(self, msg, source, ctx):
            self.alive.add(source)

    return Detector


@af.eventually(within=0.05, stays=True)
def exact(state):
    return all(node.detected == set(state.down) for node in state.values())


@pytest.mark.slow
def test_a_recovery_keeps_a_latency_below_that_of_the_default_network():
    nodes = dict.fromkeys("ab", detector(0.009))
    found = af.explore(nodes, properties=[exact], latency=0.003, crash=1, restart=False, **BRIEFLY)
    assert found
    assert found.recoveries


class Ping:
    got = False

    def on_local(self, msg, ctx):
        ctx.send("b", "ping")

    def on_message(self, msg, source, ctx):
        self.got = True


class PingAtStart(Ping):
    def on_start(self, ctx):
        if ctx.id == "a":
            ctx.send("b", "ping")


@af.eventually(within=1)
def arrives(state):
    return state["b"].got


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("node", "do"), [(Ping, [("a", 1)]), (PingAtStart, [])])
@pytest.mark.parametrize("latency", [0.99, 1.01, 5])
def test_a_recovery_uses_all_of_the_latency(node, do, latency):
    found = af.explore(dict.fromkeys("ab", node), do, [arrives], latency=latency, **BRIEFLY)
    assert bool(found) == (latency < 1)
    if not found:
        again = {node.__name__: node}
        exec(found.sim.script(), again)
        assert again["sim"].check(arrives).explanation == found.explanation


def test_the_simulation_of_a_counterexample_continues_within_the_latency():
    found = af.explore(dict.fromkeys("ab", Ping), [("a", 1)], never=lambda state: state.asked, latency=1e-4)
    found.sim.release()
    found.sim.tell("a", 2)
    assert found.sim.run_for(1e-4).pending().empty


class FirstProposal(detector(0.5)):
    """Hierarchical consensus in which a node wrongly keeps the first proposal that it adopts."""

    proposal = decision = None
    has_adopted = False

    def on_start(self, ctx):
        super().on_start(ctx)
        self.heard = set()

    def on_local(self, msg, ctx):
        self.proposal = self.proposal or msg
        self.advance(ctx)

    def on_timer(self, name, ctx):
        super().on_timer(name, ctx)
        self.advance(ctx)

    def on_DECIDED(self, msg, source, ctx):
        self.heard.add(source)
        if source < ctx.id and not self.has_adopted:
            self.proposal, self.has_adopted = msg[1], True
        self.advance(ctx)

    def advance(self, ctx):
        is_my_turn = all(peer in self.heard | self.detected for peer in ctx.peers if peer < ctx.id)
        if is_my_turn and self.proposal and not self.decision:
            self.decision = self.proposal
            ctx.broadcast(("DECIDED", self.decision))


@af.eventually(within=2, stays=True)
def agree(state):
    return len({node.decision for node in state.correct.values()}) == 1


@pytest.mark.slow
def test_a_crash_within_a_broadcast_is_found_among_heartbeats_in_few_recoveries():
    nodes, do = dict.fromkeys("abc", FirstProposal), [("a", 1), ("b", 2), ("c", 3)]
    searches = (
        af.explore(nodes, do, [agree], crash=1, restart=False, latency=0.02, seed=seed, **BRIEFLY)
        for seed in range(4)
    )
    assert any(found.explanation.startswith("agree: ") for found in searches)


def test_a_missed_deadline_counts_from_the_end_of_the_faults():
    found = af.explore(dict.fromkeys("ab", Ping), [("a", 1)], [arrives], lose=1)
    assert "within 1 s of t=0 s, when faults and delays ended" in found.explanation


def test_a_counterexample_lists_the_deliveries_that_follow_its_steps():
    class Overwrites:
        value = None

        def on_local(self, msg, ctx):
            self.value = msg
            ctx.broadcast(msg)

        def on_message(self, msg, source, ctx):
            self.value = msg

    converges = af.eventually(lambda state: state["a"].value == state["b"].value, within=1, stays=True)
    found = af.explore(dict.fromkeys("ab", Overwrites), [("a", 1), ("b", 2)], [converges])
    lines = [line.strip() for line in str(found).splitlines()]
    first = lines.index("Then, without faults:") + 1
    assert sorted(lines[first : first + 2]) == ["a receives 2 from b", "b receives 1 from a"]


class Polls:
    """Asks `a` for a lock until it gets it. `a` takes a very late request for a new one, unless it `is_careful`."""

    is_careful = False
    wants = number = done = 0
    is_locked = False

    def on_local(self, msg, ctx):
        self.wants += 1
        if self.wants == 1:
            self.ask(ctx)

    def ask(self, ctx):
        self.number += 1
        self.on_timer("retry", ctx)

    def on_timer(self, name, ctx):
        if name == "retry":
            ctx.send("a", ("TRY", self.number))
            ctx.set_timer("retry", 0.5)
            return
        self.wants -= 1
        ctx.send("a", ("FREE", self.number))
        if self.wants:
            self.ask(ctx)

    def on_TRY(self, msg, source, ctx):
        is_new = msg[1] > self.done if self.is_careful else msg[1] != self.done
        if is_new and not self.is_locked:
            self.is_locked = True
            ctx.reply(("GO", msg[1]))

    def on_GO(self, msg, source, ctx):
        if msg[1] == self.number:
            ctx.cancel_timer("retry")
            ctx.set_timer("leave", 0.01)

    def on_FREE(self, msg, source, ctx):
        self.is_locked, self.done = False, msg[1]


@af.eventually(within=3, stays=True)
def served(state):
    return not state["b"].wants


@pytest.mark.parametrize("is_careful", [pytest.param(False, marks=pytest.mark.slow), True])
def test_starvation_by_a_stale_message_is_found_among_nodes_that_never_rest(is_careful):
    node = type("Polls", (Polls,), {"is_careful": is_careful})
    found = af.explore(dict.fromkeys("ab", node), [("b", "lock")] * 3, [served], **BRIEFLY)
    assert bool(found) == is_careful


def test_the_one_order_that_starves_is_found_although_a_timer_sets_itself_again():
    class Safe:
        wants, dialled, ticks = False, 0, 0

        def on_local(self, msg, ctx):
            self.on_timer("tick", ctx)
            for digit in range(9):
                ctx.send("b", digit)

        def on_timer(self, name, ctx):
            self.ticks += 1
            if self.ticks < 3:
                ctx.set_timer("tick", 0.1)

        def on_message(self, msg, source, ctx):
            self.dialled += msg == (4 * self.dialled + 2) % 9
            self.wants = self.dialled == 9

    assert not af.explore(dict.fromkeys("ab", Safe), [("a", 1)], [served], seconds=math.inf)


class Bounces(Ping):
    def on_message(self, msg, source, ctx):
        self.got = True
        ctx.reply(msg)


@pytest.mark.parametrize(
    ("node", "seconds"), [(Ping, 3600), pytest.param(Bounces, math.inf, marks=pytest.mark.slow)]
)
def test_a_result_leads_with_what_was_not_proved_and_comes_once_no_more_can_be_learned(node, seconds):
    found = af.explore(dict.fromkeys("ab", node), [("a", 1)], [arrives], seconds=seconds)
    assert found.explanation == (
        "`eventually` is not proved: 'arrives' held in a sample of 300 random orders. "
        f"Safety: no violation in all {found.states} states"
    )
    assert "✓" not in found._repr_mimebundle_()["text/html"]


@pytest.mark.slow
def test_nodes_that_never_rest_get_all_of_the_time():
    begun = time.thread_time()
    assert af.explore(dict.fromkeys("ab", Bounces), [("a", 1)], [arrives], seconds=2)
    assert time.thread_time() - begun >= 2


class Trusts(Ping):
    suspects = False

    def on_local(self, msg, ctx):
        self.suspects = True


def suspects_wrongly(state):
    return state["b"].suspects and not state.down


def test_a_request_that_is_pruned_refutes_no_eventually_and_supports_none():
    trusts = af.eventually(lambda state: not state["b"].suspects, within=1, stays=True)
    found = af.explore({"b": Trusts}, [("b", "a crashed")], [trusts], prune=suspects_wrongly, **BRIEFLY)
    assert found
    assert not found.recoveries


def test_a_violation_in_a_pruned_state_says_that_it_is_pruned():
    found = af.explore({"b": Trusts}, [("b", "a crashed")], never=suspects_wrongly, prune=suspects_wrongly)
    assert "prune= is true in this state" in str(found)


def test_orders_that_the_random_module_spoils_are_replaced_and_the_call_is_named():
    class Renames(Ping):
        def on_local(self, msg, ctx):
            ctx.set_timer(str(random.random()), 0.1)

        def on_timer(self, name, ctx):
            self.got = True

    found = af.explore({"b": Renames}, [("b", 1)], [arrives], seconds=math.inf)
    assert 0 < found.recoveries < 300
    assert "calls random.random" in found.explanation
