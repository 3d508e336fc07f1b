"""A call has one entry, however it is submitted and spelled, unless its function can tell the spellings apart."""

import dataclasses
import enum
import functools
import inspect
import random
from pathlib import Path
from unittest import mock

import pandas as pd
import pytest
from cached import Notebook, as_release_0_9, reasons
from polling import SOON

import agentflow as af
from agentflow.execution.cache import outdated
from agentflow.execution.cache.parameters import parameters_of

SOURCE = """
def label(text, size=2, *, model="small"): called("label"); return text * size + model
def labels(text, size=2): called("labels"); return [(each, size) for each in text]
def given(value): return value
"""
TEXTS = ["a", "b", "a"]
"""The repeated one has an entry of its own."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    book = Notebook(tmp_path_factory.mktemp("one_entry"), in_ipython=False)
    with book.lasting_cluster() as cluster:
        yield book, cluster


@pytest.fixture
def book(shared):
    book, cluster = shared
    cluster.cache.clear()
    book.calls()
    return book


@pytest.fixture
def cluster(shared):
    return shared[1]


def in_workflow(cluster, build):
    flow = af.Workflow()
    flow.add(list, build(flow), id="all")
    return cluster.submit(flow).result("all", timeout=SOON)


def listing(flow, items):
    return flow.add(list, tuple(items), cache=False)


WAYS = {
    "map": lambda cluster, fn: cluster.map(fn, TEXTS).result(),
    "map with a default": lambda cluster, fn: cluster.map(fn, TEXTS, model="small", size=2).result(),
    "map of two lists": lambda cluster, fn: cluster.map(fn, TEXTS, [2, 2, 2]).result(),
    "map of a partial": lambda cluster, fn: cluster.map(functools.partial(fn, size=2), TEXTS).result(),
    "starmap": lambda cluster, fn: cluster.starmap(fn, [(text,) for text in TEXTS]).result(),
    "imap": lambda cluster, fn: list(cluster.imap(fn, iter(TEXTS))),
    "apply to a Series": lambda cluster, fn: cluster.apply(fn, pd.Series(TEXTS)).result(),
    "apply with args": lambda cluster, fn: cluster.apply(fn, pd.Series(TEXTS), args=(2,)).result(),
    "apply to columns": lambda cluster, fn: cluster.apply(
        fn, pd.DataFrame({"size": 2, "text": TEXTS})
    ).result(),
    "tasks": lambda cluster, fn: in_workflow(
        cluster, lambda flow: [flow.add(fn, text=text) for text in TEXTS]
    ),
    "a map in a workflow": lambda cluster, fn: in_workflow(cluster, lambda flow: flow.map(fn, TEXTS)),
    "a map over a task": lambda cluster, fn: in_workflow(
        cluster, lambda flow: flow.map(fn, listing(flow, TEXTS))
    ),
    "a default from a task": lambda cluster, fn: in_workflow(
        cluster, lambda flow: flow.map(fn, TEXTS, size=flow.add(abs, -2))
    ),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("first", WAYS)
def test_every_way_finds_what_any_other_has_stored(book, cluster, first):
    label = book.restart(SOURCE)["label"]
    expected = ["aasmall", "bbsmall", "aasmall"]
    assert WAYS[first](cluster, label) == expected
    assert len(book.calls()) == 3
    for name, way in WAYS.items():
        assert (way(cluster, label), book.calls()) == (expected, []), name
    assert cluster.submit(label, size=2, text="b").result() == cluster.cache.memoize(label)("b") == "bbsmall"
    assert book.calls() == []


@dataclasses.dataclass
class Shop:
    name: str


class Mode(enum.Enum):
    FAST = 1
    EXACT = 2


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    "value",
    [
        1.5,
        [1, {"a": None}],
        Shop("north"),
        Mode.FAST,
        pd.DataFrame({"a": ["x"], "b": [1]}),
        Path("nowhere"),
        len,
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_value_from_a_task_is_the_same_argument_as_one_that_is_given(book, cluster, value):
    names = book.restart(SOURCE + "def kind(it): called('kind'); return type(it).__name__")
    kind, given = names["kind"], names["given"]
    cluster.submit(kind, value).result()
    in_workflow(cluster, lambda flow: [flow.add(kind, it=flow.add(given, value))])
    in_workflow(cluster, lambda flow: flow.map(kind, flow.add(given, [value])))
    in_workflow(cluster, lambda flow: flow.map(kind, flow.map(given, flow.add(given, [value]))))
    assert book.calls() == ["kind"]


def test_the_results_of_a_map_are_one_argument_whether_its_items_were_listed_by_a_task(book, cluster):
    names = book.restart(SOURCE + "def joined(parts): called('joined'); return ''.join(parts)")
    for items in (lambda flow: ["a", "b"], lambda flow: listing(flow, "ab")):
        flow = af.Workflow()
        flow.add(names["joined"], flow.map(names["label"], items(flow)))
        assert cluster.submit(flow).result() == "aasmallbbsmall"
    assert book.calls() == ["joined", "label", "label"]


def test_batches_share_their_rows_but_a_column_is_no_constant(book, cluster):
    labels = book.restart(SOURCE)["labels"]
    expected = [("a", 2), ("b", 2), ("a", 2)]
    assert cluster.map(labels, TEXTS, batch_size=8).result() == expected
    book.calls()
    assert cluster.apply(labels, pd.DataFrame({"text": TEXTS}), size=2, batch_size=2).result() == expected
    assert cluster.apply(labels, pd.Series(TEXTS), batch_size=2).result() == expected
    assert book.calls() == []
    assert cluster.map(labels, ["a"], [2], batch_size=8).result() == [("a", [2])]
    assert cluster.map(labels, ["a"]).result() == [[("a", 2)]]


def sees_the_order(**options):
    return list(options)


def seeing_the_spelling(fn):
    @functools.wraps(fn)
    def wrapper(*args, **kwargs):
        return len(args), fn(*args, **kwargs)

    return wrapper


NOTHING = []


def has_its_default(seen=NOTHING, scale=1, mode=Mode.FAST):
    return seen is NOTHING, repr(scale), mode.name


def are_one(first, second):
    return first is second


def test_spellings_that_a_function_can_tell_apart_stay_apart(book, cluster):
    decorated, both = seeing_the_spelling(has_its_default), [1]
    calls = [
        (sees_the_order, (), {"a": 1, "b": 1}),
        (sees_the_order, (), {"b": 1, "a": 1}),
        (decorated, ([], 1), {}),
        (decorated, ([],), {"scale": 1}),
        (has_its_default, (), {}),
        (has_its_default, ([],), {}),
        (has_its_default, (), {"scale": 1.0}),
        (has_its_default, (), {"scale": True}),
        (has_its_default, (), {"mode": Mode.EXACT}),
        (are_one, (both, both), {}),
        (are_one, ([1], [1]), {}),
    ]
    for fn, args, kwargs in calls:
        assert cluster.submit(fn, *args, **kwargs).result() == fn(*args, **kwargs)
    assert cluster.outdated(cluster.submit, has_its_default, mode=Mode.FAST, scale=1).empty


def random_function(rng):
    parameters = [name if rng.random() < 0.5 else f"{name}=0" for name in "abc"]
    parameters.sort(key=len)
    parameters.insert(rng.randint(1, 3), "/" if rng.random() < 0.3 else "")
    parameters += [rng.choice(["*", "*args"]), rng.choice(["d", "d=0"]), rng.choice(["", "**kwargs"])]
    return eval(f"lambda {', '.join(filter(None, parameters))}: repr(locals())")


def test_calls_have_the_same_names_and_values_exactly_if_python_binds_them_alike():
    rng = random.Random(0)
    for _ in range(200):
        fn, outcomes = random_function(rng), {}
        parameters = parameters_of(fn, lambda value: b"%d" % value)
        for _ in range(100):
            args = rng.choices([0, 1], k=rng.randint(0, 4))
            kwargs = {name: rng.randint(0, 1) for name in rng.sample("abcdyz", rng.randint(0, 3))}
            values = [b"%d" % value for value in (*args, *kwargs.values())]
            bound = parameters.bind(len(args), kwargs)
            form = tuple(
                (name, values[at]) for name, at in bound if values[at] != parameters.defaults.get(name)
            )
            try:
                outcome = fn(*args, **kwargs)
            except TypeError:
                outcome = "refused"
            assert outcomes.setdefault(form, outcome) == outcome, inspect.signature(fn)
        accepted = [outcome for outcome in outcomes.values() if outcome != "refused"]
        assert len(set(accepted)) == len(accepted), inspect.signature(fn)


@pytest.mark.parametrize(
    "edited",
    [
        "def less(x, y, wait=1): called('less'); return x - y",
        "def less(a, b, wait=2): called('less'); return a - b",
        "def less(a, b, verbose=False, *, wait=1): called('less'); return a - b",
    ],
)
def test_an_accepted_edit_of_the_parameters_keeps_each_result_with_its_call(book, cluster, edited):
    def results(less):
        return cluster.starmap(less, [(1, 2), (2, 1)], wait=1).result()

    source = "def less(a, b, wait=1): called('less'); return a - b"
    assert results(book.restart(source)["less"]) == [-1, 1]
    book.calls()
    less = book.restart(edited)["less"]
    cluster.cache.accept_edit(less)
    assert (results(less), book.calls()) == ([-1, 1], [])


def test_accepting_another_order_of_parameters_does_not_swap_keywords(book, cluster):
    cluster.starmap(book.restart("def less(a, b): return a - b")["less"], [(1, 2), (2, 1)]).wait()
    less = book.restart("def less(b, a): return a - b")["less"]
    cluster.cache.accept_edit(less)
    assert cluster.submit(less, a=1, b=2).result() == -1


def test_outdated_is_not_certain_of_items_that_another_way_has_stored(book, cluster):
    label = book.restart(SOURCE)["label"]
    cluster.map(label, TEXTS).wait()
    certain = {}
    for size in (2, 3):
        flow = af.Workflow()
        flow.map(label, listing(flow, TEXTS), size=size)
        certain[size] = cluster.outdated(flow).set_index("task").certain["label"]
    assert certain == {2: False, 3: True}


def test_outdated_does_not_compare_each_new_item_with_every_stored_call(book, cluster):
    label = book.restart(SOURCE)["label"]
    cluster.map(label, map(str, range(40)), size=3).wait()
    flow = af.Workflow()
    flow.map(label, map(str, range(20, 60)), size=flow.add(abs, -3, cache=False))
    with mock.patch.object(outdated, "_changed_arguments", wraps=outdated._changed_arguments) as compared:
        assert cluster.outdated(flow).certain.tolist() == [True, *[False] * 20, *[True] * 20]
    assert compared.call_count <= 2 * 40


def test_each_way_finds_what_it_has_stored_in_release_0_9_and_then_shares_it(tmp_path):
    for name, way in WAYS.items():
        (tmp_path / name).mkdir()
        book = Notebook(tmp_path / name, in_ipython=False)
        label = book.restart(SOURCE)["label"]
        with book.cluster() as cluster:
            with as_release_0_9(book.cache):
                expected = way(cluster, label)
            assert len(book.calls()) == 3
            assert (way(cluster, label), WAYS["starmap"](cluster, label)) == (expected, expected)
            assert book.calls() == [], name


def test_a_map_over_a_task_of_release_0_9_is_up_to_date_and_then_shares_its_items(tmp_path):
    book = Notebook(tmp_path, in_ipython=False)
    names = book.restart(SOURCE)
    flow = af.Workflow()
    flow.map(names["label"], flow.add(names["given"], TEXTS), id="all")
    with book.cluster() as cluster:
        with as_release_0_9(book.cache):
            expected = cluster.submit(flow).result()
        book.calls()
        assert reasons(cluster, flow) == {}
        assert cluster.submit(flow).result() == cluster.map(names["label"], TEXTS).result() == expected
        assert (reasons(cluster, flow), book.calls()) == ({}, [])


def test_two_spellings_of_release_0_9_each_keep_their_answer_until_a_retry(tmp_path):
    book = Notebook(tmp_path, in_ipython=False)
    ask = book.restart("import time\ndef ask(q): return time.perf_counter_ns()")["ask"]
    with book.cluster() as cluster:

        def answers():
            return cluster.submit(ask, "hi").result(), cluster.submit(ask, q="hi").result()

        with as_release_0_9(book.cache):
            expected = answers()
        assert len(set(expected)) == 2
        assert [answers(), answers()] == [expected, expected]
        new = cluster.submit(ask, q="hi").wait().retry(failed_only=False).result()
        assert answers() == (new, new)
