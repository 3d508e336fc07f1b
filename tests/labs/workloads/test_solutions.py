"""Every workload accepts its reference solutions and rejects wrong ones."""

import pytest
import workload_solutions as solutions

import agentflow as af
from agentflow.labs.workloads.catalog import WORKLOADS

RIGHT = [
    ("echo", "Echo", {"faults": "all"}),
    ("unique-ids", "Ids", {"faults": "all"}),
    ("broadcast", "Flood", {"availability": 1}),
    ("broadcast", "Gossip", {"faults": "all"}),
    ("g-set", "GSet", {"faults": "all"}),
    ("g-counter", "GrowOnlyCounter", {"faults": "all"}),
    ("g-counter", "StoredCounter", {"faults": "partition", "availability": 1}),
    ("pn-counter", "Counter", {"faults": "all"}),
    ("kafka", "Logs", {"faults": "all", "consistency": "fresh-commits"}),
    ("lin-kv", "Proxy", {"faults": "all"}),
    ("lin-kv", "Primary", {"faults": "all"}),
    ("txn-list-append", "OptimisticDatabase", {"faults": "all"}),
    ("txn-list-append", "SnapshotDatabase", {"consistency": "snapshot-isolation"}),
    ("txn-rw-register", "Primary", {"faults": "all"}),
    (
        "txn-rw-register",
        "AvailableRegisters",
        {"faults": "partition", "consistency": "read-committed", "availability": 1},
    ),
]

LOSS = [af.Fault("loss", amount=0.3)]

WRONG = [
    ("echo", "ShoutingEcho", {}, "echoed 'Please echo"),
    ("unique-ids", "ForgetfulIds", {"faults": "kill"}, "duplicate"),
    ("unique-ids", "ClockIds", {}, "duplicate"),
    ("broadcast", "Flood", {"faults": "partition"}, "lost"),
    ("broadcast", "InventiveGossip", {}, "unexpected"),
    ("g-set", "OverwritingSet", {}, "lost"),
    ("g-set", "SetWithOneDeafNode", {}, "used n1"),
    ("g-counter", "TrustingCounter", {}, "the additions sum to"),
    ("g-counter", "RacingCounter", {}, "the additions sum to"),
    ("pn-counter", "GrowOnlyCounter", {}, "the additions sum to"),
    ("kafka", "LogsInLww", {}, "inconsistent-offsets"),
    ("kafka", "LogsOfLatestEntries", {}, "poll-skip"),
    ("lin-kv", "SequentialProxy", {}, "nonlinearizable"),
    ("lin-kv", "LwwProxy", {}, "nonlinearizable"),
    ("lin-kv", "OverconfidentPrimary", {"faults": LOSS, "concurrency": 20}, "nonlinearizable"),
    ("lin-kv", "Primary", {"faults": "partition", "availability": 1}, "1 is required"),
    ("txn-list-append", "BlindDatabase", {}, "list-append"),
    ("txn-list-append", "SnapshotDatabase", {"consistency": "serializable", "latency": 30, "rate": 99}, "G2"),
    ("txn-list-append", "OverconfidentPrimary", {"faults": LOSS, "concurrency": 20}, "G1a"),
    ("txn-rw-register", "AvailableRegisters", {"faults": "partition"}, "rw-register"),
    ("txn-rw-register", "DirtyRegisters", {"consistency": "read-committed", "rate": 99}, "G1"),
]

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))]


def named(cases):
    return [f"{name}-{solution}" for name, solution, *_ in cases]


def run(name, solution, options, seed):
    seconds = 10 if seed else 3
    return af.workload(name, getattr(solutions, solution), seconds=seconds, timeout=1, seed=seed, **options)


def test_every_workload_has_a_right_and_a_wrong_solution():
    assert {case[0] for case in RIGHT} == {case[0] for case in WRONG} == set(WORKLOADS)


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("name", "solution", "options"), RIGHT, ids=named(RIGHT))
def test_a_reference_solution_is_valid(name, solution, options, seed):
    if (
        options.get("faults") == "all"
    ):  # a short run draws few of all kinds, so partitions get their own seeds
        options = options | {"faults": ("partition", "all", "partition,kill")[seed % 3]}
    result = run(name, solution, options, seed)
    assert result.valid, str(result)


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("name", "solution", "options", "words"), WRONG, ids=named(WRONG))
def test_a_wrong_solution_is_rejected(name, solution, options, words, seed):
    result = run(name, solution, options, seed)
    assert result.verdict.is_violated, str(result)
    assert words in result.verdict.explanation


@pytest.mark.slow
@pytest.mark.parametrize(
    ("topology", "per_broadcast", "per_op", "stable_ms"),
    [
        ("tree4", 24, 12.0, (386, 505)),
        pytest.param("grid", 56, 27.8, (452, 791), marks=pytest.mark.long),
        pytest.param("line", 24, 12.0, None, marks=pytest.mark.long),
        pytest.param("total", 576, 290.6, None, marks=pytest.mark.long),
    ],
)
def test_flooding_costs_what_maelstrom_has_published(topology, per_broadcast, per_op, stable_ms):
    result = af.workload("broadcast", solutions.Flood, nodes=25, rate=100, latency=100, topology=topology)
    [figures] = result.summary().itertuples()
    assert result.valid
    assert result.messages().set_index("type")["count"].forward == per_broadcast * result.latency().ok["add"]
    # The share of broadcasts among the operations is random, there as here.
    assert figures.messages_per_op == pytest.approx(per_op, rel=0.05)
    if stable_ms:
        assert (figures.stable_ms_median, figures.stable_ms_max) == pytest.approx(stable_ms, rel=0.1)
