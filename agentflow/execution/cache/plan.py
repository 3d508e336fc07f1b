"""Finds the results of a workflow that are in the cache before anything runs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from agentflow.core.scheduling import TaskDependencyGraph, TriggerRule, Workflow
from agentflow.execution.cache.keys import Repeats, RunKeys, keys_of
from agentflow.execution.cache.values import CachedValue, Receipt
from agentflow.execution.caller_settings import CallerSettings
from agentflow.ids import TaskId

__all__ = ["AFTER_FAILURE", "Plan", "in_order"]

AFTER_FAILURE: Final = (TriggerRule.ALL_FAILED, TriggerRule.ONE_FAILED)
"""The trigger rules under which a task is skipped if all its dependencies complete."""


class Plan:
    """The keys of a workflow, and the results that need no worker.

    Attributes
    ----------
    settings : CallerSettings
        The library settings that the keys include.
    keys : RunKeys
        The keys.
    hits : dict
        The tasks that are in the cache together with all that they depend on. Dynamic maps are left to the workers, so
        that a run has the same tasks with and without a cache.
    """

    def __init__(
        self,
        flow: Workflow,
        settings: CallerSettings,
        path: str,
        max_bytes: int | None,
        repeats: Repeats | None,
    ) -> None:
        self.settings = settings
        self.keys, surveyor = keys_of(flow, settings, path, max_bytes, repeats)
        self.hits: dict[TaskId, CachedValue] = {}
        for task, before, rule in in_order(flow):
            call = self.keys.calls.get(task)
            if call is None or task in flow.expansions or rule in AFTER_FAILURE:
                continue
            key = call.key(call.inputs(self._receipt) if before else ())
            if (hit := self.keys.find(key)) is not None:
                self.hits[task] = hit
        self.keys.served = frozenset(self.hits)
        self._surveyor = surveyor

    def for_workers(self) -> RunKeys:
        """Return the keys, ready for results to be stored under them."""
        self._surveyor.watch()
        return self.keys

    def _receipt(self, task: TaskId) -> Receipt | None:
        return self.hits[task].receipt if task in self.hits else None


def in_order(flow: Workflow) -> Iterator[tuple[TaskId, tuple[TaskId, ...], TriggerRule]]:
    """Yield each task with its dependencies and trigger rule, after those dependencies."""
    ids, dependencies, nodes = flow.parts()
    rules = {node.id: node.when for _, node in nodes}
    before = dict(zip(ids, dependencies, strict=True))
    for task in TaskDependencyGraph.from_workflow(flow).get_execution_order() if any(dependencies) else ids:
        yield task, before[task], rules.get(task, TriggerRule.ALL_SUCCESS)
