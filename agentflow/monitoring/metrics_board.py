"""The board for Grafana: what to look at first, then each part of a cluster.

The source of the data is a variable of the board, so the same file can be imported by hand and provisioned: placeholders in
`__inputs` are filled in by the former alone.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final

__all__ = ["board"]

SOURCE: Final = {"type": "prometheus", "uid": "${datasource}"}

COLUMNS: Final = 24
"""How wide Grafana's grid is."""

NOW: Final = (
    ("Leaders", "short", "sum(agentflow_raft_is_leader{$of}) or vector(0)"),
    ("Nodes down", "short", "count(agentflow_node_up{$of} == 0 or up{$of} == 0) or 0 * count(up{$of})"),
    ("Open runs", "short", "max(agentflow_runs_open{$of})"),
    ("Waiting tasks", "short", "sum(agentflow_queue_tasks{$of})"),
    ("Longest wait", "s", "max(agentflow_queue_oldest_seconds{$of})"),
    (
        "Slots in use",
        "percentunit",
        "sum(agentflow_worker_slots_used{$of}) / sum(agentflow_worker_slots{$of})",
    ),
)
"""Single numbers: title, unit, expression. What only a leader knows shows "No data" without one."""

ROWS: Final = {
    "Work": (
        (
            "Attempts a second",
            "ops",
            "{{outcome}}",
            "sum by (outcome) (rate(agentflow_attempts_total{$of}[$span]))",
        ),
        ("Duration of attempts", "s", "q", "attempt_duration_seconds"),
        ("Waiting tasks", "short", "{{priority}}", "sum by (priority) (agentflow_queue_tasks{$of})"),
        ("Tasks of the runs that are kept", "short", "{{state}}", "sum by (state) (agentflow_tasks{$of})"),
        ("Workers", "short", "{{state}}", "sum by (state) (agentflow_workers{$of})"),
        ("Attempts on each worker", "short", "{{node}}", "sum by (node) (agentflow_attempts_running{$of})"),
    ),
    "Masters": (
        (
            "Elections",
            "short",
            "{{outcome}}",
            "sum by (outcome) (increase(agentflow_elections_total{$of}[$span]))",
        ),
        ("Entries a second", "ops", "committed", "max(rate(agentflow_raft_commit_index{$of}[$span]))"),
        (
            "Entries behind",
            "short",
            "{{node}}",
            "scalar(max(agentflow_raft_commit_index{$of})) - sum by (node) (agentflow_raft_applied_index{$of})",
        ),
        ("Time to commit", "s", "q", "commit_duration_seconds"),
        ("Time of a write to disk", "s", "q", "disk_write_duration_seconds"),
        (
            "Workers lost",
            "short",
            "{{node}}",
            "sum by (node) (increase(agentflow_workers_lost_total{$of}[$span]))",
        ),
    ),
    "Network": (
        (
            "Messages a second",
            "ops",
            "{{family}}",
            "sum by (family) (rate(agentflow_messages_total{$of}[$span]))",
        ),
        (
            "Messages that did not arrive",
            "ops",
            "{{reason}}",
            "sum by (reason) (rate(agentflow_messages_dropped_total{$of}[$span]))",
        ),
        (
            "Refused peers",
            "short",
            "{{reason}}",
            "sum by (reason) (increase(agentflow_peers_refused_total{$of}[$span])) > 0",
        ),
    ),
    "Agents and locks": (
        ("Messages in mailboxes", "short", "waiting", "sum(agentflow_agent_mailbox_messages{$of})"),
        (
            "Dead letters",
            "short",
            "{{reason}}",
            "sum by (reason) (increase(agentflow_dead_letters_total{$of}[$span]))",
        ),
        (
            "Requests for locks",
            "ops",
            "{{outcome}}",
            "sum by (outcome) (rate(agentflow_lock_requests_total{$of}[$span]))",
        ),
        ("Wait for a lock", "s", "q", "lock_wait_seconds"),
    ),
    "Processes": (
        ("Processors in use", "short", "{{instance}}", "rate(process_cpu_seconds_total{$of}[$span])"),
        ("Memory", "bytes", "{{instance}}", "process_resident_memory_bytes{$of}"),
        (
            "Time in which a process stood still",
            "percentunit",
            "{{node}}",
            "sum by (node) (rate(agentflow_stalled_seconds_total{$of}[$span]))",
        ),
    ),
}
"""Courses: title, unit, what the lines are called, expression; `q` stands for the quantiles of a histogram."""


def board() -> str:
    """Write the board as JSON."""
    variables = [
        {"name": "datasource", "label": "Source", "type": "datasource", "query": "prometheus"},
        {
            "name": "job",
            "label": "Cluster",
            "type": "query",
            "datasource": SOURCE,
            "query": "label_values(agentflow_build_info, job)",
            "refresh": 2,
        },
    ]
    made = {
        "uid": "agentflow",
        "title": "agentflow",
        "tags": ["agentflow"],
        "schemaVersion": 39,
        "editable": True,
        "refresh": "10s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": variables},
        "panels": [{"id": number, **panel} for number, panel in enumerate(_panels(), 1)],
    }
    return json.dumps(made, indent=2) + "\n"


def _panels() -> Iterator[dict[str, Any]]:
    width = COLUMNS // len(NOW)
    for at, (title, unit, expression) in enumerate(NOW):
        yield _panel("stat", title, unit, [(expression, "")], (width * at, 0, width, 4))
    top = 4
    for name, row in ROWS.items():
        yield {
            "type": "row",
            "title": name,
            "collapsed": False,
            "panels": [],
            "gridPos": _place(0, top, COLUMNS, 1),
        }
        top += 1
        for at, (title, unit, legend, expression) in enumerate(row):
            lines = _quantiles(expression) if legend == "q" else [(expression, legend)]
            yield _panel("timeseries", title, unit, lines, (8 * (at % 3), top + 7 * (at // 3), 8, 7))
        top += 7 * -(-len(row) // 3)


def _panel(
    kind: str, title: str, unit: str, lines: list[tuple[str, str]], place: tuple[int, int, int, int]
) -> dict[str, Any]:
    targets = [
        {
            "refId": "ABC"[at],
            "datasource": SOURCE,
            "expr": line.replace("$of", 'job="$job"').replace("$span", "$__rate_interval"),
            "legendFormat": legend,
            # Of a range, a stat panel shows the last value that there was, however long ago.
            "instant": kind == "stat",
            "range": kind != "stat",
        }
        for at, (line, legend) in enumerate(lines)
    ]
    return {
        "type": kind,
        "title": title,
        "datasource": SOURCE,
        "gridPos": _place(*place),
        "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
        "targets": targets,
    }


def _quantiles(metric: str) -> list[tuple[str, str]]:
    buckets = f"sum by (le) (rate(agentflow_{metric}_bucket{{$of}}[$span]))"
    return [
        (f"histogram_quantile({part}, {buckets})", name) for part, name in ((0.5, "half"), (0.99, "99 %"))
    ]


def _place(x: int, y: int, width: int, height: int) -> dict[str, int]:
    return {"x": x, "y": y, "w": width, "h": height}
