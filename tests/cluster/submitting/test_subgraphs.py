"""Submitting a handle runs its task and the dependencies, with the results that they have in the whole workflow."""

import random
from contextlib import closing

import pandas as pd
import pytest
from cached import observing, run_in_ipython
from polling import SOON

import agentflow as af
from agentflow.core.scheduling.subgraphs import subgraph_of, target_of


def listing():
    return [1, 2, 3]


def double(number):
    return 2 * number


def double_all(numbers):
    return [2 * number for number in numbers]


def draw(*_):
    return random.random()


def reports():
    flow = af.Workflow("reports")
    rows = flow.add(listing)
    late = flow.map(double, rows, id="late")
    early = flow.map(double, [4, 5, 6], id="early")
    flow.add(len, rows, id="check")
    daily = flow.add(sum, late, id="daily", after="check")
    flow.add(max, daily, early[1], id="weekly")
    flow.add(sum, flow.map(double, [], id="none"), id="zero")
    flow.add(int, "broken", id="unrelated")
    return flow


LATE = {"listing", "late/items", "late", "late[0]", "late[1]", "late[2]"}


@pytest.mark.parametrize(
    ("task", "result", "tasks"),
    [
        ("listing", [1, 2, 3], {"listing"}),
        ("late", [2, 4, 6], LATE),
        ("early", [8, 10, 12], {"early[0]", "early[1]", "early[2]"}),
        ("early[1]", 10, {"early[1]"}),
        ("daily", 12, {*LATE, "check", "daily"}),
        ("weekly", 12, {*LATE, "check", "daily", "early[1]", "weekly"}),
        ("none", [], set()),
        ("zero", 0, {"zero"}),
    ],
)
def test_a_handle_runs_its_task_and_the_dependencies_and_nothing_else(sim, task, result, tasks):
    flow = reports()
    run = sim.submit(flow[task])
    assert run.result() == run.result(flow[task]) == result
    assert set(run.wait().tasks) == tasks
    assert flow.to_dict() == reports().to_dict()
    assert flow.ends() == reports().ends()


@pytest.mark.ci_cases(1)
def test_a_subgraph_runs_on_every_kind_of_cluster_and_is_an_argument_of_other_runs(anywhere):
    run = anywhere.submit(reports()["weekly"], keep=True)
    assert anywhere.submit(str, run).result(timeout=SOON) == "12"
    assert run.result("listing") == [1, 2, 3]


@pytest.mark.slow
def test_another_client_attaches_to_a_subgraph(at_home):
    run = at_home.submit(reports()["weekly"]).wait(SOON)
    with af.Cluster(home=at_home.home) as other:
        attached = other.attach(run.id)
        assert (attached.result(), attached.flow.ends()) == (12, ["weekly"])
        assert other.submit(attached.flow["daily"]).result(timeout=SOON) == 12


def test_a_decorated_task_is_submitted_with_the_handles_that_its_arguments_have_gained(sim):
    flow, parts = af.Workflow(), []

    @flow.task(parts)
    def total(numbers):
        return sum(numbers)

    parts += [flow.add(abs, -1), flow.add(abs, sim.submit(int, "-2"))]
    flow.add(abs, sim.submit(int, "broken").wait())
    run = sim.submit(total)
    assert (run.result(), run.ok) == (3, True)
    with pytest.raises(af.InvalidConfig, match="takes no further arguments"):
        sim.submit(total, [1])


def test_only_the_dependencies_of_the_subgraph_must_exist(sim):
    flow = af.Workflow()
    good, bad = flow.add(abs, -1), flow.add(abs, -2, after="later")
    assert sim.submit(good).result() == 1
    with pytest.raises(af.errors.MissingDependency, match="'later'"):
        sim.submit(bad)


def test_an_item_keeps_the_batch_size_of_its_map_and_names_itself_in_its_error(sim):
    flow = af.Workflow()
    assert sim.submit(flow.map(double_all, [1, 2, 3], batch_size=2)[2]).result() == 6
    with pytest.raises(ValueError, match=r"'int\[1\]'.*two"):
        sim.submit(flow.map(int, pd.Series(["1", "two"]))[1]).result()


def test_an_item_of_a_workflow_that_is_one_map_runs_alone(sim):
    items = af.Workflow().map(double, range(5))
    assert sim.submit(items[3]).results() == {"double[3]": 6}
    assert list(sim.submit(items)) == [0, 2, 4, 6, 8]


def test_a_seeded_task_draws_the_same_numbers_as_in_the_whole_workflow(sim):
    flow = af.Workflow()
    items = flow.map(draw, range(9), task_seed=1)
    handles = [
        items[4],
        flow.add(list, [items[2], items[3], items[7]]),
        flow.add(draw, task_seed=1),
        flow.map(draw, flow.add(listing), task_seed=1),
    ]
    whole = sim.submit(flow)
    assert [sim.submit(each).result() for each in handles] == list(map(whole.result, handles))


@af.cache_key(ignore="random")
def sample(_):
    return random.Random().random()


def test_equal_calls_share_their_own_entries_with_the_whole_workflow(tmp_path):
    flow = af.Workflow("samples")
    a, b, c = (flow.add(str, flow.add(sample, 0), id=name) for name in "abc")
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        assert list(cluster.outdated(b).task) == ["sample-2", "b"]
        second = cluster.submit(b).result()
        assert cluster.outdated(b).empty
        assert cluster.outdated(cluster.submit, b).empty
        assert set(cluster.outdated(flow).task) == {"sample", "a", "sample-3", "c"}
        whole = cluster.submit(flow)
        results = [whole.result(each) for each in (a, b, c)]
        assert (results[1], len(set(results))) == (second, 3)
        assert [cluster.submit(each).result() for each in (a, b, c)] == results


def test_outdated_lists_the_items_of_a_needed_dynamic_map(tmp_path):
    def flow(fn):
        made = af.Workflow()
        made.map(fn, made.add(listing), id="needed")
        made.map(fn, made["listing"], id="other")
        return made

    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        cluster.submit(flow(double)).wait()
        assert list(cluster.outdated(flow(str)["needed"]).task) == ["needed[0]", "needed[1]", "needed[2]"]


def test_reuse_gives_each_of_several_equal_calls_its_own_result(sim):
    observing(sim)
    flow = af.Workflow()
    a, b = flow.add(double, 1, id="a"), flow.add(double, 1, id="b")
    part = sim.submit(b).wait()
    whole = sim.submit(flow, reuse=part).wait()
    made = whole.values_made()
    assert made["b"] == part.values_made()["b"] != made["a"]
    for each in (a, b):
        assert sim.submit(each, reuse=whole).wait().values_made() == {each.id: made[each.id]}


def test_two_tasks_of_one_workflow_have_a_schedule_each():
    flow = reports()
    with closing(af.Cluster(masters=1, workers=1)) as cluster:
        names = [cluster.schedule(flow[task], cron="0 2 1 1 *").name for task in ("daily", "weekly")]
    assert names == ["reports.daily", "reports.weekly"]


def test_the_script_of_a_simulation_names_the_handle(sim):
    sim.submit(reports()["daily"]).wait()
    assert "sim.submit(reports['daily'])" in str(sim.script())


def draw_from(_, generator):
    return generator.random()


def sharing_generators():
    flow, given = af.Workflow(), random.Random(0)
    made = flow.add(random.Random, 1)
    for name, generator in {"given": given, "made": made}.items():
        flow.add(draw_from, 0, generator, id=f"first {name}")
        flow.add(draw_from, 1, generator, id=f"second {name}")
    flow.map(draw_from, range(2), random.Random(2), id="of given")
    flow.map(draw_from, range(2), flow.add(random.Random, 3), id="of made")
    flow.add(draw_from, 0, random.Random(4), id="alone")
    return flow


def test_a_task_draws_from_a_shared_generator_as_in_the_whole_workflow():
    def run(work):
        return af.Simulation(masters=1, workers=1).submit(work, keep=True)

    whole = {
        task: value for task, value in run(sharing_generators()).results().items() if type(value) is float
    }
    assert len(set(whole.values())) == len(whole) == 9
    assert {task: run(sharing_generators()[task]).result() for task in whole} == whole


def test_a_part_does_not_gain_the_tasks_that_are_added_later():
    flow = af.Workflow()
    part = subgraph_of(flow.add(listing))
    flow.add(draw)
    assert (list(part), target_of(part)) == (["listing"], "listing")


def test_a_retry_with_a_redefined_function_stores_nothing_for_an_equal_task(tmp_path):
    names = run_in_ipython("def sample(): raise ValueError")
    flow = af.Workflow()
    flow.add(names["sample"], id="a")
    flow.add(names["sample"], id="b")
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        run = cluster.submit(flow["b"]).wait(SOON)
        exec("def sample(): return 1", names)
        assert run.retry().result(timeout=SOON) == 1
        assert cluster.cache.entries().empty
