"""The items of a map share their settings until one of them is accessed."""

import pickle

import pytest

import agentflow as af
from agentflow.execution.submission.compile import split_workflow


@pytest.mark.parametrize("is_pickled", [False, True])
@pytest.mark.parametrize("changed", [0, 2])
def test_changing_the_settings_of_one_item_leaves_the_others_alone(changed, is_pickled):
    flow = af.Workflow()
    flow.map(abs, range(3), retries=1, resources={"gpu": 1})
    if is_pickled:
        flow = pickle.loads(pickle.dumps(flow))
    node = flow.tasks[f"abs[{changed}]"]
    node.retries = node.resources["gpu"] = 5
    parts, _ = split_workflow(flow)
    found = [(parts.options[each].retries, *parts.options[each].resources) for each in parts.option_of]
    assert found.pop(changed) == (5, ("gpu", 5))
    assert found == [(1, ("gpu", 1))] * 2


@pytest.mark.parametrize(("options", "names"), [({}, ["abs[0]", "abs[1]"]), ({"name": "Size"}, ["Size"] * 2)])
def test_each_item_has_its_own_id_and_name(options, names):
    flow = af.Workflow()
    flow.map(abs, range(2), timeout=9, **options)
    ids, _, nodes = flow.parts()
    assert [(node.id, node.name) for _, node in nodes] == list(zip(ids, names, strict=True))
