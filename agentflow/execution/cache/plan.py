"""Finds the results of a workflow that are in the cache before anything runs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from agentflow._util.system.garbage import gc_paused
from agentflow.core.scheduling import TaskDependencyGraph, TriggerRule, Workflow
from agentflow.execution.cache import lookup
from agentflow.execution.cache.key_maker import KeyMaker
from agentflow.execution.cache.keys import RunKeys
from agentflow.execution.cache.values import CachedValue, Receipt
from agentflow.execution.submission.repeats import Repeats
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.ids import TaskId

AFTER_FAILURE: Final = (TriggerRule.ALL_FAILED, TriggerRule.ONE_FAILED)
"""The trigger rules under which a task is skipped if all its dependencies complete."""

TASK_SECS: Final = 1e-4
"""The `Rules.task_secs` of a run with a cache. With the usual estimate, workers would cut most batches short."""


class Plan(NamedTuple):
    """The keys of a workflow, and the results that need no worker.

    Attributes
    ----------
    keys : RunKeys
        The keys.
    hits : dict
        The tasks that are in the cache together with all that they depend on. Dynamic maps are left to the workers, so
        that a run has the same tasks with and without a cache.
    wanted : dict
        The key of each task that was looked up.
    """

    keys: RunKeys
    hits: dict[TaskId, CachedValue]
    wanted: dict[TaskId, bytes]

    def receipt(self, task: TaskId) -> Receipt | None:
        """Return the receipt of a hit."""
        return self.hits[task].receipt if task in self.hits else None


def plan_flow(maker: KeyMaker, flow: Workflow, settings: CallerSettings, repeats: Repeats | None) -> Plan:
    """Look a workflow up."""
    with gc_paused():  # the collector would search the keys and hits of a large map again and again
        keys = maker.of_flow(flow, settings, repeats)
        plan = Plan(keys, {}, {})
        for tasks in _by_depth(flow, keys):
            wanted = {}
            for task in tasks:
                call = keys.calls[task]
                if key := lookup.key_to_find(keys, call, call.inputs(plan.receipt)):
                    wanted[task] = key
            found = lookup.find_all(keys, set(wanted.values()))
            plan.wanted.update(wanted)
            plan.hits.update({task: found[key] for task, key in wanted.items() if key in found})
    if len(plan.hits) < len(keys.calls):
        keys.folder.prepare()  # it may have been deleted, which is a way to clear it
    keys.served = frozenset(plan.hits)
    return plan


def _by_depth(flow: Workflow, keys: RunKeys) -> list[list[TaskId]]:
    """Group the tasks to look up, so that each group depends only on earlier ones."""
    _, dependencies, nodes = flow.parts()
    if not any(dependencies) and not any(node.when in AFTER_FAILURE for _, node in nodes):
        return [list(keys.calls)]  # a large map is not walked
    depths: dict[TaskId, int] = {}
    groups: dict[int, list[TaskId]] = {}
    for task, before, rule in in_order(flow):
        depth = depths[task] = max(map(depths.__getitem__, before)) + 1 if before else 0
        if task in keys.calls and task not in flow.expansions and rule not in AFTER_FAILURE:
            groups.setdefault(depth, []).append(task)
    return [groups[depth] for depth in sorted(groups)]


def in_order(flow: Workflow) -> Iterator[tuple[TaskId, tuple[TaskId, ...], TriggerRule]]:
    """Yield each task with its dependencies and trigger rule, after those dependencies."""
    ids, dependencies, nodes = flow.parts()
    rules = {node.id: node.when for _, node in nodes}
    before = dict(zip(ids, dependencies, strict=True))
    order = TaskDependencyGraph.from_workflow(flow).get_execution_order() if any(dependencies) else ids
    for task in order:
        yield task, before[task], rules.get(task, TriggerRule.ALL_SUCCESS)
