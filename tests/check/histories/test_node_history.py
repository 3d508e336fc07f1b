"""Requests of users as operations: which forms are understood, and that no other passes for nothing."""

from dataclasses import dataclass
from enum import StrEnum

import pytest

from agentflow.check import check_linearizable
from agentflow.check.histories.node_history import history_of_trace
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig


def question_of(asked):
    history = history_of_trace([Record(0, 0.0, "a", "ask", type="1", payload=asked)], "a")
    check_linearizable(history)
    return next((each.function, each.key, each.argument) for each in history)


class Kind(StrEnum):
    WRITE = "WRITE"


@dataclass
class Put:
    key: str
    value: int


@pytest.mark.parametrize(
    ("asked", "means"),
    [
        ("READ", ("read", None, None)),
        (("read",), ("read", None, None)),
        (["get", "x"], ("get", "x", None)),
        (("write", 3), ("write", None, 3)),
        (("write", "x", 3), ("write", "x", 3)),
        (("cas", 1, 2), ("cas", None, (1, 2))),
        ({"type": "GET", "key": "x"}, ("get", "x", None)),
        ({"type": Kind.WRITE, "value": 0}, ("write", None, 0)),
        ({"type": "cas", "key": "x", "expected": None, "new": 2}, ("cas", "x", (None, 2))),
        (Put("x", 3), ("put", "x", 3)),
    ],
)
def test_a_request_is_understood_in_every_form_that_people_give_it(asked, means):
    assert question_of(asked) == means


@pytest.mark.parametrize("asked", ["join", 7, None, (), ("write",), ("write", 1, 2, 3), {"value": 3}])
def test_what_is_not_understood_is_refused_with_the_way_out(asked):
    with pytest.raises(InvalidConfig, match=r"give history\(request\) a function"):
        question_of(asked)


def test_a_request_without_an_answer_may_have_happened_and_others_are_left_out_on_demand():
    trace = [
        Record(0, 0.0, "a", "ask", type="1", payload="join"),
        Record(1, 0.0, "a", "ask", type="2", payload=("write", 1)),
        Record(2, 0.0, "m", "ask", type="3", payload="of no user of ours"),
        Record(3, 0.1, "a", "answer", type="1", payload="welcome"),
        Record(4, 0.1, "b", "ask", type="4", payload="read"),
        Record(5, 0.1, "b", "answer", type="4", payload="it is 1"),
        Record(6, 0.1, "b", "answer", type="4", payload="it is 2"),
    ]
    history = history_of_trace(trace, "ab", lambda msg: None if msg == "join" else msg, lambda said: said[-1])
    assert [str(each) for each in history] == [
        "a: write(1) outcome unknown [1, ...]",
        "b: read() -> '1' [4, 5]",
    ]
