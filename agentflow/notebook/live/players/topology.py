"""The graph in the player of custom nodes. The kernel draws it, and the browser adds what can be clicked."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from agentflow.check import Verdict
from agentflow.errors import InvalidConfig
from agentflow.notebook.graph_runs import run_of
from agentflow.notebook.live.scene import short
from agentflow.notebook.node_reader import Selector
from agentflow.notebook.pictures.messages.topology import FEW, Stage, still, usual_width
from agentflow.observe.status.graph_run import Frame, GraphRun
from agentflow.simulation.simulation import Simulation

MAX_MESSAGES: Final = 400
COLUMN_PX: Final = 400.0
"""The width of a small graph, which stands beside the table of the nodes. A larger one stands above it."""
BESIDE_LOGS_PX: Final = 296.0


class PlayerGraph:
    """The options of a player's graph, and its latest stage, which only the feed's thread uses."""

    def __init__(self, sim: Simulation, state: Selector, edges: Selector) -> None:
        self._state, self._edges = state, edges
        self._latest: tuple[tuple[Any, ...], Stage] | None = None
        self.is_selected = state is not None or edges is not None
        if self.is_selected:
            run_of(sim, state, edges)  # raises at the user's line if an option is wrong

    def stage(self, sim: Simulation, broken: Sequence[Verdict], room: float, *, has_logs: bool) -> Stage:
        """Return the stage of the run so far, at most `room` pixels wide."""
        key = (sim.trace, sim.trace.next, len(broken), room, has_logs)
        if self._latest is None or self._latest[0] != key:
            run = self._run(sim, broken)
            column = BESIDE_LOGS_PX if has_logs else COLUMN_PX
            width = column if len(run.graph.nodes) <= FEW else usual_width(run.graph)
            self._latest = (key, Stage(run, min(room, width)))
        return self._latest[1]

    def html(self, sim: Simulation) -> str:
        """Return the picture of the present."""
        run = self._run(sim, ())
        return still(run, run.frame(run.now)).html()

    def _run(self, sim: Simulation, broken: Sequence[Verdict]) -> GraphRun:
        try:
            return run_of(sim, self._state, self._edges, broken=broken)
        except InvalidConfig as error:
            # The nodes may yet set the attribute, so the player goes on and shows why there are no colours.
            run = run_of(sim, broken=broken)
            return run._replace(notes=[*run.notes, str(error)])


def encoded(stage: Stage, frame: Frame) -> dict[str, Any]:
    """Encode a frame: its drawing, the place and tooltip of each node, and the CSS class of each message in flight."""
    body, height = stage.moment(frame, draws_messages=False)
    return {
        "svg": body,
        "width": stage.width,
        # Room for two lines of legend, so that the buttons below stay in place as the lines come and go.
        "height": max(height, stage.height + 44),
        "radius": stage.radius,
        "is_large": len(stage.at) > FEW,
        "places": {short(node): [at.real, at.imag] for node, at in stage.at.items()},
        "tips": {short(node): stage.tooltip(node, look) for node, look in frame.looks.items()},
        "messages": {str(hop.number): stage.message_class(hop) for hop in frame.flying},
    }
