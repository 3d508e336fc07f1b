"""Finds what a call would see today that it did not see in the run. A difference then says nothing about its source."""

from __future__ import annotations

import functools
from typing import Final, NamedTuple

from agentflow.cluster.run_check.survey import Survey
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.task_ids import ParsedId
from agentflow.errors import AgentflowError
from agentflow.execution.cache.lookup import find_entries
from agentflow.execution.cache.run_facts import ComputingTasks, findings_of, was_observed
from agentflow.execution.cache.values import CachedValue
from agentflow.execution.file_facts.facts import Fact, describe_change
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.reach.definitions import definitions_in, edited_names
from agentflow.execution.reach.wrappers import unwrapped
from agentflow.execution.submission.marks import has_same_code
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.executors.interpreter_settings import TIME_ZONE, InterpreterSettings

_EARLY_RULES: Final = ("one_success", "one_failed", "always")
"""The trigger rules under which a task may start before all its inputs exist."""


class Change(NamedTuple):
    """What has changed, as a clause; empty if nothing is known to have. Without `is_certain`, something may have unseen."""

    what: str = ""
    is_certain: bool = True
    may_be_by_calls: bool = False
    has_unknown_files: bool = False


class Changes:
    """Examines the tasks of a run. Use it before any call is repeated, since that may change the same things."""

    def __init__(self, run: RunProgress, survey: Survey) -> None:
        self._run = run
        self._survey = survey
        self._fingerprinter = Fingerprinter(is_thorough=True)
        self._settings = CallerSettings.capture()
        self._edits: dict[int, list[str]] = {}
        """The edited functions that each callable reaches, by its id. The survey's tables keep it alive."""

    def of(self, task: int) -> Change:
        """Return the first change that concerns a task."""
        what = self._of_inputs(task) or self._of_settings(task) or self._of_files(task)
        change = Change(what) if what else self._of_code(task)
        if change.is_certain and not change.what and self._has_unknown_files(task):
            return Change(is_certain=False, has_unknown_files=True)
        return change

    def _of_inputs(self, task: int) -> str:
        state = self._survey.state
        rule = state.option(task).when
        may_have_lacked_input = rule in _EARLY_RULES or (rule != "all_success" and bool(state.reopened))
        if may_have_lacked_input and state.dependencies[task]:
            return f"with when={rule!r}, it may have lacked an input that exists now"
        return ""

    def _of_settings(self, task: int) -> str:
        kind = _changed_setting(self._survey.table_of(task).settings, self._settings)
        return kind and f"the program has changed its {kind} since the submission"

    def _of_files(self, task: int) -> str:
        try:
            change = describe_change(self._facts_of(task))
        except (AgentflowError, OSError) as error:
            return f"its files cannot be compared with what they were ({type(error).__name__})"
        return change and f"{change} since the call"

    def _facts_of(self, task: int) -> tuple[Fact, ...]:
        objects = self._run.backend.calls.objects
        attempt = self._survey.attempt_of(task)
        if findings := findings_of(objects, attempt):
            return tuple(findings.facts)
        keys = self._survey.table_of(task).cache
        if keys is None or not self._survey.is_cached(task):
            return ()
        hit = objects.kept(("value", attempt)).value
        found = find_entries(keys, [hit.key], is_used=False) if type(hit) is CachedValue else {}
        return tuple(fact for each in found.values() for fact in each.entry.facts or ())

    def _has_unknown_files(self, task: int) -> bool:
        """Return whether a call may have used files, of which there is no record."""
        run, survey = self._run, self._survey
        order, table = survey.order_of(task), survey.table_of(task)
        name = ParsedId(table.name_at(order.call)).without_expander
        if survey.is_cached(task) or was_observed(run.backend.calls.objects, run.key, table.hints, name):
            return False
        if order.payload == run.key:
            return name not in self._computing
        # A returned workflow is not a part of the submitted one, but the task that made it reaches its functions.
        maker = survey.maker_of(task)
        return maker is None or self._has_unknown_files(maker)

    @functools.cached_property
    def _computing(self) -> ComputingTasks:
        initializer = self._survey.table_of(0).settings.initializer
        return ComputingTasks(self._run.flow, self._fingerprinter, initializer)

    def _of_code(self, task: int) -> Change:
        run = self._run
        order = self._survey.order_of(task)
        table = self._survey.table_of(task)
        call = self._survey.call_of(task)
        if id(call.fn) not in self._edits:
            self._edits[id(call.fn)] = edited_names(run.definitions or set(), definitions_in([call.fn]))
        if edited := self._edits[id(call.fn)]:
            return Change(f"the program has edited {', '.join(edited)} since the submission")
        if any(self._survey.attempt_of(task) in attempts for _, attempts in run.earlier_definitions):
            return Change("a retry has brought in another definition of a function since the call")
        is_submitted = order.payload == run.key
        if not run.backend.deployment.holds_nodes:
            # The stored calls have their own copies of the variables, but not of what a connection leads to.
            _, digest, _ = self._fingerprinter.code_mark(unwrapped(call.fn))
            return Change(is_certain=bool(digest))
        # A returned workflow has no marks, but the task that made it reaches its functions.
        if not is_submitted:
            maker = self._survey.maker_of(task)
            return Change(is_certain=False) if maker is None else self._of_code(maker)
        name = ParsedId(table.name_at(order.call)).without_expander
        is_same = has_same_code(run.marks, name, call, self._fingerprinter)
        if is_same is False:
            return Change(
                "the program or the calls have changed a variable or a generator that it uses since the submission",
                may_be_by_calls=True,
            )
        return Change(is_certain=bool(is_same))


def _changed_setting(submitted: CallerSettings, present: CallerSettings) -> str:
    """Name a kind of setting that a repeated call would not have as the run had it, or return ""."""
    # Those that only the submission has are applied to the repeated call.
    for kind, values in present.values.items():
        if values != submitted.values.get(kind):
            return kind
    if submitted.rc_params != present.rc_params:
        return "Matplotlib settings"
    differing = _differing(submitted.interpreter, present.interpreter)
    if TIME_ZONE in differing:
        return TIME_ZONE
    # The recursion limit changes no value, and IPython's completer raises it.
    return "locale" if any(name.startswith("LC_") for name in differing) else ""


def _differing(submitted: InterpreterSettings | None, present: InterpreterSettings | None) -> list[str]:
    if present is None:
        return []
    if submitted is None:  # a run at a home stores them only if any was changed
        return list(present.changed)
    return [name for name, value in present.values.items() if value != submitted.values.get(name)]
