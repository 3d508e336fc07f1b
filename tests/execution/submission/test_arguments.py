"""A task is worth the same whatever happened on the way: its arguments, and what it returned, are its own."""

import collections
import dataclasses
import functools
import threading

import numpy as np
import pandas as pd
import pytest
from polling import SOON

import agentflow as af
from agentflow.execution.submission.compile import compile_flow
from agentflow.objects.shared_memory import MANY_READERS


@dataclasses.dataclass
class Job:
    rows: list


def spoil(data):
    """Change everything that can be changed, however deep."""
    if isinstance(data, dict):
        for each in data.values():
            spoil(each)
        data.clear()
    elif isinstance(data, list | collections.deque):
        for each in data:
            spoil(each)
        data.clear()
    elif isinstance(data, set):
        data.clear()
    elif isinstance(data, np.ndarray):
        data[...] = 0
    elif isinstance(data, pd.DataFrame):
        data["x"] = 0
    elif isinstance(data, Job):
        spoil(data.rows)


def everything():
    return {
        "list": [3, [1, 2]],
        "set": {1},
        "deque": collections.deque([1]),
        "array": np.arange(3.0),
        "frame": pd.DataFrame({"x": [1, 2]}),
        "job": Job([np.arange(2)]),
        "table": [{"x": at} for at in range(50)],
    }


WHOLE = repr(everything())


@pytest.fixture(params=["simulation", "threads", "inline"])
def cluster(request):
    if request.param == "simulation":
        yield af.Simulation(masters=1, workers=1, seed=1)
    else:
        with af.Cluster(masters=1, workers=1, executor=request.param) as made:
            yield made


@pytest.mark.ci_cases(1)
def test_every_try_gets_inputs_of_its_own(cluster):
    tries = []

    def work(given, value):
        seen = repr(given), repr(value)
        spoil(given)
        spoil(value)
        tries.append(seen)
        if len(tries) < 3:
            raise ConnectionError("busy")
        return seen

    flow = af.Workflow("tries")
    flow.add(work, everything(), flow.add(everything), id="work", retries=2)
    assert cluster.submit(flow).result("work") == (WHOLE, WHOLE)
    assert tries == [(WHOLE, WHOLE)] * 3


@pytest.mark.ci_cases(1)
def test_neither_siblings_nor_readers_see_what_is_done_to_a_value(cluster):
    flow = af.Workflow("siblings")
    data = flow.add(everything, id="data")
    spoilt = flow.add(spoil, data, id="spoil")
    flow.add(repr, data, id="look", after=[spoilt])
    items = flow.map(spoil, flow.add(lambda: [everything()] * 2, id="items"), id="each")
    flow.add(repr, flow["items"], id="look too", after=[items])
    run = cluster.submit(flow, keep=True)
    assert run.result("look") == WHOLE
    assert run.result("look too") == f"[{WHOLE}, {WHOLE}]"
    spoil(run.result("data"))
    run.rerun("spoil")
    assert repr(run.result("data")) == repr(run.results()["data"]) == WHOLE
    assert run.rerun("look") == WHOLE


def test_a_value_that_its_task_goes_on_to_change_stays_as_it_was_returned(cluster):
    totals = {"runs": [0]}

    def count(*_):
        totals["runs"].append(len(totals["runs"]))
        return totals

    flow = af.Workflow("cache")
    first = flow.add(count, id="first")
    flow.add(count, first, id="second")
    run = cluster.submit(flow, keep=True)
    assert run.result("second") == {"runs": [0, 1, 2]}
    assert run.result("first") == {"runs": [0, 1]}


def test_a_run_works_with_its_arguments_as_they_were_when_it_was_submitted():
    go = threading.Event()
    given, named, item, default, frame = (
        everything(),
        everything(),
        everything(),
        everything(),
        everything()["frame"],
    )

    def look(*args, **kwargs):
        return repr((args, kwargs))

    flow = af.Workflow("early")
    gate = flow.add(go.wait, SOON, id="gate")
    flow.add(look, given, ("nested", [given]), id="positional", after=gate)
    flow.add(look, id="named", after=gate, kwargs={"data": named})
    flow.map(look, [item], id="map", after=gate)
    flow.add(functools.partial(look, default, x=default), id="partial", after=gate)
    flow.add(frame.sum, id="method", after=gate)
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(flow)
        for each in (given, named, item, default):
            spoil(each)
        frame["x"] = 0
        go.set()
        assert run.result("positional", timeout=SOON) == f"(({WHOLE}, ('nested', [{WHOLE}])), {{}})"
        assert run.result("named", timeout=SOON) == f"((), {{'data': {WHOLE}}})"
        assert run.result("map[0]", timeout=SOON) == f"(({WHOLE},), {{}})"
        assert run.result("partial", timeout=SOON) == f"(({WHOLE},), {{'x': {WHOLE}}})"
        assert run.result("method", timeout=SOON)["x"] == 3


def test_what_two_arguments_of_a_call_share_they_share_in_every_try(cluster):
    people = [{"name": name} for name in "abc"]

    def others(everybody, somebody):
        return [each["name"] for each in everybody if each is not somebody]

    flow = af.Workflow("pairs")
    for each in people:
        flow.add(others, people, each, id=each["name"])
    run = cluster.submit(flow)
    assert [run.result(name) for name in "abc"] == [["b", "c"], ["a", "c"], ["a", "b"]]


def test_what_many_tasks_take_is_kept_once():
    data, words = everything(), [str(at) for at in range(1000)]
    flow = af.Workflow("many")
    for at in range(50):
        flow.add(print, data, (words, at), id=str(at))
    _, table = compile_flow(flow, key="k", payload="k")
    calls = [table.call_of(str(at)) for at in range(50)]
    assert {id(call.args[0]) for call in calls} == {id(calls[0].args[0])} != {id(data)}
    assert {id(call.args[1][0]) for call in calls} == {id(calls[0].args[1][0])} != {id(words)}


def letters():
    yield from "abc"


def test_what_can_be_read_only_once_is_refused_where_a_second_reader_could_come(cluster):
    run = cluster.submit(letters)
    with pytest.raises(af.TaskFailed, match=r"a generator can be read only once.*return a list"):
        run.result()
    assert cluster.submit(list, letters()).result() == ["a", "b", "c"]
    both, shared = af.Workflow("two"), letters()
    both.add(list, shared, id="one")
    both.add(list, shared, id="other")
    with pytest.raises(af.InvalidConfig, match=r"'other' takes a generator.*'one' takes it too; pass a list"):
        cluster.submit(both)
    with pytest.raises(af.InvalidConfig, match="it may be called more than once; pass a list"):
        cluster.submit(list, letters(), retries=1)


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("value", ["report.csv", b"raw", 5])
def test_a_map_over_a_value_refuses_what_a_map_refuses(cluster, value):
    flow = af.Workflow("files")
    sizes = flow.map(len, flow.add(lambda: value, id="newest"), id="size")
    with pytest.raises(af.UpstreamFailed) as late:
        cluster.submit(flow).result(sizes)
    with pytest.raises(af.InvalidConfig) as early:
        flow.map(len, value)
    assert str(early.value) in str(late.value.__cause__)


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_each_of_many_readers_may_write_to_a_large_array(executor):
    def load():
        return [np.zeros(4_500_000)]

    def shift(by, data):
        data[0][0] += by
        return data[0][0]

    mine, shifts = load(), list(range(MANY_READERS + 3))
    with af.Cluster(masters=1, workers=1, executor=executor) as cluster:
        flow = af.Workflow("writers")
        sources = mine, flow.add(load), flow.map(np.zeros, flow.add(list, [4_500_000])), cluster.submit(load)
        maps = [flow.map(shift, shifts, data=each) for each in sources]
        run = cluster.submit(flow)
        assert [run.result(each) for each in maps] == [shifts] * len(sources)
        assert sources[-1].result()[0][0] == mine[0][0] == 0
