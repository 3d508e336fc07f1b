"""Options that go to the task's function if it can take them."""

import functools

import networkx as nx
import pytest

import agentflow as af


def plain(x, y=0):
    return x


def named(x, y=0, cache="default"):
    return cache


def open_ended(x, y=0, **kwargs):
    return kwargs.get("cache", "default")


@functools.wraps(plain)
def decorated(*args, **kwargs):
    return kwargs.get("cache", "default")


def added(fn, **words):
    flow = af.Workflow()
    task = flow.add(fn, 1, **words)
    return task.node.cache, flow.calls[task.id].kwargs


def test_a_function_that_cannot_take_the_keyword_does_not_get_it():
    assert added(plain, cache=False) == (False, {})
    assert added(plain, cache=True) == added(plain) == (True, {})


@pytest.mark.parametrize("fn", [named, open_ended, decorated, functools.partial(named, y=1), dict])
def test_a_function_that_can_take_the_keyword_gets_it_unless_it_is_marked_as_an_option(fn):
    assert added(fn, cache="redis") == (True, {"cache": "redis"})
    assert added(fn, cache=af.Option(False)) == (False, {})
    assert added(fn, cache=False, kwargs={"cache": "redis"}) == (False, {"cache": "redis"})


@pytest.mark.parametrize("fn", [named, open_ended, decorated])
def test_cache_false_also_turns_the_cache_off_where_the_function_gets_it(fn):
    assert added(fn, cache=False) == (False, {"cache": False})


def test_keywords_reach_the_function_in_their_order():
    assert list(added(open_ended, a=1, cache=2, b=3)[1]) == ["a", "cache", "b"]


@pytest.mark.parametrize(("fn", "got"), [(plain, 1), (named, False), (open_ended, False)])
def test_every_form_of_map_decides_by_the_function_of_the_user(fn, got):
    sim = af.Simulation(masters=1, workers=1)
    for lists, words in (([[1]], {}), ([[1], [2]], {}), ([[1], [2]], {"chunksize": 2})):
        run = sim.map(fn, *lists, cache=False, **words)
        assert run.result() == [got]
        assert next(iter(run.flow.tasks.values())).cache is False


def test_a_folder_given_to_a_task_is_refused():
    with pytest.raises(af.InvalidConfig, match=r"must be True or False.*Cluster\(cache="):
        added(plain, cache="folder")


def test_the_option_survives_conversions_and_a_graph_keeps_its_own_attribute():
    flow = af.Workflow("w", tasks=[af.TaskNode("a", cache=False), "b"])
    for copy in (af.Workflow.from_dict(flow.to_dict()), af.Workflow.from_networkx(flow.to_networkx())):
        assert [node.cache for node in copy.tasks.values()] == [False, True]
    graph = nx.DiGraph()
    graph.add_node("a", cache="redis")
    assert af.Workflow.from_networkx(graph).tasks["a"].metadata == {"cache": "redis"}


def test_a_function_that_rejects_the_keyword_after_all_is_pointed_to_the_option():
    with pytest.raises(af.TaskFailed) as raised:
        af.Simulation(masters=1, workers=1).submit(lambda **kwargs: plain(1, **kwargs), cache=False).result()
    assert any("cache=af.Option(...)" in note for note in raised.value.__cause__.__notes__)
