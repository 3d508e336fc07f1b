"""The answer of `run.explain()` for a whole run."""

from __future__ import annotations

from typing import Final

from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.core.task_ids import ParsedId
from agentflow.ids import TaskId
from agentflow.observe.diagnosis import diagnose_run, diagnose_task, snapshot_of
from agentflow.observe.explaining import Explanation, Finding
from agentflow.observe.passed_batch_size import passed_batch_size
from agentflow.observe.status import RunStatus, run_status
from agentflow.observe.status.run_facts import RunFacts

_ABOUT_CAPACITY: Final = ("full", "next", "shared_core")
"""The findings that advise more slots or cores, or promise a start."""


def retry_in_doubt(run: RunFacts) -> str:
    """Say that a run's retry has timed out, and has no answer yet."""
    return (
        f"{run.id} may be running again: the masters have not yet said whether its retry took effect. Restart masters "
        "or heal the network, then wait again"
    )


def explain_run(run: RunFacts, ends: tuple[TaskId, ...]) -> Explanation:
    """Explain a run's time, and then its state. `ends` are its final tasks and maps."""
    if run.doubtful_retries:
        return Explanation([Finding("unknown", f"{retry_in_doubt(run)}.", {"bottleneck": "unknown"})])
    status = run_status(run)
    findings = _state(run, status, ends)
    if status.verdict.is_stopped:
        findings = tuple(_unsaid(each) if each.cause in _ABOUT_CAPACITY else each for each in findings)
    first, *rest = findings
    # The time adds no finding of its own, because programs read `cause` and `causes` as the state of the final task.
    said = first.said.removeprefix(first.facts.get("failures", "")).lstrip()  # the verdict has named them
    hint = passed_batch_size(run.flow, status.ids, run.flow.maps)
    text = " ".join(filter(None, (status.explanation, hint, said)))
    if first.said and first.cause == "cached" and len(status.ids) == 1:  # there is no time to explain
        text = first.said
    facts = {"bottleneck": status.verdict.bottleneck, **first.facts}
    return Explanation([Finding(first.cause, text, facts), *rest])


def _unsaid(finding: Finding) -> Finding:
    return Finding(finding.cause, "", finding.facts)


def _state(run: RunFacts, status: RunStatus, ends: tuple[TaskId, ...]) -> tuple[Finding, ...]:
    """Explain the task that decides the run's state. If none stands out, name the state without a sentence."""
    states = status.states
    if len(ends) == 1 and ends[0] in status.ids:
        findings = diagnose_task(run.backend, run.id, ends[0]).findings
        # The user wrote a map, and knows of no task that joins its chunks.
        has_joined = ParsedId(ends[0]).is_joiner and findings[0].cause == "completed"
        return (Finding("completed", "", findings[0].facts),) if has_joined else findings
    if not status.verdict.text:
        return (
            Finding(
                "unknown", f"No available master has a record of {run.id}, so its times are not available."
            ),
        )
    if run.backend.closed and not SETTLED.issuperset(states):
        return (Finding("closed", snapshot_of(run.backend).closed),)
    if StateCode.RUNNING in states:
        if status.verdict.is_stopped:
            return diagnose_task(run.backend, run.id, status.ids[states.index(StateCode.RUNNING)]).findings
        return (Finding("running", ""),)
    if not SETTLED.issuperset(states):
        findings = diagnose_run(run.backend, run.id).findings
        # Otherwise the verdict has named the remedy, and a second one would compete with it.
        if status.verdict.is_stopped or status.verdict.bottleneck == "none":
            return findings
        return (_unsaid(findings[0]),)
    if StateCode.FAILED in states:
        return diagnose_task(run.backend, run.id, status.ids[states.index(StateCode.FAILED)]).findings
    if StateCode.CANCELLED in states:
        return (Finding("cancelled", ""),)
    return (Finding("cached" if set(status.cached) == {1} else "completed", ""),)
