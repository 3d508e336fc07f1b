"""The cluster's panel, with the sections that appear when they have something to show."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from agentflow.notebook.live.agents import AgentsSection
from agentflow.notebook.live.cluster import ClusterScene
from agentflow.notebook.live.locks import LocksSection
from agentflow.notebook.live.scene import Action, ClusterReading, short
from agentflow.notebook.live.sections import Sections
from agentflow.notebook.pictures.ring import Ring, ring_note
from agentflow.observe.status.log_agreement import describe_logs


class PanelScene(ClusterScene):
    """The scene of a cluster together with its agents and locks."""

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self._agents = AgentsSection(self)
        self._sections = Sections(agents=self._agents, locks=LocksSection())

    def fixed(self, reading: ClusterReading) -> dict[str, Any] | None:
        """Return the sections, if they have changed."""
        return self._sections.data if self._sections.update(reading) else None

    def snapshot(self, reading: ClusterReading) -> dict[str, Any]:
        """Add the layout of the ring, which its replays share, and the log's line."""
        masters = reading.facts["masters"]
        ring = Ring([short(each.id) for each in masters])
        layout = {"width": ring.width, "height": ring.height, "radius": ring.radius, "at": ring.at}
        return super().snapshot(reading) | {
            "ring": {**layout, "note": ring_note(len(masters))},
            "log_agreement": describe_logs(masters),
        }

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the action behind a button."""
        if name == "mail":
            return self._agents.query(given)
        return super().action(name, given)
