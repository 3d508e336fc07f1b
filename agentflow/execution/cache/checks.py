"""What is checked in the process that makes the calls of a batch, so that their results may be cached or reused."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from agentflow.core.control.commands import CALLS
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import columns_of
from agentflow.core.task_ids import ParsedId
from agentflow.execution.cache.ambient import Ambient, begin_call, end_call
from agentflow.execution.cache.observing.hints import Hints, combined
from agentflow.execution.cache.observing.memos import detached
from agentflow.execution.cache.observing.observation import PATCHES, Findings, Observation
from agentflow.execution.cache.observing.row_facts import with_facts_of_rows
from agentflow.execution.cache.reasons import CUT_SHORT
from agentflow.execution.cache.run_facts import RunHints
from agentflow.execution.cache.serving import NO_KEY, task_at
from agentflow.execution.fingerprints.argument_strings import unhashed_document
from agentflow.execution.global_state.calls import RunningCall
from agentflow.execution.global_state.rc_params import rc_params_mismatch
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.task_context.copied_variables import is_sent_by_value
from agentflow.execution.task_context.copy_writes import CopyWatch
from agentflow.execution.worker.caching import Observed
from agentflow.ids import AttemptId

# ruff: noqa: D102


class CallChecks(NamedTuple):
    """What a call reads from the process that runs it, and the hints for its observation.

    `cache` is the folder in which its result is to be stored; empty if it is observed only for `reuse=`.
    """

    ambient: list[Ambient]
    hints: Hints
    cache: str = ""


def checks_of(orders: Sequence[Order], table: CallTable) -> dict[AttemptId, CallChecks]:
    """Return the checks of those attempts whose results may be stored in a cache, or reused."""
    if not (table.cache or table.hints):
        return {}
    if rows := orders[0].rows:
        return _joint_checks(rows, table)
    found = {}
    shared: dict[int, CallChecks] = {}  # so that a batch sends those of a map to its process once
    for attempt, kind, at in zip(*columns_of(orders, "attempt", "kind", "call"), strict=True):
        if kind not in CALLS:
            continue
        if table.cache and (call := table.cache.calls.get(task_at(table, kind, at), NO_KEY)).digest:
            if (key := id(call.reaches)) not in shared:
                of_code = combined(reach.hints for reach in call.reaches)
                shared[key] = CallChecks(call.ambient, of_code, table.cache.path)
            found[attempt] = shared[key]
        elif table.hints and (hints := hints_at(table, at)):
            if (key := id(hints)) not in shared:
                shared[key] = CallChecks([], combined(hints))
            found[attempt] = shared[key]
    return found


def _joint_checks(rows: Sequence[Order], table: CallTable) -> dict[AttemptId, CallChecks]:
    """Return the checks of the attempt that carries these rows, which have to cover the code in all their items."""
    distinct = list({id(checks): checks for checks in checks_of(rows, table).values()}.values())
    if len(distinct) > 1:
        ambient = [each for checks in distinct for each in checks.ambient]
        hints = combined(checks.hints for checks in distinct)
        distinct = [CallChecks(ambient, hints, max(checks.cache for checks in distinct))]
    return {rows[0].attempt: distinct[0]} if distinct else {}


def hints_at(table: CallTable, at: int) -> tuple[Hints, ...]:
    """Return the hints of the call at a position, in a table that has `hints`."""
    hints: RunHints = table.hints
    if not hints.others:
        return hints.usual
    return hints.of(ParsedId(table.name_at(at)).without_expander)


class BatchChecks(NamedTuple):
    """Implements `worker.caching.Checks`."""

    by_attempt: Mapping[AttemptId, CallChecks]

    def for_copies(self) -> BatchChecks:
        def adapted(hints: Hints) -> Hints:
            memos = [
                detached(memo) if is_sent_by_value(memo.helper) else memo for memo in hints.reading_memos
            ]
            return msgspec.structs.replace(hints, reading_memos=tuple(memos))

        distinct = {id(old): old for old in self.by_attempt.values()}
        made = {key: old._replace(hints=adapted(old.hints)) for key, old in distinct.items()}
        return BatchChecks({attempt: made[id(old)] for attempt, old in self.by_attempt.items()})

    def observer(self, settings: CallerSettings, batch: contextlib.ExitStack | None) -> Checker:
        return Checker(self.by_attempt, settings, batch)


class Checker:
    """Implements `worker.caching.Observer`. The batch's thread owns it."""

    def __init__(
        self,
        checks: Mapping[AttemptId, CallChecks],
        settings: CallerSettings,
        batch: contextlib.ExitStack | None,
    ) -> None:
        self._checks = checks
        self._settings = settings
        self._is_batch = batch is not None
        self._holds_hooks = False
        """A batch holds them from its first observed call until it ends."""
        if batch is not None:
            batch.callback(self._release_hooks)

    def _release_hooks(self) -> None:
        if self._holds_hooks:
            PATCHES.release(self, lingers=True)

    def prepare(self, attempt: AttemptId, call: functools.partial[Any]) -> None:
        checks = self._checks.get(attempt)
        if checks and checks.ambient:
            begin_call(checks.ambient, call)

    def begin(self, attempt: AttemptId, call: functools.partial[Any]) -> Observation | None:
        checks = self._checks.get(attempt)
        if checks is None:
            return None
        if self._is_batch and (not self._holds_hooks or PATCHES.may_vanish):
            PATCHES.hold(self)
            self._holds_hooks = True
        return Observation(
            call,
            checks.hints,
            holds_hooks=not self._is_batch,
            cache=checks.cache,
        )

    def with_findings(
        self,
        value: Any,
        findings: Findings,
        observation: Observation,
        running: RunningCall,
        copies: CopyWatch | None,
    ) -> Any:
        order = running.order
        checks = self._checks[order.attempt]
        if not checks.cache:
            return Observed(value, findings) if findings.facts or findings.uncacheable_reason else value
        if observation.program:  # Ctrl-C reaches the whole process group
            running.may_see_cancellation = True
        reason = self._uncacheable_reason(findings, checks, running, order)
        if reason:
            findings = msgspec.structs.replace(findings, uncacheable_reason=reason)
        if copies:
            findings = msgspec.structs.replace(
                findings, had_copies=True, has_lost_write=copies.has_found_write
            )
        if findings.facts and order.rows:
            findings = with_facts_of_rows(findings, running.call, checks.hints, observation.files.rereads)
        return Observed(value, findings)

    def _uncacheable_reason(
        self, findings: Findings, checks: CallChecks, running: RunningCall, order: Order
    ) -> str:
        """Return the first reason not to cache a result that the call's observation cannot see, or ""."""
        mismatch = end_call(checks.ambient, running.call) if checks.ambient else ""
        if running.may_see_cancellation and not running.is_wanted:
            return CUT_SHORT
        reason = running.find_interference()
        if not reason and findings.has_chart and self._settings.is_local:
            reason = rc_params_mismatch(self._settings.rc_params)
        if not reason and order.inputs:
            reason = unhashed_document(running.call)
        return reason or mismatch
