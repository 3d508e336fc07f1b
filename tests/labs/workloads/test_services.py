"""Each service keeps its guarantee, and is no stronger."""

import functools
import random
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.machine import Received, Woken
from agentflow.labs.workloads.services import SERVICES

STORES = ["lin-kv", "seq-kv", "lww-kv"]


class Service:
    """A service with a clock that each request advances by a millisecond."""

    def __init__(self, name, seed=0):
        self.machine, self.now = CallbackMachine.start(SERVICES[name](), name, seed=seed), 0.0

    def ask(self, source, request):
        self.wait(0.001)
        self.machine.handle(Received(source, request), self.now)
        [sent] = self.machine.ready()
        assert sent.to == source
        return sent.message

    def wait(self, seconds):
        self.now += seconds
        while self.machine.deadline <= self.now:
            self.machine.handle(Woken(), self.machine.deadline)
            self.machine.ready()


def read(key="x"):
    return {"type": "read", "key": key}


def write(value, key="x"):
    return {"type": "write", "key": key, "value": value}


def cas(old, new, key="x", **more):
    return {"type": "cas", "key": key, "from": old, "to": new, **more}


def outcome(reply):
    return reply.get("value", reply.get("code", "ok"))


def model(request, state):
    """Return the outcome of a request on a plain dict, and the dict after it."""
    key = request["key"]
    if request["type"] == "write":
        return "ok", state | {key: request["value"]}
    if key not in state:
        return 20, state
    if request["type"] == "read":
        return state[key], state
    return ("ok", state | {key: request["to"]}) if state[key] == request["from"] else (22, state)


def random_run(name, seed):
    rng, service, seen = random.Random(seed), Service(name, seed), []
    for _ in range(14):
        source, key, old, new = rng.choice("abc"), rng.choice("xy"), rng.randrange(3), rng.randrange(3)
        request = rng.choice([read(key), write(new, key), cas(old, new, key)])
        seen.append((source, request, outcome(service.ask(source, request))))
    return seen


def is_in_order(seen):
    state = {}
    for _, request, result in seen:
        expected, state = model(request, state)
        if expected != result:
            return False
    return True


def is_sequential(seen):
    """Search all interleavings of the callers' requests."""
    callers = [[each for each in seen if each[0] == source] for source in "abc"]

    @functools.cache
    def search(places, state):
        for at, (requests, place) in enumerate(zip(callers, places, strict=True)):
            if place < len(requests):
                expected, after = model(requests[place][1], dict(state))
                further = (*places[:at], place + 1, *places[at + 1 :])
                if expected == requests[place][2] and search(further, frozenset(after.items())):
                    return True
        return sum(places) == len(seen)

    return search((0, 0, 0), frozenset())


def test_lin_kv_behaves_like_one_dict():
    assert all(is_in_order(random_run("lin-kv", seed)) for seed in range(50))


def test_seq_kv_is_sequentially_consistent_and_not_linearizable():
    runs = [random_run("seq-kv", seed) for seed in range(200)]
    assert all(map(is_sequential, runs))
    assert sum(map(is_in_order, runs)) < 150


@pytest.mark.parametrize(("writes", "oldest"), [(4, 0), (50, 19)])
def test_seq_kv_serves_each_of_its_last_32_states_about_equally_often(writes, oldest):
    store = Service("seq-kv")
    for value in range(1, writes + 1):
        store.ask("a", write(value))
    seen = Counter(store.ask(f"c{number}", read()).get("value", 0) for number in range(1500))
    assert sorted(seen) == list(range(oldest, writes + 1))
    assert max(seen.values()) < 2 * 1500 / len(seen)


def test_seq_kv_may_order_a_write_that_changes_nothing_in_the_past():
    def last_read(seed):
        store = Service("seq-kv", seed)
        store.ask("a", write(1))
        while store.ask("b", cas(1, 2))["type"] != "cas_ok":
            pass
        store.ask("a", write(1))
        return outcome(store.ask("b", read()))

    assert {last_read(seed) for seed in range(40)} == {1, 2}


def test_lww_kv_is_not_even_sequentially_consistent():
    assert not any(is_sequential(random_run("lww-kv", seed)) for seed in range(3))


def test_lww_kv_loses_updates_and_then_converges_on_one_of_them():
    winners = set()
    for seed in range(20):
        store = Service("lww-kv", seed)
        store.ask("a", write(0))
        store.wait(5)
        written = [new for new in (1, 2) if store.ask("a", cas(0, new))["type"] == "cas_ok"]
        store.wait(5)
        [final] = {outcome(store.ask("b", read())) for _ in range(30)}
        assert final in written
        if written == [1, 2]:
            winners.add(final)
    assert winners == {1, 2}, "both cas succeed, and either may be the one that is lost"


def test_lin_tso_gives_increasing_timestamps_to_all_callers():
    oracle = Service("lin-tso")
    assert [oracle.ask(source, {"type": "ts"})["ts"] for source in "abab"] == [0, 1, 2, 3]


def test_a_cas_creates_a_key_only_on_request_and_compares_values_as_json():
    store, key = Service("lin-kv"), ["log", 1]
    assert outcome(store.ask("a", cas(0, 1, key))) == 20
    assert outcome(store.ask("a", cas(0, {"b": (1,), 2: None}, key, create_if_not_exists=True))) == "ok"
    assert outcome(store.ask("a", cas({"2": None, "b": [1]}, 1, key))) == "ok"
    assert outcome(store.ask("a", cas(True, 2, key))) == 22
    assert store.ask("a", read(key) | {"msg_id": 7}) == {"type": "read_ok", "value": 1, "in_reply_to": 7}


@pytest.mark.parametrize("name", STORES)
def test_a_store_says_what_is_wrong_with_a_request(name):
    store = Service(name)
    assert store.ask("a", write(b"bytes"))["code"] == 12
    assert store.ask("a", "hello")["code"] == store.ask("a", {"type": "ts"})["code"] == 10


def test_a_missing_field_is_null():
    store = Service("lin-kv")
    first = {"type": "cas", "key": 1, "to": 5, "create_if_not_exists": True}
    assert store.ask("a", first)["type"] == "cas_ok"
    assert store.ask("a", first)["text"] == "current value 5 is not null"
    assert store.ask("a", {"type": "write", "key": 1})["type"] == "write_ok"
    assert store.ask("a", first)["type"] == "cas_ok"


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.sampled_from(["read", "write", "cas", "ts"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=1), inner, max_size=2),
    max_leaves=3,
)


@settings(max_examples=60)
@given(
    st.fixed_dictionaries({}, optional=dict.fromkeys(["type", "key", "value", "from", "to", "msg_id"], JSON))
)
def test_a_service_answers_any_json(body):
    for name in SERVICES:
        assert Service(name).ask("a", body)["type"] in ("error", f"{body.get('type')}_ok")
