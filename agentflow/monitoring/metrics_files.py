"""Generates the Prometheus configuration, the alert rules and the Grafana dashboard for a cluster."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from importlib.resources import files
from typing import Any, Final

from agentflow.transport.tcp.addresses import format_address, read_address

PORT: Final = 9464
"""The default port of the metrics endpoint."""

_CONFIG: Final = """\
# Start Prometheus in this folder: prometheus --config.file=prometheus.yml
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - agentflow-alerts.yml

scrape_configs:
  - job_name: {name}
    static_configs:
      - targets:
{targets}
"""

SOURCE: Final = {"type": "prometheus", "uid": "${datasource}"}

COLUMNS: Final = 24
"""The width of Grafana's grid."""

STATS: Final = (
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
"""The stat panels: title, unit and expression. Cluster-wide metrics show "No data" while there is no leader."""

ROWS: Final = {
    "Work": (
        (
            "Attempts per second",
            "ops",
            "{{outcome}}",
            "sum by (outcome) (rate(agentflow_attempts_total{$of}[$span]))",
        ),
        ("Attempt duration", "s", "q", "attempt_duration_seconds"),
        ("Waiting tasks", "short", "{{priority}}", "sum by (priority) (agentflow_queue_tasks{$of})"),
        ("Tasks of retained runs", "short", "{{state}}", "sum by (state) (agentflow_tasks{$of})"),
        ("Workers", "short", "{{state}}", "sum by (state) (agentflow_workers{$of})"),
        ("Attempts per worker", "short", "{{node}}", "sum by (node) (agentflow_attempts_running{$of})"),
    ),
    "Masters": (
        (
            "Elections",
            "short",
            "{{outcome}}",
            "sum by (outcome) (increase(agentflow_elections_total{$of}[$span]))",
        ),
        ("Entries per second", "ops", "committed", "max(rate(agentflow_raft_commit_index{$of}[$span]))"),
        (
            "Entries behind",
            "short",
            "{{node}}",
            "scalar(max(agentflow_raft_commit_index{$of})) - sum by (node) (agentflow_raft_applied_index{$of})",
        ),
        ("Commit latency", "s", "q", "commit_duration_seconds"),
        ("Disk write latency", "s", "q", "disk_write_duration_seconds"),
        (
            "Workers lost",
            "short",
            "{{node}}",
            "sum by (node) (increase(agentflow_workers_lost_total{$of}[$span]))",
        ),
    ),
    "Network": (
        (
            "Messages per second",
            "ops",
            "{{family}}",
            "sum by (family) (rate(agentflow_messages_total{$of}[$span]))",
        ),
        (
            "Dropped messages",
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
            "Lock requests",
            "ops",
            "{{outcome}}",
            "sum by (outcome) (rate(agentflow_lock_requests_total{$of}[$span]))",
        ),
        ("Lock wait time", "s", "q", "lock_wait_seconds"),
    ),
    "Processes": (
        ("CPU cores in use", "short", "{{instance}}", "rate(process_cpu_seconds_total{$of}[$span])"),
        ("Memory", "bytes", "{{instance}}", "process_resident_memory_bytes{$of}"),
        (
            "Time stalled",
            "percentunit",
            "{{node}}",
            "sum by (node) (rate(agentflow_stalled_seconds_total{$of}[$span]))",
        ),
    ),
}
"""The time series panels by row: title, unit, legend and expression. The legend `q` plots a histogram's quantiles."""


def monitoring_files(nodes: Iterable[str], name: str) -> dict[str, str]:
    """Return the contents of the files, by file name.

    Parameters
    ----------
    nodes : iterable of str
        The metrics endpoints, as `host:port` or `host`.
    name : str
        The Prometheus job name of the cluster.

    Examples
    --------
    >>> print(monitoring_files(["m1.lab"], "etl")["prometheus.yml"].splitlines()[-1].strip())
    - "m1.lab:9464"
    """
    # JSON strings are valid YAML, which takes care of quoting.
    targets = [f"          - {json.dumps(format_address(read_address(each, usual=PORT)))}" for each in nodes]
    alerts = files(__package__).joinpath("alerts.yml").read_text("utf-8")
    return {
        "prometheus.yml": _CONFIG.format(name=json.dumps(name), targets="\n".join(targets)),
        "agentflow-alerts.yml": alerts.replace(
            'job="agentflow"', f"job={json.dumps(name, ensure_ascii=False)}"
        ),
        "agentflow-board.json": dashboard_json(),
    }


def dashboard_json() -> str:
    """Return the Grafana dashboard as JSON.

    The data source is a dashboard variable, so the same file can be imported by hand or provisioned.
    Placeholders in `__inputs` would be filled in only by a manual import.
    """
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
    dashboard = {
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
    return json.dumps(dashboard, indent=2) + "\n"


def _panels() -> Iterator[dict[str, Any]]:
    width = COLUMNS // len(STATS)
    for at, (title, unit, expression) in enumerate(STATS):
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
            # With a range query, a stat panel would show the last value however old it is.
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
    return [(f"histogram_quantile({part}, {buckets})", name) for part, name in ((0.5, "p50"), (0.99, "p99"))]


def _place(x: int, y: int, width: int, height: int) -> dict[str, int]:
    return {"x": x, "y": y, "w": width, "h": height}
