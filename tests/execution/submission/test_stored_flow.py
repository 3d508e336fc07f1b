"""The calls of a run as they are stored."""

from __future__ import annotations

import agentflow as af
from agentflow.execution.submission.compile import compile_flow
from agentflow.execution.submission.marks import marks_of
from agentflow.serialization.pickling import dumps, unpack

ITEMS = range(1000)


def stored(flow):
    _, table = compile_flow(flow, key="a", payload="a")
    table.about = flow, marks_of(flow)
    return dumps(table)


def test_a_map_takes_few_bytes_for_each_of_its_tasks_and_comes_back():
    flow = af.Workflow("squares")
    flow.map(pow, ITEMS, kwargs={"exp": 2}, id="squares")
    data = stored(flow)
    assert len(data) < 80 * len(ITEMS)
    calls = unpack(data).calls
    assert [call.fn(*call.args, **call.kwargs) for call in calls] == [number**2 for number in ITEMS]


def test_tasks_without_a_function_and_workflows_without_tasks_are_stored_too():
    flow = af.Workflow("late")
    flow.map(abs, flow.add(list, "ab", id="items"), id="late")
    assert [call is None for call in unpack(stored(flow)).calls] == [False, False, True]
    assert unpack(stored(af.Workflow("empty"))).calls == []
