"""Sequential consistency, through `check_history`: textbook histories, and a comparison with all interleavings."""

import json
import random
import re
from collections import Counter

import pandas as pd
import pytest
from workload_solutions import SequentialProxy

import agentflow as af
from agentflow.check import sequential


def events(text):
    """Return a history of `kv` whose operations do not overlap. `A:w(x)1?` is a write with an unknown outcome."""
    history = []
    for process, letter, key, digit, mark in re.findall(r"(\w):([rw])\((\w)\)(\d)([?!]?)", text):
        f, value = {"r": "read", "w": "write"}[letter], int(digit)
        call = {"process": process, "f": f}
        history.append({**call, "type": "invoke", "value": [key, value if f == "write" else None]})
        history.append({**call, "type": {"": "ok", "?": "info", "!": "fail"}[mark], "value": [key, value]})
    return history


def completions(history):
    return [event for event in history if event["type"] != "invoke"]


def check(history, model="kv", initial=0):
    return af.check_history(history, model, consistency="sequential", initial=initial)


STALE = "A:w(x)1 B:r(x)0"
DEKKER = "A:w(x)1 B:w(y)1 A:r(y)0 B:r(x)0"
IRIW = "A:w(x)1 B:w(y)1 C:r(x)1 C:r(y)0 D:r(y)1 D:r(x)0"
# Herlihy and Wing's H7 and H8 are about queues. Here the last write wins, where there the first item leaves.
H7 = "A:w(q)1 B:w(q)2 B:r(q)1"
H8 = "A:w(p)1 B:w(q)2 A:w(q)1 B:w(p)2 A:r(q)2 B:r(p)1"


@pytest.mark.parametrize(
    ("text", "is_sequential"),
    [
        pytest.param(H7, True, id="Herlihy and Wing: one object"),
        pytest.param(H8, False, id="Herlihy and Wing: two objects"),
        pytest.param(STALE, True, id="Attiya and Welch: a local read"),
        pytest.param(DEKKER, False, id="Attiya and Welch: local reads and writes"),
        pytest.param("A:w(x)1 B:w(x)2 C:r(x)2 D:r(x)2 C:r(x)1 D:r(x)1", True, id="Tanenbaum: one order"),
        pytest.param("A:w(x)1 B:w(x)2 C:r(x)2 D:r(x)1 C:r(x)1 D:r(x)2", False, id="Tanenbaum: two orders"),
        pytest.param(IRIW, False, id="independent reads of independent writes"),
        pytest.param("A:w(x)1 B:r(x)1 C:r(x)0", True, id="new then old, by two processes"),
        pytest.param("A:w(x)1 B:r(x)1 B:r(x)0", False, id="new then old, by one process"),
        pytest.param("B:r(x)1 A:w(x)1", True, id="another's later write"),
        pytest.param("A:r(x)1 A:w(x)1", False, id="its own later write"),
    ],
)
def test_textbook_histories_that_are_not_linearizable(text, is_sequential):
    assert af.check_history(events(text), "kv", initial=0).is_violated
    assert check(events(text)).outcome == ("ok" if is_sequential else "violated")


@pytest.mark.parametrize("text", [DEKKER, IRIW, H8])
def test_a_history_can_be_violated_although_each_key_is_consistent(text):
    history = events(text)
    assert check(history).is_violated
    for key in {event["value"][0] for event in history}:
        assert check([event for event in history if event["value"][0] == key])


@pytest.mark.parametrize(
    ("printed", "is_possible"), [("001011", True), ("110101", True), ("000000", False), ("001001", False)]
)
def test_the_signatures_of_tanenbaum_and_van_steen(printed, is_possible):
    programs = "A:w(x)1 A:r(y){} A:r(z){} B:w(y)1 B:r(x){} B:r(z){} C:w(z)1 C:r(x){} C:r(y){}"
    assert bool(check(events(programs.format(*printed)))) == is_possible


@pytest.mark.parametrize(
    ("text", "outcome"),
    [
        ("A:w(x)1! A:r(x)0", "ok"),
        ("A:w(x)1! B:r(x)1", "violated"),
        ("A:w(x)1? A:r(x)0", "ok"),
        ("A:w(x)1? A:r(x)0 A:r(x)1", "ok"),
        ("A:w(x)1? A:r(x)1 A:r(x)0", "violated"),
        ("A:w(y)1 A:w(x)1? B:r(x)1 B:r(y)0", "violated"),
        ("A:w(x)1 A:r(x)7? A:r(x)8!", "ok"),
        ("A:w(x)1?", "unknown"),
    ],
)
def test_a_failed_write_has_no_effect_and_an_uncertain_one_may_have_it_late(text, outcome):
    assert check(events(text)).outcome == outcome
    assert check(completions(events(text))).outcome == outcome


def test_a_mutex_may_be_taken_out_of_turn_but_not_twice():
    def lock(*steps):
        return [{"process": process, "type": "ok", "f": f} for process, f in steps]

    assert check(lock((0, "acquire"), (1, "acquire"), (0, "release")), "mutex", None)
    twice = check(lock((0, "acquire"), (1, "acquire")), "mutex", None)
    assert twice.explanation.splitlines()[1:] == ["  process 0: #0 acquire()", "  process 1: #1 acquire()"]


# --- the verdict --------------------------------------------------------------------------------------------


def test_a_violation_lists_only_the_operations_that_show_it_by_process():
    verdict = check(completions(events(f"C:w(z)1 A:r(z)1 {DEKKER} C:w(x)2 B:r(x)2")))
    assert verdict.explanation.splitlines() == [
        "nonsequential: no order explains these results and keeps the order of each process, given the initial value 0",
        "  process A: #2 write('x', 1), then #4 read('y') -> 0",
        "  process B: #3 write('y', 1), then #5 read('x') -> 0",
    ]
    assert verdict.anomalies.operations.tolist() == [[2, 3, 4, 5]]


def test_a_read_is_not_blamed_without_the_write_that_explains_it():
    verdict = check(completions(events("B:r(x)1 B:r(x)0 C:w(y)1 A:w(x)1")))
    assert verdict.anomalies.operations.tolist() == [[0, 3, 1]]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("text", [STALE, DEKKER, STALE * 1001], ids=["ok", "violated", "unknown"])
def test_the_display_names_the_model_and_says_nothing_of_time(text):
    shown = check(events(text))._repr_mimebundle_()
    for form in ("text/plain", "text/html"):
        assert "kv (sequential)" in shown[form]
        assert not re.search("lineariz|time", shown[form].rpartition("</style>")[2])


def test_the_default_is_linearizability_under_the_name_of_the_model():
    assert af.check_history(events(STALE), "kv", initial=0).promise == "kv"


def test_beyond_either_limit_the_verdict_is_unknown(monkeypatch):
    assert check(events(STALE * 1000))
    long = check(events(f"{STALE * 1000} A:r(x)1"))
    assert (long.outcome, "the limit is 2,000" in long.explanation) == ("unknown", True)
    monkeypatch.setattr(sequential, "STEPS", 1)
    hard = check(events("A:w(x)1 B:w(x)2 A:w(y)1 B:w(y)2 C:r(x)1 C:r(y)1"))
    assert (hard.outcome, "not decided within 1 steps" in hard.explanation) == ("unknown", True)


def test_a_linearizable_history_is_valid_at_any_length():
    assert len(check(events("A:w(x)1 B:w(y)2 B:r(x)1 " * 900)).facts["order"]) == 2700


# --- the input ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_invocations", [True, False])
@pytest.mark.parametrize(("text", "outcome"), [(STALE, "ok"), (DEKKER, "violated")])
def test_every_form_of_a_history_gets_the_same_verdict(text, outcome, has_invocations, tmp_path):
    history = events(text) if has_invocations else completions(events(text))
    by_process = sorted(history, key=lambda event: event["process"])
    own_clocks = [{**event, "time": at - 100 * ord(event["process"])} for at, event in enumerate(history)]
    keyed = [{**event, "key": event["value"][0], "value": event["value"][1]} for event in history]
    edn = "".join(
        f'{{:process "{each["process"]}" :type :{each["type"]} :f :{each["f"]} :value {json.dumps(each["value"])}}}'
        for each in history
    )
    (tmp_path / "h.edn").write_text(edn.replace("null", "nil"))
    (tmp_path / "h.json").write_text(json.dumps(history))
    pd.DataFrame(keyed).to_csv(tmp_path / "h.csv", index=False)
    for form in (by_process, own_clocks[::-1], keyed, pd.DataFrame(history), *tmp_path.glob("h.*")):
        assert check(form).outcome == outcome
    assert check(keyed, "cas-register").outcome == outcome


def test_a_workload_on_the_sequential_store_is_sequential_but_not_linearizable():
    result = af.workload("lin-kv", SequentialProxy, seconds=1, rate=100, latency=20)
    assert result.verdict.is_violated
    assert check(result.history, initial=None)


@pytest.mark.parametrize(
    ("history", "model", "message"),
    [
        (
            [],
            "list-append",
            "choose one of serializable, .* 'sequential' is for register, cas-register, kv, mutex",
        ),
        ([], "counter", "choose one of bounded, .* 'sequential' is for register, cas-register, kv, mutex"),
        ([{"type": "ok", "f": "write", "value": 1}], "cas-register", "#0 write.* has no process"),
        (completions(events(STALE)), "cas-register", "choose the model 'kv'"),
    ],
)
def test_what_cannot_be_checked_is_refused(history, model, message):
    with pytest.raises(af.InvalidConfig, match=message):
        check(history, model, None)


# --- against all interleavings ------------------------------------------------------------------------------


def random_history(rng):
    """Return a few overlapping operations, mostly with results that some replica could give."""
    history, waiting, values = [], {}, {"x": [0], "y": [0]}
    left, processes = rng.randint(2, 8), rng.randint(1, 4)
    while left or (waiting and rng.random() < 0.9):
        process = rng.randrange(processes)
        if call := waiting.pop(process, None):
            key, value = call["value"]
            if call["f"] == "read":
                value = rng.choice(values[key][-2:] if rng.random() < 0.9 else range(4))
            history.append({**call, "type": rng.choice(["ok"] * 6 + ["info", "fail"]), "value": [key, value]})
        elif left:
            left -= 1
            f, key, new = (
                rng.choice(["read"] * 3 + ["write", "write", "cas"]),
                rng.choice("xy"),
                rng.randrange(4),
            )
            value = {"read": None, "write": new, "cas": [rng.choice(values[key]), new]}[f]
            values[key] += [] if f == "read" else [new]
            waiting[process] = {"process": process, "type": "invoke", "f": f, "value": [key, value]}
            history.append(waiting[process])
    return history


def operations_of(history):
    """Return the last event of each operation that may have happened, by the position of its invocation."""
    found, latest = {}, {}
    for at, event in enumerate(history):
        if event["type"] == "invoke":
            latest[event["process"]] = at
        found[latest[event["process"]]] = event
    return {at: event for at, event in found.items() if event["type"] != "fail"}


def after(at, left, store):
    """Return the store after one of the remaining operations, or None if that cannot be the next."""
    event = left[at]
    key, value = event["value"]
    if any(each < at and left[each]["process"] == event["process"] for each in required(left)):
        return None
    if event["f"] == "write":
        return {**store, key: value}
    expected, new = value if event["f"] == "cas" else (value, value)
    return {**store, key: new} if store.get(key, 0) == expected else None


def required(left):
    return [at for at, event in left.items() if event["type"] == "ok"]


def has_an_order(left, store):
    return not required(left) or any(
        has_an_order({each: left[each] for each in left if each != at}, following)
        for at in left
        if (following := after(at, left, store)) is not None
    )


@pytest.mark.parametrize("count", [300, pytest.param(20_000, marks=pytest.mark.long)])
def test_the_verdict_and_its_evidence_agree_with_all_interleavings(count):
    kinds = Counter()
    for seed in range(count):
        history = random_history(random.Random(seed))
        if seed % 2:
            # This keeps the verdict, but few such histories are linearizable.
            history.sort(key=lambda event: event["process"])
        left = operations_of(history)
        if not required(left):
            continue
        verdict, linearizable = check(history), af.check_history(history, "kv", initial=0)
        assert verdict.outcome == ("ok" if has_an_order(left, {}) else "violated"), seed
        assert verdict or not linearizable, seed
        kinds[bool(verdict), bool(linearizable)] += 1
        if verdict:
            store = {}
            for operation in verdict.facts["order"]:
                store = after(operation.invoked, left, store)
                assert store is not None, seed
                del left[operation.invoked]
            assert not required(left), seed
        else:
            assert not has_an_order({call.invoked: left[call.invoked] for call in verdict.evidence}, {}), seed
    assert min(kinds[True, True], kinds[True, False], kinds[False, False]) > count / 20
