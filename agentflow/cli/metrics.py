"""`agentflow metrics`: the metrics of a cluster that runs, once or for Prometheus to read."""

from __future__ import annotations

from pathlib import Path

from agentflow._util.text import visible_lines
from agentflow.cli.ending import Screen
from agentflow.cli.operate import with_cluster
from agentflow.cli.told_to_end import ToldToEnd
from agentflow.cluster.cluster import Cluster

__all__ = ["run_metrics"]


def run_metrics(place: str, tls: Path | None, *, listen: str | None) -> int:
    """Print the metrics, or serve them until interrupted."""

    def show(cluster: Cluster) -> int:
        if listen is None:
            # The format allows control characters in labels, and no escapes but those of a backslash, a quote and a newline.
            print(visible_lines(cluster.metrics(), backslash="\\\\"), end="")
            return 0
        server, end = cluster.serve_metrics(listen), ToldToEnd()
        screen = Screen(highlight=False, soft_wrap=True, markup=False)
        screen.print(
            f"{cluster.called} has its metrics at {server.url}. Ctrl-C ends this; the cluster goes on."
        )
        screen.file.flush()
        return end.wait()

    return with_cluster(place, tls, show)
