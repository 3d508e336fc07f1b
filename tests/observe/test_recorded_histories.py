"""Histories are judged as Maelstrom and Jepsen mean them."""

import json
import random

import pandas as pd
import pytest

import agentflow as af


def test_transactions_that_replace_each_others_writes_are_a_write_cycle() -> None:
    history = [
        {"type": "ok", "value": [["w", "a", 1], ["r", "b", 2], ["w", "b", 3]]},
        {"type": "ok", "value": [["w", "b", 2], ["r", "a", 1], ["w", "a", 4]]},
    ]
    assert "G0" in af.check_history(history, "rw-register", consistency="read-uncommitted").facts["anomalies"]


@pytest.mark.parametrize("read", [[4], []])
def test_a_broadcast_adds_to_the_set(read: list[int]) -> None:
    steps = [("broadcast", 4), ("read", read)]
    history = [
        {"process": 0, "type": kind, "f": f, "value": value}
        for f, value in steps
        for kind in ("invoke", "ok")
    ]
    assert af.check_history(history, "set-full").is_violated == (not read)


def test_both_checkers_judge_each_key_as_a_register_of_its_own() -> None:
    for seed in range(50):
        rng = random.Random(seed)
        read, seen = rng.choice("xy"), rng.randrange(2)
        state = {key: rng.randrange(2) for key in "xy"}
        steps = [*(("write", *each) for each in state.items()), ("read", read, seen)]
        history = [
            {"process": 0, "type": kind, "f": f, "key": key, "value": value}
            for f, key, value in steps
            for kind in ("invoke", "ok")
        ]
        for verdict in (
            af.check_history(history, "cas-register"),
            af.check_history(history, "kv"),
            af.check_linearizable(history),
        ):
            assert verdict.is_violated == (seen != state[read]), seed


def sequential(*operations: tuple) -> list[dict]:
    return [
        {"process": 0, "type": kind, "f": f, "value": value}
        for f, asked, outcome, answer in operations
        for kind, value in (("invoke", asked), (outcome, answer))
    ]


def operations_on_keys(rng: random.Random, functions: list[str], *, echoes: bool) -> tuple[list[dict], bool]:
    """Return a history of `[key, value]` pairs, and whether its last read is wrong."""
    state = {key: rng.randrange(3) for key in rng.choice([["x"], ["x", "y"], [0, 1]])}
    steps = [("write", [*each], "ok", [*each]) for each in state.items()]
    for f in rng.choices(functions, k=5):
        key, old, new = rng.choice([*state]), rng.randrange(3), rng.randrange(3)
        value = [key, [old, new] if f == "cas" else new]
        is_done = f == "write" or state[key] == old
        steps.append((f, value, rng.choice(["ok", "ok", "info"]) if is_done else "fail", value))
        state[key] = new if is_done else state[key]
    key, is_wrong = rng.choice([*state]), rng.random() < 0.5
    answer = [key, 9 if is_wrong else state[key]]
    return sequential(*steps, ("read", answer if echoes else [key, None], "ok", answer)), is_wrong


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("functions", [["write"], ["write", "cas"]])
@pytest.mark.parametrize("echoes", [False, True])
def test_both_checkers_take_the_key_from_a_pair(functions: list[str], echoes: bool) -> None:
    for seed in range(20):
        history, is_wrong = operations_on_keys(random.Random(seed), functions, echoes=echoes)
        text = pd.DataFrame([each | {"value": json.dumps(each["value"])} for each in history])
        for form in (history, pd.DataFrame(history), text):
            verdicts = [af.check_history(form, "kv"), af.check_linearizable(form, "kv")]
            if not echoes:
                verdicts += [af.check_history(form, "cas-register"), af.check_linearizable(form, "register")]
            assert {each.outcome.value for each in verdicts} == {"violated" if is_wrong else "ok"}, seed


def test_a_register_may_hold_pairs() -> None:
    writes = [("write", pair, "ok", pair) for pair in (("x", 1), ("y", 2))]
    stale = sequential(*writes, ("read", None, "ok", ("x", 1)))
    assert af.check_history(stale, "cas-register").is_violated
    assert af.check_linearizable(stale).is_violated
    assert af.check_linearizable(sequential(("cas", (None, ("c1", 7)), "ok", None)))


def test_a_read_that_returns_another_key_is_refused() -> None:
    history = sequential(("read", ["x", None], "ok", ["y", None]))
    for check in (af.check_history, af.check_linearizable):
        with pytest.raises(af.InvalidConfig, match="the key that it asked for"):
            check(history, "kv")


def test_independent_locks_are_checked_one_by_one_and_independent_sets_are_refused() -> None:
    locks = [("acquire", [key, None], "ok", [key, None]) for key in "xyx"]
    assert af.check_history(sequential(*locks[:2]), "mutex")
    assert af.check_history(sequential(*locks), "mutex").is_violated
    sets = sequential(("add", ["x", 1], "ok", ["x", 1]), ("read", ["x", None], "ok", ["x", [1]]))
    with pytest.raises(af.InvalidConfig, match="each key separately"):
        af.check_history(sets, "set-full")


@pytest.mark.parametrize(
    ("model", "f", "key", "words"),
    [("counter", "add", "y", "each key separately"), ("cas-register", "write", None, "no 'key'")],
)
def test_keys_that_a_model_cannot_honour_are_refused(model: str, f: str, key: str | None, words: str) -> None:
    history = [
        {"process": at, "type": "invoke", "f": f, "key": each, "value": 1}
        for at, each in enumerate(("x", key))
    ]
    with pytest.raises(af.InvalidConfig, match=words):
        af.check_history(history, model)


def test_events_are_not_ordered_by_an_index_that_each_client_counts() -> None:
    history = [
        {"process": process, "index": index, "type": kind, "f": "write", "value": 1}
        for process in (0, 1)
        for index, kind in enumerate(("invoke", "ok"))
    ]
    with pytest.raises(af.InvalidConfig, match="two events have index=0"):
        af.check_linearizable(history, "register")
