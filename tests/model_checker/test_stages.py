"""Goals, stages, prunes, `off=` and users who wait, compared with a slow search and with the simulator."""

from __future__ import annotations

import functools
import math
import random

import pytest

import agentflow as af
from agentflow.model_checker.explorer import is_about_draws
from agentflow.model_checker.path import Path
from agentflow.model_checker.searches.random_walks import random_walk
from agentflow.model_checker.searches.search import Limits, search
from agentflow.model_checker.space import Event, Space

# --- primary-backup with a view server ------------------------------------------------------------------


class ViewServer:
    """Promotes the backup if the primary seems to be dead."""

    def on_start(self, ctx):
        ctx.set_timer("suspect", 1)

    def on_timer(self, name, ctx):
        ctx.broadcast({"type": "VIEW", "primary": "s2"})


class Server:
    """Answers reads without asking its backup."""

    forwarded = ("write",)

    def on_start(self, ctx):
        self.primary, self.value, self.done = "s1", None, {}

    def on_VIEW(self, msg, source, ctx):
        self.primary = msg["primary"]

    def on_CALL(self, msg, source, ctx):
        if self.primary != ctx.id:
            return
        if ctx.id == "s1" and msg["op"][0] in self.forwarded:
            ctx.send("s2", {**msg, "type": "FORWARD", "client": source})
        else:
            ctx.send(source, self.execute(msg))

    def on_FORWARD(self, msg, source, ctx):
        if self.primary == source:
            ctx.send(source, {**msg, "type": "ACK", "result": self.execute(msg)})

    def on_ACK(self, msg, source, ctx):
        self.execute(msg)
        ctx.send(msg["client"], msg["result"])

    def execute(self, msg):
        if msg["id"] not in self.done:
            self.value = msg["op"][1] if msg["op"][0] == "write" else self.value
            self.done[msg["id"]] = self.value
        return {"type": "RESULT", "id": msg["id"], "value": self.done[msg["id"]]}


class CarefulServer(Server):
    forwarded = ("write", "read")


class Client:
    """Takes one request at a time."""

    def on_start(self, ctx):
        self.primary, self.call, self.count, self.token = "s1", None, 0, None

    def on_local(self, op, ctx):
        assert self.call is None, "one request at a time"
        self.count += 1
        self.call, self.token = {"type": "CALL", "id": f"{ctx.id}/{self.count}", "op": op}, ctx.request
        ctx.send(self.primary, self.call)

    def on_VIEW(self, msg, source, ctx):
        self.primary = msg["primary"]
        if self.call:
            ctx.send(self.primary, self.call)

    def on_RESULT(self, msg, source, ctx):
        if self.call and msg["id"] == self.call["id"]:
            self.call = None
            ctx.reply(msg["value"], to=self.token)


def system(server):
    return {"view": ViewServer, "s1": server, "s2": server, "c1": Client, "c2": Client}


def view_changed(state):
    return state["s2"].primary == state["c1"].primary == "s2" and state["s1"].value == 1


def after_the_change_of_view(server):
    first = af.explore(system(server), [("c1", ("write", 1))], goal=view_changed)
    user = [("c1", ("write", 2)), ("c2", ("read",))]
    idle = af.explore(start=first, goal=lambda state: state["c1"].call is None)
    return af.explore(start=idle, do=[user], properties=[af.linearizable()], off={"links": [("view", "s1")]})


def test_the_stale_read_of_the_old_primary_is_found_after_the_change_of_view():
    found = after_the_change_of_view(Server)
    assert not found
    assert "linearizable" in found.explanation
    assert [request.result for request in found.sim.requests] == [1, 2, 1]
    assert found.sim.check().is_violated
    assert "(8 in earlier stages)" in str(found)


def test_a_primary_that_asks_its_backup_holds_but_only_from_there():
    found = after_the_change_of_view(CarefulServer)
    assert found.is_complete
    assert found.explanation.endswith("states (only from the given start and without what is off)")


def test_the_written_test_repeats_every_stage():
    namespace = {}
    exec(after_the_change_of_view(Server).to_test(), namespace)
    (test,) = [value for name, value in namespace.items() if name.startswith("test_")]
    with pytest.raises(af.InvariantViolated, match="linearizable"):
        test()


CALLS = [("c1", ("write", 1)), ("c1", ("read",))]


def test_a_client_that_takes_one_request_at_a_time_is_broken_only_by_users_who_do_not_wait():
    assert "one request at a time" in af.explore(system(CarefulServer), CALLS).explanation
    assert af.explore(system(CarefulServer), [CALLS], [af.linearizable()]).is_complete


def test_users_who_wait_make_their_remaining_requests_while_the_nodes_recover():
    @af.eventually(within=5)
    def all_answered(state):
        return len(state.asked) == 2 and all(each.answers for each in state.asked)

    nodes, user = {"a": Relay, "b": Relay}, [("a", 1), ("b", 2)]
    found = af.explore(nodes, [user], [all_answered], seconds=0.3)
    assert found
    assert found.recoveries
    assert not af.explore(nodes, [user], [all_answered], lose=1)


# --- results --------------------------------------------------------------------------------------------


class Counter:
    def on_start(self, ctx):
        self.count, self.fired = 0, ()
        self.stable = {"count": 0}

    def on_recover(self, ctx):
        self.count, self.fired = self.stable["count"], ()

    def on_local(self, msg, ctx):
        ctx.broadcast({"type": "ADD"})
        ctx.set_timer("soon", 1)
        ctx.set_timer("late", 2)
        ctx.reply("sent")

    def on_ADD(self, msg, source, ctx):
        self.count = self.stable["count"] = self.count + 1

    def on_timer(self, name, ctx):
        self.fired += (name,)


PAIR, TWICE = {"a": Counter, "b": Counter}, [("a", 1), ("a", 2)]


def counted(count, name="b"):
    def has_counted(state):
        return state[name].count == count

    return has_counted


def test_a_goal_is_reached_by_a_shortest_path_and_nothing_is_said_to_hold():
    found = af.explore(PAIR, TWICE, always=lambda state: state["b"].count < 2, goal=counted(1))
    assert (bool(found), found.reached, found.is_complete) == (True, True, False)
    assert str(found).splitlines()[0] == "goal 'has counted' reached, after 2 steps:"
    assert found.sim.node("b").count == 1
    assert "paused at the goal" in found._repr_mimebundle_()["text/html"]


def test_a_goal_that_is_missed_is_false_and_no_start():
    found = af.explore(PAIR, TWICE, goal=counted(3))
    assert (bool(found), found.reached, found.is_complete, bool(found.verdict)) == (False, False, True, False)
    assert found.explanation.startswith("goal 'has counted' not reached: it is false in all ")
    assert "✓" not in found._repr_mimebundle_()["text/html"]
    with pytest.raises(af.InvalidConfig, match="not reached"):
        af.explore(start=found)
    assert "Not a proof" in af.explore(PAIR, TWICE, goal=counted(3), depth=1).explanation


def test_a_violation_in_a_goal_state_or_a_pruned_state_is_reported():
    for name in ("goal", "prune"):
        found = af.explore(PAIR, TWICE, never=counted(1), **{name: counted(1)})
        assert (bool(found), found.reached) == (False, False)


def test_a_proof_with_a_prune_says_so():
    found = af.explore(PAIR, TWICE, never=counted(2), prune=counted(1))
    assert found.explanation == f"holds in all {found.states} states (only within the pruned space)"


def test_a_pruned_state_is_not_taken_for_a_deadlock():
    reaches_two = af.eventually(counted(2))
    found = af.explore(PAIR, TWICE, [reaches_two], prune=counted(1), off={"nodes": ["a"]}, seconds=0.2)
    assert found.recoveries
    assert found
    assert af.explore(PAIR, TWICE, [reaches_two], prune=counted(1), seconds=0.2)
    assert not af.explore(PAIR, TWICE, [af.eventually(counted(3))], prune=counted(1))


@pytest.mark.slow
def test_a_later_stage_starts_at_a_violation_with_its_own_budgets_and_properties():
    first = af.explore(PAIR, TWICE, never=lambda state: state.down and state["a"].fired, crash=1)
    assert first.sim.state.down == ("b",)
    assert af.explore(start=first, never=lambda state: "a" in state.down).is_complete
    assert af.explore(start=first, never=lambda state: not state["a"].fired).is_complete
    assert not af.explore(start=first, goal=counted(2), off={"nodes": ["b"]})
    second = af.explore(start=first, goal=counted(3), duplicate=1, processes=2)
    assert second.steps[: len(first.steps)] == first.steps
    assert second.sim.node("b").count == 3


def test_a_timer_does_not_wait_for_one_that_is_off():
    def only_late(state):
        return state["a"].fired == ("late",)

    assert not af.explore(PAIR, TWICE[:1], goal=only_late)
    assert not af.explore(PAIR, TWICE[:1], goal=only_late, off={"timers": ["a"]})
    found = af.explore(PAIR, TWICE[:1], goal=only_late, off={"timers": [("a", "soon")]})
    assert only_late(found.sim.state)


def test_time_carries_over_and_a_link_that_is_off_outlasts_the_latency():
    def fired(count):
        return lambda state: len(state["a"].fired) == count and not state["b"].count

    assert not af.explore(PAIR, TWICE[:1], goal=fired(1), latency=0.1, seconds=0.1)
    first = af.explore(PAIR, TWICE[:1], goal=fired(1), latency=0.1, off={"links": [("a", "b")]})
    assert not af.explore(start=first, goal=fired(2), seconds=0.1)
    second = af.explore(start=first, goal=lambda state: len(state["a"].fired) == 2)
    assert (second.sim.node("a").fired, second.sim.node("b").count) == (("soon", "late"), 1)
    assert second.sim.now - first.sim.now == pytest.approx(1)


@pytest.mark.parametrize("name", "bc")
def test_symmetry_is_not_used_where_the_prune_tells_the_nodes_apart(name):
    other, seen = "bc".replace(name, ""), set()
    found = af.explore(
        dict.fromkeys("abc", Counter),
        TWICE,
        always=lambda state: seen.add((state[name].count, state[other].count)) or True,
        prune=counted(1, name),
        timeouts=0,
        symmetric=["b", "c"],
    )
    plain = af.explore(dict.fromkeys("abc", Counter), TWICE, prune=counted(1, name), timeouts=0)
    assert found.is_complete
    assert found.states == plain.states
    assert (0, 2) in seen


class Gambler:
    def on_local(self, msg, ctx):
        self.drawn = ctx.random.choice("xy") if msg == "choose" else ctx.random.random() > 0.5


def test_a_stage_that_would_draw_differently_from_the_earlier_ones_is_refused():
    first = af.explore(
        {"a": Gambler}, [("a", "choose")], goal=lambda state: vars(state["a"]).get("drawn") == "y"
    )
    with pytest.raises(af.Refused, match="earlier stages") as caught:
        af.explore(start=first, do=[("a", "float")])
    assert is_about_draws(caught.value), "a lab then keeps the earlier stage"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"goal": 3}, "goal takes a function"),
        ({"prune": [len]}, "prune takes a function"),
        ({"start": "found"}, "start takes the result"),
        ({"off": ["a"]}, "off takes a dict"),
        ({"off": {"link": []}}, "off takes a dict"),
        ({"off": {"nodes": "a"}}, "takes a list"),
        ({"off": {"links": ("a", "b")}}, "takes a list"),
        ({"off": {"timers": [("z", "soon")]}}, "no node is called 'z'"),
        ({"off": {"nodes": ["a"]}, "latency": 1}, "links instead"),
        ({"off": {"nodes": ["a"]}, "symmetric": ["a", "b"]}, "off= distinguishes"),
        ({"do": [[("a", 1), "b"]]}, "do takes pairs"),
        ({"do": [[("z", 1)]]}, "no node is called 'z'"),
    ],
)
def test_bad_arguments_are_refused(options, message):
    with pytest.raises(af.InvalidConfig, match=message):
        af.explore(PAIR, **options)


def test_a_stage_keeps_the_settings_of_the_first_and_does_not_follow_an_exception():
    first = af.explore(PAIR, TWICE, goal=counted(1))
    assert af.explore(PAIR, start=first, goal=counted(2))
    for options in ({"fifo": True}, {"seed": 1}, {"nodes": {"a": Counter}}, {"latency": 1}):
        with pytest.raises(af.InvalidConfig, match="differs from the search in start="):
            af.explore(start=first, **options)
    with pytest.raises(af.InvalidConfig, match="one request at a time"):
        af.explore(start=af.explore(system(Server), CALLS))


# --- against a slow search ------------------------------------------------------------------------------


class Relay:
    """Logs what happens to it, and replies to a request when a neighbour has echoed it."""

    def on_start(self, ctx):
        self.log = ()

    def on_local(self, msg, ctx):
        self.log += (msg,)
        ctx.send(ctx.random.choice(ctx.peers), ("ping", ctx.request))
        ctx.set_timer("t", 1)

    def on_message(self, msg, source, ctx):
        self.log += (msg[0],)
        if msg[0] == "ping":
            ctx.send(source, ("pong", msg[1]))
        else:
            ctx.reply("done", to=msg[1])

    def on_timer(self, name, ctx):
        self.log += (name,)


def shown(state):
    return tuple((name, node.log) for name, node in state.items())


def every_state(space, users, off, is_pruned):
    """Return the distance of each state, by taking every event everywhere. Only `Path.apply` is shared."""
    local, problem, size = space.locals, space.problem, space.size
    found, seen, queue = {}, set(), [()]
    for events in queue:
        path = Path(space)
        for event in events:
            path.apply(event)
        state, lost = path.global_state, sum(event.kind == "lose" for event in events)
        links = sorted(
            path.in_flight, key=lambda each: local.message_keys[each][:2] if problem.fifo else each
        )
        tails = [path.cuttable_tail(node) for node in range(size) if state[-2] and problem.fifo]
        if (key := (state, *links, lost, *tails)) in seen:
            continue
        seen.add(key)
        up = {
            name: local.node(each)
            for name, each in zip(space.names, state, strict=False)
            if local.is_up(each)
        }
        found.setdefault(shown(up), len(events))
        if is_pruned(up):
            continue
        asked = {each.message: each.answers for each in space.requests.asked(state[size])}
        others = []
        for user in users:
            left = [at for at, (_, message) in enumerate(user) if message not in asked]
            if left and user[left[0]][0] in up and (not left[0] or asked[user[left[0] - 1][1]]):
                others.append(
                    Event(space.names.index(user[left[0]][0]), "tell", problem.tells.index(user[left[0]]))
                )
        for at, each in enumerate(path.in_flight):
            link = local.message_keys[each][:2]
            is_behind = problem.fifo and link in [
                local.message_keys[other][:2] for other in path.in_flight[:at]
            ]
            if link not in off.get("links", ()) and not is_behind:
                kinds = ["deliver"] + ["duplicate"] * bool(state[-1]) + ["lose"] * (lost < problem.lose)
                others += [Event(local.goes_to[each], kind, each) for kind in kinds]
        for node, name in enumerate(space.names):
            if name not in up:
                others.append(Event(node, "restart"))
            elif state[-2]:
                cuts = range(len(path.cuttable_tail(node)) + 1)
                others += [Event(node, kind, cut) for kind in ("crash", "stop") for cut in cuts]
            if local.states[state[node]].timers and state[-3] and name not in off.get("timers", ()):
                others.append(Event(node, "timer", "t"))
        queue += [
            (*events, each._replace(branch=branch))
            for each in others
            if space.names[each.node] not in off.get("nodes", ())
            for branch in range(size - 1 if each.kind == "tell" else 1)
        ]
    return found


def compare(seed):
    rng = random.Random(seed)
    names = rng.choice(["ab", "ab", "abc"])
    begin = {"nodes": dict.fromkeys(names, Relay), "fifo": rng.random() < 0.3}
    users = []
    for stage in range(2):
        new = [[(rng.choice(names), f"{stage}/{each}") for each in range(2 - stage)]]
        users += new
        off = rng.choice([{}, {}, {"nodes": ["b"]}, {"links": [("b", "a")]}, {"timers": ["a"]}])
        budget = rng.choice([{}, {"crash": 1}, {"duplicate": 1}, {"lose": 1}])
        rate = rng.choice([0, 0.15, 0.3])

        def is_pruned(state, rate=rate):
            return random.Random(f"{seed}/{shown(state)}").random() < rate

        options = {"off": off, "prune": is_pruned if rate else None, "timeouts": 1, "seconds": 60}
        explore = functools.partial(af.explore, do=new, **begin, **budget, **options)
        searched = set()
        proof = explore(always=lambda state, searched=searched: searched.add(shown(state)) or True)
        assert proof.is_complete, proof
        slow = every_state(proof._space, users, off, is_pruned)
        space = Space(proof._space.problem)
        searched.clear()
        assert search(space, Limits()).complete
        assert searched == slow.keys()
        for walk in range(30):
            random_walk(space, str(walk))
        assert searched == slow.keys()

        wanted = rng.choice(sorted(slow))
        found = explore(goal=lambda state, wanted=wanted: shown(state) == wanted)
        assert shown(found.sim.state) == wanted
        assert len(found.steps) - (len(begin["start"].steps) if stage else 0) == slow[wanted]
        begin = {"start": found}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(9, 11))
def test_two_stages_reach_the_states_of_a_slow_search_and_replay(seed):
    compare(seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(5, 9), *range(11, 48)])
def test_so_it_is_for_many_more_problems(seed):
    compare(seed)


def test_a_search_without_a_time_limit_ends_at_its_limit_of_states():
    class Ticker:
        def on_start(self, ctx):
            self.ticks = 0
            ctx.set_timer("tick", 1)

        def on_timer(self, name, ctx):
            self.ticks += 1
            ctx.set_timer("tick", 1)

    found = af.explore({"a": Ticker}, states=50, seconds=math.inf)
    assert (found.walks, found.is_complete) == (300, False)
