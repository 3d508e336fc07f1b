"""The files that Prometheus and Grafana need to watch a cluster."""

from __future__ import annotations

import json
from collections.abc import Iterable
from importlib.resources import files
from typing import Final

from agentflow.monitoring.metrics_board import board
from agentflow.transport.tcp.addresses import format_address, read_address

__all__ = ["PORT", "monitoring_files"]

PORT: Final = 9464
"""Where metrics are served, unless something else is said."""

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


def monitoring_files(nodes: Iterable[str], name: str) -> dict[str, str]:
    """Give the texts of all files by their names.

    Parameters
    ----------
    nodes : iterable of str
        Where the metrics are served: `host:port`, or `host`.
    name : str
        What the cluster is called in Prometheus, as its job.

    Examples
    --------
    >>> print(monitoring_files(["m1.lab"], "etl")["prometheus.yml"].splitlines()[-1].strip())
    - "m1.lab:9464"
    """
    # What JSON says is YAML too, and a name stays a name whatever is in it.
    targets = [f"          - {json.dumps(format_address(read_address(each, usual=PORT)))}" for each in nodes]
    alerts = files(__package__).joinpath("alerts.yml").read_text("utf-8")
    return {
        "prometheus.yml": _CONFIG.format(name=json.dumps(name), targets="\n".join(targets)),
        "agentflow-alerts.yml": alerts.replace(
            'job="agentflow"', f"job={json.dumps(name, ensure_ascii=False)}"
        ),
        "agentflow-board.json": board(),
    }
