from __future__ import annotations

import abc
import collections
import copy
import dataclasses
import datetime
import decimal
import enum
import threading
import types

import msgspec
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.core.custom_nodes.stable import (
    LONG,
    Deleted,
    Remembered,
    Spliced,
    Stable,
    Updated,
    remembering,
    restored,
    written,
)
from agentflow.core.values.value_copies import alike
from agentflow.errors import InvalidConfig


class Phase(enum.Enum):
    PREPARED = 1


@dataclasses.dataclass(frozen=True, order=True)
class Ballot:
    number: int
    node: str


@dataclasses.dataclass
class Entry:
    term: int
    words: list[str]
    note: str = dataclasses.field(default="", compare=False)


class Vote(msgspec.Struct):
    term: int
    whom: tuple[str, ...]


class Plain:
    def __init__(self, value):
        self.value = value


def after_a_crash(*stables):
    """Write what a node had in `stable` turn by turn, and give it what it finds later."""
    node, disk = Stable({}), {}
    for stable in stables:
        written(disk, node.changes(stable))
    return restored(disk)


@pytest.mark.parametrize(
    "value",
    [
        (1, "a"),
        {1, 2},
        frozenset({"a"}),
        b"raw",
        2**100,
        True,
        Phase.PREPARED,
        Ballot(3, "a"),
        Entry(1, ["x"], "seen"),
        Vote(2, ("a", "b")),
        decimal.Decimal("1.10"),
        datetime.datetime(2024, 2, 29, 12, tzinfo=datetime.UTC),
        datetime.timedelta(seconds=3),
        np.int64(7),
        np.float64(0.5),
        {(1, 2): [(3,), {"x": (4,)}]},
        collections.deque([1, 2], maxlen=2),
        collections.Counter("aab"),
        collections.OrderedDict(b=1, a=2),
        [None, 1.5, "text", [b""]],
    ],
    ids=lambda value: type(value).__name__,
)
def test_what_was_put_into_stable_comes_back_as_it_was(value):
    (back,) = after_a_crash({"value": value}).values()
    assert type(back) is type(value)
    assert alike(back, value)


def test_a_class_that_says_how_it_is_copied_is_copied_so():
    @dataclasses.dataclass
    class Counted:
        copies: int = 0

        def __deepcopy__(self, memo):
            return Counted(self.copies + 1)

    @dataclasses.dataclass(slots=True)
    class Slotted:
        words: list[str]

    assert after_a_crash({"counted": Counted()})["counted"].copies == 2
    words = ["x"]
    back = after_a_crash({"slotted": Slotted(words), "words": words})
    assert back["slotted"].words is back["words"]


def test_arrays_and_objects_without_a_comparison_come_back_whole():
    back = after_a_crash({"row": np.arange(3), "plain": Plain([1])})
    assert back["row"].tolist() == [0, 1, 2]
    assert back["plain"].value == [1]


def test_a_stable_that_makes_its_own_defaults_still_does():
    back = after_a_crash(collections.defaultdict(list, a=[1]))
    back["b"].append(2)
    assert back == {"a": [1], "b": [2]}


def test_values_that_share_a_list_share_it_again():
    row = [1]
    stable = {"row": row, "rows": [row, row], "other": 0}
    back = after_a_crash(stable)
    assert back["row"] is back["rows"][0] is back["rows"][1]
    # One of them changes in something else, and both are written together.
    node, disk = Stable({}), {}
    written(disk, node.changes(stable))
    stable["rows"].append(5)
    written(disk, node.changes(stable))
    back = restored(disk)
    assert back == {"row": [1], "rows": [[1], [1], 5], "other": 0}
    assert back["row"] is back["rows"][0]


def test_only_what_changed_is_written():
    node = Stable({})
    stable = {"term": 1, "votes": {"a"}, "log": list(range(LONG)), "seen": set(range(LONG))}
    stable["table"] = {number: [number] for number in range(LONG)}
    assert node.changes(stable) == stable
    assert node.changes(stable) == {}
    stable["term"] = 2
    assert node.changes(stable) == {"term": 2}
    stable["log"].append("new")
    stable["seen"].add("new")
    del stable["votes"], stable["table"][0]
    stable["table"][5].append("new")
    assert node.changes(stable) == {
        "votes": Deleted(),
        "log": Spliced(LONG, LONG, ["new"]),
        "seen": Updated({"new"}, set()),
        "table": Updated({5: [5, "new"]}, [0]),
    }


@pytest.mark.parametrize(
    ("before", "after"),
    [(0, False), (1, True), (1, 1.0), ([1], (1,)), ("1", 1), (Phase.PREPARED, 1)],
)
def test_a_value_of_another_type_is_a_change_though_it_be_equal(before, after):
    back = after_a_crash({"value": before}, {"value": after})["value"]
    assert (type(back), back) == (type(after), after)


def test_a_field_that_comparisons_leave_out_is_a_change_too():
    entry = Entry(1, ["x"], "old")
    node, disk = Stable({}), {}
    written(disk, node.changes({"entry": entry}))
    entry.note = "new"
    written(disk, node.changes({"entry": entry}))
    assert restored(disk)["entry"].note == "new"


def test_long_values_that_change_together_are_not_taken_for_each_other():
    stable = {number: list(range(LONG)) for number in range(50)}
    node, disk = Stable({}), {}
    written(disk, node.changes(stable))
    for number, log in stable.items():
        log.append([number])
    written(disk, node.changes(stable))
    assert restored(disk) == stable


def test_a_node_and_its_disk_share_nothing_that_can_change():
    log = [["x"]]
    node, disk = Stable({}), {}
    written(disk, node.changes({"log": log}))
    log[0].append("y")
    assert restored(disk) == {"log": [["x"]]}
    restored(disk)["log"][0].append("z")
    assert restored(disk) == {"log": [["x"]]}


@pytest.mark.parametrize("value", [threading.Lock(), print, lambda: 1, (each for each in "ab")])
def test_what_is_no_data_is_refused_by_its_name(value):
    with pytest.raises(InvalidConfig, match=r"self\.stable\['lock'\] cannot be persisted") as refusal:
        Stable({}).changes({"fine": 1, "lock": [value]})
    assert refusal.value.field == "lock"


items = st.one_of(st.integers(0, 3), st.tuples(st.integers(0, 2)), st.lists(st.integers(0, 1), max_size=2))
edits = st.lists(
    st.tuples(st.sampled_from(["list", "dict", "set"]), st.integers(0, LONG + 5), items),
    min_size=1,
    max_size=8,
)


@pytest.mark.slow
@given(st.lists(edits, max_size=5))
@settings(max_examples=100, deadline=None)
def test_a_disk_follows_whatever_is_done_to_long_values(turns):
    stable = {
        "list": [[number] for number in range(LONG)],
        "dict": {number: [number] for number in range(LONG)},
        "set": set(range(LONG)),
    }
    node, disk = Stable({}), {}
    written(disk, node.changes(stable))
    for turn in turns:
        for where, at, item in turn:
            if where == "list" and at % 3:
                stable["list"].insert(at, item)
            elif where == "list" and at < len(stable["list"]):
                stable["list"][at : at + 2] = [item] if at % 2 else []
            elif where == "dict" and at % 3:
                stable["dict"][at] = item
            elif where == "dict":
                stable["dict"].pop(at, None)
            elif where == "set":
                stable["set"] ^= {at, LONG + at}
        written(disk, node.changes(stable))
        assert restored(disk) == stable
        assert restored(copy.deepcopy(disk)) == stable


class Sealed:
    def __init_subclass__(cls):
        raise TypeError("no heirs")


class Abstract(abc.ABC):  # noqa: B024
    pass


@pytest.mark.parametrize(
    "kind", [Plain, types.SimpleNamespace, Sealed, Abstract, dataclasses.make_dataclass("D", [])]
)
def test_first_values_do_not_wipe_what_was_kept_whatever_the_class(kind):
    node = kind(1) if kind is Plain else kind()
    node.stable = {"promised": 7}
    with remembering(node):
        node.stable = {"promised": 0, "new": 1}
    assert (type(node), node.stable) == (kind, {"promised": 7, "new": 1})
    node.stable["promised"] = 8
    assert node.stable["promised"] == 8


def test_remembered_values_give_way_only_to_who_has_looked():
    def fresh():
        return Remembered({"promised": 7, "log": [1]})

    stable = fresh()
    stable.update(promised=0, log=[], new=1)
    stable |= {"promised": 0}
    assert stable == {"promised": 7, "log": [1], "new": 1}
    stable = fresh()
    if "promised" in stable:
        stable["promised"] = 0
    assert stable == {"promised": 0, "log": [1]}
    stable = fresh()
    stable.clear()
    stable["promised"] = 0
    assert stable == {"promised": 0}
    stable = fresh()
    stable.replace({key: value for key, value in stable.items() if key == "log"})
    assert stable == {"log": [1]}
