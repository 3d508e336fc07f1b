"""Detection of poison tasks: tasks that crash the worker that runs them.

Invariant: a task fails because of a worker's death only if it ran there alone. A task that was running on
two workers when they died is a suspect. Suspects take turns running alone on a worker, so the next crash
identifies the cause. A batch that is lost twice makes many brief suspects, so each test begins when the last one ends.

The rows of a call with `batch_size=` become suspects only once `halving` has left them alone, and fail together at its bound.
"""

from __future__ import annotations

from agentflow.core.control.placement import WorkerState
from agentflow.core.control.queue.demand import demand_of
from agentflow.core.control.queue.lanes import Ticket
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.control.tables import Probe, Tables
from agentflow.ids import NodeId, TaskId

STILL_CONNECTED = ", though its connection is open"
"""The suffix of the reason for a worker's loss if heartbeats stopped but the process may still be alive."""

_DIED = "workers died while they ran"


def went_silent(text: str) -> bool:
    """Return whether the reason for a worker's loss, or an error that quotes it, says that its process may be alive.

    Commands and tables store only the text.
    """
    return STILL_CONNECTED in text


def is_about_deaths(message: str) -> bool:
    """Return whether a stored error message is that of a poison task whose last worker has died."""
    return _DIED in message


def poison_message(task: TaskId, losses: int, worker: NodeId, reason: str) -> str:
    """Return the error message for a poison task. `worker` and `reason` describe the last worker that was lost."""
    if not went_silent(reason):
        return f"{losses} {_DIED} {task!r}, the last one {worker} ({reason})"
    return (
        f"{losses} workers were lost while they ran {task!r}; the last one, {worker}, went silent ({reason}). One long "
        "call that holds the interpreter lock (GIL) does that. Use executor='processes' (`agentflow worker --executor "
        "processes`), or at a home allow more time with health=af.HealthCheckConfig(offline_after_secs=...)"
    )


def lost_batch_message(worker: NodeId, reason: str) -> str:
    """Return the error message for a row whose call was lost repeatedly, like `poison_message`."""
    return f"several {_DIED} the call of its batch, the last one {worker} ({reason})"


def enqueue_or_isolate(tables: Tables, run: RunState, task: int) -> None:
    """Queue a task again or, if it is a suspect, schedule it to run alone."""
    if run.deaths.get(task, 0) < run.rules.suspect_deaths:
        tables.make_ready(run, task)
        return
    if not is_testing(tables):
        run.move(task, StateCode.RETRYING)
        tables.probe = Probe(run, task)
    elif run.rules.queues_suspects:
        run.move(task, StateCode.RETRYING)
        tables.suspects.append((run.id, task))
    else:
        tables.postpone(run, task, run.rules.probe_again_secs)


def is_testing(tables: Tables) -> bool:
    """Return whether a suspect runs alone, or waits for a worker to do so."""
    probe = tables.probe
    if probe is None:
        return False
    if probe.attempt >= 0:
        return probe.attempt in tables.live
    return probe.run.state[probe.task] == StateCode.RETRYING


def reserved_worker(tables: Tables, probe: Probe) -> WorkerState | None:
    """Return the worker that runs a suspect or, until it starts, the eligible worker with the fewest attempts."""
    if probe.attempt >= 0:
        return tables.live[probe.attempt].worker
    demand = demand_of(probe.run.option(probe.task))
    able = (each for each in tables.workers.values() if each.takes_tasks)
    return min(
        (each for each in able if each.meets(demand)),
        key=lambda each: (len(each.running), each.id),
        default=None,
    )


def run_probe(tables: Tables, probe: Probe, workers: list[WorkerState]) -> list[WorkerState]:
    """Start the suspect if its worker is idle, and return the workers that remain available to other tasks."""
    if not is_testing(tables):
        tables.probe = None
        return workers
    kept = reserved_worker(tables, probe)
    run, task = probe.run, probe.task
    locks = run.option(task).locks
    if (
        probe.attempt < 0
        and kept is not None
        and not kept.running
        and (not locks or tables.gate.is_open(locks, tables.at))
        and tables.rates.is_open(run.option(task).rate)
        and tables.caps.is_open(run.option(task).cap)
        and tables.pauses.is_open(run.option(task).function)
    ):
        run.move(task, StateCode.READY)
        run.ready_at[task] = tables.at
        tables.queue.entered += 1
        tables.assign(Ticket(tables.at, tables.queue.entered, run, task, run.rank(task)), kept)
        probe.attempt = tables.attempts_made
    if kept is not None and probe.attempt in kept.lent:
        return workers  # the run that the suspect waits for may have no other slot
    return [each for each in workers if each is not kept]
