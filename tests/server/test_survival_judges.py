"""The judges of `tests/faults/processes.py` acquit an honest run, and find each fault planted in its evidence."""

import process_flows
import pytest
from process_judge import JUDGES, Evidence, Recovery, Sample, judged

from agentflow.check import Outcome, TaskFact, Verdict

KEY, OTHER_KEY = "chapter-1/c1-runs-0/1", "chapter-1/c1-runs-1/1"


def asked(at, process, function, argument=None, result=None, *, ends="return", takes=1):
    """Two notes: a client asked something of the key k, and was told."""
    about = {"process": process, "op": at}
    return [
        {"what": "invoke", "at": at, **about, "function": function, "key": "k", "argument": argument},
        {"what": ends, "at": at + takes, **about, "result": result},
    ]


def executed(act, task, value, took, at=2):
    return {"what": "executed", "at": at, "key": KEY, "task": task, "act": act, "value": value, "took": took}


def honest():
    """A key that is written, swapped and read; a run of which one task was executed twice, and applied once."""
    notes = [
        *asked(0, "c1", "set", "a"),
        *asked(2, "c2", "cas", ["a", "b"], True),
        *asked(4, "c1", "set", "z", ends="info"),
        *asked(6, "c2", "set", "y", ends="fail"),
        *asked(8, "last", "get", None, "b"),
        {"what": "submitting", "at": 0, "key": KEY},
        {"what": "submitted", "at": 1, "key": KEY, "run": "run-1"},
    ]
    numbers, inputs = process_flows.expected(KEY), process_flows.inputs_of(KEY)
    for task, value in numbers.items():
        notes.append(executed(f"act-{task}", task, value, [f"act-{each}" for each in inputs[task]]))
    notes.append(executed("act-lost", "t0", numbers["t0"], []))
    results = {task: [value, f"act-{task}"] for task, value in numbers.items()}
    notes += [{"what": "results", "at": at, "key": KEY, "run": "run-1", "results": results} for at in (3, 12)]
    facts = [
        TaskFact(0, "submitted", "run-1", "t0"),
        TaskFact(1, "started", "run-1", "t0", 1),
        TaskFact(2, "lost", "run-1", "t0", 1),
        TaskFact(2, "started", "run-1", "t0", 2),
        TaskFact(3, "completed", "run-1", "t0", 2),
    ]
    samples = [Sample(at, "master-1", 7, 100_000_000, 20) for at in (0, 10, 20, 30)]
    return Evidence(notes, facts, recoveries=[Recovery(1, 0.2, 0.6)], samples=samples)


def guilty(evidence):
    """The names of the judges that find something."""
    return {judge.__name__ for judge in JUDGES if judge(evidence).is_violated}


def test_an_honest_run_is_acquitted():
    verdict = judged(honest())
    assert verdict, verdict
    assert len(verdict.parts) == len(JUDGES)


def test_a_lost_write_is_found():
    evidence = honest()
    evidence.notes += asked(20, "last", "get", None, "a")
    assert guilty(evidence) == {"clients_see_one_order", "no_acknowledged_write_is_lost"}
    assert "was read as 'a' after the write of 'b'" in judged(evidence).parts[1].explanation


def test_a_write_that_left_no_trace_is_found():
    evidence = honest()
    evidence.notes += asked(20, "last", "get", None, None)
    assert "no_acknowledged_write_is_lost" in guilty(evidence)


def test_a_write_of_unknown_outcome_may_take_effect_at_any_time():
    evidence = honest()
    evidence.notes += asked(20, "last", "get", None, "z")
    assert guilty(evidence) == set()


def test_a_refused_write_that_took_effect_is_found():
    evidence = honest()
    evidence.notes += asked(20, "last", "get", None, "y")
    assert "clients_see_one_order" in guilty(evidence)


def test_a_stale_read_is_found_although_the_last_read_is_fresh():
    evidence = honest()
    evidence.notes += asked(3.5, "c3", "get", None, "a", takes=0.2)
    assert guilty(evidence) == {"clients_see_one_order"}


def test_a_lost_run_is_found():
    evidence = honest()
    evidence.notes = [note for note in evidence.notes if note["what"] != "results"]
    assert guilty(evidence) == {"no_acknowledged_run_is_lost"}


def test_a_run_may_fail_only_for_the_workers_that_died_of_it():
    evidence = honest()
    evidence.notes = [note for note in evidence.notes if note["what"] != "results"]
    failed = {"what": "failed", "at": 3, "key": KEY, "run": "run-1"}
    evidence.notes.append({**failed, "error": "TaskFailed: the value was lost"})
    assert guilty(evidence) == {"no_acknowledged_run_is_lost"}
    evidence.notes.append({**failed, "error": "TaskFailed: 3 workers died while they ran 't0'"})
    assert guilty(evidence) == set()


def test_a_key_that_starts_two_runs_is_found():
    evidence = honest()
    evidence.notes.append({"what": "submitted", "at": 2, "key": KEY, "run": "run-2"})
    assert guilty(evidence) == {"no_acknowledged_run_is_lost"}


def results_of(evidence):
    return [note for note in evidence.notes if note["what"] == "results"]


def test_a_completion_that_is_applied_twice_is_found():
    """First one execution's value was the task's, and later that of another."""
    evidence = honest()
    last = results_of(evidence)[-1]
    last["results"] = {**last["results"], "t0": [last["results"]["t0"][0], "act-lost"]}
    assert guilty(evidence) == {"completions_are_applied_once"}


def test_a_task_that_took_another_value_than_the_client_is_found():
    evidence = honest()
    taker = next(note for note in evidence.notes if note["what"] == "executed" and "act-t0" in note["took"])
    taker["took"] = ["act-lost" if each == "act-t0" else each for each in taker["took"]]
    assert guilty(evidence) == {"completions_are_applied_once"}


def test_what_the_cluster_itself_finds_broken_counts():
    evidence = honest()
    evidence.own = Verdict("cluster", Outcome.UNKNOWN, "the oldest records are missing")
    assert guilty(evidence) == set()
    evidence.own = Verdict("cluster", Outcome.VIOLATED, "replicas agree: master-1 and master-2 differ")
    assert guilty(evidence) == {"its_own_judges_find_nothing_broken"}


def test_a_value_that_nobody_computed_is_found():
    evidence = honest()
    evidence.notes = [note for note in evidence.notes if note.get("act") != "act-t1"]
    assert guilty(evidence) == {"completions_are_applied_once"}


def test_a_second_completion_in_the_masters_tables_is_found():
    evidence = honest()
    evidence.facts.append(TaskFact(4, "completed", "run-1", "t0", 1))
    assert guilty(evidence) == {"the_masters_agree"}


def test_a_wrong_value_is_found():
    evidence = honest()
    for note in results_of(evidence):
        note["results"]["t1"][0] += 1
    assert guilty(evidence) == {"values_are_right"}


@pytest.mark.parametrize("number", [1, 2, 3])
def test_runs_have_no_value_in_common(number):
    own, other = (process_flows.expected(process_flows.key_of(f"c{each}", number)) for each in (1, 2))
    assert set(own.values()).isdisjoint(other.values())


def test_the_value_of_another_run_is_found():
    evidence = honest()
    value = process_flows.expected(OTHER_KEY)["t0"]
    evidence.notes.append({**executed("act-other", "t0", value, []), "key": OTHER_KEY})
    last = results_of(evidence)[-1]
    last["results"] = {**last["results"], "t0": [value, "act-other"]}
    assert guilty(evidence) == {"values_are_right", "completions_are_applied_once"}


def test_a_result_that_is_gone_when_it_is_read_again_is_found():
    evidence = honest()
    evidence.notes.append({"what": "power cut", "at": 13})
    evidence.notes.append({"what": "failed", "at": 14, "key": KEY, "run": "run-1", "error": "ObjectLost"})
    assert guilty(evidence) == {"no_acknowledged_run_is_lost"}


@pytest.mark.parametrize(("cut_at", "found"), [(10, set()), (1, {"completions_are_applied_once"})])
def test_a_result_may_be_computed_again_only_if_a_power_cut_came_between(cut_at, found):
    evidence = honest()
    last = results_of(evidence)[-1]
    value, _ = last["results"]["t0"]
    last["results"] = {**last["results"], "t0": [value, "act-again"]}
    evidence.notes += [{"what": "power cut", "at": cut_at}, executed("act-again", "t0", value, [], at=11)]
    assert guilty(evidence) == found


@pytest.mark.parametrize(
    ("safe_until", "read", "is_lost"),
    [
        (0.5, None, False),
        (1.5, None, True),
        (1.5, "a", False),
        (1.5, "b", False),
        (3.5, "a", True),
        (3.5, "b", False),
        (0.5, "nobody's", True),
    ],
)
def test_a_restore_may_lose_only_writes_acknowledged_after_the_backup_began(safe_until, read, is_lost):
    evidence = honest()
    evidence.notes.append({"what": "rollback", "at": 10, "safe_until": safe_until})
    evidence.notes += asked(20, "last", "get", None, read)
    assert guilty(evidence) == ({"no_acknowledged_write_is_lost"} if is_lost else set())


@pytest.mark.parametrize(("safe_until", "found"), [(0.5, set()), (1.5, {"no_acknowledged_run_is_lost"})])
def test_a_restore_may_lose_only_runs_acknowledged_after_the_backup_began(safe_until, found):
    evidence = honest()
    evidence.notes.remove(results_of(evidence)[-1])
    evidence.notes.append({"what": "rollback", "at": 10, "safe_until": safe_until})
    assert guilty(evidence) == found


@pytest.mark.parametrize(
    ("error", "found"), [("Closed", set()), ("TaskFailed", {"no_acknowledged_run_is_lost"})]
)
def test_a_later_restore_does_not_excuse_a_task_that_failed(error, found):
    evidence = honest()
    evidence.notes.append({"what": "failed", "at": 5, "key": KEY, "run": "run-1", "error": error})
    evidence.notes.append({"what": "rollback", "at": 10, "safe_until": 0.5})
    assert guilty(evidence) == found


def test_a_value_of_an_earlier_chapter_that_has_changed_is_found():
    evidence = honest()
    evidence.notes.append({"what": "witness", "at": 20, "name": "k", "before": "b", "found": "b"})
    assert guilty(evidence) == set()
    evidence.notes[-1]["found"] = None
    assert guilty(evidence) == {"earlier_chapters_stay"}


def test_a_late_leader_is_found():
    evidence = honest()
    evidence.recoveries.append(Recovery(2, 0.7, 0.6))
    assert guilty(evidence) == {"a_majority_leads_again_in_time"}


def test_a_node_that_stays_away_is_found():
    evidence = honest()
    evidence.recoveries.append(Recovery(2, 0.2, 0.6, ["master-2"]))
    assert guilty(evidence) == {"everybody_comes_back"}


@pytest.mark.parametrize(
    "held", [{"memory_bytes": 900_000_000, "files": 20}, {"memory_bytes": 0, "files": 900}]
)
def test_a_process_that_grows_is_found(held):
    evidence = honest()
    evidence.samples.append(Sample(40, "master-1", 7, **held))
    assert guilty(evidence) == {"nothing_grows_without_bound"}
    evidence.samples[-1].pid = 8  # another process, which has just begun
    assert guilty(evidence) == set()


def test_what_is_left_behind_is_found():
    evidence = honest()
    evidence.left.append("process 7 of master-1")
    assert guilty(evidence) == {"nothing_is_left"}
