"""Each command takes effect once, however often it was sent: the masters' keys against a store that forgets nothing."""

import math

import pytest

from agentflow.check import judge_once
from agentflow.core.control.commands import Batch, ClientOp, DrainWorker, KeyCas, KeySet, encode
from agentflow.core.raft.messages import Entry, EntryKind


@pytest.fixture
def applied(tape):
    """Let m1 apply entries that carry these ops, one an entry."""

    def make(*ops):
        for index, op in enumerate(ops, 1):
            tape.apply("m1", Entry(index, 1, encode(Batch(0.0, (op,)))))
        return tape.records

    return make


def set_(number, value, *, floor=1, client="c"):
    return ClientOp(client, number, floor, KeySet("x", value))


def test_commands_taken_once_come_to_the_keys_that_are_held(applied):
    records = applied(
        set_(1, "a"), ClientOp("c", 2, 1, KeyCas("x", "a", "b")), ClientOp("c", 3, 1, DrainWorker("w"))
    )
    assert judge_once(records, {"m1": (3, {"x": "b"}), "m2": (1, {"x": "a"}), "m3": (0, {})})


def test_a_command_that_came_again_changes_nothing(applied):
    records = applied(set_(1, "a"), set_(1, "b", client="d"), set_(1, "a"))
    assert judge_once(records, {"m1": (3, {"x": "b"})})
    verdict = judge_once(records, {"m2": (2, {"x": "b"}), "m1": (3, {"x": "a"})})
    assert verdict.is_violated
    assert verdict.explanation == (
        "m1 holds x = 'a' after entry 3, but replaying the log gives x = 'b'; command 1 of c was retried"
    )
    assert verdict.first_bad is records[2]
    assert verdict.facts == {"node": "m1", "key": "x"}


def test_a_swap_that_is_done_twice_is_found(applied):
    swap, back = ClientOp("c", 1, 1, KeyCas("x", None, 1)), ClientOp("d", 1, 1, KeyCas("x", 1, None))
    records = applied(swap, back, swap)
    assert judge_once(records, {"m1": (3, {"x": None})})
    assert judge_once(records, {"m1": (3, {"x": 1})}).is_violated


def test_what_its_client_gave_up_does_nothing_when_it_comes_late(applied):
    records = applied(set_(2, "new", floor=2), set_(1, "late"))
    assert judge_once(records, {"m1": (2, {"x": "new"})})
    assert judge_once(records, {"m1": (2, {"x": "late"})}).is_violated


def test_keys_from_nowhere_and_keys_that_are_gone_are_found(applied):
    records = applied(set_(1, "a"))
    assert (
        "replaying the log gives nothing" in judge_once(records, {"m1": (1, {"x": "a", "z": 1})}).explanation
    )
    assert "m1 holds nothing" in judge_once(records, {"m1": (1, {})}).explanation


def test_values_are_compared_as_they_are_written(applied):
    records = applied(set_(1, math.nan), ClientOp("c", 2, 1, KeySet("y", [1, {"a": None}])))
    assert judge_once(records, {"m1": (2, {"x": math.nan, "y": [1, {"a": None}]})})
    assert judge_once(records, {"m1": (2, {"x": math.nan, "y": [1.0, {"a": None}]})}).is_violated


def test_no_ops_and_changes_of_the_membership_are_no_commands(tape):
    tape.apply("m1", Entry(1, 1), Entry(2, 1, b"who knows", EntryKind.CONF_CHANGE_V2))
    assert judge_once(tape.records, {"m1": (2, {})})


def test_a_trace_that_does_not_tell_all_leaves_the_question_open(applied):
    verdict = judge_once(applied(set_(1, "a")), {"m1": (2, {"x": "a"})})
    assert verdict.outcome == "unknown"
    assert "does not contain entry 2" in verdict.explanation
