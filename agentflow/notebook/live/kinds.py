"""Chooses the scene for an object and displays it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.errors import InvalidConfig
from agentflow.introspection.cells import is_marimo
from agentflow.notebook.live import outputs, session
from agentflow.notebook.live.line import LineScene
from agentflow.notebook.live.panel import PanelScene
from agentflow.notebook.live.players.nodes import NodesScene
from agentflow.notebook.live.players.player import PlayerScene
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import Scene
from agentflow.notebook.live.tables import TABLES
from agentflow.simulation.simulation import world_of

if TYPE_CHECKING:
    from agentflow.notebook.live.widget import LiveView

KINDS: Final[dict[str, type[Scene]]] = {
    "cluster": PanelScene,
    "line": LineScene,
    "run": RunScene,
    "player": PlayerScene,
    **TABLES,
}


def scene_of(kind: str, subject: Any) -> type[Scene]:
    """Return the scene class for an object. A simulation of only custom nodes is played event by event."""
    if kind == "player" and world_of(subject).nodes and not backend_of(subject).deployment.master_ids:
        return NodesScene
    return KINDS[kind]


def live(kind: str, subject: Any, **look: Any) -> LiveView:
    """Return the live view of an object, for the user's code to keep."""
    if look and (scene_of(kind, subject) is not NodesScene or look.keys() - {"state", "edges"}):
        raise InvalidConfig(
            f"this view cannot take {', '.join(f'{name}=' for name in look)}; watch() takes state= and edges= for a "
            "simulation of only custom nodes, and plot.topology() takes them for any custom nodes",
            field=next(iter(look)),
        )
    view = _widget(kind, subject, **look)
    view.is_handed_out = True
    return view


def displayed(kind: str, subject: Any) -> bool:
    """Display an object in the notebook, live in an interactive session. Return False outside a notebook.

    The saved notebook shows a cluster or a simulation as it was in this cell, and a run in its final state.
    """
    if session.shell() is None:
        return False
    pin = isinstance(subject, ClusterAPI)
    if session.is_interactive():
        outputs.show(subject, lambda: _widget(kind, subject), pin=pin)
    else:
        session.show(subject, scene_of(kind, subject)(subject).still, pin=pin)
    return True


def for_marimo(kind: str, subject: Any) -> LiveView | None:
    """Return the live view for marimo to display, or None if it should display the picture."""
    return live(kind, subject) if is_marimo() and os.environ.get(session.MODE) != "still" else None


def _widget(kind: str, subject: Any, **look: Any) -> LiveView:
    from agentflow.notebook.live.widget import widget_of  # importing anywidget is slow

    return widget_of(scene_of(kind, subject), subject, **look)
