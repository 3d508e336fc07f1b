"""Fingerprints against computing again: near-equal calls differ, and calls that are made again do not."""

import contextlib
import importlib
import os
import random
import subprocess
import sys
import types

import numpy as np
import pandas as pd
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import agentflow as af
from agentflow.core.scheduling import Call
from agentflow.execution.cache.survey import Survey
from agentflow.execution.cache.unchanged import unchanged
from agentflow.execution.fingerprints import value_hash
from agentflow.execution.fingerprints.calls import ARGUMENT_BYTES, Fingerprinter
from agentflow.execution.submission.compile import compile_flow
from agentflow.execution.submission.marks import marks_of

PRELUDE = """
import abc, array, collections, contextlib, dataclasses, datetime, decimal, enum, fractions, functools, logging, math
import operator, os, pathlib, random, re, sys, threading, types, typing, zoneinfo
import numpy as np, pandas as pd
import agentflow as af
class Slots:
    __slots__ = ("a", "__hidden")
    def __init__(self, a, hidden=0): self.a, self.__hidden = a, hidden
class Forgetful:
    def __init__(self, a): self.a = a
    def __getstate__(self): return {}
class Text(str): pass
class Items(list): pass
class Tagged(np.ndarray): pass
class Colour(enum.Enum): RED, BLUE = 1, 2
@dataclasses.dataclass(frozen=True)
class Point:
    x: int = 0
Pair = collections.namedtuple("Pair", "a b")
def having(thing, **attributes):
    for name, value in attributes.items(): setattr(thing, name, value)
    return thing
def levels(order, ordered=True): return pd.Series(pd.Categorical(["a", "b"], list(order), ordered=ordered))
def named(fn, *args): return functools.update_wrapper(functools.partial(fn, *args), fn)
def table(): return pd.DataFrame({"n": [1, 2, 3], "s": list("abc")})
def days(**more): return pd.Series([1, 2], pd.date_range("2024-01-01", periods=2, **more))
"""

VALUES = """
1 | 1.0 | True | "1" | b"1" | bytearray(b"1") | 1 + 0j | np.int64(1) | np.int32(1) | np.float64(1) | Text("1")
0.0 | -0.0 | None | ... | decimal.Decimal("1.0") | decimal.Decimal("1.00") | fractions.Fraction(1) | pd.NA | pd.NaT
[1, 2] | (1, 2) | {1, 2} | frozenset({1, 2}) | [2, 1] | [[1], 2] | [[1, 2]] | Items([1, 2]) | Pair(1, 2) | range(1, 3)
having(Items([1, 2]), unit="m") | collections.deque([1, 2]) | collections.deque([1, 2], 2) | [(1, 2)] | [1, 2.0]
{"a": 1, "b": 2} | {"b": 2, "a": 1} | collections.OrderedDict(a=1, b=2) | collections.Counter(a=1, b=2) | {"a": "b", 1: 2}
collections.defaultdict(int) | collections.defaultdict(list) | {} | [] | {"a": 1}.keys() | {"a": 1}.items()
[[0], [0]] | [[0]] * 2 | [{}, {}] | [{}] * 2 | [np.zeros(1), np.zeros(1)] | [np.zeros(1)] * 2
{"x", "y", "z"} | {"x", "y"} | {Point(1), Point(2)} | {Point(1), Point(3)} | {("a", 1), ("b", 2)} | {("a", 2), ("b", 1)}
Slots(1) | Slots(2) | Slots(1, 1) | Forgetful(1) | Forgetful(2) | Point(1) | Point(True) | Colour.RED | Colour.BLUE
array.array("i", [1]) | array.array("I", [1]) | re.compile("a") | re.compile("a", re.I) | pathlib.Path("a") | "a"
datetime.datetime(2024, 1, 1) | datetime.datetime(2024, 1, 1, fold=1) | datetime.datetime(2024, 1, 1, tzinfo=datetime.UTC)
np.zeros(4) | np.zeros(4, "i8") | np.zeros(4, ">f8") | np.zeros((2, 2)) | np.zeros((2, 2), order="F") | -np.zeros(4)
np.zeros(4, "M8[s]") | np.zeros(4, "M8[ms]") | np.zeros(4, [("a", "f8")]) | np.zeros(4, [("b", "f8")]) | np.zeros(())
np.arange(4)[::2] | np.arange(4)[1::2] | np.arange(4)[::-1] | np.array([1], object) | np.array([1.0], object) | np.zeros(0)
np.zeros(4).view(Tagged) | having(np.zeros(4).view(Tagged), unit="m") | np.array(["a"]) | np.array(["a"], "U2")
np.ma.array([1, 2]) | np.ma.array([1, 2], mask=[0, 1]) | np.ma.array([1, 2], fill_value=7) | np.ma.array([1, 2], hard_mask=True)
levels("ab") | levels("ba") | levels("ab", False) | levels("abc") | pd.Series(["a", "b"], dtype="string") | pd.Series(["a", "b"], dtype=object)
pd.Series([1, "a"]) | pd.Series(["1", "a"], dtype=object) | pd.Series([1.0, "a"]) | pd.Series([True, "a"]) | pd.Series([[1], "a"])
pd.Series([None, "a"], dtype=object) | pd.Series([np.nan, "a"], dtype=object) | pd.Series([None, "a"], dtype="string")
pd.Series([1, 0]) | pd.Series([1, 0], dtype="Int64") | pd.Series([1, None], dtype="Int64") | pd.Series([1, 0], name="n")
pd.Series([1, 0], [0, 1]) | pd.Series([1, 0], [0.0, 1.0]) | pd.Series([1, 0], dtype="Sparse[int]") | pd.Series([0.0]) | pd.Series([-0.0])
table() | table().rename_axis("i") | table().rename_axis(columns="c") | table()[["s", "n"]] | table().iloc[::-1]
having(table(), attrs={"unit": "m"}) | table().set_flags(allows_duplicate_labels=False) | table().astype({"n": "i4"})
table().set_index(["n", "s"]) | table().set_index(["s", "n"]) | table().groupby("s") | table().groupby("n") | table().n.rolling(2)
days() | days(tz="UTC") | days(tz="Europe/London") | days().set_axis(list(days().index)) | days().to_period() | days(unit="s")
pd.cut([1], [0, 2]) | pd.cut([1], [0, 2], right=False) | pd.Timestamp(0) | pd.Timestamp(0, tz="UTC") | pd.Index([1]) | pd.Index([1], name="n")
pd.Series([1]).sum | pd.Series([2]).sum | pd.Series([1]).max | np.ones(1).sum | np.ones(2).sum | re.compile("a").match | re.compile("b").match | "a".join | "b".join
functools.partial(pow, 2) | functools.partial(pow, exp=2) | named(pow, 2) | named(pow, 3) | pow | np.add | np.subtract | operator.itemgetter(0) | operator.itemgetter(1) | math.log | np.log
np.random.default_rng(1) | np.random.default_rng(2) | random.Random(1) | random.Random(2) | np.random.RandomState(1)
(lambda: 1) | (lambda: 1.0) | (lambda a=1: a) | (lambda a=True: a) | (lambda *, a=1: a) | (lambda *, a=2: a) | (lambda: (0.0,)) | (lambda: (-0.0,))
""".strip().replace("\n", " | ").split(" | ")  # fmt: skip

# A cell that defines `task`, with the two texts for `$` that give it different results.
EDITS = {
    "query": ("LEAST = $\ndef task(): return len(table().query('n > @LEAST'))", "1", "2"),
    "query in a global": ("LEAST = $\nQ = 'n > @LEAST'\ndef task(): return len(table().query(Q))", "1", "2"),
    "query from a caller": (
        "LEAST = $\ndef pick(q): return table().query(q)\ndef task(): return len(pick('n > @LEAST'))",
        "1",
        "2",
    ),
    "query as an argument": (
        "LEAST = $\ndef pick(q): return len(table().query(q))\ntask = functools.partial(pick, 'n > @LEAST')",
        "1",
        "2",
    ),
    "pandas.eval": ("X = $\ndef task(): return pd.eval('X + 1')", "1", "2"),
    "class attribute by getattr": ("class C: a = $\ndef task(): return getattr(C, 'a')", "1", "2"),
    "inner class": ("X = $\ndef task():\n class C:\n  a = X\n return C.a", "1", "2"),
    "metaclass": ("class M(type): a = $\nclass C(metaclass=M): pass\ndef task(): return C.a", "1", "2"),
    "docstring": ("class C:\n '$'\ndef task(): return C.__doc__", "a", "b"),
    "annotation": ("def f(a: $): pass\ndef task(): return str(f.__annotations__)", "int", "str"),
    "name": ("def $(): pass\nf = $\ndef task(): return f.__name__", "a", "b"),
    "function attribute": ("def task(): return task.a\ntask.a = $", "1", "2"),
    "module attribute": ("m = types.ModuleType('m'); m.a = $\ndef task(): return m.a", "1", "2"),
    "module by getattr": ("m = types.ModuleType('m'); m.a = $\ndef task(): return getattr(m, 'a')", "1", "2"),
    "module dict": ("m = types.ModuleType('m'); m.a = $\ndef task(): return m.__dict__['a']", "1", "2"),
    "module handed on": (
        "m = types.ModuleType('m'); m.a = $\ndef f(of): return of.a\ndef task(): return f(m)",
        "1",
        "2",
    ),
    "import inside": ("X = $\ndef task():\n import cells\n return cells.X", "1", "2"),
    "import as, handed on": ("X = $\ndef task():\n import cells as c\n n = 'X'\n return getattr(c, n)", "1", "2"),
    "import for an inner function": ("X = $\ndef task():\n import cells\n return (lambda: cells.X)()", "1", "2"),
    "from import": ("X = $\ndef task():\n from cells import Pair, X as y\n return y", "1", "2"),
    "dataclass": (
        "@dataclasses.dataclass(slots=True)\nclass C:\n a: list[int] = dataclasses.field(default_factory=lambda: [$])\n"
        "def task(): return C().a",
        "1",
        "2",
    ),
    "made dataclass": ("C = dataclasses.make_dataclass('C', [('a', int, $)])\ndef task(): return C().a", "1", "2"),
    "named tuple": ("class C(typing.NamedTuple):\n a: int = $\ndef task(): return C().a", "1", "2"),
    "flag": ("class C(enum.IntFlag): A, B = 1, $\ndef task(): return int(~(C.A | C.A))", "2", "4"),
    "generic": (
        "T = typing.TypeVar('T')\nclass C(typing.Generic[T], abc.ABC):\n def f(self) -> T: return super().__eq__ and $\n"
        "def task(): return C().f()",
        "1",
        "2",
    ),
    "exception": ("class E(Exception): code = $\ndef task(): return E().code", "1", "2"),
    "decorator object": (
        "class Times:\n def __init__(s, f, by): functools.update_wrapper(s, f); s.by = by\n"
        " def __call__(s): return s.__wrapped__() * s.by\ntask = Times(lambda: 1, $)",
        "1",
        "2",
    ),
    "library wrapped": ("@functools.wraps(np.sum)\ndef task(): return $", "1", "2"),
    "cache": ("@functools.cache\ndef f(): return $\ndef task(): return f()", "1", "2"),
    "once per process": ("@af.once_per_process\ndef f(): return $\ndef task(): return f()", "1", "2"),
    "context manager": ("@contextlib.contextmanager\ndef f(): yield $\ndef task():\n with f() as a: return a", "1", "2"),
    "singledispatch": (
        "@functools.singledispatch\ndef f(a): return 0\nf.register(int, lambda a: $)\ndef task(): return f(1)",
        "1",
        "2",
    ),
    "vectorize": ("f = np.vectorize(lambda a: $, otypes=[int])\ndef task(): return int(f(1))", "1", "2"),
    "logger and lock": (
        "log, lock = logging.getLogger('a'), threading.Lock()\ndef task():\n with lock: log.debug('a')\n return $",
        "1",
        "2",
    ),
    "log read by a helper": ("log = [$]\ndef f(): return log[0]\ndef task():\n log.extend(())\n return f()", "1", "2"),
    "environment": ("os.environ['FINGERPRINTED'] = '$'\ndef task(): return os.getenv('FINGERPRINTED')", "1", "2"),
    "seeded inside": ("def task():\n np.random.seed($)\n return np.random.normal()", "1", "2"),
    "pandas": ("data = table()\ndef task(): return int(data.groupby('s').n.sum().sum() + data.s.str.len().sum()) + $", "1", "2"),
}  # fmt: skip


@contextlib.contextmanager
def cells(source=""):
    """Run cells in a new module of the user's."""
    module = sys.modules["cells"] = types.ModuleType("cells")
    try:
        exec(PRELUDE + source, vars(module))
        yield vars(module)
    finally:
        sys.modules.pop("cells", None)
        os.environ.pop("FINGERPRINTED", None)


def fingerprint(fn, *args):
    fingerprinter, call = Fingerprinter(is_thorough=True), Call(fn, args)
    return fingerprinter.complete(fingerprinter.mark(call), call)


def fingerprints_of_values():
    """Return the fingerprints of each value as an argument and as a global."""
    with cells("def task(): return value") as space:
        found = {}
        for source in VALUES:
            space["value"] = eval(source, space)
            found[source] = fingerprint(len, space["value"]), fingerprint(space["task"])
        return found


def digests():
    found = {source: repr(each) for source, each in fingerprints_of_values().items()}
    for what, (source, text, _) in EDITS.items():
        with cells(source.replace("$", text)) as space:
            found[what] = repr(fingerprint(space["task"]))
    del found["environment"]
    return found


def test_near_equal_values_all_have_different_fingerprints():
    owners = {}
    for source, pair in fingerprints_of_values().items():
        for each in pair:
            assert not each.incomparable_reason, source
            assert owners.setdefault(each, source) == source


def test_reading_the_properties_of_a_dtype_does_not_change_a_fingerprint():
    fresh, used = pd.Int64Dtype(), pd.Int64Dtype()
    assert used.itemsize == 8
    assert fingerprint(repr, fresh) == fingerprint(repr, used)


@pytest.mark.slow
def test_fingerprints_are_the_same_in_another_process():
    program = "import runpy, sys; print(runpy.run_path(sys.argv[1])['digests']())"
    environment = {**os.environ, "PYTHONHASHSEED": "7"}
    done = subprocess.run(
        [sys.executable, "-c", program, __file__], capture_output=True, text=True, env=environment, check=True
    )
    there = eval(done.stdout)
    assert [what for what, digest in digests().items() if there[what] != digest] == []


@pytest.mark.ci_cases(12)
@pytest.mark.parametrize("what", EDITS)
def test_an_edit_that_changes_the_result_changes_the_fingerprint_and_nothing_else_does(what):
    source, one, other = EDITS[what]
    unused = "" if what == "import as, handed on" else "unused = 1"  # all of that module can be read
    seen = []
    for cell in (
        source.replace("$", one),
        f"\n\n{unused}\n" + source.replace("$", one),
        source.replace("$", other),
    ):
        with cells(cell) as space:
            before = fingerprint(space["task"])
            seen.append((before, space["task"]()))
            assert not before.incomparable_reason
            assert fingerprint(space["task"]) == before, "calling it leaves no trace"
    assert seen[0] == seen[1]
    assert seen[0][1] != seen[2][1]
    assert seen[0][0] != seen[2][0]


@pytest.mark.parametrize(
    "body",
    [
        "return eval('X')",
        "return globals()['X']",
        "return sys.modules['cells'].X",
        "return sys._getframe().f_globals['X']",
        "return having.__globals__['X']",
        "import importlib; return importlib.import_module('cells').X",
        "from builtins import eval as run; return run('X')",
        "return evaluate('X')",
    ],
)
def test_code_that_can_look_up_any_variable_has_no_fingerprint(body):
    with cells(f"X, evaluate = 1, eval\ndef task(): {body}") as space:
        assert space["task"]() == 1
        assert "can read any variable" in fingerprint(space["task"]).incomparable_reason


@pytest.mark.parametrize(
    "source",
    [
        "def task(): return random.random()",
        "def task(): return np.random.normal()",
        "from random import gauss\ndef task(): return gauss()",
        "def task():\n from numpy.random import rand\n return rand()",
        "task = np.random.rand",
        "def task(seed=None):\n if seed: random.seed(seed)\n return random.random()",
    ],
)
def test_the_state_of_a_global_random_generator_counts(source):
    states = random.getstate(), np.random.get_state()
    seen = []
    with cells(source) as space:
        for seed in (1, 1, 2):
            random.seed(seed)
            np.random.seed(seed)
            seen.append(fingerprint(space["task"]))
    random.setstate(states[0])
    np.random.set_state(states[1])
    assert seen[0] == seen[1] != seen[2]


def test_a_model_that_was_fitted_again_or_copied_is_the_same():
    tree = pytest.importorskip("sklearn.tree")

    def fitted(labels):
        return tree.DecisionTreeClassifier(random_state=0).fit([[0], [1], [2]], labels)

    compare = submitted(LARGE, fitted([0, 1, 1]))
    assert (compare(LARGE, fitted([0, 1, 1])), compare(LARGE, fitted([0, 0, 1]))) == (True, False)


def test_the_padding_of_records_does_not_count():
    padded = np.dtype("i1, i8", align=True)
    clean, dirty = np.zeros(1, padded), np.full(16, 255, "u1").view(padded)
    dirty["f0"] = dirty["f1"] = 0
    assert fingerprint(len, clean) == fingerprint(len, dirty)


def test_a_distribution_depends_on_the_global_generator_only_if_it_is_drawn_from():
    stats = pytest.importorskip("scipy.stats")
    norm = stats.norm
    tasks = [lambda: norm.cdf(0), lambda: norm.rvs(random_state=1), lambda: stats.norm.rvs(), norm.rvs]
    before = list(map(fingerprint, tasks))
    norm.rvs()
    assert [fingerprint(task) == was for task, was in zip(tasks, before, strict=True)] == [
        True,
        True,
        False,
        False,
    ]


def test_a_module_that_was_edited_but_not_reloaded_has_changed(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    path = tmp_path / "edited_on_disk.py"
    path.write_text("def tax(): return 2")
    tax = importlib.import_module("edited_on_disk").tax
    del sys.modules["edited_on_disk"]
    before = fingerprint(tax)
    path.write_text("def tax(): return 30")
    assert fingerprint(tax) != before, "a worker process would import the new file"


# --- generated programs ---------------------------------------------------------------------------------------------------

# Each defines `NEW()` from `OLD()`: one more step between the task and a value.
STEPS = [
    "def NEW(): return OLD()",
    "NEW = lambda f=OLD: f()",
    "NEW = (lambda f: lambda: f())(OLD)",
    "NEW = named(lambda f: f(), OLD)",
    "NEW = functools.lru_cache(OLD)",
    "NEW_box = {'f': [OLD]}\ndef NEW(): return [f() for f in NEW_box['f']][0]",
    "class NEW_C:\n f = staticmethod(OLD)\n def get(self): return self.f()\nNEW = NEW_C().get",
    "class NEW_C:\n @property\n def a(self): return OLD()\ndef NEW(): return NEW_C().a",
    "NEW_s = Slots(0, OLD)\ndef NEW(): return NEW_s._Slots__hidden()",
    "NEW_m = having(types.ModuleType('m'), f=OLD)\ndef NEW(): return NEW_m.f()",
    "NEW_s = pd.Series([OLD])\ndef NEW(): return NEW_s[0]()",
    "def NEW():\n from cells import OLD as f\n return f()",
    "NEW = functools.partial(operator.call, OLD)",
]

SCALARS = st.sampled_from(["0", "0.0", "-0.0", "False", "'0'", "b'0'", "None", "shared", "[]", "np.int8(0)"])
HOLDERS = ["[{}, {}]", "({}, {})", "dict(a={}, b={})", "dict(b={}, a={})", "Pair({}, {})", "Items([{}, {}])"]
SHAPES = st.recursive(
    st.just("$"),
    lambda inner: st.builds(str.format, st.sampled_from(HOLDERS), inner | SCALARS, inner),
    max_leaves=3,
)


@settings(max_examples=60, deadline=None)
@given(st.lists(st.sampled_from(STEPS), max_size=4), SHAPES, SCALARS, SCALARS)
def test_fingerprints_of_generated_programs_are_equal_exactly_if_their_results_are(steps, shape, one, other):
    seen = []
    for scalar in (one, other):
        lines = ["shared = []", f"value = [shared, {shape.replace('$', scalar)}]", "def f0(): return value"]
        lines += [step.replace("OLD", f"f{at}").replace("NEW", f"f{at + 1}") for at, step in enumerate(steps)]
        with cells("\n".join(lines)) as space:
            task = space[f"f{len(steps)}"]
            before = fingerprint(task), fingerprint(len, space["value"])
            result = task()
            result[0].append("shows where the list is shared")
            seen.append((*before, repr(result)))
    assert [a == b for a, b in zip(*seen, strict=True)] == [one == other] * 3
    assert not seen[0][0].incomparable_reason


# --- postponed arguments --------------------------------------------------------------------------------------------------


def flow_of(*args):
    flow = af.Workflow("one")
    flow.add(print, *args, id="task")
    return flow


def submitted(*args):
    """Record a call as a submission does; return a function that compares a later call with it."""
    flow = flow_of(*args)
    marks = marks_of(flow)
    _, table = compile_flow(flow, key="a", payload="a")

    def compare(*later):
        reasons = {}
        is_same = bool(
            list(unchanged(flow, flow_of(*later), was=marks, call_of=table.call_of, reasons=reasons))
        )
        return reasons.get("task", is_same)

    return compare


LARGE = bytes(ARGUMENT_BYTES + 1)


@pytest.mark.slow
def test_a_postponed_argument_has_the_fingerprint_that_it_had_at_submission():
    with cells() as space:
        outcomes = {
            source: submitted(LARGE, eval(source, space))(LARGE, eval(source, space)) for source in VALUES
        }
    assert {source for source, outcome in outcomes.items() if outcome is not True} <= {
        "Forgetful(1)",  # its copy lacks the attribute
        "Forgetful(2)",
        'having(np.zeros(4).view(Tagged), unit="m")',
        "{Point(1), Point(2)}",  # sets are not searched for code
        "{Point(1), Point(3)}",
    }


@pytest.mark.ci_cases(9)
@pytest.mark.parametrize("padding", [b"", LARGE], ids=["at once", "postponed"])
@pytest.mark.parametrize(
    ("source", "change"),
    [
        ("np.zeros(3)", "value[0] = 1"),
        ("np.memmap(path, mode='w+', shape=3)", "value[0] = 1"),
        ("np.asarray(np.memmap(path, mode='w+', shape=3))[1:]", "value[0] = 1"),
        ("pd.Series(np.memmap(path, mode='w+', shape=3), copy=False)", "np.memmap(path)[0] = 1"),
        ("types.SimpleNamespace(lock=threading.Lock(), rows=[])", "value.rows.append(1)"),
        ("having(type('C', (), {'__deepcopy__': lambda s, _: s})(), a=1)", "value.a = 2"),
        ("having(type('C', (), {'__del__': lambda s: 0})(), a=1)", "value.a = 2"),
        ("[ValueError(1)]", "value[0].args = (2,)"),
        ("[Point(1)] * 100", "Point.unit = 'm'"),
        ("[0] * 100 + [table]", "table.__code__ = (lambda: 1).__code__"),
        ("pd.Series([table])", "table.__code__ = (lambda: 1).__code__"),
        ("Colour.RED", "Colour.RED.shade = 1"),
        ("[].append", "value(1)"),
    ],
)
def test_an_argument_that_was_changed_in_place_is_not_compared_with_itself(tmp_path, padding, source, change):
    with cells(f"path = {str(tmp_path / 'data')!r}\nvalue = {source}") as space:
        compare = submitted(padding, space["value"])
        outcome = compare(padding, space["value"])
        assert outcome is True or (padding and "reuse this run next time" in outcome)
        exec(change, space)
        assert compare(padding, space["value"]) is not True


def test_arguments_that_share_a_part_differ_from_equal_ones():
    row = []
    assert submitted([row], row)([row], row) is True
    assert submitted([row], row)([row], []) is False


def test_numpy_numbers_have_the_digest_of_their_parts_without_being_taken_apart(monkeypatch):
    numbers = [each for code in "?bBhHiIlLqQefdFD" for each in np.array([0, 1, -7]).astype(code)]
    numbers += [np.float64("nan"), np.float64("-0"), set(np.arange(9))]
    others = [np.timedelta64(1, "s"), np.timedelta64(1, "D"), np.str_("a"), np.str_("bc")]

    def hashed(value):
        survey, argument = (
            Survey(value_hash.Budget(1e9), None),
            value_hash.ArgumentHash(value_hash.Budget(1e9)),
        )
        return survey.digest_of(lambda: value), survey.parts, argument.digest_of(value), argument.installed

    monkeypatch.setattr(value_hash, "_templates", {})
    with monkeypatch.context() as slow:
        slow.setattr(value_hash, "_is_numpy_number", lambda _: False)
        expected = hashed(numbers), hashed(others)
    assert (hashed(numbers), hashed(others)) == expected
    monkeypatch.delattr(value_hash, "parts_of")
    assert hashed(numbers) == expected[0]
