from __future__ import annotations

import collections
import copy
import dataclasses
import datetime
import enum
import functools
import io
import sqlite3
import subprocess
import sys
import threading
import weakref
from contextlib import closing

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentflow.errors import Unpicklable
from agentflow.objects.copying import CopyContext
from agentflow.objects.lending import keep


class Node:
    def __init__(self, *parts):
        self.parts = list(parts)


class Missing:
    pass


MISSING = Missing()


@dataclasses.dataclass(frozen=True, slots=True)
class Job:
    paths: list


Pair = collections.namedtuple("Pair", "left right")


class Colour(enum.Enum):
    RED = enum.auto()


STILL = st.one_of(st.none(), st.booleans(), st.integers(), st.text(max_size=3), st.binary(max_size=3))


@st.composite
def nests(draw):
    """A value of several containers, in which parts stand more than once, and may contain themselves."""
    parts = [draw(STILL) for _ in range(3)]
    for _ in range(draw(st.integers(1, 12))):
        some = draw(st.lists(st.sampled_from(parts), max_size=5))
        make = draw(
            st.sampled_from(
                [
                    list,
                    tuple,
                    collections.deque,
                    lambda some: {str(at): each for at, each in enumerate(some)},
                    lambda some: collections.OrderedDict(enumerate(some)),
                    lambda some: Node(*some),
                    lambda some: functools.partial(print, *some, end=some),
                    lambda some: Pair(some, some),
                    lambda some: {at for at, _ in enumerate(some)},
                    lambda some: [dict(enumerate(some)) for _ in range(40)],
                    lambda some: Job(some),
                ]
            )
        )
        parts.append(make(some))
        if type(parts[-1]) is list and draw(st.booleans()):
            parts[-1].append(parts[-1])
    return parts[-1]


def shape(value):
    """What a value is made of, and which of its parts are the same object; still parts by what they are worth."""
    numbers, told = {}, []

    def walk(each):
        if (
            each is None
            or isinstance(each, bool | int | str | bytes | type)
            or (callable(each) and not hasattr(each, "args"))
        ):
            told.append(each)
            return
        if id(each) in numbers:
            told.append(("again", numbers[id(each)]))
            return
        if not (isinstance(each, tuple) and not any(map(changes, each))):
            numbers[id(each)] = len(numbers)
        told.append(type(each))
        if isinstance(each, functools.partial):
            inner = [*each.args, each.keywords]
        elif isinstance(each, dict):
            inner = [part for pair in each.items() for part in pair]
        elif isinstance(each, Node):
            inner = [each.parts]
        elif isinstance(each, Job):
            inner = [each.paths]
        else:
            inner = list(each)
        told.append(len(inner))
        for part in inner:
            walk(part)

    walk(value)
    return told


def changes(value):
    """Whether it is more than a still value, or a tuple of such."""
    return (
        any(map(changes, value))
        if type(value) is tuple
        else not isinstance(value, type(None) | int | str | bytes)
    )


def parts_of(value):
    """The ids of everything in a value that could be changed in place."""
    found, waiting = {}, [value]
    while waiting:
        each = waiting.pop()
        if (
            id(each) in found
            or isinstance(each, type(None) | int | str | bytes)
            or (callable(each) and not hasattr(each, "args"))
        ):
            continue
        if type(each) is not tuple:
            found[id(each)] = each
        if isinstance(each, functools.partial):
            waiting += [*each.args, each.keywords]
        elif isinstance(each, dict):
            waiting += each.values()
        elif isinstance(each, Node | Job):
            waiting.append(each.parts if isinstance(each, Node) else each.paths)
        else:
            waiting += list(each)
    return found


@given(nests())
def test_a_loan_has_the_shape_that_deepcopy_gives_and_shares_nothing_that_can_change(value):
    kept = keep(value)
    loans = [kept.lend(), kept.lend()]
    for loan in loans:
        assert shape(loan) == shape(copy.deepcopy(value))
    everything = [parts_of(each) for each in (value, kept.value, *loans)]
    for at, one in enumerate(everything):
        for other in everything[at + 1 :]:
            assert not one.keys() & other.keys()


def test_the_row_of_a_table_that_stands_elsewhere_too_is_the_same_row():
    people = [{"name": str(at)} for at in range(100)]
    kept = keep((people, people[3]))
    everybody, somebody = kept.lend()
    assert everybody[3] is somebody
    assert everybody[3] is not people[3]


def test_a_table_is_copied_row_by_row_and_a_row_that_is_changed_stays_one_s_own():
    for table in (
        [{"x": at} for at in range(100)],
        [[at] for at in range(100)],
        {at: [at] for at in range(100)},
    ):
        kept = keep(table)
        assert len(kept.hints) == 1
        mine = kept.lend()
        mine[5].clear()
        mine.clear()
        assert kept.lend() == table


def test_each_reader_of_a_long_list_of_texts_gets_an_unchanged_copy():
    words = [str(at) for at in range(2000)]
    kept = keep({"words": words})
    held = [kept.lend()["words"] for _ in range(50)]
    assert len({id(each) for each in held}) == 50
    part = iter(held[0])
    held[1][0] = "other"
    held.clear()
    for _ in range(60):
        again = kept.lend()["words"]
        assert again == words
        again.clear()
    assert list(part) == words


@pytest.mark.parametrize(
    "value",
    [
        MISSING,
        object(),
        Colour.RED,
        Node,
        len,
        lambda: 1,
        datetime.datetime(2024, 1, 1),
        (1, ("a", frozenset({b"b"}))),
        ValueError("x"),
        sys,
    ],
)
def test_what_cannot_change_or_is_one_of_a_kind_is_handed_on_as_it_is(value):
    kept = keep([value, [value]])
    assert kept.lend()[0] is kept.lend()[1][0] is value


def test_an_object_that_holds_a_lock_is_shared_as_a_whole():
    class Service:
        def __init__(self):
            self.settings = {"a": [1]}
            self.more = [threading.Lock()]

    service = Service()
    mine = keep({"service": service, "list": [1], "settings": service.settings}).lend()
    assert mine["service"] is service
    assert mine["settings"] is not service.settings
    assert mine["settings"]["a"] is not service.settings["a"]
    with closing(sqlite3.connect(":memory:")) as base, io.FileIO(1, "w", closefd=False) as file:
        for resource in (threading.Lock(), threading.Event(), base, file):
            assert keep([resource]).lend()[0] is resource


def test_what_tidies_up_behind_itself_is_shared(tmp_path):
    class Temporary:
        ended = 0

        def __del__(self):
            type(self).ended += 1

    value = Temporary()
    kept = keep(value)
    del value
    kept.lend()
    assert Temporary.ended == 0


def test_a_child_s_weak_reference_to_its_parent_refers_to_the_parent_s_copy():
    parent, child = Node(), Node()
    parent.parts.append(child)
    child.parent = weakref.ref(parent)
    mine = keep(parent).lend()
    assert mine is not parent
    assert mine.parts[0].parent() is mine


def test_views_and_methods_belong_to_copies():
    counts, found = {"a": [1]}, []
    keys, values = keep((counts.keys(), counts.values())).lend()
    counts["b"] = [2]
    assert (list(keys), list(values)) == (["a"], [[1]])
    raw = bytearray(b"abc")
    mine = keep(memoryview(raw)).lend()
    mine[0] = 0
    assert raw == b"abc"
    node = Node(1)
    method = keep(node.__init__).lend()
    assert method.__self__ is not node
    keep(found.append).lend()(1)
    assert found == [1]


def letters():
    yield "a"


async def later():
    yield "a"


@pytest.mark.parametrize("make", [letters, later, lambda: map(str, letters()), lambda: open(__file__)])  # noqa: SIM115
def test_what_can_be_read_only_once_is_refused_with_the_way_out(make):
    value = make()
    with pytest.raises(Unpicklable, match=r"can be read only once.*return a list"):
        keep([value])
    if hasattr(value, "close") and not hasattr(value, "aclose"):
        value.close()


def test_an_iterator_that_can_be_copied_gives_everything_to_everybody():
    kept = keep(iter([1, 2]))
    assert [list(kept.lend()) for _ in range(3)] == [[1, 2]] * 3


def test_parts_that_are_made_for_the_copy_only_are_not_taken_for_others():
    class Odd:
        def __init__(self, at):
            self.at = at

        def __reduce__(self):
            return Odd, ([self.at][0],), {"at": self.at, "more": [self.at]}

    made = CopyContext().copy([Odd(at) for at in range(200)])
    assert [each.more for each in made] == [[at] for at in range(200)]


def test_copying_does_not_import_numpy_or_pandas():
    code = "import sys; from agentflow.objects.lending import keep; keep([{}, [set()]]).lend();"
    code += "assert not {'pandas', 'numpy'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_long_chain_is_copied_to_its_end():
    limit = sys.getrecursionlimit()
    deep, chain = [], Node()
    last = chain
    for _ in range(2000):
        deep = [deep]
        last.next = last = Node()
    mine = keep((deep, chain)).lend()[1]
    assert sys.getrecursionlimit() == limit
    while hasattr(mine, "next"):
        assert mine is not chain
        mine, chain = mine.next, chain.next
    assert mine.parts is not last.parts


def test_a_chain_that_no_stack_has_room_for_is_shared():
    chain = last = Node()
    for _ in range(100_000):
        last.next = last = Node()
    shared = []
    thread = threading.Thread(target=lambda: shared.append(keep(chain).lend()))
    thread.start()
    thread.join()
    assert shared == [chain]


def test_a_buffer_is_data_and_everybody_reads_all_of_it():
    for buffer in (io.BytesIO(b"abc"), io.StringIO("abc")):
        kept = keep([buffer])
        assert [len(kept.lend()[0].read()) for _ in range(2)] == [3, 3]


@pytest.mark.parametrize("convert", [enum.StrEnum("Word", {"ZERO": "0"}), lambda word: np.array([word] * 2)])
def test_a_text_that_one_reader_converts_stays_a_text_for_the_next(convert):
    kept = keep([str(at) for at in range(2000)])
    for _ in range(3):
        mine = kept.lend()
        assert type(mine[0]) is str
        mine[0] = convert(mine[0])
        del mine
