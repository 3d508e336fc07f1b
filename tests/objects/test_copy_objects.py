"""A lent value is what a pickle round trip gives, whatever its classes are."""

import array
import collections
import dataclasses
import io
import pickle

import numpy as np
import pandas as pd
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.objects.lending import RepeatedLoan, keep


def subclass(base, name=None, **members):
    made = type(name or f"My{base.__name__}", (base,), {"__module__": __name__, **members})
    globals()[made.__name__] = made
    return made


def tagged(value, parts):
    value.tag = parts
    return value


def cells(parts):
    return np.fromiter(parts, object, len(parts))


def named(parts):
    return {f"k{at}": each for at, each in enumerate(parts)}


class Reduced:
    def __init__(self, parts):
        self.tag = parts

    def __reduce__(self):
        return Reduced, (None,), {"tag": self.tag}


class WithCache:
    def __init__(self, parts):
        self.tag, self.cache = parts, ["stale"]

    def __getstate__(self):
        return [self.tag]

    def __setstate__(self, state):
        self.tag, self.cache = state[0], []


class Shallow:
    def __copy__(self):
        return self


class Counting(dict):
    writes = 0

    def __setitem__(self, key, value):
        self.writes += 1
        super().__setitem__(key, value)


class Indexed(list):
    def __getstate__(self):
        return True

    def __setstate__(self, state):
        self.tag = len(self)


class Dotted(dict):
    def __getattr__(self, name):
        if name == "__setstate__":
            raise AttributeError(name)
        return self.get(name)


class OwnAttributes(dict):
    def __init__(self, parts):
        super().__init__(named(parts))
        self.__dict__ = self


class Measured(np.ndarray):
    def __reduce__(self):
        make, args, state = super().__reduce__()
        return make, args, (state, self.tag)

    def __setstate__(self, state):
        super().__setstate__(state[0])
        self.tag = state[1]


LIST, DICT, SET, TUPLE, BYTES, TEXT = map(subclass, (list, dict, set, tuple, bytearray, str))
DEQUE, ORDERED, ARRAY, BUFFER = map(
    subclass, (collections.deque, collections.OrderedDict, array.array, io.BytesIO)
)
FROZEN, NDARRAY = subclass(frozenset), subclass(np.ndarray)
FRAME, SERIES = subclass(pd.DataFrame, _metadata=["tag"]), subclass(pd.Series, _metadata=["_name", "tag"])
SLOTS, SLOTTED_LIST = subclass(object, __slots__=("tag",)), subclass(list, "SlottedList", __slots__=("tag",))


def counting(parts):
    made = Counting()
    for key, each in named(parts).items():
        made[key] = each
    return made


MAKERS = {
    "list": list,
    "tuple": tuple,
    "dict": named,
    "deque": lambda parts: collections.deque(parts, 9),
    "defaultdict": lambda parts: collections.defaultdict(list, named(parts)),
    "rows": lambda parts: [*(rows := [{"x": at} for at in range(40)]), *rows[: len(parts)]],
    "list subclass": lambda parts: tagged(LIST(parts), parts),
    "dict subclass": lambda parts: tagged(DICT(named(parts)), parts),
    "set subclass": lambda parts: tagged(SET({1, 2}), parts),
    "frozenset subclass": lambda parts: tagged(FROZEN({1, 2}), parts),
    "tuple subclass": lambda parts: tagged(TUPLE(parts), parts),
    "bytearray subclass": lambda parts: tagged(BYTES(b"ab"), parts),
    "str subclass": lambda parts: tagged(TEXT("ab"), parts),
    "deque subclass": lambda parts: tagged(DEQUE(parts, 9), parts),
    "OrderedDict subclass": lambda parts: tagged(ORDERED(named(parts)), parts),
    "array subclass": lambda parts: tagged(ARRAY("d", [1, 2]), parts),
    "BytesIO subclass": lambda parts: tagged(BUFFER(b"ab"), parts),
    "array of objects": cells,
    "records of objects": lambda parts: np.rec.fromarrays([cells(parts)], names="x").view(np.ndarray),
    "ndarray subclass": lambda parts: cells(parts).view(NDARRAY),
    "ndarray with state": lambda parts: tagged(np.arange(3).view(Measured), parts),
    "Series": lambda parts: pd.Series(cells(parts), dtype=object),
    "DataFrame subclass": lambda parts: tagged(FRAME({"x": cells(parts)}, dtype=object), parts),
    "Series subclass": lambda parts: tagged(SERIES([1, 2], name="x"), parts),
    "slots": lambda parts: tagged(SLOTS(), parts),
    "list with slots": lambda parts: tagged(SLOTTED_LIST(parts), parts),
    "__reduce__": Reduced,
    "__getstate__": WithCache,
    "__copy__": lambda parts: tagged(Shallow(), parts),
    "__setitem__": counting,
    "__setstate__ reads the items": Indexed,
    "__getattr__": lambda parts: tagged(Dotted(named(parts)), parts),
    "its own __dict__": OwnAttributes,
}


def contents(value):
    """Return the data of an object itself, and the objects in it."""
    if isinstance(value, pd.DataFrame | pd.Series):
        return str(value.dtypes), [value.to_numpy().ravel().tolist(), getattr(value, "tag", None)]
    own, inner = None, []
    if isinstance(value, np.ndarray):
        own, inner = value.dtype, (value["x"] if value.dtype.names else value).tolist()
    elif isinstance(value, io.BytesIO):
        own = value.getvalue()
    elif isinstance(value, dict):
        own, inner = list(value), list(value.values())
    elif isinstance(value, list | tuple | collections.deque):
        own, inner = getattr(value, "maxlen", None), list(value)
    elif isinstance(value, set | frozenset | bytearray | str | array.array):
        own = sorted(value)
    attributes = (
        {"tag": value.tag} if isinstance(value, SLOTS | SLOTTED_LIST) else getattr(value, "__dict__", {})
    )
    return (own, list(attributes)), [*inner, *attributes.values()]


def describe(value):
    """Return the types, data and aliasing of a value, and its mutable objects by id."""
    objects, told = {}, []

    def walk(each):
        if each is None or type(each) in (int, bool, str):
            told.append(each)
        elif id(each) in objects:
            told.append(("object", list(objects).index(id(each))))
        else:
            if type(each) is not tuple:
                objects[id(each)] = each
            own, inner = contents(each)
            told.append((type(each), own, len(inner)))
            for part in inner:
                walk(part)

    walk(value)
    return told, objects


def check(value):
    model, _ = describe(pickle.loads(pickle.dumps(value)))
    kept = keep(value)
    (one, its), (other, others), (_, originals) = map(describe, (kept.lend(), kept.lend(), value))
    assert one == other == model
    assert len({*its, *others, *originals}) == len(its) + len(others) + len(originals)


@pytest.mark.parametrize("name", MAKERS)
def test_each_kind_of_object_is_lent_as_pickle_rebuilds_it(name):
    row = [1]
    check([MAKERS[name]([row, ARRAY("b", [1]), row]), row])


@st.composite
def graphs(draw):
    """Objects that share parts, and that contain themselves through a list."""
    loop = []
    objects = [1, None, loop]
    for name in draw(st.lists(st.sampled_from(list(MAKERS)), min_size=1, max_size=6)):
        places = draw(st.lists(st.integers(0, len(objects) - 1), max_size=3))
        objects.append(MAKERS[name]([objects[at] for at in places]))
    loop += [objects[at] for at in draw(st.lists(st.integers(0, len(objects) - 1), max_size=2))]
    return [loop, *objects]


@pytest.mark.slow
@settings(max_examples=5 * settings().max_examples)
@given(graphs())
def test_a_graph_of_such_objects_is_lent_as_pickle_rebuilds_it(value):
    check(value)


class Recent(collections.OrderedDict):
    def __init__(self):
        super().__init__()
        self.order = []

    def __setitem__(self, key, value):
        self.order.append(key)
        super().__setitem__(key, [value])


class Settings(dict):
    __getattr__ = dict.__getitem__


def test_the_methods_of_a_container_subclass_do_not_run_again_for_its_copy():
    recent, config = Recent(), tagged(Settings(depth=3), [1])
    recent["a"] = 1
    mine, my_config = keep([recent, config]).lend()
    assert (mine, mine.order) == ({"a": [1]}, ["a"])
    assert (my_config.depth, my_config.tag) == (3, [1])
    assert my_config is not config


def test_an_ndarray_subclass_keeps_attributes_that_pickle_would_drop():
    original = tagged(np.arange(3).view(NDARRAY), ["metres"])
    mine = keep(original).lend()
    original.tag.clear()
    assert mine.tag == ["metres"]


def test_a_tuple_subclass_that_contains_itself_is_copied_once():
    value = TUPLE([[]])
    value[0].append(value)
    check(value)


@dataclasses.dataclass(frozen=True)
class Reading:
    sensor: str
    value: object


@pytest.mark.parametrize("odd", ["none", "twice", "elsewhere", "mutable", "subclass"])
def test_a_long_list_of_instances_keeps_its_aliases_and_shares_nothing(odd):
    readings = [Reading(str(n), n) for n in range(100)]
    first = readings[0] if odd == "elsewhere" else None
    if odd != "none":
        others = {"twice": readings[3], "mutable": Reading("", [1]), "subclass": subclass(Reading)("", 1)}
        readings[50] = others.get(odd, readings[50])
    before, lent, after = keep([first, readings, readings[7]]).lend()
    assert lent == readings
    assert list(map(type, lent)) == list(map(type, readings))
    assert set(map(id, lent)).isdisjoint(map(id, readings))
    assert (lent[50] is lent[3], before is lent[0], after is lent[7]) == (
        odd == "twice",
        odd == "elsewhere",
        True,
    )
    assert (lent[50].value is readings[50].value) == (odd != "mutable")


def test_the_calls_of_a_chunk_share_a_long_list_of_frozen_instances():
    loan, readings = RepeatedLoan(), [Reading(str(n), n) for n in range(100)]
    kept = loan.keep_common(readings)
    lent = loan.new_context().copy_all(kept)
    assert list(map(id, lent)) == list(map(id, readings))


@pytest.mark.parametrize("value", [2, [2]])
@pytest.mark.parametrize("attributes", [{}, {"source": ["a"]}])
def test_a_counter_keeps_its_order_and_attributes_and_shares_nothing_mutable(value, attributes):
    counter = collections.Counter({"b": 1, ("a", "b"): value, "a": -1})
    vars(counter).update(attributes)
    kept = keep(counter)
    kept.lend().clear()
    lent = kept.lend()
    assert (type(lent), list(lent.items()), vars(lent)) == (
        collections.Counter,
        list(counter.items()),
        attributes,
    )
    assert (lent["a", "b"] is value) == (value == 2)
