"""A failure names the plain arguments that its inputs came from."""

import functools
import re
from pathlib import PurePosixPath
from types import SimpleNamespace

import pytest
from polling import SOON
from slow_cases import with_slow

import agentflow as af
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail
from agentflow.objects.value_text import value_text

TOWNS = ["bern", "oslo", "riga"]


def load(town):
    return town == "oslo"


def step(*inputs, **named):
    return "True" in repr((inputs, named))


def fit(*inputs, **named):
    return 1 // (not step(inputs, named))


def chain(add, first, length):
    return functools.reduce(lambda last, n: add(step, last, n), range(length), first)


def graph(shape=lambda add, x: add(step, x)):
    flow = af.Workflow("towns")
    flow.add(sum, [flow.add(fit, shape(flow.add, flow.add(load, town))) for town in TOWNS])
    return flow


def maps(is_dynamic):
    flow = af.Workflow("towns")
    flow.map(fit, flow.map(step, flow.map(load, flow.add(list, TOWNS) if is_dynamic else TOWNS)))
    return flow


def assert_described(run, call):
    with pytest.raises(af.TaskFailed, match=re.escape(f" in {call}: ZeroDivisionError")):
        run.result(timeout=SOON)
    assert f": {call} raised" in run.wait(SOON)._repr_mimebundle_(include=["text/plain"])["text/plain"]


WAYS = {
    "graph": lambda on: on.submit(graph()),
    "maps": lambda on: on.submit(maps(False)),
    "dynamic maps": lambda on: on.submit(maps(True)),
    "returned workflow": lambda on: on.submit(graph),
    "runs": lambda on: on.submit(fit, on.submit(step, on.submit(load, "oslo"))),
    "runs of dynamic maps": lambda on: on.map(fit, on.map(step, on.map(load, on.submit(list, TOWNS)))),
    "runs of maps": lambda on: on.map(fit, on.map(step, on.map(load, TOWNS))),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("way", with_slow(WAYS, "returned workflow"))
def test_a_failure_names_its_input_however_the_steps_were_joined(sim, way):
    town = "<str>" if way == "runs" else "'oslo'"  # a single call has no other to differ from
    assert_described(WAYS[way](sim), f"fit(step(load({town})))")


@pytest.mark.ci_cases(1)
def test_a_failure_names_its_input_on_any_cluster(anywhere):
    assert_described(anywhere.submit(graph()), "fit(step(load('oslo')))")


SHAPES = {
    "fit(step(step(...(load('oslo')), 38), 39))": lambda add, x: chain(add, x, 40),
    "fit(step(step(load('oslo')), step(...)))": lambda add, x: add(step, add(step, x), add(step, x)),
    "fit([step(load('oslo'), 0), ...])": lambda add, x: [add(step, x, n) for n in range(30)],
    "fit(step(..., load('oslo'), ...))": lambda add, x: add(step, 10**40, {"b": "b"}, x, c=10**40),
    "fit(step(password=<result of 'load-2'>))": lambda add, x: add(step, password=x),
    "fit({'token': <result of 'load-2'>})": lambda add, x: {"token": x},
}


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("call", SHAPES)
def test_a_description_is_short_and_reveals_no_source_of_a_secret(sim, call):
    assert_described(sim.submit(graph(SHAPES[call])), call)


@pytest.mark.parametrize("shows_values", [True, False])
def test_a_view_lists_and_searches_calls_only_if_it_shows_values(sim, shows_values):
    run = sim.submit(graph()).wait()
    scene = RunScene(run)
    scene.shows_values = shows_values
    scene.fixed(ClusterReading(sim, Tail()))
    assert ("oslo" in str(scene.action("tasks", {"filter": ""}).call())) == shows_values
    assert len(scene.action("tasks", {"filter": "OSLO"}).call()["table"]["rows"]) == 3 * shows_values
    assert scene.action("search", {"text": "OSLO"}).call()["found"]["task"] == (3 if shows_values else -1)


def test_arguments_do_not_reach_the_masters_in_the_error_of_a_nested_run():
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(lambda: cluster.submit(graph()).result()).wait(SOON)
        (error,) = run.frames.tasks().error
    assert "ZeroDivisionError" in error
    assert "oslo" not in error


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(
    "settings",
    [
        SimpleNamespace(model="m" * 90, api_key="x" * 50 + "tiger"),
        SimpleNamespace(db=SimpleNamespace(password="a tiger")),
        SimpleNamespace(url="postgresql://ann:tiger@db/sales"),
        SimpleNamespace(headers={"Authorization": "Bearer tiger"}),
        SimpleNamespace(dsn="host=db password=tiger"),
        SimpleNamespace(auth=("ann", "tiger")),
        {"credentials": ["ann", "tiger"], "cookies": {"session": "tiger"}},
        [("Authorization", "Bearer tiger")],
        b"postgresql://ann:tiger@db/sales",
        PurePosixPath("https://ann:tiger@files.example/a.csv"),
        "DRIVER=x;UID=ann;PWD=tiger",
        '{"X-Api-Key": "tiger"}',
        "host=db password=tiger",
        {"db_pass": "tiger"},
        {"pw": "tiger"},
        ["dump", "--password", "tiger"],
        pytest.param(f"token={'x' * 5000}tiger", id="a long token"),
        "https://maps.example/find?q=oslo&key=tiger",
    ],
)
def test_secrets_are_masked_by_name_in_any_value(sim, settings):
    assert "***" in value_text(settings)
    assert "tiger" not in value_text(settings)
    with pytest.raises(af.TaskFailed) as raised:
        sim.map(divmod, [1, 1], [settings, "other"]).result()
    assert "tiger" not in str(raised.value)
