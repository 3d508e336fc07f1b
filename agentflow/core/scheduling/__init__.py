"""Workflows, and the parts of a scheduler that also work without a cluster: graph, queue, registry of workers.

Nothing here starts a thread or opens anything. The time is an argument (`now=`), or comes from a `clock=`. A cluster
takes its workflows from here and places their tasks with `core.control`; `core.policy` has the numbers of both.

A few lines run a workflow in order of priority:

>>> flow = Workflow("sums")
>>> two = flow.add(sum, [1, 1], id="two")
>>> total = flow.add(sum, [two, 3], id="total")
>>> graph, queue, results = TaskDependencyGraph(flow), TaskQueue(), {}
>>> for task in graph.get_ready_tasks():
...     queue.enqueue(flow.tasks[task])
>>> while (node := queue.dequeue()) is not None:
...     call = flow.calls[node.id]
...     results[node.id] = call.fn(*substitute(call.args, lambda handle: results[handle.id]))
...     for task in graph.update_task_state(node.id, "completed"):
...         queue.enqueue(flow.tasks[task])
>>> results
{'two': 2, 'total': 5}

From a function to a ready task:

1. `Workflow.add` looks the function up (`signatures.look_at`) and refuses a call that it cannot take.
2. `find_handles` searches the arguments. Each handle becomes a dependency, and `Call` keeps function and arguments.
3. `GivenOptions.node` makes the `TaskNode`, which checks every setting by `check_settings`.
4. `check_graph.link` turns names into positions, and refuses missing dependencies and circles.
5. `TaskDependencyGraph.update_task_state` takes the report of an end. `GraphStates.change` decides which tasks it makes
   READY and which SKIPPED.

Read `tasks`, `handles` and `workflow` first, then `graph`, `queue` and `registry`, which do not need one another.
`memory_order` is the order in which a cluster starts a graph's tasks, and `map_items` reads a map's items.
`workflow_formats` lists the formats that a workflow can be read from: plain data, tables, recorded traces, networkx.
"""

from agentflow.core.scheduling.critical_path import CriticalPath
from agentflow.core.scheduling.graph import TaskDependencyGraph
from agentflow.core.scheduling.graph_states import Progress
from agentflow.core.scheduling.handles import Call, MapHandle, TaskHandle, substitute
from agentflow.core.scheduling.queue import PriorityTaskQueue, TaskQueue, priority_score
from agentflow.core.scheduling.queue_stats import DeadLetter, Failure, QueueStats
from agentflow.core.scheduling.registry import WorkerRegistry
from agentflow.core.scheduling.tasks import (
    Backoff,
    TaskNode,
    TaskPriority,
    TaskState,
    TriggerRule,
)
from agentflow.core.scheduling.workers import (
    HealthCheckConfig,
    WorkerHealth,
    WorkerInfo,
    WorkerResources,
    WorkerStatus,
)
from agentflow.core.scheduling.workflow import Workflow

__all__ = [
    "Backoff",
    "Call",
    "CriticalPath",
    "DeadLetter",
    "Failure",
    "HealthCheckConfig",
    "MapHandle",
    "PriorityTaskQueue",
    "Progress",
    "QueueStats",
    "TaskDependencyGraph",
    "TaskHandle",
    "TaskNode",
    "TaskPriority",
    "TaskQueue",
    "TaskState",
    "TriggerRule",
    "WorkerHealth",
    "WorkerInfo",
    "WorkerRegistry",
    "WorkerResources",
    "WorkerStatus",
    "Workflow",
    "priority_score",
    "substitute",
]
