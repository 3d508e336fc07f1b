"""`dashboard`: several live views in one widget."""

from __future__ import annotations

from typing import Any

from agentflow._util.views import Watchable
from agentflow.errors import InvalidConfig


def dashboard(*subjects: Any) -> Any:
    """Stack live views vertically in one widget, which can be placed in any ipywidgets layout.

    Parameters
    ----------
    *subjects : Cluster, Run, Simulation or widget
        The objects to show, from top to bottom.

    Examples
    --------
    >>> from agentflow import Simulation, dashboard
    >>> sim = Simulation(masters=3, seed=7)
    >>> len(dashboard(sim, sim.watch("messages")).children)
    2
    """
    import ipywidgets

    from agentflow.notebook.live.widget import Dashboard

    if not subjects:
        raise InvalidConfig("dashboard() needs something to show: dashboard(cluster, run)", field="subjects")
    views = []
    for subject in subjects:
        if isinstance(subject, Watchable):
            views.append(subject.watch())
        elif isinstance(subject, ipywidgets.Widget):
            views.append(subject)
        else:
            raise InvalidConfig(
                f"{subject!r} has no live view; pass clusters, runs, simulations or widgets", field="subjects"
            )
    return Dashboard(views)
