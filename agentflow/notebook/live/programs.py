"""The live view of a workload whose servers are programs: the ring of servers, and the newest messages."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator, Mapping
from typing import Any, ClassVar

from agentflow._util.views import view
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.notebook.live import outputs, session
from agentflow.notebook.live.cluster import ClusterScene, flights_of, master_row
from agentflow.notebook.live.scene import Action, ClusterReading
from agentflow.observe.status import MasterStatus


class ProgramsScene(ClusterScene):
    """The ring of the cluster panel, with the programs in place of masters."""

    module: ClassVar[str] = "programs.js"

    def snapshot(self, reading: ClusterReading) -> dict[str, Any]:
        """Return the state of the programs, the partitions between them and their messages."""
        cluster, deployment = reading.cluster, backend_of(reading.cluster).deployment
        host, blocked = deployment.host, deployment.host.network.blocked
        names = [name for name in host.nodes if name not in deployment.custom.factories]
        cuts = [(a, b) for a, b in itertools.combinations(names, 2) if blocked(a, b) or blocked(b, a)]
        return {
            "title": self.title,
            "now": round(cluster.now, 4),
            "sent": host.performer.next_message,
            "masters": [master_row(MasterStatus(name, host.state(name), "")) for name in names],
            "cuts": self.cut_rows(cuts, reading.tail.rewired_at, cluster.now),
            "flights": flights_of(reading, set(names)),
        }

    def still(self) -> dict[str, Any]:
        """Return a line of text. A picture of all messages so far would take CPU time from the run."""
        text = "a workload is running"
        return {"text/plain": text, "text/html": text}

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the action behind a button, without a line of Python: no variable refers to the cluster."""
        return Action("", super().action(name, given).call)


@view("programs", ClusterAPI)
@contextlib.contextmanager
def shown(cluster: ClusterAPI) -> Iterator[None]:
    """Display the live view in an interactive session, and remove it at the end of the block."""
    if not session.is_interactive():
        yield
        return
    from agentflow.notebook.live.widget import Dashboard, widget_of  # importing anywidget is slow

    views = Dashboard([widget_of(ProgramsScene, cluster), cluster.watch("messages")])
    display = outputs.show(cluster, lambda: views, pin=False)
    try:
        yield
    finally:
        outputs.forget(lambda each: each is display)
        display.publish({"text/plain": "", "text/html": ""}, update=True)
        for widget in (*views.children, views):
            widget.close()
