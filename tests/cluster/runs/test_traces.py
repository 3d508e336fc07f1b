"""Recorded workflows of scientists: each runs to its end, with the tasks, edges and critical path on record."""

import graphlib
import json

import pytest
from conformance import conformance_files

import agentflow as af

CALM = af.HealthCheckConfig(heartbeat_interval_secs=60, suspect_after_secs=180, offline_after_secs=300)


@pytest.fixture(scope="module")
def recorded():
    """The folder, and each file's tasks, edges and critical path in seconds, computed without agentflow."""
    folder, facts = conformance_files("wfinstances"), {}
    for path in sorted(folder.glob("*.json")):
        workflow = json.loads(path.read_text())["workflow"]
        parents = {task["id"]: task["parents"] for task in workflow["specification"]["tasks"]}
        ends = {task["id"]: task["runtimeInSeconds"] for task in workflow["execution"]["tasks"]}
        for task in graphlib.TopologicalSorter(parents).static_order():
            ends[task] += max((ends[each] for each in parents[task]), default=0)
        facts[path.name] = len(parents), sum(map(len, parents.values())), max(ends.values())
    assert facts, f"{folder} has no workflows"
    return folder, facts


def test_every_trace_has_the_tasks_edges_and_critical_path_on_record(recorded):
    folder, facts = recorded
    for name, (tasks, edges, seconds) in facts.items():
        flow = af.Workflow.from_wfformat(folder / name, scale=0)
        graph = af.TaskDependencyGraph.from_workflow(flow)
        assert len(flow) == tasks
        assert sum(len(node.dependencies) for node in flow.tasks.values()) == edges
        path = sum(flow.tasks[task].estimated_duration_secs for task in graph.get_critical_path())
        assert path == pytest.approx(seconds, abs=0.06), name


def test_every_trace_runs_to_its_end_on_a_cluster(recorded):
    folder, facts = recorded
    with af.Cluster(masters=3, workers=4) as cluster:
        for name, (tasks, _, _) in facts.items():
            run = cluster.submit(af.Workflow.from_wfformat(folder / name, scale=0))
            assert run.wait(250).ok, name
            assert run.counts["COMPLETED"] == tasks
            run.release()


@pytest.mark.slow
@pytest.mark.parametrize("scale", [0, 1.0])
def test_every_trace_runs_in_virtual_time_within_its_bounds(recorded, scale):
    folder, facts = recorded
    for name, (tasks, _, seconds) in facts.items():
        flow = af.Workflow.from_wfformat(folder / name, scale=scale)
        sim = af.Simulation(masters=1, workers=2, seed=1, health=CALM)
        sim.run_until(lambda s: s.leader and len(s.plane().workers) == 2)
        began = sim.now
        run = sim.submit(flow).wait()
        assert run.ok, name
        work = sum(node.estimated_duration_secs for node in flow.tasks.values())
        took = sim.now - began
        assert max(seconds, work / 8) * 0.999 <= took <= work + 60, name
        attempts = run.frames.attempts().set_index("task")
        assert len(attempts) == tasks
        for task, node in flow.tasks.items():
            assert attempts.run_s[task] == pytest.approx(node.estimated_duration_secs, abs=1e-6), (name, task)
