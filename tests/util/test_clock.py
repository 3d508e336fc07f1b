"""The default clock of queues, graphs and registries."""

import subprocess
import sys

from agentflow.core.scheduling import (
    HealthCheckConfig,
    TaskDependencyGraph,
    TaskQueue,
    WorkerInfo,
    WorkerRegistry,
)


def test_classes_without_a_clock_read_the_monotonic_one(monkeypatch):
    queue, registry = TaskQueue(), WorkerRegistry(HealthCheckConfig(1, 2, 3))
    graph = TaskDependencyGraph(["a"])
    now = 100.0
    monkeypatch.setattr("agentflow._util.clock.monotonic", lambda: now)
    assert registry.register(WorkerInfo("w")).registered_at == 100.0
    graph.update_task_state("a", "running")
    now = 104.0
    assert registry.get_worker("w").status.name == "OFFLINE"
    graph.update_task_state("a", "completed")
    assert graph.duration("a") == 4.0
    assert queue.stats().oldest_s == 0.0


def test_a_queue_and_a_registry_import_no_higher_layer():
    program = (
        "import sys\n"
        "from agentflow.core.scheduling import TaskQueue, TaskNode, WorkerRegistry, WorkerInfo\n"
        "queue = TaskQueue()\n"
        "queue.enqueue(TaskNode('a')); queue.dequeue()\n"
        "WorkerRegistry().register(WorkerInfo('w'))\n"
        "assert not {'agentflow.cluster', 'numpy', 'networkx'} & set(sys.modules)\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
