"""The line of a cluster, which unfolds to its panel."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from agentflow.notebook.live.cluster import ClusterScene
from agentflow.notebook.live.cluster_line import cluster_line, line_html, line_text
from agentflow.notebook.live.scene import Action, Reading
from agentflow.observe.status import ClusterStatus, published


class LineScene(ClusterScene):
    """A cluster in a line; what the panel needs is sent once somebody has unfolded it."""

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self._is_unfolded = False

    def snapshot(self, reading: Reading) -> dict[str, Any]:
        """One instant of the cluster. Without a time in it, a line that says the same is not sent again."""
        said = cluster_line(ClusterStatus(self.title, closed=reading.home.closed, **reading.facts))
        data = {"title": self.title, "line": msgspec.to_builtins(said)}
        return {**super().snapshot(reading), **data} if self._is_unfolded else data

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the action behind a button."""
        return Action("", self._unfold, changes=False) if name == "unfold" else super().action(name, given)

    def _unfold(self) -> None:
        self._is_unfolded = True

    def still(self) -> dict[str, Any]:
        """Return the line of this instant, for a notebook without a kernel."""
        if (cluster := self.home) is None:
            return {"text/plain": "gone"}
        said = cluster_line(published(cluster))
        return {"text/plain": line_text(said), "text/html": line_html(said)}
