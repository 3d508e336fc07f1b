"""Finding out which of several tasks it is that workers die of.

Law: a task is failed for a worker's death only if nothing else ran there. Tasks that were running on two workers when
these died are suspects; each in its turn is given a worker of its own, and the next death there tells.
"""

from __future__ import annotations

from agentflow.core.control.lending import Lending
from agentflow.core.control.placement import Waiting, WorkerState, demand_of
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.control.tables import Probe
from agentflow.ids import NodeId, TaskId

SUSPECT_DEATHS = 2
"""A task that was running on this many workers when they died is tried alone."""

POISON_DEATHS = SUSPECT_DEATHS + 1
"""A task that died with this many workers, alone with the last, is failed instead of tried again."""

STILL_CONNECTED = ", though its connection is open"
"""How the reason for a worker's loss ends if the worker went silent and its process is not known to have ended."""

PROBE_AGAIN_SECS = 1.0
"""How often a suspect that waits for another to settle is looked at."""


def poison_message(task: TaskId, losses: int, worker: NodeId, reason: str) -> str:
    """Say why a task is failed whose workers were lost; `worker` and `reason` are those of the last loss."""
    if not reason.endswith(STILL_CONNECTED):
        return f"{losses} workers died while they ran {task!r}, the last one {worker} ({reason})"
    return (
        f"{losses} workers were lost while they ran {task!r}; the last one, {worker}, went silent ({reason}). One long "
        "call that holds the interpreter lock (GIL) does that. Use executor='processes' (`agentflow worker --executor "
        "processes`), or at a home allow more time with health=af.HealthCheckConfig(offline_after_secs=...)"
    )


class Probing(Lending):
    """The moves of suspects. The worker that is kept for one is the one with the least to finish."""

    def _bring_back(self, run: RunState, task: int) -> None:
        """Let a task wait for a worker again: with the others, or as a suspect for its turn alone."""
        if run.deaths.get(task, 0) < SUSPECT_DEATHS:
            self._ready(run, task)
            return
        if self.probe is not None and self._is_on(self.probe):
            self._postpone(run, task, PROBE_AGAIN_SECS)
            return
        run.move(task, StateCode.RETRYING)
        self.probe = Probe(run, task)

    def _is_on(self, probe: Probe) -> bool:
        if probe.attempt >= 0:
            return probe.attempt in self.live
        return probe.run.state[probe.task] == StateCode.RETRYING

    def kept_for(self, probe: Probe) -> WorkerState | None:
        """The worker that a suspect runs on, or that takes nothing new until the suspect can have it."""
        if probe.attempt >= 0:
            return self.live[probe.attempt].worker
        demand = demand_of(probe.run.option(probe.task))
        able = (each for each in self.workers.values() if each.alive and not each.draining)
        return min(
            (each for each in able if each.meets(demand)),
            key=lambda each: (len(each.running), each.id),
            default=None,
        )

    def _hold_probe(self, probe: Probe, workers: list[WorkerState]) -> list[WorkerState]:
        """Start the suspect if its worker is idle; give the workers that others may have."""
        if not self._is_on(probe):
            self.probe = None
            return workers
        kept = self.kept_for(probe)
        run, task = probe.run, probe.task
        locks = run.option(task).locks
        if (
            probe.attempt < 0
            and kept is not None
            and not kept.running
            and (not locks or self.gate.is_open(locks, self.at))
        ):
            run.move(task, StateCode.READY)
            run.ready_at[task] = self.at
            self.queue.entered += 1
            self._assign(Waiting(self.at, self.queue.entered, run, task, run.rank(task)), kept)
            probe.attempt = self._attempts_made
        if kept is not None and probe.attempt in kept.lent:
            return workers  # what it waits for may have no other place
        return [each for each in workers if each is not kept]
