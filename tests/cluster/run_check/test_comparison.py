"""Values are the same only if all their content is, and different only where the user can see it."""

import collections
import copy
import dataclasses
import datetime
import decimal
import enum
import math
import pickle
import random
import types
from pathlib import Path

import msgspec
import numpy as np
import pandas as pd
import pytest

from agentflow.cluster.run_check.closeness import Closeness, closeness_of, closeness_of_arrays
from agentflow.cluster.run_check.comparison import MAX_UNMATCHED, compare

NAN = float("nan")
Pair = collections.namedtuple("Pair", "left right")


class Plain:
    def __init__(self, content):
        self._content = content


class Agreeable(Plain):
    def __eq__(self, other):
        return True

    __hash__ = Plain.__hash__


class Touchy(Plain):
    def __eq__(self, other):
        raise TypeError("do not compare")

    __hash__ = Plain.__hash__


@dataclasses.dataclass(slots=True)
class Slotted:
    content: object = dataclasses.field(compare=False)


class Struct(msgspec.Struct):
    content: object


class Colour(enum.Enum):
    RED = 1
    BLUE = 2


def grade(first, second):
    found = compare(first, second)
    return "same" if found is None else found.closeness.name.lower()


def place(first, second):
    found = compare(first, second)
    steps = (
        step.template.format(*(step.keys if step.is_attribute else map(repr, step.keys)))
        for step in found.path
    )
    return "".join(steps), found.first, found.second


# --- Against a model --------------------------------------------------------------------------------------------


def in_cell(value):
    cells = np.empty(2, object)
    cells[1] = value
    return cells


WRAPPERS = [
    (lambda value: [0, value, NAN], "[1]"),
    (lambda value: (value,), "[0]"),
    (lambda value: {"a": 1, "b": value}, "['b']"),
    (lambda value: collections.defaultdict(list, b=value), "['b']"),
    (lambda value: collections.deque([value]), "[0]"),
    (lambda value: Pair(None, value), ".right"),
    (lambda value: types.SimpleNamespace(b=value), ".b"),
    (Plain, "._content"),
    (Agreeable, "._content"),
    (Touchy, "._content"),
    (Slotted, ".content"),
    (in_cell, "[1]"),
    (lambda value: pd.Series(in_cell(value), ["p", "q"], object), ".loc['q']"),
    (
        lambda value: pd.DataFrame({"x": [1.5, NAN], "y": pd.Series(in_cell(value), dtype=object)}),
        "['y'].loc[1]",
    ),
]
LEAVES = [
    (lambda number: number, ""),
    (np.float64, ""),
    (lambda number: complex(1, number), ""),
    (lambda number: np.array([[NAN, 0], [number, math.inf]]), "[1, 0]"),
    (lambda number: pd.Series([number, None], dtype="Float64"), ".loc[0]"),
    (lambda number: {number, "a"}, ", in a member"),
]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(4))
def test_a_number_at_any_depth_is_compared_as_it_is_alone(seed):
    rng = random.Random(seed)
    for _ in range(150):
        layers = [rng.choice(LEAVES), *rng.choices(WRAPPERS, k=rng.randrange(5))]

        def build(value, layers=layers):
            for wrap, _ in layers:
                value = wrap(value)
            return value

        number = rng.uniform(1, 2) * 10 ** rng.randrange(8)
        first = build(number)
        assert grade(first, pickle.loads(pickle.dumps(first))) == "same"
        assert grade(first, build(math.nextafter(number, 0))) == "same"
        assert grade(first, build(number * (1 + 1e-9))) == "unclear"
        assert grade(first, build(number * 1.001)) == grade(build(NAN), first) == "different"
        assert place(first, build(-number))[0] == "".join(step for _, step in reversed(layers))


def plain_data(rng, depth=3):
    kind = rng.choice(["leaf", list, tuple, set, dict][: 5 if depth else 1])
    if kind == "leaf":
        return rng.choice([None, 2, "a", b"a", 0.5])
    if kind is set:
        return set(rng.sample(["a", 2, (2,), frozenset("a")], rng.randrange(3)))
    if kind is dict:
        return {key: plain_data(rng, depth - 1) for key in rng.sample("ab", rng.randrange(3))}
    return kind(plain_data(rng, depth - 1) for _ in range(rng.randrange(3)))


def test_plain_data_is_the_same_exactly_if_it_is_equal():
    rng = random.Random(1)
    values = [plain_data(rng) for _ in range(150)]
    for first in values:
        for second in copy.deepcopy(values):
            assert grade(first, second) == ("same" if first == second else "different"), (first, second)


def test_a_number_has_the_same_closeness_alone_and_in_an_array():
    numbers = [0.0, -0.0, 1e-300, 1e-17, 1e-9, 0.3, 0.1 + 0.2, 0.3 + 1e-9, -0.3, 1e308, -1e308, math.inf, NAN]
    for first in numbers:
        for second in numbers:
            (in_array,) = closeness_of_arrays(np.array([first]), np.array([second]))
            assert closeness_of(first, second) is Closeness(in_array), (first, second)


# --- Numbers ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("dtype", ["float64", "float32", "complex128"])
def test_a_product_that_is_summed_in_another_order_is_never_different(dtype):
    matrix = (np.random.default_rng(0).normal(size=(200, 200)) / 14).astype(dtype)
    first, second = matrix @ matrix, matrix[:, ::-1].copy() @ matrix[::-1].copy()
    assert not np.array_equal(first, second)
    assert grade(first, second) == "same"
    assert grade(first * 1e9, second * 1e9) != "different"


@pytest.mark.parametrize(
    ("first", "second", "wanted"),
    [
        (1e-17, 0.0, "unclear"),
        (1e-20, 1e-30, "unclear"),
        (1_700_000_000.0, 1_700_000_000.5, "unclear"),
        (np.array([1e15, 1.0]), np.array([1e15, 2.0]), "unclear"),
        (np.array([1.0, 1e-17]), np.array([1.0, 0.0]), "same"),
        (np.float32(1), np.nextafter(np.float32(1), np.float32(2)), "same"),
        (np.float32(1), np.float32(1.01), "different"),
        (10**30, 10**30 + 1, "different"),
        (np.array([2**62]), np.array([2**62 + 1]), "different"),
        (pd.Series([2**62, None], dtype="Int64"), pd.Series([2**62 + 1, None], dtype="Int64"), "different"),
        (1, 1.0, "different"),
        (1, True, "different"),
        (decimal.Decimal("0.333"), decimal.Decimal("0.3333"), "different"),
    ],
)
def test_only_rounding_is_excused(first, second, wanted):
    assert grade(first, second) == grade(second, first) == wanted


@pytest.mark.parametrize(
    "form", [list, tuple, np.array, pd.Series, lambda numbers: {"label": "a", "vector": numbers}]
)
def test_singles_keep_their_rounding_as_doubles_and_doubles_do_not_get_it(form):
    singles = np.array([0.3, -0.7, 1e-5, 0.0], "float32")
    assert grade(form(singles.tolist()), form((singles + np.float32(2**-24)).tolist())) == "same"
    assert grade(form(singles.tolist()), form((singles + np.float32(1e-3)).tolist())) == "different"
    for first, second in [
        ([0.3, 1e-5], [0.3, 1e-5 + 7e-9]),
        ([singles[0].item(), 1e-5], [singles[0].item(), 1e-5 + 7e-9]),
        ([singles[0].item(), 500_000.0], [singles[0].item(), 500_001.0]),
        ([250_000.25], [250_000.75]),
        ([0.5, 2.0**-20], [0.5, 2.0**-21]),
    ]:
        assert grade(form(first), form(second)) == "different"


def test_a_certain_difference_outweighs_an_earlier_doubt():
    assert place([1e-17, 1], [0.0, 2]) == ("[1]", 1, 2)
    assert place(np.array([1.0, 1.0]), np.array([1 + 1e-9, 2.0])) == ("[1]", 1, 2)


# --- Containers and objects -------------------------------------------------------------------------------------


def noon(hours):
    zone = datetime.timezone(datetime.timedelta(hours=hours))
    return datetime.datetime(2020, 1, 1, 12, tzinfo=datetime.UTC).astimezone(zone)


def adder(number):
    return lambda other: other + number


MAKERS = {
    "text": lambda n: "ab"[n] * 3,
    "length": lambda n: [0] * (n + 1),
    "keys": lambda n: {n: 0},
    "nan in a set": lambda n: {float("nan"), n},
    "objects in a set": lambda n: {Plain(n), Plain(5)},
    "objects as keys": lambda n: {Plain(5): n},
    "ordered": lambda n: collections.OrderedDict.fromkeys(["ab", "ba"][n]),
    "counter": lambda n: collections.Counter(a=n),
    "enum": lambda n: list(Colour)[n],
    "class": lambda n: [int, str][n],
    "closure": adder,
    "struct": Struct,
    "path": lambda n: Path(str(n)),
    "time zone": noon,
    "exception": lambda n: KeyError(n),
    "timestamp": lambda n: pd.Timestamp(2020, 1, n + 1),
    "dates": lambda n: np.array(["NaT", f"200{n}"], "datetime64[Y]"),
    "texts": lambda n: np.array(["a", "b" * (n + 1)]),
    "shape": lambda n: np.zeros([(2, 3), (3, 2)][n]),
    "dtype": lambda n: np.zeros(2, ["int32", "int64"][n]),
    "records": lambda n: np.array([(NAN, n)], [("a", float), ("b", int)]),
    "mask": lambda n: np.ma.array([1, 2], mask=[n, 0]),
    "index": lambda n: pd.DataFrame({"a": [1]}, [n]),
    "index name": lambda n: pd.Series([1]).rename_axis(str(n)),
    "levels": lambda n: pd.Series([1], pd.MultiIndex.from_tuples([("a", n)])),
    "column order": lambda n: pd.DataFrame([[1, 1]], columns=list(["ab", "ba"][n])),
    "repeated columns": lambda n: pd.DataFrame([[1, n]], columns=["a", "a"]),
    "column dtype": lambda n: pd.DataFrame({"a": [1]}, dtype=["int64", "Int64"][n]),
    "name": lambda n: pd.Series([1], name=n),
    "strings": lambda n: pd.Series(["a", None, str(n)], dtype="string"),
    "categories": lambda n: pd.Series(pd.Categorical(["a"], list(["ab", "ba"][n]))),
    "zoned": lambda n: pd.Series([pd.NaT, pd.Timestamp(2020, 1, n + 1, tz="UTC")]),
}


@pytest.mark.parametrize("name", MAKERS)
def test_equal_values_are_the_same_and_a_visible_change_is_a_difference(name):
    make = MAKERS[name]
    assert grade(make(0), make(0)) == "same"
    assert grade(make(0), make(1)) == grade(make(1), make(0)) == "different"


def test_how_data_is_held_does_not_count(tmp_path):
    assert grade({"a": 1, "b": 2}, {"b": 2, "a": 1}) == "same"
    assert grade(np.eye(3), np.asfortranarray(np.eye(3))) == "same"
    assert grade(pd.Series([5, 6]), pd.Series([5, 6], [0, 1])) == "same"
    np.save(tmp_path / "a.npy", np.eye(3))
    assert grade(np.load(tmp_path / "a.npy", mmap_mode="r"), np.eye(3)) == "same"


def test_a_cycle_is_followed_once():
    def ring(last):
        nodes = [Plain(None), Plain(None)]
        nodes[0]._content = [nodes[1], 0]
        nodes[1]._content = [nodes[0], last]
        return nodes[0]

    assert grade(ring(1), ring(1)) == "same"
    assert place(ring(1), ring(2)) == ("._content[0]._content[1]", 1, 2)


def nested(depth):
    value = []
    for _ in range(depth):
        value = [value]
    return value


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(
    "make",
    [
        lambda: (each for each in range(3)),
        lambda: [1, Plain(each for each in ())],
        lambda: nested(5000),
        lambda: {Plain(at) for at in range(MAX_UNMATCHED + 1)},
        lambda: pytest.importorskip("matplotlib.figure").Figure(),
    ],
)
def test_what_is_not_understood_is_neither_the_same_nor_different(make):
    assert grade(make(), make()) == "unclear"


# --- Other libraries --------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    "model", ["linear_model.Ridge", "tree.DecisionTreeRegressor", "ensemble.RandomForestRegressor"]
)
def test_fitted_models_are_compared_by_what_they_have_learned(model):
    module, name = model.split(".")
    kind = getattr(pytest.importorskip(f"sklearn.{module}"), name)
    points = np.arange(20.0).reshape(10, 2)

    def fit(slope):
        return kind(random_state=0).fit(points, slope * points[:, 0])

    assert grade(pickle.loads(pickle.dumps(fit(1))), fit(1)) == "same"
    assert grade(fit(1), fit(2)) == "different"


def test_sparse_matrices_are_compared_by_their_elements():
    sparse = pytest.importorskip("scipy.sparse")
    first = sparse.csr_array(([1.0, NAN], [0, 2], [0, 2]), shape=(1, 3))
    assert grade(first, sparse.csr_array(([NAN, 0.0, 1.0], [2, 1, 0], [0, 3]), shape=(1, 3))) == "same"
    assert place(first, sparse.csr_array([[1.0, 5.0, NAN]])) == ("[0, 1]", 0, 5)
    assert place(sparse.coo_matrix([[1, 2]]), sparse.coo_matrix([[1, 3]])) == ("[0, 1]", 2, 3)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("library", "make"),
    [
        ("polars", lambda polars, x: polars.DataFrame({"a": [x, NAN, None]})),
        ("pyarrow", lambda pyarrow, x: pyarrow.table({"a": [x, NAN, None]})),
        ("xarray", lambda xarray, x: xarray.DataArray([x, NAN], {"t": [1, 2]})),
        pytest.param(
            "torch",
            lambda torch, x: torch.tensor([x, NAN], dtype=torch.float64, requires_grad=True) * 1,
            marks=pytest.mark.slow,
        ),
        (
            "pydantic",
            lambda pydantic, x: pydantic.create_model("Model", a=(float, ...), __module__=__name__)(a=x),
        ),
    ],
)
def test_the_values_of_other_libraries_may_be_rounded_too(library, make):
    module = pytest.importorskip(library)
    assert grade(make(module, 0.3), make(module, 0.1 + 0.2)) == "same"
    assert grade(make(module, 0.3), make(module, 0.4)) == "different"


def test_a_difference_in_a_librarys_private_state_is_unclear():
    assert grade(random.Random(1), random.Random(1)) == "same"
    assert grade(random.Random(1), random.Random(2)) == "unclear"
