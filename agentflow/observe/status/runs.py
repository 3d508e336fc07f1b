"""Reads a run's status."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from agentflow.backends.run_duration import pauses_of
from agentflow.backends.started import Started
from agentflow.backends.telemetry import NO_TELEMETRY, Telemetry
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.runs import AttemptRow, RunState
from agentflow.observe.status.clusters import last_seen_at
from agentflow.observe.status.descriptions import Descriptions
from agentflow.observe.status.failures import causes_of
from agentflow.observe.status.functions import function_names, recorded_functions
from agentflow.observe.status.milestones import Milestone, during, end_of, milestones, outside, until
from agentflow.observe.status.provenance import provenance, read_cache_hits
from agentflow.observe.status.run_facts import RunFacts
from agentflow.observe.status.run_time.reading import setting_of
from agentflow.observe.status.run_time.timeline import critical_of, run_clock
from agentflow.observe.status.run_time.verdict import explained
from agentflow.observe.status.stale_results import stale_advice
from agentflow.observe.status.statuses import AttemptStatus, Cause, RunStatus
from agentflow.observe.tables.rows import final_output
from agentflow.runtime.wait import PATIENCE_SECS, within
from agentflow.task_output.live_output import LiveOutput

RELEASED: Final = "the masters have released this run"
NOT_AVAILABLE: Final = "no available master has this run"
"""What a view says in place of the time of a run that the masters do not know."""


def run_status(run: RunFacts) -> RunStatus:
    """Read a run's status in one iteration of the loop. If no master has the run, use the client's own record."""
    backend = run.backend
    telemetry = backend.telemetry()
    telemetry.refresh_output()
    now, parts = backend.read(lambda: (backend.now, _run_parts(backend.plane(), run, telemetry)))
    errors = tuple(
        (run.ids[task], failure.report.type, failure.report.message)
        for task, failure in run.failures.items()
        if task < len(run.ids)
    )
    if parts is None:
        parts = _client_parts(run)
    elif run.done and not parts["done"]:
        # The available masters are stale: the client already has the final states.
        parts = {**parts, **_client_parts(run), "note": "", "failed_before": 0}
    events = milestones(backend.records(), now, backend.closed)
    if "tries" in parts:
        rows, running = parts["tries"]
        parts["tries"] = (*(finished_attempt(row, events, telemetry) for row in rows), *running)
    parts["functions"] = function_names(run.flow, parts["ids"], parts.get("functions", {}))
    setting = parts.pop("setting", None)
    status = RunStatus(id=run.id, name=run.flow.name, origin=run.flow.origin, now=now, errors=errors, **parts)
    end = now if status.finished is None else status.finished
    read_cache_hits(run)
    return msgspec.structs.replace(
        status if setting is None else explained(status, setting),
        provenance=provenance(run, stale_advice(run)),
        causes=causes_in(run),
        milestones=tuple(outside(during(events, status.submitted, end), status.pauses)),
    )


def causes_in(run: RunFacts) -> tuple[Cause, ...]:
    """Group a run's failed tasks by cause."""
    reports = {task: failure.report for task, failure in run.failures.items()}
    return causes_of(reports, run.ids, Descriptions(run).of)


def finished_attempt(
    row: AttemptRow, events: Sequence[Milestone], telemetry: Telemetry = NO_TELEMETRY
) -> AttemptStatus:
    """Describe a finished attempt. A lost one ends when its worker went down, not when the masters noticed.

    `telemetry` provides the output of an attempt that was killed; call its `refresh_output` first.
    """
    is_lost = row.state is AttemptState.LOST
    end = end_of(events, row.worker, row.started, row.finished) if is_lost else row.finished
    error = f"{row.error.type}: {row.error.message}" if row.error else ""
    stdout, output = final_output(row, telemetry)
    amounts = (1.0, None, None) if row.state is AttemptState.COMPLETED else _amounts(output)
    return AttemptStatus(
        *(row.task, row.number, row.worker, row.state.name, row.started, end, error, row.cpu),
        *(stdout, *amounts, row.peak_bytes or None, row.batch),
    )


def published_run(run: RunFacts, patience: float = PATIENCE_SECS) -> RunStatus:
    """Return the run's status `as_last_seen`, or the client's own record if the loop does not respond in time."""
    if run.backend.moves_time or run.backend.closed:
        return _shown_status(run)
    status = within(patience, lambda: _shown_status(run))
    if status is not None:
        return status
    own = {**_client_parts(run), "note": "the cluster is not responding"}
    own["functions"] = function_names(run.flow, own["ids"])
    return RunStatus(id=run.id, name=run.flow.name, origin=run.flow.origin, now=0.0, **own)


def _shown_status(run: RunFacts) -> RunStatus:
    status = run_status(run)
    if status.done:
        return status
    status = as_last_seen(status, run.backend.read(lambda: last_seen_at(run.backend)))
    lacks_times = status.is_last_seen and not status.explanation
    return msgspec.structs.replace(status, note=NOT_AVAILABLE) if lacks_times else status


def as_last_seen(run: RunStatus, lost_at: float | None) -> RunStatus:
    """Stop the clock of an unfinished run at the time when the quorum was lost, if it was. Its calls may have ended since."""
    if lost_at is None or run.done:
        return run
    end = run_clock(lost_at, run.pauses)
    run = msgspec.structs.replace(
        run,
        now=lost_at,
        is_last_seen=True,
        milestones=tuple(until(run.milestones, lost_at)),
        idle=tuple(
            msgspec.structs.replace(each, end=min(each.end, end)) for each in run.idle if each.start < end
        ),
    )
    return msgspec.structs.replace(run, critical=critical_of(run))


def _run_parts(plane: Any, facts: RunFacts, telemetry: Telemetry) -> dict[str, Any] | None:
    run: RunState | None = plane.runs.get(facts.id)
    if run is None:
        return None
    started = Started(plane, telemetry.unstarted())
    return {
        "ids": tuple(run.ids),
        "states": started.states(run),
        "failed_before": started.failed_before(run),
        "cached": run.cached(),
        "needs": tuple(map(tuple, run.dependencies)),
        "tries": (tuple(run.history), running_attempts(started, run, telemetry)),
        "functions": recorded_functions(run, facts.flow),
        "pauses": pauses_of(run),
        "setting": setting_of(facts.backend, run.id, facts.placements),
        "submitted": run.submitted_at,
        "finished": None if run.finished_at < 0 else run.finished_at,
        "done": run.done,
    }


def running_attempts(
    started: Started, run: RunState, telemetry: Telemetry = NO_TELEMETRY
) -> list[AttemptStatus]:
    """Describe the calls that are in progress. Call it on the loop.

    `telemetry` provides their output and progress; call its `refresh_output` first, off the loop.
    """
    found = []
    for attempt, live in started.attempts.items():
        if live.run is run:
            output = telemetry.output(live.worker.id, live.batch if live.is_carried else attempt)
            # It may have waited for admission long after it was assigned.
            began = max(live.assigned, telemetry.began_at(live.batch or attempt))
            place = live.task, live.number, live.worker.id, "RUNNING", began, None
            stdout = "" if output is None else output.text
            _, *carried = (each.task for each in started.rows[attempt].values())
            found.append(AttemptStatus(*place, "", 0.0, stdout, *_amounts(output), carried=tuple(carried)))
    return found


def _amounts(output: LiveOutput | None) -> tuple[float | None, float | None, float | None]:
    return (None, None, None) if output is None else (output.progress, output.done, output.total)


def _client_parts(run: RunFacts) -> dict[str, Any]:
    """Read what the client knows without the masters: the tasks, and the states of those that have finished."""
    return {
        "ids": tuple(run.ids),
        "states": bytes(run.states),
        "needs": tuple(submitted_needs(run)),
        "done": run.done,
        "note": RELEASED if run.done else "",
    }


def submitted_needs(run: RunFacts) -> list[tuple[int, ...]]:
    """Return the positions of each task's dependencies, as far as the run's workflow has them."""
    ids, needs, _ = run.flow.parts()
    position = {task: i for i, task in enumerate(run.ids)}
    by_id = dict(zip(ids, needs, strict=False))
    return [tuple(position[need] for need in by_id.get(task, ()) if need in position) for task in run.ids]
