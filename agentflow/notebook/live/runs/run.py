"""The live view of a run: its graph, the attempts on each worker, its failures, and the details of tasks.

Each attempt is sent once, and a view that opens later requests the earlier ones. The final snapshot of a
finished run is self-contained. The graph is laid out again only when tasks are added.
"""

from __future__ import annotations

import contextvars
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any, ClassVar, Final

import msgspec

from agentflow.backends.run_duration import pauses_of
from agentflow.backends.started import Started
from agentflow.cluster.runs.run import cluster_of, progress_of
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.runs import AttemptRow, StateCode
from agentflow.core.task_ids import ParsedId, item_id
from agentflow.errors import InvalidConfig, NoSuchTask
from agentflow.introspection.cells import variable_of
from agentflow.notebook.live.runs import task_card
from agentflow.notebook.live.runs.check_button import CheckButton
from agentflow.notebook.live.runs.retries import Retry, retry_of_state, retry_of_task
from agentflow.notebook.live.runs.run_analysis import SHARE, RunAnalysis
from agentflow.notebook.live.runs.task_graph import RunGraph
from agentflow.notebook.live.runs.task_table import task_table
from agentflow.notebook.live.runs.task_values import CardValues
from agentflow.notebook.live.scene import Action, ClusterReading, Pace, Scene, short, without, word
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.runs.functions import OTHER, abridged_names
from agentflow.notebook.pictures.runs.gantt import count_attempts, describe_attempts
from agentflow.notebook.pictures.runs.run import elapsed_words
from agentflow.notebook.pictures.theme import FUNCTION_INK
from agentflow.observe.status import AttemptStatus, RunStatus
from agentflow.observe.status.clusters import last_seen_at
from agentflow.observe.status.descriptions import Descriptions
from agentflow.observe.status.failures import tasks_failed_like
from agentflow.observe.status.milestones import Milestone, during, outside, until
from agentflow.observe.status.provenance import provenance, read_cache_hits
from agentflow.observe.status.run_time.standstill import allows_estimate, standstill_of
from agentflow.observe.status.run_time.timeline import run_clock
from agentflow.observe.status.runs import (
    NOT_AVAILABLE,
    RELEASED,
    as_last_seen,
    finished_attempt,
    running_attempts,
    submitted_needs,
)
from agentflow.observe.status.stale_results import recomputing_line, stale_ids, stale_note
from agentflow.observe.waiting.time_left import TimeLeft
from agentflow.observe.waiting.wait_status import to_go

ROWS: Final = 1500
"""The maximum number of attempts in one snapshot; the rest follow in the next."""

ROWS_AT_END: Final = 20_000
"""The maximum number of attempts in the final snapshot."""

BUSY_STEPS: Final = 200
"""The resolution of the intervals that stand for attempts that have not been sent, in steps per run."""

RUNNING: Final = 256
MARKS: Final = 40
RELAYOUT_SECS: Final = 2.0
"""The minimum interval between layouts of a growing graph."""

PROGRESS_SECS: Final = 0.25
"""The minimum interval between readings of the progress that running tasks report."""


class RunReading(msgspec.Struct):
    """The state of a run, read in one iteration of the loop."""

    now: float
    states: bytes
    rows: list[AttemptRow]
    running: list[AttemptStatus]
    submitted: float
    finished: float | None
    done: bool
    known: bool = True
    cached: bytes = b""
    left_s: float | None = None
    failed_before: int = 0
    last_seen_at: float | None = None


class RunScene(Scene):
    """The scene of a run."""

    module: ClassVar[str] = "run.js"
    label: ClassVar[str] = "run"

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self._analysis = RunAnalysis()
        self._rows: list[list[Any]] = []
        self._finished_counts = Counter[str]()
        self._busy: list[tuple[int, float, float]] = []
        self._workers: dict[str, int] = {}
        self._layout_size: int | None = None
        self._layout_pace = Pace(self.share, RELAYOUT_SECS)
        self._progress_pace = Pace(SHARE, PROGRESS_SECS)
        self._graph = RunGraph((), ())
        self._begun = False
        self._resend = False
        self._seen: RunReading | None = None
        self._time_left = TimeLeft()
        self._reopened_tasks = 0
        self._values = CardValues()
        self._calls: dict[int, str] = {}
        """The descriptions of tasks, since the latest retry. A search needs all of them."""
        self._context = contextvars.copy_context()
        """Makes the warnings of a retry appear under the cell that opened the view. A click belongs to no cell."""
        self._check = CheckButton(self._context)

    @property
    def variable_name(self) -> str:
        """The run's variable or, if it has none, its place in the cluster. `run` may well name another run."""
        run = self.subject
        return variable_of(run) or f"{variable_of(cluster_of(run), 'cluster')}.runs[{run.id!r}]"

    @property
    def cluster(self) -> Any:
        """The cluster it runs on."""
        run = self.subject
        return None if run is None else cluster_of(run)

    @property
    def ended(self) -> bool:
        """Whether every task has finished."""
        run = self.subject
        return run is None or run.done

    @property
    def version(self) -> int:
        """Twice the number of updates and retries that the run has received, plus one if more are expected."""
        run = self.subject
        if run is None:
            return -1
        return 2 * (progress_of(run).version + progress_of(run).revision.number) + (not run.done)

    # --- names and graph ----------------------------------------------------------------------------------

    def resend_fixed(self) -> None:
        """Send the task names and the graph again."""
        self._resend = True

    def fixed(self, reading: ClusterReading) -> dict[str, Any] | None:
        """Return the task names and the graph. The names go first, because laying out a large graph is slow."""
        run = self.subject
        if not self._begun and not run.done:
            self._begun = True
            with Pace(self.share).spending(reading):
                return self._names(run)
        if self._layout_size != len(progress_of(run).ids) and (run.done or self._layout_pace.is_due):
            with self._layout_pace.spending(reading):
                self._layout_size = len(progress_of(run).ids)
                self._analysis.needs = needs = self._read_needs(run)
                self._analysis.name_functions(progress_of(run))
                self._graph = RunGraph(run.tasks[: len(needs)], needs, self._analysis.functions)
                return self._names(run)
        if self._resend:
            self._resend = False
            return self._names(run)
        return None

    def _names(self, run: Any) -> dict[str, Any]:
        analysis = self._analysis
        analysis.name_functions(progress_of(run))
        return {
            "id": run.id,
            "name": short(run.flow.name),
            "ids": folded([short(task) for task in run.tasks]),
            "abridged": abridged_names(run.tasks),
            "functions": list(map(short, analysis.numbers)),
            "other": OTHER,
            "function_of": lengths(map(analysis.numbers.__getitem__, analysis.functions)),
            "ink": FUNCTION_INK,
            "graph": None if self._layout_size is None else self._graph.drawn,
        }

    def _read_needs(self, run: Any) -> list[tuple[int, ...]]:
        def look() -> list[tuple[int, ...]] | None:
            tables = cluster_of(run).plane().runs.get(run.id)
            return None if tables is None else [tuple(each) for each in tables.dependencies]

        found: list[tuple[int, ...]] | None = cluster_of(run).read(look)
        if found is not None:
            return found[: len(run.tasks)] + [()] * max(0, len(run.tasks) - len(found))
        return submitted_needs(progress_of(run))

    # --- snapshots --------------------------------------------------------------------------------------------

    def _look(self, run: Any, reading: ClusterReading) -> RunReading:
        cluster = cluster_of(run)
        seen_so_far = len(self._analysis.finished)
        backend = progress_of(run).backend
        telemetry = backend.telemetry()
        if self._progress_pace.is_due:
            with self._progress_pace.spending(reading):
                telemetry.refresh_output()

        def look() -> RunReading | None:
            plane = cluster.plane()
            tables = plane.runs.get(run.id)
            if tables is None:
                return None
            if len(tables.reopened) != self._reopened_tasks:
                self._reopened_tasks, self._analysis.pauses = len(tables.reopened), pauses_of(tables)
                self._calls = {}
            rows, may_have_cached = tables.history[seen_so_far:], self._seen is None or 1 in self._seen.cached
            finished = tables.finished_at if tables.finished_at >= 0 else None
            started = Started(plane, telemetry.unstarted())
            is_moving = allows_estimate(backend, run.id, standstill_of(backend, run.id))
            return RunReading(
                cluster.now,
                started.states(tables),
                rows,
                running_attempts(started, tables, telemetry),
                tables.submitted_at,
                finished,
                tables.done,
                cached=tables.cached() if may_have_cached or any(row.is_cached for row in rows) else b"",
                left_s=self._time_left.estimate(plane, tables, started, cluster.now, is_moving=is_moving),
                failed_before=started.failed_before(tables),
            )

        found, lost_at = backend.read(lambda: (look(), None if run.done else last_seen_at(backend)))
        if found is None:
            # The masters have released the run, or are all down. The times that this view saw earlier remain valid.
            seen, states = self._seen, bytes(progress_of(run).states)
            begun, end = (0.0, None) if seen is None else (seen.submitted, seen.finished or seen.now)
            end = end if lost_at is None else lost_at
            return RunReading(
                cluster.now, states, [], [], begun, end, run.done, known=False, last_seen_at=lost_at
            )
        found.last_seen_at = lost_at
        self._seen = found
        if run.done and not found.done:
            found.states = bytes(progress_of(run).states)
        return found

    def snapshot(self, reading: ClusterReading) -> dict[str, Any]:
        """Return the current state of the run."""
        run, analysis = self.subject, self._analysis
        is_done = run.done
        seen = self._look(run, reading)
        begun = seen.submitted
        known = len(analysis.finished)
        analysis.finished += [finished_attempt(row, reading.tail.milestones) for row in seen.rows]
        analysis.running = seen.running
        self._finished_counts += count_attempts(analysis.finished[known:])
        sent = len(self._rows)
        unsent = analysis.finished[sent : ROWS_AT_END if seen.done else sent + ROWS]
        self._rows += [self._row(each, begun) for each in unsent]
        self._note_busy(analysis.finished[max(known, len(self._rows)) :], begun)
        first = 0 if is_done else sent
        running = [self._running_row(each, begun) for each in seen.running[:RUNNING]]
        counts = [seen.states.count(state) for state in StateCode]
        if 1 in seen.cached:
            read_cache_hits(progress_of(run))
        status = RunStatus(
            run.id,
            run.flow.name,
            seen.now,
            states=seen.states,
            cached=seen.cached,
            submitted=begun,
            finished=seen.finished,
            done=is_done,
            pauses=self._analysis.pauses,
        )
        remark = provenance(progress_of(run))
        summary = analysis.summary(progress_of(run), reading, status, seen.last_seen_at)
        status = as_last_seen(status, seen.last_seen_at)
        untimed = RELEASED if is_done else NOT_AVAILABLE
        return {
            "now": round(status.elapsed, 5),
            "states": lengths(seen.states),
            **({"cached": lengths(seen.cached)} if 1 in seen.cached else {}),
            **({"provenance": remark} if remark else {}),
            **self._stale_results(run, is_done),
            **(self._check.offer(run) if is_done and seen.known and self.is_in_notebook else {}),
            "counts": counts,
            "failed_before": seen.failed_before,
            "last_seen": status.is_last_seen,
            "from": first,
            "rows": self._rows[first:],
            "busy": self._busy,
            "attempts": len(analysis.finished),
            "attempts_text": describe_attempts(self._finished_counts + count_attempts(seen.running)),
            "running": running,
            "partial": round(sum((each.progress or 0.0) * len(each.tasks) for each in seen.running), 4),
            "marks": self._marks(reading, begun, seen),
            "workers": list(self._workers),
            **summary,
            "causes": summary["causes"] if self.shows_values else _without_calls(summary["causes"]),
            "failed": counts[StateCode.FAILED],
            "done": is_done,
            "known": seen.known,
            "to_go": to_go(seen.left_s) if seen.left_s and not is_done else "",
            "closed": reading.cluster.closed,
            "timed": self._seen is not None,
            "took": untimed if self._seen is None else elapsed_words(status),
            "leader": reading.cluster.leader is not None,
        }

    def _stale_results(self, run: Any, is_done: bool) -> dict[str, Any]:
        if not (note := stale_note(progress_of(run))):
            return {}
        line = recomputing_line(progress_of(run), self.variable_name) if is_done else ""
        return {"stale_results": {"note": note, "line": line}}

    def essentials(self, data: Mapping[str, Any]) -> Any:
        """Leave out the durations, which grow while a task runs."""
        return without(
            data, "now", "critical", "critical_text", "legend", "times", "to_go", "marks", "verdict", "idle"
        )

    def _note_busy(self, unsent: Sequence[AttemptStatus], begun: float) -> None:
        """Merge new attempts that do not fit into this snapshot into (worker row, start, end), in milliseconds.

        Without these intervals, the workers of a fast run would look idle until their attempts have been sent.
        """
        if len(self._rows) == len(self._analysis.finished):
            self._busy = []
        if not unsent:
            return
        rows = (self._row(each, begun) for each in unsent)
        found = sorted(
            [*self._busy, *((worker, start, start + length) for _, worker, start, length, *_ in rows)]
        )
        gap = max(end for *_, end in found) / BUSY_STEPS
        self._busy = merged = [found[0]]
        for worker, start, end in found:
            last_worker, since, until = merged[-1]
            if worker == last_worker and start <= until + gap:
                merged[-1] = (worker, since, max(until, end))
            else:
                merged.append((worker, start, end))

    def _row(self, each: AttemptStatus, begun: float) -> list[Any]:
        """Encode a finished attempt as [task, worker row, start, length, state, number], in milliseconds."""
        # Round the end points, not the length, so that consecutive attempts in a slot cannot overlap.
        first, last = (max(0.0, self._axis_ms(at, begun)) for at in (each.started, each.finished or 0.0))
        length = round(max(0.0, last - first), 2)
        return [
            each.task,
            self._worker(each.worker),
            first,
            length,
            int(AttemptState[each.state]),
            each.number,
        ]

    def _running_row(self, each: AttemptStatus, begun: float) -> list[Any]:
        """Encode a running attempt as [task, worker row, start, number, progress]."""
        start = self._axis_ms(each.started, begun)
        return [
            each.task,
            self._worker(each.worker),
            start,
            each.number,
            each.progress and round(each.progress, 4),
        ]

    def _marks(self, reading: ClusterReading, begun: float, seen: RunReading) -> list[list[Any]]:
        """Encode the cluster's milestones during the run as [time, kind, label, worker row, end]."""
        if self._seen is None:
            return []
        end = seen.now if seen.finished is None else seen.finished
        found = outside(during(reading.tail.milestones, begun, end), self._analysis.pauses)
        if seen.last_seen_at is not None:
            found = until(found, seen.last_seen_at)
        return [
            [
                round(self._axis_ms(each.time, begun)),
                each.kind,
                _milestone_label(each, end),
                self._workers.get(short(each.node), -1),
                None if each.ended is None else round(self._axis_ms(each.ended, begun)),
            ]
            for each in found[-MARKS:]
        ]

    def _axis_ms(self, at: float, begun: float) -> float:
        """Return the place of a time on the timeline, which leaves out the pauses before retries."""
        return round((run_clock(at, self._analysis.pauses) - begun) * 1000, 2)

    def _worker(self, name: str) -> int:
        return self._workers.setdefault(short(name), len(self._workers))

    def history(self) -> list[dict[str, Any]]:
        """Return every attempt sent so far, in chunks."""
        return [{"from": at, "rows": self._rows[at : at + ROWS]} for at in range(0, len(self._rows), ROWS)]

    # --- commands -------------------------------------------------------------------------------------------------

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Explain a task, read its output, list the tasks, or cancel, retry or check the run."""
        run = self.subject
        progress, variable = progress_of(run), self.variable_name
        if name == "cancel":
            return Action(f"{variable}.cancel()", run.cancel)
        if name == "retry" and "task" in given:
            return self._retrying(run, retry_of_task(progress, variable, _position(run, given)))
        if name == "retry":
            return self._retrying(run, retry_of_state(progress, variable, StateCode.FAILED))
        if name == "retry cancelled":
            return self._retrying(run, retry_of_state(progress, variable, StateCode.CANCELLED))
        if name == "recompute":
            return self._retrying(run, Retry(stale_ids(progress), recomputing_line(progress, variable)))
        if name in CheckButton.ACTIONS and self.is_in_notebook:
            return self._check.action(name, run, variable)
        if name == "related":
            selected = _position(run, given)
            return Action(f"{variable}.graph()", lambda: self._graph.related(selected), changes=False)
        if name == "tasks":
            return Action(f"{variable}.frames.tasks()", lambda: self._task_table(run, given), changes=False)
        if name == "search":
            return Action("", lambda: self._search(run, word(given, "text")), changes=False)
        if name == "output":
            task = _position(run, given)
            return Action(f"{variable}.frames.attempts()", lambda: task_card.output(run, task), changes=False)
        if name == "values":
            task = _position(run, given)
            line = f"{variable}.result({run.tasks[task]!r})"
            return Action(
                line,
                lambda: self._values.read(progress, task, is_allowed=self.shows_values),
                changes=False,
            )
        if name != "explain":
            raise InvalidConfig(f"the view of a run has no action {name!r}", field="do")
        at, needs = _position(run, given), self._analysis.needs
        return Action(
            f"{variable}.explain({run.tasks[at]!r})",
            lambda: task_card.explanation(run, variable, at, needs[at] if at < len(needs) else ()),
            changes=False,
        )

    def _retrying(self, run: Any, retry: Retry) -> Action:
        return Action(retry.line, lambda: self._context.copy().run(run.retry, tasks=retry.tasks))

    def _task_table(self, run: Any, given: Mapping[str, Any]) -> dict[str, Any]:
        seen, progress = self._seen, progress_of(run)
        states = bytes(progress.states) if seen is None or run.done else seen.states
        span = (0.0, 0.0) if seen is None else (seen.submitted, seen.last_seen_at or seen.now)
        chosen = self._listed_tasks(run, given)
        return task_table(progress.ids, states, self._analysis, span, given, self._describer(run), chosen)

    def _listed_tasks(self, run: Any, given: Mapping[str, Any]) -> Sequence[int] | None:
        """Return the tasks of a list: a task's box, the failures with a task's cause, or all failures. None means all."""
        kind = given.get("list")
        if kind == "box":
            return self._graph.box_of(_position(run, given))
        if kind == "failures":
            reports = {task: failure.report for task, failure in progress_of(run).failures.items()}
            return tasks_failed_like(reports, _position(run, given)) if "task" in given else list(reports)
        return None

    def _search(self, run: Any, text: str) -> dict[str, Any]:
        describe, wanted = self._describer(run), text.lower()
        found = (at for at in range(len(run.tasks)) if wanted in describe(at).lower())
        return {"found": {"text": text, "task": next(found, -1)}}

    def _describer(self, run: Any) -> Callable[[int], str]:
        return Descriptions(progress_of(run), self._calls).of if self.shows_values else lambda task: ""


def _position(run: Any, given: Mapping[str, Any]) -> int:
    """Return the task that an action names."""
    at = given.get("task")
    if not isinstance(at, int) or isinstance(at, bool) or not 0 <= at < len(progress_of(run).ids):
        raise NoSuchTask(f"{run.id} has no task number {at!r}", task=str(at))
    return at


def _without_calls(causes: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Remove the arguments from the examples of failures."""
    return [{**each, "examples": [[task, "", text] for task, _, text in each["examples"]]} for each in causes]


def _milestone_label(each: Milestone, end: float) -> str:
    if each.kind != "leaderless":
        return each.sentence
    return f"no leader for {svg.seconds((end if each.ended is None else each.ended) - each.time)}"


# --- compact encodings --------------------------------------------------------------------------------------


def lengths(values: Iterable[int]) -> list[int]:
    """Run-length encode numbers as a flat list of (value, length) pairs.

    Examples
    --------
    >>> lengths(bytes([3, 3, 3, 2]))
    [3, 3, 2, 1]
    """
    return [each for value, same in groupby(values) for each in (value, len(list(same)))]


_FOLDED_INDEX_MAX: Final = 999_999_999
"""The browser writes the ids again, and would round a very large number."""


def folded(names: Sequence[str]) -> list[str | list[Any]]:
    """Encode consecutive items of a map as one entry: [name, first index, count].

    Examples
    --------
    >>> folded(["load", "clean[0]", "clean[1]", "clean[2]", "report"])
    ['load', ['clean', 0, 3], 'report']
    """
    found: list[str | list[Any]] = []
    for name in names:
        last = found[-1] if found else None
        if isinstance(last, list) and name == item_id(last[0], last[1] + last[2]):
            last[2] += 1
            continue
        parsed = ParsedId(name)
        index = parsed.index
        if index is not None and index <= _FOLDED_INDEX_MAX and parsed.is_item_at(index):
            found.append([parsed.stem, index, 1])
        else:
            found.append(name)
    return found
