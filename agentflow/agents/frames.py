"""Tables of a bus: its mail, its messages, its audit and its dead letters.

The tables are computed from the trace, so they agree with the diagrams and the checkers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from agentflow._util.rows import Rows
from agentflow.agents.audit import AUDIT, as_row
from agentflow.agents.bus import Bus
from agentflow.core.agents.audit import AuditTrail
from agentflow.observe.tables.frames import ClusterFrames

if TYPE_CHECKING:
    import pandas as pd


class AgentFrames:
    """Tables of a bus as DataFrames, computed at every call.

    Parameters
    ----------
    bus : Bus
        The bus.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        source: Any = bus  # it has the part of a cluster that these two tables read
        self._cluster_frames = ClusterFrames(source)

    def messages(self) -> pd.DataFrame:
        """Return every message sent and whether it arrived, like `cluster.frames.messages()`."""
        return self._cluster_frames.messages()

    def mail(self, conversation: str | None = None) -> pd.DataFrame:
        """Return the messages between agents and their outcomes, like `cluster.frames.mail()`."""
        return self._cluster_frames.mail(conversation)

    def audit(self) -> pd.DataFrame:
        """Return one row for each stage of each message."""
        trail = AuditTrail()
        records = self._bus.read(lambda: list(self._bus.records()))
        rows = [as_row(row) for record in records for row in trail.feed(record)]
        return Rows(AUDIT, rows, self._bus.began, self._bus.speed_changes).to_pandas()

    def dead_letters(self) -> pd.DataFrame:
        """Return the messages that were not delivered."""
        audit = self.audit()
        return audit[audit["event"] == "dead"].reset_index(drop=True)

    def __repr__(self) -> str:
        return "<frames: mail(), messages(), audit(), dead_letters()>"
