"""What a submission does for `cache=` and `reuse=`: it finds the results that exist already, and has the calls observed.

A cluster imports this module, and with it the cache, only when it is given one of the two.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection
from contextlib import AbstractContextManager
from typing import NamedTuple

import msgspec

from agentflow.cluster.cache import Cache, key_maker_of
from agentflow.cluster.submitting.reuse import EarlierRun, Reusable, reusable
from agentflow.cluster.submitting.start_over import report_start_over
from agentflow.core.control.commands import FIRST_CACHED, SubmitRun
from agentflow.core.scheduling import Workflow
from agentflow.core.task_ids import expander_id
from agentflow.execution.cache.keys import RunKeys
from agentflow.execution.cache.observing.observation import PATCHES
from agentflow.execution.cache.plan import TASK_SECS, Plan, plan_flow
from agentflow.execution.cache.reused_items import ReusedItems
from agentflow.execution.cache.run_facts import ComputingTasks, RunHints, hints_of_flow
from agentflow.execution.cache.values import CachedValue
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.submission.compile import CallTable, Keep
from agentflow.execution.submission.marks import CodeMarks
from agentflow.execution.submission.repeats import Repeats
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.ids import AttemptId, TaskId
from agentflow.objects.base import ObjectStore
from agentflow.observe.tables.rows import Source


class Caching:
    """The cache of a cluster, if it has one, and its hold on the hooks that observe files. Any thread may use it."""

    def __init__(self, cluster: Source, cache: Cache | None) -> None:
        self._cluster = cluster
        self._key_maker = None if cache is None else key_maker_of(cache)

    def hold_hooks(self) -> None:
        """Keep the hooks until `close`, so that a reference to a reader that the program takes meanwhile has its hook."""
        PATCHES.hold(self)

    def close(self) -> None:
        """Release the hooks."""
        PATCHES.release(self)

    def plan(
        self, flow: Workflow, settings: CallerSettings, repeats: Repeats | None, *, has_reuse: bool
    ) -> Plan | None:
        """Look a workflow up if there is a cache. `repeats` is as for `RunManager.submit`."""
        if self._key_maker is None:
            return None
        plan = plan_flow(self._key_maker, flow, settings, repeats)
        if not (has_reuse or (repeats and repeats.has_committed)):
            report_start_over(flow, plan, self._cluster)
        return plan

    def hooks(self) -> AbstractContextManager[None]:
        """Have all hooks in place within a block. Code that is hashed there meets its readers as its calls will."""
        return PATCHES.held()

    def find(
        self,
        flow: Workflow,
        settings: CallerSettings,
        keep: Keep,
        *,
        plan: Plan | None,
        earlier: EarlierRun | None,
        marks: CodeMarks,
        fingerprinter: Fingerprinter,
        is_reusable: bool,
    ) -> Existing:
        """Return the results that a workflow takes from its `plan` and from an `earlier` run, and its calls' hints.

        `fingerprinter` has taken its `marks`. Unless it `is_reusable`, only the calls that a cache may store are observed.
        """
        computing = ComputingTasks(flow, fingerprinter, settings.initializer)
        is_observed = is_reusable and not computing.has_all()
        hints = hints_of_flow(flow, fingerprinter) if is_observed or earlier else None
        reused = Reusable()
        if earlier and hints:
            hits = None if plan is None else plan.hits
            reused = reusable(flow, marks, hints, computing, earlier, hits, keep, settings)
        found = {} if plan is None else plan.hits
        cached = _new_attempts(found)
        return Existing(
            taken={**reused.tasks, **cached},
            hits={attempt: found[task] for task, attempt in cached.items()},
            reused=reused,
            keys=None if plan is None else plan.keys,
            hints=hints if is_observed else None,
        )


class Existing(NamedTuple):
    """The results of a submission that exist already, and what its workers need to find and to observe the others."""

    taken: dict[TaskId, AttemptId]
    """The tasks that start with a value: reused ones, and hits in the cache."""
    hits: dict[AttemptId, CachedValue]
    """The values from the cache, by the attempts under which they will be stored."""
    reused: Reusable
    """What it takes over from the run in `reuse=`."""
    keys: RunKeys | None
    """Its keys, if the cluster has a cache."""
    hints: RunHints | None
    """Those of its calls, if they are observed for a later `reuse=`."""

    def add_to(self, command: SubmitRun, table: CallTable) -> SubmitRun:
        """Complete the table of a compiled workflow, and return its completed command."""
        table.cache, table.hints = self.keys, self.hints
        if items := self.reused.items:
            table.reused = ReusedItems({table.position[expander_id(task)]: items[task] for task in items})
        if self.keys is not None:
            # A result reaches the cache only if it is stored.
            rules = msgspec.structs.replace(command.rules, may_consume=False, task_secs=TASK_SECS)
            command = msgspec.structs.replace(command, rules=rules)
        if self.reused.freed:
            freed = tuple(table.position[task] for task in self.reused.freed)
            command = msgspec.structs.replace(command, freed=freed)
        return command

    def times_of_hits(self) -> dict[AttemptId, float | None] | None:
        """Return when each of the `hits` was computed; None without a cache."""
        if self.keys is None:
            return None
        return {attempt: hit.receipt.created for attempt, hit in self.hits.items()}

    def store_hits(self, objects: ObjectStore) -> int:
        """Put the `hits` into the object store, and return their size there."""
        return sum(hit.put(objects, attempt) for attempt, hit in self.hits.items())


def _new_attempts(tasks: Collection[TaskId]) -> dict[TaskId, AttemptId]:
    """Give tasks attempt ids of their own. They start at random, because programs that share a cluster each choose some."""
    return {task: at for at, task in enumerate(tasks, FIRST_CACHED + secrets.randbits(61))}
