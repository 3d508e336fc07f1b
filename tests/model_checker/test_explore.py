"""Exploring algorithms: what is found, how it is shown, and what is refused."""

import copy
import math

import pytest
from algorithms import Forgetful, Paxos

import agentflow as af

PROPOSALS = [("a", "x"), ("b", "y")]


class Lock:
    """A lock that is handed over by telling the others, which is not enough."""

    def on_start(self, ctx):
        self.holds = False

    def on_local(self, msg, ctx):
        self.holds = True
        ctx.broadcast({"type": "TAKEN"})

    def on_TAKEN(self, msg, source, ctx):
        self.holds = False


def two_hold_it(state):
    return sum(node.holds for node in state.values()) > 1


@pytest.mark.slow
def test_a_promise_that_a_crash_wipes_is_found_and_cut_to_the_steps_that_matter():
    found = af.explore(dict.fromkeys("abc", Forgetful), PROPOSALS, crash=1, seconds=120)
    assert not found
    assert "agreement" in found.explanation
    assert len(found.steps) <= 21
    assert [step.kind for step in found.steps].count("crash") == 1


@pytest.mark.slow
def test_the_simulation_of_what_was_found_stands_at_the_bad_state_and_goes_on():
    found = af.explore(dict.fromkeys("abc", Forgetful), PROPOSALS, crash=1, seconds=120)
    decisions = {record.payload for record in found.sim.trace if record.kind == "decide"}
    assert decisions == {"x", "y"}
    found.sim.release()
    assert found.sim.run_for(1).now == 1.0


@pytest.mark.slow
def test_paxos_holds_in_every_state_of_two_acceptors():
    found = af.explore(dict.fromkeys("ab", Paxos), PROPOSALS, crash=1, seconds=120)
    assert found.is_complete
    assert repr(found) == f"<Exploration: holds in all {found.states:,} states>"


@pytest.mark.slow
def test_the_same_seed_finds_the_same_steps():
    runs = [
        af.explore(dict.fromkeys("abc", Forgetful), PROPOSALS, crash=1, seed=3, seconds=120) for _ in range(2)
    ]
    assert runs[0].steps == runs[1].steps


def test_a_proof_of_one_state_says_so():
    assert af.explore({"a": Lock}).explanation == "holds in the only state"


@pytest.mark.slow
def test_several_processes_find_the_same():
    alone, many = (
        af.explore(dict.fromkeys("abc", Forgetful), PROPOSALS, crash=1, seconds=math.inf, processes=count)
        for count in (1, 2)
    )
    assert alone.steps == many.steps


def test_what_was_found_becomes_a_test_that_fails_until_the_nodes_are_mended(monkeypatch):
    found = af.explore(dict.fromkeys("ab", Lock), [("a", 1), ("b", 1)], never=two_hold_it)
    source = found.to_test()
    assert "never(two_hold_it)" in source
    assert "# two hold it: it became true\n" in source
    namespace = {}
    exec(source, namespace)
    with pytest.raises(af.InvariantViolated, match="two hold it"):
        namespace["test_two_hold_it"]()
    monkeypatch.setattr(Lock, "on_local", lambda self, msg, ctx: None)
    namespace["test_two_hold_it"]()
    with pytest.raises(af.Refused, match="no violation was found"):
        af.explore({"a": Lock}).to_test()


def test_a_node_that_raises_is_found_with_its_line():
    class Fragile:
        def on_local(self, msg, ctx):
            ctx.broadcast({"type": "HI"})

        def on_HI(self, msg, source, ctx):
            self.seen += 1

    found = af.explore(dict.fromkeys("ab", Fragile), [("a", "go")])
    assert "raises AttributeError" in found.explanation
    assert found.explanation.startswith("on 'HI' from a, b raises")
    assert ", in on_HI" in found.explanation
    assert len(found.steps) == 2


def test_a_message_to_nobody_is_found():
    class Lost:
        def on_local(self, msg, ctx):
            ctx.send("z", "hi")

    assert (
        "sends a message to 'z', but no node has that name"
        in af.explore({"a": Lost}, [("a", "go")]).explanation
    )


def test_a_topology_says_who_hears_whom():
    class Flood:
        heard = False

        def on_local(self, msg, ctx):
            self.on_message(msg, "", ctx)

        def on_message(self, msg, source, ctx):
            if not self.heard:
                self.heard = True
                ctx.broadcast(msg)

    class Shouts(Flood):
        def on_local(self, msg, ctx):
            ctx.send("n3", msg)

    def the_far_end_hears_first(state):
        return state["n3"].heard and not state["n2"].heard

    asked = {"do": [("n1", "news")], "topology": "line", "never": the_far_end_hears_first}
    assert af.explore(3 * [Flood], **asked).is_complete
    assert "not its neighbour" in af.explore(3 * [Shouts], **asked).explanation


def test_a_message_that_arrives_twice_is_counted_twice_only_where_that_may_happen():
    class Counter:
        count = 0

        def on_local(self, msg, ctx):
            ctx.send("b", "one")

        def on_message(self, msg, source, ctx):
            self.count += 1

    nodes = dict.fromkeys("ab", Counter)
    assert af.explore(nodes, [("a", "go")], never=lambda state: state["b"].count > 1).is_complete
    found = af.explore(nodes, [("a", "go")], never=lambda state: state["b"].count > 1, duplicate=1)
    assert [step.kind for step in found.steps] == ["tell", "duplicate", "deliver"]
    assert found.sim.node("b").count == 2


def test_a_property_of_messages_under_way_is_asked_of_every_net():
    nodes = dict.fromkeys("ab", Lock)
    found = af.explore(nodes, [("a", 1)], never=lambda state: len(state.messages) > 0)
    assert len(found.steps) == 1
    asked = [("a", 1), ("b", 1)]
    done = af.explore(nodes, asked, never=lambda state: len(state.asked) == 2 and not state.messages)
    assert len(done.steps) == 4, "the messages arrive, though they change nothing"


class Spreads:
    """A set that everybody adds to; what is lost on the way is not sent again."""

    def on_start(self, ctx):
        self.seen = []

    def on_local(self, msg, ctx):
        self.on_message([msg], ctx.id, ctx)
        ctx.broadcast(self.seen)

    def on_message(self, msg, source, ctx):
        self.seen = sorted({*self.seen, *msg})


class Repeats(Spreads):
    """Sends all it knows again and again."""

    def on_start(self, ctx):
        super().on_start(ctx)
        ctx.set_timer("again", 1.0)

    def on_timer(self, name, ctx):
        ctx.broadcast(self.seen)
        ctx.set_timer("again", 1.0)


@af.eventually(within=5)
def all_know_all(state):
    return all(node.seen == [1, 2] for node in state.values())


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["lose", "partition"])
def test_what_a_lost_message_prevents_for_ever_is_found_with_the_state_that_stays(fault):
    asked = {"do": [("a", 1), ("b", 2)], "properties": [all_know_all]}
    found = af.explore(dict.fromkeys("abc", Spreads), **asked, **{fault: 1}, seconds=60)
    assert "all know all: it did not become true within 5 s" in found.explanation
    assert "nothing more will happen" in found.explanation
    assert "lose" in [step.kind for step in found.steps]
    assert not all_know_all.holds(found.sim.state)
    assert af.explore(dict.fromkeys("abc", Repeats), **asked, **{fault: 1}, seconds=3)


@pytest.mark.slow
def test_where_nothing_is_lost_every_order_comes_to_the_same():
    found = af.explore(dict.fromkeys("ab", Spreads), [("a", 1), ("b", 2)], [all_know_all], seconds=60)
    assert found.is_complete
    assert found.recoveries


class Register:
    """Each write goes to a majority, and each read to whoever is asked."""

    value = (0, None)

    def on_local(self, msg, ctx):
        if msg == "read":
            ctx.reply(self.value[1])
        else:
            self.value, self.acks, self.asking = (msg[1], msg[1]), 1, ctx.request
            ctx.broadcast({"type": "STORE", "value": self.value})

    def on_STORE(self, msg, source, ctx):
        self.value = max(self.value, msg["value"])
        ctx.reply({"type": "STORED"})

    def on_STORED(self, msg, source, ctx):
        self.acks += 1
        if self.acks == 2:
            ctx.reply("ok", to=self.asking)


def test_a_register_that_reads_a_minority_is_found_to_answer_with_old_values():
    asked = [("a", ("write", 1)), ("b", "read"), ("c", "read")]
    found = af.explore(dict.fromkeys("abc", Register), asked, [af.linearizable("register")], seconds=60)
    assert "linearizable: " in found.explanation
    assert af.check_linearizable(found.sim.history(), "register").is_violated
    assert "af.linearizable('register')" in found.to_test()
    once = af.explore({"a": Register, "b": Register}, [("a", "read")], [af.linearizable("register")])
    assert once.is_complete


class LockServer:
    def on_start(self, ctx):
        self.until = 0.0

    def on_TAKE(self, msg, source, ctx):
        if ctx.now >= self.until:
            self.until = ctx.now + 5
            ctx.reply({"type": "GRANTED"})


class Holder:
    """Counts its lease from when it hears of it."""

    until = 0.0

    def on_local(self, msg, ctx):
        self.asked = ctx.now
        ctx.send("server", {"type": "TAKE"})

    def on_GRANTED(self, msg, source, ctx):
        self.until = self.begins(ctx) + 5

    def begins(self, ctx):
        return ctx.now


class CarefulHolder(Holder):
    def begins(self, ctx):
        return self.asked


@pytest.mark.slow
def test_time_passes_where_nodes_look_at_it():
    def two_hold_it(state):
        return sum(state[name].until > state.now for name in "ab") > 1

    asked = {"do": [("a", "take"), ("b", "take")], "never": two_hold_it}
    found = af.explore({"server": LockServer, "a": Holder, "b": Holder}, **asked, seconds=60)
    assert "wait" in [step.kind for step in found.steps]
    assert found.sim.now >= 5
    assert two_hold_it(found.sim.state)
    assert af.explore({"server": LockServer, "a": CarefulHolder, "b": CarefulHolder}, **asked, seconds=2)


def test_what_is_wrong_at_a_later_time_is_not_blamed_on_the_beginning():
    found = af.explore({"server": LockServer}, never=lambda state: state.now >= 2)
    assert [step.kind for step in found.steps] == ["wait"]
    assert found.sim.now >= 2
    assert "it became true at t=" in found.sim.check().explanation


class Impatient:
    """Leads unless it has heard of somebody after a second."""

    leads = False

    def on_start(self, ctx):
        if ctx.id == "a":
            ctx.broadcast("I lead")
            self.leads = True
        else:
            ctx.set_timer("alone", 1.0)

    def on_message(self, msg, source, ctx):
        ctx.cancel_timer("alone")

    def on_timer(self, name, ctx):
        self.leads = True


class Votes:
    """Asks everybody, and wins with two votes; there is one more than there are candidates."""

    won = False

    def on_start(self, ctx):
        self.peers, self.votes, self.vote = ctx.peers, [], None

    def on_local(self, msg, ctx):
        ctx.broadcast({"type": "ASK"})

    def on_ASK(self, msg, source, ctx):
        if self.vote is None or self.is_careless(ctx):
            self.vote = source
            ctx.reply({"type": "YES"})

    def on_YES(self, msg, source, ctx):
        self.votes.append(source)
        self.won = len(self.votes) >= 2

    def is_careless(self, ctx):
        return False


class Careless(Votes):
    def is_careless(self, ctx):
        return ctx.id == "e"


@pytest.mark.slow
def test_states_that_differ_only_in_which_node_is_which_count_once():
    def two_win(state):
        return sum(node.won for node in state.values()) > 1

    asked = {"do": [("a", "stand"), ("b", "stand")], "never": two_win}
    every = af.explore(dict.fromkeys("abcde", Votes), **asked, seconds=60)
    once = af.explore(dict.fromkeys("abcde", Votes), **asked, seconds=60, symmetric=["c", "d", "e"])
    assert not every
    assert not once
    asked["never"] = lambda state: sum(node.won for node in state.values()) > 2
    every = af.explore(dict.fromkeys("abcde", Votes), **asked, seconds=60)
    once = af.explore(dict.fromkeys("abcde", Votes), **asked, seconds=60, symmetric=["c", "d", "e"])
    assert every.is_complete
    assert once.is_complete
    assert once.states < every.states / 2
    with pytest.raises(af.InvalidConfig, match="behaves differently under another name"):
        af.explore(dict.fromkeys("abcde", Careless), **asked, seconds=60, symmetric=["c", "d", "e"])


@pytest.mark.parametrize(
    ("names", "why"),
    [("a", "from 2 to 5"), (["c", "z"], "no node is called 'z'"), (["a", "c"], "a gets a request")],
)
def test_nodes_that_cannot_be_symmetric_are_refused(names, why):
    with pytest.raises(af.InvalidConfig, match=why):
        af.explore(dict.fromkeys("abcd", Votes), [("a", "stand")], symmetric=names)


def test_messages_that_keep_their_order_do_not_overtake_each_other():
    class Numbers:
        def on_start(self, ctx):
            self.got = []

        def on_local(self, msg, ctx):
            ctx.send("b", 1)
            ctx.send("b", 2)

        def on_message(self, msg, source, ctx):
            self.got.append(msg)

    def in_order(state):
        return state["b"].got == sorted(state["b"].got)

    nodes = dict.fromkeys("ab", Numbers)
    assert [step.what for step in af.explore(nodes, [("a", "go")], always=in_order).steps] == ["go", 2, 1]
    assert af.explore(nodes, [("a", "go")], always=in_order, fifo=True, seconds=1)


class Backup:
    """Takes over when nobody has beaten for three seconds."""

    def on_start(self, ctx):
        self.leads = ctx.id == "a"
        ctx.set_timer("beat" if self.leads else "watch", 1.0 if self.leads else 3.0)

    def on_timer(self, name, ctx):
        self.leads = True
        ctx.broadcast("beat")
        ctx.set_timer("beat", 1.0)

    def on_message(self, msg, source, ctx):
        ctx.set_timer("watch", 3.0)


@pytest.mark.slow
def test_what_must_arrive_in_time_does_so_however_long_nothing_else_happens():
    nodes = dict.fromkeys("ab", Backup)
    assert not af.explore(nodes, never=lambda state: state["a"].leads and state["b"].leads)
    assert af.explore(
        nodes, never=lambda state: state["a"].leads and state["b"].leads, latency=0.5, seconds=2
    )


@pytest.mark.slow
def test_a_bound_on_latency_keeps_time_outs_honest():
    nodes = dict.fromkeys("ab", Impatient)
    assert not af.explore(nodes, never=lambda state: state["a"].leads and state["b"].leads)
    assert af.explore(
        nodes, never=lambda state: state["a"].leads and state["b"].leads, latency=0.5, seconds=1
    )


class Watch:
    """Asks after a second, and doubts a node that does not answer in half a second."""

    def on_start(self, ctx):
        self.doubts = False
        ctx.set_timer("ask", 1.0)

    def on_PING(self, msg, source, ctx):
        ctx.reply({"type": "PONG"})

    def on_PONG(self, msg, source, ctx):
        ctx.cancel_timer("late")

    def on_timer(self, name, ctx):
        self.doubts = name == "late"
        if name == "ask":
            ctx.broadcast({"type": "PING"})
            ctx.set_timer("late", 0.5)


@pytest.mark.parametrize(
    ("latency", "holds"), [pytest.param(0.2, True, marks=pytest.mark.slow), (0.3, False)]
)
def test_no_time_passes_over_a_message_that_must_arrive(latency, holds):
    nodes = dict.fromkeys("ab", Watch)
    found = af.explore(nodes, never=lambda state: state["a"].doubts, latency=latency, seconds=1)
    assert bool(found) is holds
    for step in found.steps:
        assert step.kind != "wait" or step.what <= 1.0


@pytest.mark.parametrize("fault", ["lose", "partition"])
def test_where_a_message_arrives_in_time_a_lost_one_breaks_what_counts_on_it(fault):
    nodes = dict.fromkeys("ab", Watch)
    found = af.explore(nodes, never=lambda state: state["a"].doubts, latency=0.2, **{fault: 1})
    assert "lose" in [step.kind for step in found.steps]
    assert found.sim.node("a").doubts


class Late:
    """Knows when it came back."""

    back = 0.0

    def on_start(self, ctx):
        ctx.set_timer("wait", 1.0)

    def on_timer(self, name, ctx): ...

    def on_recover(self, ctx):
        self.back = ctx.now


def test_a_node_may_crash_after_time_has_passed():
    @af.eventually(within=5)
    def nobody_came_back(state):
        return not any(node.back for node in state.values())

    found = af.explore(dict.fromkeys("ab", Late), properties=[nobody_came_back], crash=1)
    assert [step.kind for step in found.steps] == ["wait", "crash"]


def reached(nodes, tells):
    """Every state of the nodes that the simulator reaches when each event is tried at each moment."""
    first = af.Simulation(nodes=nodes)
    first.hold()
    seen, todo = set(), [first.run_for(0)]
    states = set()
    while todo:
        sim = todo.pop()
        image = repr([(name, vars(sim.node(name))) for name in nodes])
        flying = sorted(
            (each.source, each.destination, repr(each.payload)) for each in sim.pending().itertuples()
        )
        told = len(sim.requests)
        if (image, repr(flying), told) in seen:
            continue
        seen.add((image, repr(flying), told))
        states.add(image)
        for message in sim.pending().message:
            other = sim.branch()
            other.deliver(message)
            todo.append(other)
        if told < len(tells):
            other = sim.branch()
            other.tell(*tells[told])
            todo.append(other)
    return states


def test_every_state_that_the_simulator_can_reach_is_asked_about():
    """The slow obvious way: try everything, on the whole simulator."""
    seen = set()

    def look(state):
        seen.add(repr([(name, copy.copy(vars(node))) for name, node in state.items()]))
        return True

    class Listens:
        def on_start(self, ctx):
            self.heard = []

        def on_local(self, msg, ctx):
            ctx.broadcast(msg)
            self.heard.append(msg)

        def on_message(self, msg, source, ctx):
            self.heard.append(msg)

    nodes, tells = dict.fromkeys("ab", Listens), [("a", 1), ("b", 2)]
    assert af.explore(nodes, tells, always=look).is_complete
    assert seen >= (known := reached(nodes, tells))
    assert len(known) == 9


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"nodes": {}}, "nodes must be names with classes"),
        ({"nodes": {"a": Lock()}}, "cannot create nodes"),
        ({"do": ["a"]}, "do takes pairs"),
        ({"do": [("z", 1)]}, "no node is called 'z'; there are: a"),
        ({"crash": -1}, "crash must be a whole number"),
        ({"processes": 0}, "processes must be a whole number ≥ 1"),
        ({"latency": 0}, "latency must be a number of seconds > 0"),
        ({"seconds": 0}, "seconds must be a number of seconds > 0"),
        ({"decisions": "harmony"}, "decisions can be checked for agreement and validity"),
        ({"always": 7}, "a property is a function of a state"),
    ],
)
def test_what_cannot_be_explored_is_refused_with_the_reason(arguments, said):
    with pytest.raises(af.InvalidConfig, match=said):
        af.explore(**{"nodes": {"a": Lock}, **arguments})


class Beats:
    """Sets its timer again and again."""

    def on_start(self, ctx):
        self.beats = 0
        ctx.set_timer("beat", 1)

    def on_timer(self, name, ctx):
        self.beats += 1
        ctx.set_timer("beat", 1)


def test_with_a_budget_for_timers_nodes_that_beat_for_ever_have_all_their_states_looked_at():
    nodes = dict.fromkeys("ab", Beats)

    def total(state):
        return sum(node.beats for node in state.values())

    found = af.explore(nodes, never=lambda state: total(state) > 3, timeouts=3)
    assert found.is_complete
    assert found.states == 10  # (0, 0) to (3, 0), (2, 1), (1, 2), (0, 3)
    assert len(af.explore(nodes, never=lambda state: total(state) == 3, timeouts=3).steps) == 3
    assert len(af.explore(nodes, never=lambda state: total(state) == 3, timeouts=3, fifo=True).steps) == 3
    with pytest.raises(af.InvalidConfig, match="timeouts= is for timers that may fire at any moment"):
        af.explore(nodes, timeouts=3, latency=1.0)
    with pytest.raises(af.InvalidConfig, match="timeouts must be a whole number"):
        af.explore(nodes, timeouts=-1)


class Newest:
    """Reads the newest of two copies, and does not write it back for the next reader."""

    def on_start(self, ctx):
        self.copy, self.heard = (0, None), []

    def on_local(self, msg, ctx):
        self.request = ctx.request
        asked = {"type": "ASK"} if msg == "read" else {"type": "KEEP", "copy": (1, msg[1])}
        for name in (ctx.id, *ctx.peers):
            ctx.send(name, asked)

    def on_KEEP(self, msg, source, ctx):
        self.copy = msg["copy"]

    def on_ASK(self, msg, source, ctx):
        ctx.reply({"type": "COPY", "copy": self.copy})

    def on_COPY(self, msg, source, ctx):
        self.heard.append(msg["copy"])
        if len(self.heard) == 2:
            ctx.reply(max(self.heard)[1], to=self.request)


@pytest.mark.slow
def test_a_reader_that_finds_what_the_next_one_does_not_is_met_before_every_state_is_looked_at():
    do = [("a", ("write", 1)), ("b", "read"), ("c", "read")]
    found = af.explore(dict.fromkeys("abc", Newest), do, [af.linearizable("register")], seconds=60)
    assert len(found.steps) == 12
    assert found.states < 25_000, "a random order has found it, after the first short search"


class Stubborn:
    def on_local(self, msg, ctx):
        ctx.decide(msg)


def both_decided(state):
    return sum(map(len, state.decided.values())) == 2


@pytest.mark.parametrize("decisions", [(), ["validity"]])
def test_the_simulation_of_a_search_checks_the_decisions_that_the_search_did(decisions):
    sim = af.explore(dict.fromkeys("ab", Stubborn), PROPOSALS, goal=both_decided, decisions=decisions).sim
    assert sim.check()
    assert sim.branch().check()
    assert sim.check(decisions=["agreement"]).is_violated
