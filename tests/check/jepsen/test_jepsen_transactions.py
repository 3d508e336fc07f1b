"""The checker of transactions, against Adya's examples, stores with known isolation, and brute force."""

import itertools
import random

import networkx as nx
import pytest
from transaction_stores import ring, run_store, serial, tangle

import agentflow as af
from agentflow.check.jepsen.cycles import Graph, classify, find_cycles

LEVELS = ("read-uncommitted", "read-committed", "snapshot-isolation", "serializable", "strict-serializable")
MODELS = ("list-append", "rw-register")


def a(key, value):
    return ["append", key, value]


def r(key, *values):
    return ["r", key, list(values)]


EXAMPLES = [
    ("G0", 0, [[a("x", 1), a("y", 1)], [a("x", 2), a("y", 2)], [r("x", 1, 2), r("y", 2, 1)]]),
    ("garbage-read", 0, [[r("x", 9)]]),
    ("duplicate", 0, [[a("x", 1)], [r("x", 1, 1)]]),
    ("internal", 0, [[a("x", 1), r("x")]]),
    ("internal", 0, [[r("x", 1), a("x", 1)]]),
    ("internal", 0, [[a("x", 1), a("x", 2)], [r("x", 2)]]),
    ("G1a", 1, [("fail", [a("x", 1)]), [r("x", 1)]]),
    ("G1b", 1, [[a("x", 1), a("x", 2)], [r("x", 1)]]),
    ("G1c", 1, [[a("x", 1), r("y", 1)], [a("y", 1), r("x", 1)]]),
    ("G1c", 1, [("info", [a("x", 1), a("y", 1)]), [r("x", 1), a("y", 2)], [r("y", 2, 1)]]),
    ("incompatible-order", 1, [[a("x", 1)], [a("x", 2)], [r("x", 1, 2)], [r("x", 2, 1)]]),
    ("G-single", 2, [[a("x", 1), a("y", 1)], [r("x"), r("y", 1)]]),
    ("nonrepeatable-read", 2, [[a("x", 1)], [r("x"), r("x", 1)]]),
    ("lost-update", 2, [[r("x"), a("x", 1)], [r("x"), a("x", 2)]]),
    ("G-nonadjacent", 2, [[a("x", 1)], [a("y", 1)], [r("x", 1), r("y")], [r("y", 1), r("x")]]),
    ("G2", 3, [[r("x"), a("y", 1)], [r("y"), a("x", 1)]]),
    ("G-single-realtime", 4, [[a("x", 1)], [a("y", 1)], [r("x")]]),
    ("G0-realtime", 4, [[a("x", 1)], [a("x", 2)], [r("x", 2, 1)]]),
    ("G1c-realtime", 4, [[r("x", 1)], [a("x", 1)]]),
]


@pytest.mark.parametrize(("name", "weakest", "transactions"), EXAMPLES, ids=[each[0] for each in EXAMPLES])
def test_each_anomaly_is_named_and_forbidden_from_its_level_on(name, weakest, transactions):
    for at, level in enumerate(LEVELS):
        verdict = af.check_history(serial(*transactions), "list-append", consistency=level)
        assert verdict.is_violated == (at >= weakest), level
        assert (name in verdict.facts["anomalies"]) == (at >= weakest), level


def test_a_cycle_is_explained_edge_by_edge():
    verdict = af.check_history(serial([a("x", 1), a("y", 2)], [r("x"), r("y", 2)]), "list-append")
    assert verdict.explanation.splitlines() == [
        "G-single: T1 and T3 form a cycle, in which each must precede the next",
        "  T1 before T3 (wr): T3 read the element 2 that T1 appended to key 'y'.",
        "  T3 before T1 (rw): T3 read key 'x' as [], without the element 1 that T1 appended.",
    ]
    assert verdict.anomalies[["anomaly", "forbidden", "operations"]].to_numpy().tolist() == [
        ["G-single", True, [1, 3]]
    ]


def test_a_register_may_begin_with_one_value_that_nobody_wrote():
    verdict = af.check_history(serial([["r", "x", 0], ["w", "x", 1]], [["r", "x", 1]]), "rw-register")
    assert verdict
    assert "{'x': 0}" in verdict.explanation
    for other in (None, 7):
        verdict = af.check_history(serial([["r", "x", 0]], [["r", "x", other]]), "rw-register")
        assert verdict.facts["anomalies"] == {"garbage-read": 1}


def test_a_stated_initial_value_is_the_only_one():
    for read, initial in itertools.product((None, 0, 3), (None, 0)):
        verdict = af.check_history(serial([["r", "x", read]]), "rw-register", initial=initial)
        assert verdict.facts["anomalies"] == ({} if read == initial else {"garbage-read": 1})
    with pytest.raises(af.InvalidConfig, match="0 is the initial value"):
        af.check_history(serial([["w", "x", 0]]), "rw-register", initial=0)
    with pytest.raises(af.InvalidConfig, match="always begins empty"):
        af.check_history([], "list-append", initial=[1])


def test_a_violation_names_the_initial_value_that_it_assumes():
    history = serial([["w", "x", 2]], [["r", "x", 3]])
    verdict = af.check_history(history, "rw-register", consistency="strict-serializable")
    assert verdict.is_violated
    assert "{'x': 3}; if the keys began empty, pass initial=None" in verdict.explanation


def test_a_workload_knows_that_its_registers_begin_empty():
    class Inventor:
        def on_txn(self, msg, source, ctx):
            steps = [[f, key, -7 if f == "r" else value] for f, key, value in msg["txn"]]
            ctx.reply({"type": "txn_ok", "txn": steps})

    result = af.workload("txn-rw-register", Inventor, nodes=1, seconds=1, consistency="read-committed")
    assert "garbage-read" in result.verdict.explanation


def test_a_stale_read_of_a_register_violates_only_strict_serializability():
    history = serial([["w", 1, 1]], [["w", 1, 2]], [["r", 1, 1]])
    assert af.check_history(history, "rw-register")
    strict = af.check_history(history, "rw-register", consistency="strict-serializable")
    assert strict.facts["anomalies"] == {"G-single-realtime": 1}


def test_a_reply_must_repeat_its_request():
    history = serial([a("x", 1), a("y", 1)])
    history[1]["value"] = [a("x", 1)]
    assert af.check_history(history, "list-append").facts["anomalies"] == {"wrong-transaction": 1}


def test_a_value_may_be_written_again_only_after_an_abort():
    assert af.check_history(serial(("fail", [a("x", 1)]), [a("x", 1)], [r("x", 1)]), "list-append")
    with pytest.raises(af.InvalidConfig, match="must be unique"):
        af.check_history(serial([a("x", 1)], [a("x", 1)]), "list-append")


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("at", range(4))
def test_a_store_passes_at_its_own_level_and_fails_at_the_next(model, at):
    history = run_store(at, 600, model=model, isolation=LEVELS[at], faults=0.1, keys=6, writes=2)
    passed = [bool(af.check_history(history, model, consistency=level)) for level in LEVELS]
    assert passed == [number <= at or at == 3 for number in range(5)]


def test_long_cycles_and_large_components_need_no_recursion_and_get_short_explanations():
    verdict = af.check_history(ring(3000), "list-append")
    assert (verdict.facts["anomalies"], len(verdict.evidence)) == ({"G2": 1}, 3000)
    assert "and 2,992 more" in verdict.explanation
    assert af.check_history(ring(3000), "list-append", consistency="snapshot-isolation")
    assert {"G0", "G1c", "G-single"} <= set(
        af.check_history(tangle(1, 1000), "list-append").facts["anomalies"]
    )


# --- brute force --------------------------------------------------------------------------------------------


def transactions_of(events):
    """Return (outcome, steps, start, end) for each transaction."""
    starts, found = {}, []
    for at, event in enumerate(events):
        if event["type"] == "invoke":
            starts[event["process"]] = at
        else:
            end = at if event["type"] == "ok" else len(events)
            found.append((event["type"], event["value"], starts[event["process"]], end))
    return found


def executed(transaction, state):
    """Return the state after a transaction, or None if it would have read something else."""
    state = dict(state)
    for f, key, value in transaction[1]:
        held = state.get(key, [])
        if f != "r":
            state[key] = [*held, value]
        elif transaction[0] == "ok" and value != (held if isinstance(value, list) else [None, *held][-1]):
            return None
    return state


def has_execution(waiting, level, states):
    """Try every order of commits, and under snapshot isolation every snapshot. Unknown outcomes are optional."""
    if all(each[0] == "info" for each in waiting):
        return True
    for each in waiting:
        if level == "strict-serializable" and any(other[3] < each[2] for other in waiting):
            continue
        written = {key for f, key, _ in each[1] if f != "r"}
        for snapshot in states if level == "snapshot-isolation" else states[-1:]:
            after = executed(each, snapshot)
            if after is not None and all(snapshot.get(key) == states[-1].get(key) for key in written):
                state = states[-1] | {key: after[key] for key in written}
                if has_execution([other for other in waiting if other is not each], level, [*states, state]):
                    return True
                break
    return False


def small_history(seed, model):
    """Return a few transactions of some store, with some reads replaced by older or newer versions."""
    rng = random.Random(seed)
    events = run_store(
        seed, rng.randint(2, 6), model=model, isolation=rng.choice(LEVELS[:4]), keys=2, faults=0.1
    )
    steps = [step for event in events if event["type"] == "ok" for step in event["value"]]
    for step in steps:
        if step[0] == "r" and rng.random() < 0.25:
            values = [value for f, key, value in steps if f != "r" and key == step[1]]
            is_list = model == "list-append"
            step[2] = values[: rng.randint(0, len(values))] if is_list else rng.choice([None, *values])
    return events


def reads_every_append(transactions):
    steps = [(outcome, *step) for outcome, steps, _, _ in transactions for step in steps]
    read = {value for outcome, f, _, values in steps if f == "r" and outcome == "ok" for value in values}
    return all(value in read for _, f, _, value in steps if f == "append")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("seeds", [700, pytest.param(30_000, marks=pytest.mark.long)])
def test_the_verdict_agrees_with_a_search_of_all_executions(model, seeds):
    impossible = missed = 0
    for seed in range(seeds):
        events = small_history(seed, model)
        transactions = [each for each in transactions_of(events) if each[0] != "fail"]
        for level in LEVELS[2:]:
            is_possible = has_execution(transactions, level, [{}])
            is_violated = af.check_history(events, model, consistency=level).is_violated
            assert not (is_possible and is_violated), f"a false alarm: seed {seed}, {level}"
            if model == "list-append" and (level != "snapshot-isolation" or reads_every_append(transactions)):
                assert is_possible or is_violated, f"a missed anomaly: seed {seed}, {level}"
            impossible += not is_possible
            missed += not is_possible and not is_violated
    print(f"{model}: missed {missed} of {impossible}")
    assert seeds / 2 < impossible < seeds * 2.5
    assert missed < impossible / 20


def explains_weakly(order, aborted, model, is_dirty):
    """Return whether the committed transactions can have written in this order, by Adya's PL-1 or PL-2.

    Under PL-2 a read sees the final writes of the first few transactions, all before its own. Under PL-1 it may see any
    write. Either way, a transaction sees its own earlier writes and none of its later ones.
    """

    def writes(steps, key):
        return [value for f, name, value in steps if f != "r" and name == key]

    def is_possible(at, key, own, value):
        lists = [writes(each[1], key) for each in order]
        whole = [each for values in lists for each in values]
        dirty = [each for other in aborted for each in writes(other[1], key)] if is_dirty else []
        if is_dirty and not own:
            if model == "rw-register":
                # A version that a transaction read before it wrote the key cannot follow its own.
                later = [each[-1] for each in lists[at:] if each and lists[at]]
                return value not in [*lists[at], *later] and value in [None, *whole, *dirty]
            versions = [whole[:n] for n in range(len(whole) + 1) if not n or whole[n - 1] not in lists[at]]
        else:
            versions = [list(itertools.chain(*lists[:n], own)) for n in ([at] if own else range(at + 1))]
        if model == "rw-register":
            return value in [[None, *each][-1] for each in versions]
        return [each for each in value if each not in dirty] in versions

    return all(
        is_possible(at, key, writes(steps[:number], key), value)
        for at, (outcome, steps, _, _) in enumerate(order)
        for number, (f, key, value) in enumerate(steps)
        if f == "r" and outcome == "ok"
    )


def has_weak_execution(transactions, model, is_dirty):
    """Try every outcome of the uncertain transactions, and every order."""
    choices = [{"ok": [True], "fail": [False], "info": [False, True]}[each[0]] for each in transactions]
    for commits in itertools.product(*choices):
        aborted = [each for each, commit in zip(transactions, commits, strict=True) if not commit]
        orders = itertools.permutations(itertools.compress(transactions, commits))
        if any(explains_weakly(order, aborted, model, is_dirty) for order in orders):
            return True
    return False


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("seeds", [200, pytest.param(4000, marks=pytest.mark.long)])
def test_the_two_weakest_levels_agree_with_a_search_of_all_orders(model, seeds):
    seen = set()
    for seed, level in itertools.product(range(seeds), LEVELS[:2]):
        events = small_history(seed, model)
        is_possible = has_weak_execution(transactions_of(events), model, level == "read-uncommitted")
        verdict = af.check_history(events, model, consistency=level, initial=None)
        seen.add((level, is_possible))
        assert not (is_possible and verdict.is_violated), f"a false alarm: seed {seed}, {level}"
        # Reads that contradict each other give no order of writes, and dirty reads may do so.
        if "incompatible-order" not in verdict.facts["allowed"]:
            assert is_possible or verdict.is_violated, f"a missed anomaly: seed {seed}, {level}"
    assert len(seen) == 4


@pytest.mark.parametrize("seeds", [600, pytest.param(30_000, marks=pytest.mark.long)])
def test_the_strongest_class_of_cycle_agrees_with_a_list_of_all_cycles(seeds):
    order = ["G0", "G1c", "G-single", "G-nonadjacent", "G2"]
    seen = set()
    for seed in range(seeds):
        rng = random.Random(seed)
        graph = Graph(8)
        pairs = rng.sample(list(itertools.permutations(range(8), 2)), rng.randint(8, 15))
        edges = {
            pair: (*pair, rng.choice(["ww", "wr", "rw", "rw", "rw"]), None, None, None) for pair in pairs
        }
        graph.edges += edges.values()
        names = {
            classify([edges[pair] for pair in itertools.pairwise([*nodes, nodes[0]])])
            for nodes in nx.simple_cycles(nx.DiGraph(pairs))
        }
        found = list(find_cycles(graph))
        for cycle in found:
            assert [edge[1] for edge in cycle] == [edge[0] for edge in [*cycle[1:], cycle[0]]]
            assert set(cycle) <= set(graph.edges)
        strongest = min(names, key=order.index, default=None)
        assert min(map(classify, found), key=order.index, default=None) == strongest, seed
        seen.add(strongest)
    assert seen == {None, *order}
