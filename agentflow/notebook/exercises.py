"""Displays the terms and logs of a failed run of a lab."""

from __future__ import annotations

from agentflow._util.views import view
from agentflow.labs.exercises.raft_monitor import RaftMonitor
from agentflow.notebook.html import block, image
from agentflow.notebook.pictures.replicas import describe, replicas_svg


@view("html", RaftMonitor)
def raft_html(monitor: RaftMonitor) -> str:
    """Return a picture of each group."""
    groups = (group.names for group in monitor.groups)
    return block(*(image(replicas_svg(monitor, names), describe(monitor, names)) for names in groups))
