"""A call is held against what the function says it takes, when the task is added."""

import functools
import inspect

import numpy as np
import pytest

from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.signatures import MisspeltOption, inspect_function
from agentflow.errors import InvalidConfig


def load(path, rows=0, *, strict=False):
    return path


def anything(*args, **kwargs):
    return kwargs


def with_database(fn):
    @functools.wraps(fn)
    def inner(*args, **kwargs):
        return fn("database", *args, **kwargs)

    return inner


@with_database
def query(database, text):
    return database, text


@pytest.mark.parametrize(
    ("word", "meant"),
    [
        ("retry", "retries"),
        ("max_retries", "retries"),
        ("timeout_secs", "timeout"),
        ("prioritty", "priority"),
        ("depends_on", "after"),
        ("dependencies", "after"),
        ("strickt", "strict"),
    ],
)
def test_a_misspelt_keyword_is_refused_with_the_one_that_was_meant(word, meant):
    flow = Workflow()
    for call in (
        lambda: flow.add(load, 1, **{word: 3}),
        lambda: flow.map(load, [1], **{word: 3}),
        lambda: flow.task(1, **{word: 3})(load),
    ):
        with pytest.raises(
            InvalidConfig, match=f"load has no parameter '{word}'; did you mean {meant}="
        ) as refused:
            call()
        assert refused.value.field == word
    assert len(flow) == 0


def test_a_keyword_like_no_other_is_refused_with_the_parameters():
    with pytest.raises(InvalidConfig, match="it has path, rows, strict"):
        Workflow().add(load, 1, colour="red")


@pytest.mark.parametrize("args", [(), (1, 2, 3)])
def test_too_few_and_too_many_arguments_are_refused(args):
    with pytest.raises(InvalidConfig, match="load cannot be called"):
        Workflow().add(load, *args)


def test_a_map_counts_the_item():
    flow = Workflow()
    assert len(flow.map(load, ["ab"], 3)) == 1
    with pytest.raises(InvalidConfig, match="too many"):
        flow.map(load, [1], 2, 3)
    with pytest.raises(InvalidConfig, match="too many"):
        flow.map(load, flow.add(load, 1), 2, 3)


def test_a_function_that_takes_anything_gets_it_with_a_warning_where_an_option_seems_meant():
    flow = Workflow()
    with pytest.warns(MisspeltOption, match=r"retries= of its task.*kwargs=\{'retry'") as warned:
        task = flow.add(anything, retry=3)
    assert warned[0].filename == __file__
    assert flow.calls[task.id].kwargs == {"retry": 3}
    flow.add(anything, label="x", names=[1])
    flow.add(anything, kwargs={"retry": 3})


@pytest.mark.parametrize(
    ("fn", "args"),
    [
        (max, (1, 2)),
        (int, ()),
        (dict, ()),
        (np.add, (1, 2)),
        (np.sum, ([1],)),
        (str.upper, ("a",)),
        (query, ("select",)),
    ],
)
def test_what_does_not_say_what_it_takes_is_called_as_it_is_asked_to(fn, args):
    flow = Workflow()
    assert flow.add(fn, *args) == flow[next(iter(flow))]


def test_a_function_is_looked_up_once_for_all_workflows_and_each_of_them_warns():
    def once(*args, **kwargs):
        return args, kwargs

    assert inspect_function(once).names is inspect_function(once).names
    for _ in range(2):
        with pytest.warns(MisspeltOption):
            Workflow().add(once, retry=1)


@pytest.mark.parametrize("method", [Workflow.add, Workflow.map, Workflow().add])
def test_the_signature_that_people_read_has_the_defaults_that_hold(method):
    parameters = inspect.signature(method).parameters
    shown = {name: each.default for name, each in parameters.items() if each.default is not each.empty}
    assert (shown["retries"], shown["timeout"], shown["priority"], shown["duration"]) == (
        0,
        None,
        "medium",
        1.0,
    )
    assert "UNSET" not in str(inspect.signature(method))
    given, default = Workflow(), Workflow()
    getattr(given, method.__name__)(len, [[]], **shown)
    getattr(default, method.__name__)(len, [[]])
    assert given.to_dict() == default.to_dict()
