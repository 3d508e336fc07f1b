"""`agentflow logs`: prints what tasks have printed or logged, and follows it while they run."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from agentflow._util.text import visible, visible_lines
from agentflow.backends.backend import BackendView
from agentflow.cli.operate import with_cluster
from agentflow.cluster.api import backend_of
from agentflow.cluster.cluster import Cluster
from agentflow.core.control.runs import RunState
from agentflow.core.task_ids import ParsedId
from agentflow.errors import NoSuchTask
from agentflow.ids import AttemptId, RunId, TaskId
from agentflow.observe.tables.rows import final_output
from agentflow.task_output.captured_output import unseen

FOLLOW_SECS: Final = 0.25
"""The interval at which `--follow` asks for new output."""


class _Output(NamedTuple):
    """The output of one attempt so far."""

    attempt: AttemptId
    run: RunId
    task: TaskId
    number: int
    worker: str
    text: str
    has_ended: bool


def run_logs(
    place: str, run: RunId | None, task: TaskId | None, tls: Path | None, *, follow: bool, as_json: bool
) -> int:
    """Print the output of all runs, one run or one task. Following one run ends with that run."""

    def show(cluster: Cluster) -> int:
        reader = _Reader(backend_of(cluster), run, task)
        shown: dict[AttemptId, int] = {}
        while True:
            outputs, is_done = reader.read()
            for each in outputs:
                is_final = each.has_ended or not follow
                text, shown[each.attempt] = unseen(each.text, shown.get(each.attempt, 0), is_final=is_final)
                if is_final:
                    del shown[each.attempt]
                _print(each, text, as_json=as_json)
            sys.stdout.flush()
            if is_done or not follow:
                return 0
            time.sleep(FOLLOW_SECS)

    return with_cluster(place, tls, show)


class _Reader:
    """Reads the output of the running attempts, and of those that have ended since the last call."""

    def __init__(self, backend: BackendView, run: RunId | None, task: TaskId | None) -> None:
        self._backend = backend
        self._run = run
        self._task = task
        self._rows_read: dict[RunId, int] = {}

    def read(self) -> tuple[list[_Output], bool]:
        """Return the outputs, and whether no more will come."""
        self._backend.check_open()
        self._backend.telemetry().refresh_output()
        return self._backend.read(self._look)

    def _look(self) -> tuple[list[_Output], bool]:
        runs = self._backend.plane().runs
        if self._run is None:
            return [each for run in runs.values() for each in self._outputs(run)], False
        run = runs.get(self._run)
        if run is None and self._run in self._rows_read:  # it was released while it was followed
            return [], True
        if run is None:
            raise NoSuchTask(
                f"there is no run {self._run!r}; `agentflow runs` lists the runs", task=self._run
            )
        if self._task is not None and not any(map(self._is_wanted, run.ids)):
            raise NoSuchTask(
                f"{run.id} has no task {self._task!r}; without a task, the output of all is printed",
                task=self._task,
            )
        return list(self._outputs(run)), run.done

    def _is_wanted(self, task: TaskId) -> bool:
        return self._task is None or ParsedId(task).is_within(self._task)

    def _outputs(self, run: RunState) -> Iterator[_Output]:
        telemetry = self._backend.telemetry()
        for row in run.history[self._rows_read.get(run.id, 0) :]:
            text, name = final_output(row, telemetry)[0], run.ids[row.task]
            if text and self._is_wanted(name):
                yield _Output(row.attempt, run.id, name, row.number, row.worker, text, True)
        self._rows_read[run.id] = len(run.history)
        for attempt, live in () if run.done else self._backend.plane().live.items():
            output = telemetry.output(live.worker.id, attempt) if live.run is run else None
            if output is not None and self._is_wanted(name := run.ids[live.task]):
                yield _Output(attempt, run.id, name, live.number, live.worker.id, output.text, False)


def _print(output: _Output, text: str, *, as_json: bool) -> None:
    again = f" (try {output.number})" if output.number > 1 else ""
    label = visible(f"{output.run} {output.task}{again}")
    facts = {"run": output.run, "task": output.task, "try": output.number, "worker": output.worker}
    for line in text.removesuffix("\n").split("\n") if text else ():
        print(json.dumps({**facts, "line": line}) if as_json else f"{label} | {visible_lines(line)}")
