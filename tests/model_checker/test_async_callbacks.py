"""`explore` finds the same states for nodes with suspended callbacks as the simulator and as plain callbacks do."""

import random

import pytest
from searched_states import searched_states

import agentflow as af
from agentflow.model_checker.problem import Problem
from agentflow.model_checker.soundness.cross_check import random_simulation
from agentflow.model_checker.space import Space


class Store:
    def on_start(self, ctx):
        self.stable = {"value": 0}

    def on_GET(self, msg, source, ctx):
        self.respond(msg, self.stable["value"], ctx)

    def on_PUT(self, msg, source, ctx):
        self.stable["value"] = msg["value"]
        self.respond(msg, msg["value"], ctx)

    def respond(self, msg, value, ctx):
        ctx.reply(value)


class Adder(Store):
    """Reads the value of `s`, adds to it, and writes it back. What it has read is only in a local variable."""

    async def on_local(self, amount, ctx):
        try:
            value = await ctx.call("s", {"type": "GET"}, timeout=1)
            ctx.reply(await ctx.call("s", {"type": "PUT", "value": value + amount}, timeout=1))
        except TimeoutError:
            ctx.reply("timeout")


class PlainAdder(Store):
    """The same with plain callbacks."""

    def on_start(self, ctx):
        self.stable, self.open = {"value": 0, "calls": 0}, {}

    def respond(self, msg, value, ctx):
        ctx.reply({"type": "REPLY", "id": msg["id"], "value": value})

    def call(self, msg, request, amount, ctx):
        self.stable["calls"] += 1
        name = str(self.stable["calls"])
        self.open[name] = (request, amount)
        ctx.send("s", {**msg, "id": name})
        ctx.set_timer(name, 1)

    def on_local(self, amount, ctx):
        self.call({"type": "GET"}, ctx.request, amount, ctx)

    def on_REPLY(self, msg, source, ctx):
        if msg["id"] in self.open:
            ctx.cancel_timer(msg["id"])
            request, amount = self.open.pop(msg["id"])
            if amount is None:
                ctx.reply(msg["value"], to=request)
            else:
                self.call({"type": "PUT", "value": msg["value"] + amount}, request, None, ctx)

    def on_timer(self, name, ctx):
        ctx.reply("timeout", to=self.open.pop(name)[0])


def outcome(state):
    value = state["s"].stable["value"] if "s" in state else None
    return value, tuple(sorted((asked.message, asked.answers) for asked in state.asked))


@pytest.mark.parametrize(
    ("users", "faults"),
    [
        ("ab", {}),
        ("a", {"crash": 1, "duplicate": 1}),
        pytest.param("aa", {"crash": 1}, marks=pytest.mark.long),
        pytest.param("ab", {"duplicate": 1}, marks=pytest.mark.long),
    ],
)
def test_an_async_class_reaches_the_same_outcomes_as_its_plain_twin(users, faults):
    tells = list(zip(users, (1, 10), strict=False))
    one, other = (
        searched_states(dict.fromkeys(f"{users}s", kind), tells, outcome, **faults)
        for kind in (Adder, PlainAdder)
    )
    assert one == other
    assert len(one) > 5


def test_a_lost_update_is_found_and_replayed():
    def is_lost(state):
        return [asked.answers for asked in state.asked] == [(1,), (1,)]

    found = af.explore(dict.fromkeys("abs", Adder), [("a", 1), ("b", 1)], never=is_lost)
    assert is_lost(found.sim.state)
    assert "s receives {'type': 'PUT', 'value': 1} from a" in map(str, found.steps)


class Echo:
    async def on_local(self, n, ctx):
        ctx.reply(await ctx.call("b", n))

    def on_message(self, n, source, ctx):
        ctx.reply(n)


def test_a_reply_from_before_a_crash_resumes_no_later_call():
    def is_echoed(state):
        return all(asked.answers in ((), (asked.message,)) for asked in state.asked)

    assert af.explore(
        {"a": Echo, "b": Echo}, [("a", 1), ("a", 2), ("a", 3)], always=is_echoed, crash=2
    ).is_complete


class Remembers(Echo):
    """Two of its states differ only in a local variable of a suspended callback."""

    result = None

    async def on_local(self, n, ctx):
        drawn = ctx.random.randint(0, 2)
        self.result = drawn + await ctx.call("b", n)


def test_states_that_differ_only_in_a_local_variable_are_kept_apart():
    nodes = {"a": Remembers, "b": Remembers}
    assert searched_states(nodes, [("a", 10)], lambda state: state["a"].result) == {None, 10, 11, 12}


def test_a_search_can_start_where_a_callback_is_suspended():
    first = af.explore({"a": Echo, "b": Echo}, [("a", 1)], goal=lambda state: bool(state.messages))
    second = af.explore(start=first, goal=lambda state: state.asked[0].answers == (1,))
    assert second.sim.state.asked[0].answers == (1,)


def test_a_property_does_not_see_the_cleanup_of_a_discarded_copy():
    class Busy(Echo):
        is_busy = False

        async def on_local(self, n, ctx):
            self.is_busy = True
            try:
                await ctx.call("b", n)
            finally:
                self.is_busy = False

    assert searched_states({"a": Busy, "b": Busy}, [("a", 1)], lambda state: state["a"].is_busy) == {
        False,
        True,
    }


def test_the_order_of_a_set_that_was_made_during_a_wait_prevents_a_proof():
    class Picks:
        async def on_start(self, ctx):
            self.names = {"x", "y"}
            await ctx.sleep(1)
            self.first = next(iter(self.names))

    assert "depends on the order of a set" in af.explore({"a": Picks}).explanation


def test_a_sleep_of_0_seconds_between_simultaneous_timers_prevents_a_proof():
    class Naps:
        log = ""

        async def on_start(self, ctx):
            await ctx.gather(self.nap("a", ctx), self.nap("b", ctx))

        async def nap(self, name, ctx):
            await ctx.sleep(1)
            self.log += name
            await ctx.sleep(0)
            self.log += name.upper()

    assert af.Simulation(nodes={"a": Naps}).run_for(2).node("a").log == "abAB"
    found = af.explore({"a": Naps}, never=lambda state: state["a"].log == "abAB", seconds=0.3)
    assert not found.is_complete
    assert "may be due at the same instant" in found.explanation


def test_an_endless_handler_is_proved_only_within_a_bound():
    class Ticks:
        async def on_start(self, ctx):
            for ticks in range(10**9):
                self.is_late = ticks > 20
                await ctx.sleep(ctx.random.uniform(1, 2))

    assert af.explore({"a": Ticks}, never=lambda state: state["a"].is_late, timeouts=5).is_complete
    assert len(af.explore({"a": Ticks}, never=lambda state: state["a"].is_late).steps) == 21


def test_symmetry_does_not_merge_nodes_that_wait():
    class Asks(Echo):
        async def on_local(self, n, ctx):
            ctx.reply(await ctx.gather(*(ctx.call(peer, n) for peer in ctx.peers)))

    plain, reduced = (
        af.explore(dict.fromkeys("abc", Asks), [("a", 1)], symmetric=each) for each in ([], ["b", "c"])
    )
    assert reduced.is_complete
    assert reduced.states == plain.states


STATEMENTS = [
    "x = await self.ask(ctx, x)",
    "x = await self.ask(ctx, x)",
    "x += sum(await ctx.gather(self.ask(ctx, x), self.nap(ctx, x)))",
    "await ctx.sleep(ctx.random.uniform(0.5, 1.5))",
    "await ctx.sleep(0)",
    "x += ctx.random.randint(0, 1); await ctx.sleep(2)",
    "x += len(self.log); await ctx.sleep(1)",
    "log = self.log; await ctx.sleep(1); log.append(-x)",
    "self.log = [*self.log]; self.stable['x'] = x",
]
SOURCE = """
class Node:
    def on_start(self, ctx):
        self.log = [self.stable.get("x")]
    async def ask(self, ctx, x):
        try:
            return await ctx.call(ctx.peers[0], x, timeout={timeout})
        except TimeoutError:
            return -x
    async def nap(self, ctx, x):
        await ctx.sleep(1)
        self.log.append("nap")
        return x
    async def on_local(self, x, ctx):
        {local[0]}
        {local[1]}
        self.log.append(x)
    async def on_message(self, x, source, ctx):
        {message}
        ctx.reply(x + len(self.log))
"""


def logs(state):
    return tuple((name, repr(node.log)) for name, node in state.items())


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(each, marks=pytest.mark.long) for each in range(3, 30))]
)
def test_a_proof_covers_every_simulation_and_a_counterexample_replays(seed):
    rng, namespace = random.Random(seed), {"__name__": __name__}
    local, message = rng.sample(STATEMENTS, 2), rng.choice(["pass", *STATEMENTS[3:]])
    exec(SOURCE.format(timeout=rng.choice([None, 0.5]), local=local, message=message), namespace)
    nodes = dict.fromkeys("ab", namespace["Node"])
    options = rng.choice([{}, {"crash": 1}, {"duplicate": 1}, {"timeouts": 2}])
    tells = [("a", 1), (rng.choice("ab"), 2)][: 1 if options.keys() & {"crash", "duplicate"} else 2]
    searched, simulated = searched_states(nodes, tells, logs, **options), set()
    for run in range(100, 106):
        random_simulation(Space(Problem(nodes, tells, **options)), run).check(
            lambda state: simulated.add(logs(state)) or True
        )
    assert simulated
    assert simulated <= searched
    wanted = rng.choice(sorted(searched))
    assert (
        logs(af.explore(nodes, tells, never=lambda state: logs(state) == wanted, **options).sim.state)
        == wanted
    )


class HalfMajority:
    async def on_local(self, msg, ctx):
        await ctx.gather(count=1.5)


class NoChoice:
    def on_local(self, msg, ctx):
        ctx.random.sample([], 1)


@pytest.mark.parametrize("node", [HalfMajority, NoChoice])
def test_a_rejected_argument_is_reported_at_the_line_of_the_node(node):
    sim = af.Simulation(nodes={"a": node})
    sim.tell("a", 1)
    for text in (sim.check().explanation, af.explore({"a": node}, [("a", 1)]).explanation):
        assert "in on_local, line" in text.splitlines()[0]
        assert "validate.py" not in text
