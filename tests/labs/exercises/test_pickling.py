"""What a student's process says is read as data, and none of its code runs."""

import pickle
from collections import namedtuple
from dataclasses import dataclass, field
from enum import Enum, StrEnum

import msgspec
import pytest

from agentflow.labs.exercises.pickling import (
    dumps_in_grader,
    dumps_in_student,
    loads_in_grader,
    loads_in_student,
)

Ballot = namedtuple("Ballot", "number name")


class Kind(Enum):
    ASK = "ask"


class Urgent(StrEnum):
    NOW = "now"


@dataclass(frozen=True)
class Vote:
    ballot: Ballot
    kinds: set = field(default_factory=set)


class Entry(msgspec.Struct):
    term: int


class Log(list):
    pass


@pytest.mark.parametrize(
    "value",
    [
        Vote(Ballot(3, "a"), {Kind.ASK}),
        {Ballot(1, "b"): [Urgent.NOW]},
        Entry(7),
        Log([1, 2]),
        {"seen": {(1, "a")}, "of": frozenset("ab")},
    ],
)
def test_a_value_comes_back_to_the_student_as_it_was(value):
    seen = loads_in_grader(dumps_in_student(value))
    back = loads_in_student(dumps_in_grader(seen))
    assert back == value
    assert type(back) is type(value)


def test_a_test_reads_attributes_of_a_class_that_only_the_student_has():
    seen = loads_in_grader(dumps_in_student(Vote(Ballot(3, "a"), {Kind.ASK})))
    assert (seen.ballot.number, seen.ballot, [each.value for each in seen.kinds]) == (3, (3, "a"), ["ask"])
    assert type(seen) is not Vote
    assert repr(seen).startswith("Vote(ballot=Ballot(")
    assert seen == loads_in_grader(dumps_in_student(Vote(Ballot(3, "a"), {Kind.ASK})))
    assert loads_in_grader(dumps_in_student(Entry(7))).term == 7


def test_code_becomes_a_thing_that_cannot_be_called():
    seen = loads_in_grader(dumps_in_student({"later": print}))
    with pytest.raises(LookupError, match="print is only in the student's process"):
        seen["later"]()


class Attack:
    def __reduce__(self):
        return eval, ("1 / 0",)


def test_a_pickle_that_calls_something_is_refused():
    with pytest.raises(pickle.UnpicklingError, match="eval is not data"):
        loads_in_grader(pickle.dumps(Attack()))
    with pytest.raises(LookupError):
        loads_in_grader(dumps_in_student(Attack()))
