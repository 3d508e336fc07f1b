"""How much work an engine receives."""

import pytest

from agentflow.backends.engine_shares import Backlog
from agentflow.core.control.commands import (
    Batch,
    ClientOp,
    EngineOffer,
    RegisterWorker,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES
from agentflow.executors.adapter import Capacity

DASK = Capacity(calls=2, depth=4, backlog=100)


def plane_with(count, options):
    plane, names = Plane(), tuple(map(str, range(count)))
    workers = (
        RegisterWorker("far", 1, group="far", prefers_group=True, slots=8, engine=EngineOffer(2)),
        RegisterWorker("near", 1),
    )
    run = SubmitRun(
        key="", name="flow", ids=names, dependencies=((),) * count, options=(options,), rules=RULES
    )
    plane.apply(Batch(1.0, (*workers, ClientOp("client", 1, 1, run))))
    return plane


def depths(backlog, plane, polls=8):
    return [backlog.follow(DASK, plane, ["far"]) for _ in range(polls)]


def test_the_depth_doubles_up_to_the_backlog_while_tasks_wait_and_falls_back_afterwards():
    backlog = Backlog()
    assert depths(backlog, plane_with(500, TaskOptions(group="far"))) == [4, 4, 8, 16, 32, 54, 54, 54]
    assert depths(backlog, plane_with(1, TaskOptions(group="far")), 1) == [4]


@pytest.mark.parametrize(
    "options",
    [TaskOptions(), TaskOptions(group="near"), TaskOptions(group="far", locks=("db",))],
    ids=["another worker could take them", "they are for another worker", "they wait for a lock"],
)
def test_an_engine_gets_no_backlog_of_tasks_that_do_not_wait_for_it_alone(options):
    assert set(depths(Backlog(), plane_with(500, options))) == {4}


def test_a_drained_worker_does_not_keep_a_backlog_from_an_engine():
    plane = plane_with(500, TaskOptions())
    plane.workers["near"].draining = True
    assert depths(Backlog(), plane)[-1] == 54
