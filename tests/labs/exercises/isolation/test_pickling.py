"""What a student's process says is read as data, and none of its code runs."""

import copy
import os
import pickle
from collections import OrderedDict, defaultdict, deque, namedtuple
from dataclasses import dataclass, field
from enum import Enum, Flag, IntEnum, StrEnum

import msgspec
import pytest

from agentflow.labs.exercises.isolation.connection import Limits
from agentflow.labs.exercises.isolation.grader_side import StudentProcess
from agentflow.labs.exercises.isolation.pickling import loads

Ballot = namedtuple("Ballot", "number name")


class Kind(Enum):
    ASK = "ask"


class Urgent(StrEnum):
    NOW = "now"


@dataclass(frozen=True)
class Vote:
    ballot: Ballot
    kinds: set = field(default_factory=set)


class Log(list):
    pass


class Level(IntEnum):
    LOW = 1


class Rights(Flag):
    READ, WRITE = 1, 2


class Colour(str, Enum):  # noqa: UP042 - students write this
    RED = "red"


@dataclass(frozen=True, order=True, slots=True)
class Stamp:
    time: int
    note: str = field(default="", compare=False)


class Clock:
    __slots__ = ("times",)

    def __init__(self, **times):
        self.times = times

    def __eq__(self, other):
        return self.times == other.times if isinstance(other, Clock) else NotImplemented

    def __hash__(self):
        return len(self.times)

    def __repr__(self):
        return f"<clock {self.times}>"

    def tick(self, name):
        self.times[name] += 1


class Full(LookupError):
    def __init__(self, size, limit):
        super().__init__(f"{size} of {limit}")


class Attack:
    def __reduce__(self):
        return os.getpid, ()


VALUES = [
    Vote(Ballot(3, "a"), {Kind.ASK}),
    {Ballot(1, "b"): [Urgent.NOW, Level.LOW, Colour.RED, Rights.READ | Rights.WRITE]},
    Log([1, 2]),
    {"seen": {(1, "a")}, "of": frozenset("a")},
    {Stamp(1, "x"): deque([1], maxlen=2)},
    {Clock(a=1)},
    defaultdict(list, a=[OrderedDict(b=1)]),
]


class Solution:
    values, Stamp, Clock, Full = VALUES, Stamp, Clock, Full
    NOTHING = object()

    @classmethod
    def nothing(cls):
        return cls.NOTHING

    @staticmethod
    def has(position, value):
        return value == VALUES[position] and repr(value) == repr(VALUES[position])

    @staticmethod
    def code():
        return os.getpid, Attack()

    @staticmethod
    def entry():
        return msgspec.defstruct("Entry", ["term"])(7)

    @staticmethod
    def fill():
        raise Full(3, 2)


@pytest.fixture(scope="module")
def solution():
    process = StudentProcess(Limits())
    try:
        process.take(Solution)
        yield process.node
    finally:
        process.close()


@pytest.mark.parametrize("position", range(len(VALUES)))
def test_a_value_looks_the_same_in_the_grader_and_comes_back_as_it_was(position, solution):
    seen = solution.values[position]
    assert (repr(seen), str(seen)) == (repr(VALUES[position]), str(VALUES[position]))
    assert copy.deepcopy(seen) == seen
    assert solution.has(position, seen)


def test_a_test_reads_attributes_of_a_class_that_only_the_student_has(solution):
    seen = solution.values[0]
    assert (seen.ballot.number, seen.ballot, [each.value for each in seen.kinds]) == (3, (3, "a"), ["ask"])
    assert type(seen) is not Vote
    assert solution.entry().term == 7


def test_a_mirror_compares_changes_and_raises_as_its_class_does(solution):
    assert solution.Stamp(1, "x") == solution.Stamp(1, "y") < solution.Stamp(2)
    clock = solution.Clock(a=1)
    clock.tick("a")
    assert clock.times == {"a": 2}
    assert clock != 2
    assert solution.values[0].ballot._replace(number=4) == (4, "a")
    assert solution.nothing() is solution.NOTHING
    with pytest.raises(solution.Full, match="3 of 2"):
        solution.fill()


def test_code_runs_only_in_the_students_process(solution):
    getpid, attack = solution.code()
    assert getpid() != os.getpid()
    assert type(attack).__name__ == "Attack"


def test_a_pickle_that_calls_something_is_refused():
    with pytest.raises(pickle.UnpicklingError, match="getpid is not data"):
        loads(pickle.dumps(Attack()), str)
