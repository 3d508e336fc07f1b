"""Workflows, and the scheduler components that work without a cluster: dependency graph, queue and worker registry.

Nothing here starts a thread. Time comes from a `now=` argument or a `clock=`. A cluster takes its
workflows from this package and schedules their tasks with `core.control`; `core.policy` holds the constants
that both use.

These lines run a workflow in order of priority:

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

The path from a function to a ready task:

1. `Workflow.add` inspects the function with `signatures.inspect_function` and rejects arguments that do not fit.
2. `find_handles` searches the arguments. Each handle becomes a dependency, and a `Call` stores function
   and arguments.
3. `GivenOptions.node` creates the `TaskNode`, which validates its settings with `check_settings`.
4. `check_graph.link` converts ids to positions, and rejects missing dependencies and cycles.
5. `TaskDependencyGraph.update_task_state` records that a task has finished, and `GraphStates.change` marks its
   dependents as READY or SKIPPED.

Read `tasks`, `handles` and `workflow` first, then `graph`, `queue` and `registry`, which are independent of
each other. `memory_order` computes the order in which a cluster starts tasks, and `map_items` reads the
items of a map, whose calls `call_columns` stores. The package `formats` reads and writes workflows.

Supporting modules: `adjacency`, `graph_states` and `critical_path` for the graph, `queue_stats` for the
queue, `workers` for the registry, `cron` for schedules, `call_limits` for `max_running=`, `rate_limit=` and
`concurrency=`, and `batch_sizes` for `batch_size=`.
"""

import lazy_loader as _lazy_loader

# Imported on first use, because a cluster and its worker processes need only some of the modules.
__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
