"""The cluster panel, in a wide and a narrow layout, and the cards of single nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from agentflow._util.text import plural
from agentflow.notebook.pictures import masters, queue_depth, ring, svg, timeline
from agentflow.notebook.pictures.logs import CELL, Cell, cell
from agentflow.notebook.pictures.queue_chart import chart_of
from agentflow.notebook.pictures.runs.progress import TaskCounts, bar
from agentflow.observe.status import ClusterStatus, MasterStatus, WorkerStatus
from agentflow.observe.status.log_agreement import describe_logs
from agentflow.observe.status.slots import (
    WorkerGroup,
    describe_workers,
    group_words,
    worker_groups,
    worker_words,
)
from agentflow.observe.status.statuses import LAST_SEEN, UNKNOWN, shared_memory_bytes
from agentflow.observe.status.work import describe_unlisted, latest_groups

WIDE: Final = 960.0
STACKED_BELOW: Final = 700.0
MAX_RUNS: Final = 4
MAX_ALERTS: Final = 4
PAD: Final = 16.0

Section = tuple[str, float]
"""A drawing and its height."""


def describe(status: ClusterStatus) -> str:
    """Describe the panel in a sentence, for screen readers."""
    leader = f"leader {status.leader} in term {status.term}" if status.leader else "no leader"
    cut = f" ({', '.join(status.cut_off)} cut off)" if status.cut_off else ""
    when = (
        " (closed), final state"
        if status.closed
        else " (not responding), last known state"
        if status.stale
        else ""
    )
    there = sum(not worker.absent for worker in status.workers)
    up = f"{there} of " if there < len(status.workers) else ""
    seen = f"; {LAST_SEEN}" if status.is_last_seen else ""
    return (
        f"{status.title}{when}: {leader}, {status.up} of {len(status.masters)} masters up{cut}, "
        f"{up}{plural(len(status.workers), 'worker')}, {plural(status.waiting.depth, 'task')} waiting, "
        f"{plural(len(status.runs), 'run')}{seen}"
    )


def cluster_svg(
    status: ClusterStatus, width: float = WIDE, theme: str = "auto", *, opens_log: bool = False
) -> str:
    """Draw the cluster panel in the layout of `static/panel.css`: the work on the left, and Raft on the right.

    Parameters
    ----------
    status : ClusterStatus
        The cluster to draw.
    width : float
        The width in pixels; below 700 the parts are stacked.
    theme : {"auto", "light", "dark"}
        `auto` follows the viewer.
    opens_log : bool
        Whether the end of each master's log is drawn below the log's line.

    Examples
    --------
    >>> cluster_svg(ClusterStatus("demo", now=0.0)).startswith("<svg")
    True
    """
    parts, y = [_header(status, width)], 44.0
    parts.append(svg.line(0, y, width, y, "edge"))
    for alert in status.alerts[:MAX_ALERTS]:
        parts.append(svg.text(PAD, y + 19, "!", "bad b", 12))
        for line in svg.wrapped(alert, width - 2 * PAD - 12, 11.5):
            parts.append(svg.text(PAD + 12, y + 19, line, "bad", 11.5))
            y += 15
        y += 5
    if len(status.alerts) > MAX_ALERTS:
        parts.append(svg.text(PAD + 12, y + 19, f"and {len(status.alerts) - MAX_ALERTS} more", "bad", 11.5))
        y += 20
    if status.alerts:
        y += 8
        parts.append(svg.line(0, y, width, y, "edge"))
    if width < STACKED_BELOW:
        drawn, height = _column([*_work(status, width), *_raft(status, width, opens_log)], width)
    else:
        right = max(ring.WIDTH, width / 2)
        left = width - right
        work, work_height = _column(_work(status, left), left)
        raft, raft_height = _column(_raft(status, right, opens_log), right)
        height = max(work_height, raft_height)
        drawn = work + svg.line(left, 0, left, height, "edge") + svg.group(left, 0, raft)
    parts.append(svg.group(0, y, drawn))
    return svg.document(width, y + height, "".join(parts), describe(status), theme)


def _column(sections: Sequence[Section], width: float) -> Section:
    """Stack sections, with a line between them."""
    parts = []
    y = 0.0
    for drawn, height in sections:
        if y:
            parts.append(svg.line(0, y, width, y, "edge"))
        parts.append(svg.group(PAD, y + 10, drawn))
        y += height + 20
    return "".join(parts), y


def _work(status: ClusterStatus, column: float) -> list[Section]:
    """Draw the runs, the queue and the workers."""
    width = column - 2 * PAD
    return [
        _runs(status, width),
        queue_depth.queue(chart_of(status), width, 80),
        workers(status.workers, width, is_last_seen=status.is_last_seen),
    ]


def _raft(status: ClusterStatus, column: float, opens_log: bool) -> list[Section]:
    """Draw the ring, the elections and the log."""
    width = column - 2 * PAD
    discs, ring_height = ring.ring(status, width)
    title = svg.caption(0, 11, "masters", ring.ring_note(len(status.masters)), width)
    log = svg.caption(0, 11, "log", describe_logs(status.masters), width)
    log_height = 14.0
    if opens_log:
        rows, rows_height = masters.logs(status.masters, width)
        log += svg.group(0, 20, rows)
        log_height += rows_height
    return [
        (title + svg.group(0, 18, discs), ring_height + 18),
        timeline.elections(status, width),
        (log, log_height),
    ]


def _header(status: ClusterStatus, width: float) -> str:
    """Draw the name, leader, term, commit index and quorum, as far as they fit."""
    apart, quorum = status.cut_off_text, status.quorum
    x = PAD
    parts = [svg.text(x, 28, status.title, "t b", 15, width=200)]
    x += svg.measure(svg.fit(status.title, 200, 15), 16) + 22
    facts = [
        ("leader", status.leader or "none", "t b" if status.leader or status.closed else "bad b"),
    ]
    if not status.is_unknown:
        facts += [
            ("term", f"{status.term:,}", "t b"),
            ("commit", plural(status.commit, "log entry", "log entries"), "t b"),
        ]
    for name, value, cls in facts:
        wide = svg.measure(name, 12) + 6 + svg.measure(svg.fit(value, 150, 12), 12.8) + 18
        if x + wide > width - 130:
            break
        parts.append(svg.text(x, 28, name, "m", 12))
        parts.append(svg.text(x + svg.measure(name, 12) + 4, 28, value, cls, 12, width=150))
        x += wide
    if status.masters and not status.closed and x + 200 < width:
        word = quorum.text
        if not apart and x + 360 < width:
            word += f", {quorum.needed} needed"
        cls = "good" if quorum.is_met else "bad"
        parts.append(svg.circle(x + 4, 24, 4, cls) if quorum.is_met else svg.cross(x + 4, 24, 4))
        parts.append(svg.text(x + 13, 28, word, cls, 12))
        x += 13 + svg.measure(word, 12)
        if apart and (room := width - 110 - x) > 60:
            parts.append(svg.text(x, 28, f", {apart}", "bad", 12, width=room))
    end = "closed" if status.closed else "last known" if status.stale else ""
    whole = f"{end} t = {status.now:.1f} s".strip()
    fits = x + 12 + svg.measure(whole, 12) <= width - PAD
    parts.append(svg.text(width - PAD, 28, whole if fits else end, "m", 12, "end"))
    return "".join(parts)


def describe_no_runs(status: ClusterStatus) -> str:
    """Return what stands in place of an empty list of runs."""
    if status.closed:
        return "none"
    if status.is_unknown:
        return UNKNOWN
    return "none yet: cluster.submit(flow)"


def _runs(status: ClusterStatus, width: float) -> tuple[str, float]:
    runs, now = status.runs, status.known_until
    if not runs:
        return svg.caption(0, 11, "runs", describe_no_runs(status), width), 18
    groups = latest_groups(runs, MAX_RUNS, MAX_RUNS)
    notes = ["as last seen" if status.is_last_seen else "", describe_unlisted(runs, groups)]
    parts = [svg.caption(0, 11, "runs", ", ".join(filter(None, notes)), width)]
    y = 20.0
    for run in groups:
        took = svg.seconds((now if run.finished is None else run.finished) - run.began)
        parts.append(svg.text(0, y + 11, f"{run.name}, {run.label}", "t", 12, width=width - 80))
        parts.append(svg.text(width, y + 11, took, "m", 11, "end"))
        drawn, height = bar(TaskCounts(run.counts, run.failed_before, status.is_last_seen), width)
        parts.append(svg.group(0, y + 18, drawn))
        y += 18 + height + 8
    return "".join(parts), y - 8


# --- one node ------------------------------------------------------------------------------------------------


def master_svg(master: MasterStatus, width: float = 420, theme: str = "auto") -> str:
    """Draw one master: its disc, its indexes and the end of its log."""
    facts: tuple[tuple[str, str | int], ...] = (
        ("role", masters.role_label(master)),
        ("term", master.term),
        ("commit", master.commit),
        ("applied", master.applied),
        ("last", master.last),
    )
    parts = [ring.disc(master, 70, 58, 25), svg.text(70, 104, master.id, "t", 12, "middle", 118)]
    if master.state == "down":
        facts = facts[:1]
    for i, (name, value) in enumerate(facts):
        parts.append(svg.text(150, 26 + 19 * i, name, "m", 12))
        parts.append(svg.text(214, 26 + 19 * i, f"{value:,}" if isinstance(value, int) else value, "t b", 12))
    for column, (index, term) in enumerate(master.tail[-int((width - 2 * PAD) // CELL) :]):
        parts.append(cell(Cell(index, term, index <= master.commit), PAD + column * CELL, 134))
    label = f"{master.id}: {masters.role_label(master)}, term {master.term}, commit {master.commit} of {master.last}"
    return svg.document(width, 166, "".join(parts), label, theme)


def worker_svg(
    worker: WorkerStatus, width: float = 420, theme: str = "auto", *, is_last_seen: bool = False
) -> str:
    """Draw one worker: its status and its slots in use."""
    drawn, height = workers((worker,), width - 2 * PAD, is_last_seen=is_last_seen)
    age = (
        "" if worker.heartbeat_age_s is None else f"last heartbeat {svg.seconds(worker.heartbeat_age_s)} ago"
    )
    text = svg.text(PAD, height + 30, worker.reason or age, "m", 11, width=width - 2 * PAD)
    label = f"{worker.id}: {worker.status.lower()}, {worker.running} of {worker.slots} slots in use"
    label += f"; {LAST_SEEN}" if is_last_seen else ""
    return svg.document(width, height + 42, svg.group(PAD, 12, drawn) + text, label, theme)


def elections_svg(status: ClusterStatus, width: float = WIDE, theme: str = "auto") -> str:
    """Draw leaders and candidates over time."""
    drawn, height = timeline.election_timeline(status, width - 2 * PAD)
    label = f"{status.title}: {len(status.reigns)} leaders elected in {svg.seconds(status.now)}"
    return svg.document(width, height + 24, svg.group(PAD, 12, drawn), label, theme)


def queue_svg(status: ClusterStatus, width: float = WIDE, theme: str = "auto") -> str:
    """Draw the depth of the queue during its latest busy stretch."""
    chart = chart_of(status)
    drawn, height = queue_depth.queue(chart, width - 2 * PAD, 150)
    label = f"queue of {status.title}: {chart.description}"
    picture = svg.document(width, height + 24, svg.group(PAD, 12, drawn), label, theme)
    return svg.with_note(picture, chart.note if chart.points else "")


def workers_svg(status: ClusterStatus, width: float = 620, theme: str = "auto") -> str:
    """Draw the workers, by group if there are many."""
    drawn, height = workers(status.workers, width - 2 * PAD, 24, is_last_seen=status.is_last_seen)
    return svg.document(
        width, height + 24, svg.group(PAD, 12, drawn), f"{status.title}: {len(status.workers)} workers", theme
    )


# --- workers ------------------------------------------------------------------------------------------------

MAX_UNGROUPED: Final = 6
MAX_GROUPS: Final = 8
GONE: Final = frozenset({"OFFLINE", "DOWN"})
MAX_GONE: Final = 4
"""How many unavailable workers are listed below the groups."""

CLASS: Final = {
    "ACTIVE": "s-completed",
    "BUSY": "s-retrying",
    "DRAINING": "s-cancelled",
    "PAUSED": "s-cancelled",
}


_WorkerRow = tuple[str, str, float, str, str, str]
"""The name, slots in use as text and as a share, colour class, tooltip, and CPU and memory."""


def workers(
    found: Sequence[WorkerStatus], width: float, singly: int = MAX_UNGROUPED, *, is_last_seen: bool
) -> tuple[str, float]:
    """Draw the slots in use for each worker or, with more than `singly` workers, for each group."""
    if not found:
        return svg.caption(0, 11, "workers") + svg.text(0, 40, "no workers", "m", 12), 50
    parts = [svg.caption(0, 11, "workers", describe_workers(found, is_last_seen=is_last_seen), width)]
    ordered = sorted(found, key=lambda worker: worker.group)
    grouped = len({worker.group for worker in found}) > 1
    if len(found) <= singly:
        rows, left = [_single(worker, grouped, is_last_seen) for worker in ordered], 0
    else:
        groups = [_group(each, is_last_seen) for each in worker_groups(found)]
        left = max(0, len(groups) - MAX_GROUPS)
        gone = [_single(worker, grouped, is_last_seen) for worker in ordered if worker.status in GONE]
        rows = [*groups[:MAX_GROUPS], *gone[:MAX_GONE]]
    names, after = min(150.0, width * 0.36), 104.0
    wide = max(20.0, width - names - after)
    y = 26.0
    for name, words, share, cls, tip, usage in rows:
        bar = svg.rect(names, y, wide, 10, "soft", 2) + svg.rect(names + 0.5, y + 0.5, wide - 1, 9, "edge", 2)
        fill = svg.rect(names, y, wide * min(1.0, share), 10, cls, 2) if share > 0 else ""
        mark = svg.cross(names + 8, y + 5, 3.5) if cls == "absent" else ""
        parts.append(
            svg.hint(
                tip,
                svg.text(0, y + 9.5, name, "m" if mark else "t", 11, width=names - 8),
                bar,
                "" if mark else fill,
                mark,
                svg.text(names + wide + 8, y + 9.5, words, "bad" if mark else "m", 10.5, width=after - 8),
            )
        )
        y += 19
        if usage:
            parts.append(svg.text(names, y + 3, usage, "m", 10, width=width - names))
            y += 11
    if shared := shared_memory_bytes(found):
        parts.append(
            svg.text(0, y + 9, f"memory of this process: {svg.megabytes(shared)}", "m", 10.5, width=width)
        )
        y += 16
    if left:
        parts.append(svg.text(0, y + 9, f"and {left} more groups", "m", 10.5))
        y += 16
    return "".join(parts), y + 2


def _single(worker: WorkerStatus, grouped: bool, is_last_seen: bool) -> _WorkerRow:
    share = worker.running / worker.slots if worker.slots else 0.0
    word = worker.activity
    gone = worker.status in GONE
    words = worker_words(worker, is_last_seen=is_last_seen)
    tip = f"{worker.id}, group {worker.group}: {word}, {worker.running} of {worker.slots} slots, load {worker.load:.2f}"
    tip += f" ({worker.reason})" if worker.reason else ""
    return (
        f"{worker.group} {worker.id}" if grouped else worker.id,
        words,
        share,
        "absent" if gone else CLASS.get(worker.status, "s-completed"),
        tip,
        ", ".join(
            filter(
                None,
                [
                    worker.note,
                    "" if worker.shares_memory else _usage(worker.cpu_percent, worker.memory_bytes),
                ],
            )
        ),
    )


def _usage(cpu_percent: float | None, memory_bytes: int | None) -> str:
    """Describe the use of CPU and memory, as far as that was measured."""
    cpu = "" if cpu_percent is None else f"CPU {cpu_percent:,.0f} %"
    return ", ".join(filter(None, [cpu, svg.megabytes(memory_bytes) if memory_bytes else ""]))


def _group(group: WorkerGroup, is_last_seen: bool) -> _WorkerRow:
    share = group.running / group.slots if group.slots else 0.0
    return (
        f"{group.name} ×{len(group.members)}",
        group_words(group, is_last_seen=is_last_seen),
        share,
        "absent" if not group.up else "s-retrying" if share >= 1 else "s-completed",
        f"group {group.name}: {describe_workers(group.members, is_last_seen=is_last_seen)}",
        _usage(group.cpu_percent, group.memory_bytes),
    )
