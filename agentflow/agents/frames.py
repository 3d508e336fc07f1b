"""The tables of a bus: its mail, its messages, its audit and its dead letters.

Law: they are read from the trace, so they agree with the diagrams and the judges.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pandas as pd

    from agentflow.agents.bus import Bus

__all__ = ["AgentFrames"]


class AgentFrames:
    """Tables of a bus as DataFrames, read anew at every call.

    Parameters
    ----------
    bus : Bus
        The bus.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus

    def messages(self) -> pd.DataFrame:
        """Every message sent, and whether it arrived, as in `cluster.frames.messages()`."""
        from agentflow.observe.tables.frames import ClusterFrames

        source: Any = self._bus
        return ClusterFrames(source).messages()

    def mail(self, conversation: str | None = None) -> pd.DataFrame:
        """What agents said to one another, and what became of it, as in `cluster.frames.mail()`."""
        from agentflow.observe.tables.frames import ClusterFrames

        source: Any = self._bus
        return ClusterFrames(source).mail(conversation)

    def audit(self) -> pd.DataFrame:
        """What happened to each message, step by step."""
        from agentflow.core.agents.audit import AuditTrail

        trail = AuditTrail()
        records = self._bus.read(lambda: list(self._bus.records()))
        return _frame([row for record in records for row in trail.feed(record)], self._bus.began)

    def dead_letters(self) -> pd.DataFrame:
        """The messages that were not delivered."""
        audit = self.audit()
        return audit[audit["event"] == "dead"].reset_index(drop=True)

    def __repr__(self) -> str:
        return "<frames: mail(), messages(), audit(), dead_letters()>"


def _frame(rows: list[Any], began: float) -> pd.DataFrame:
    from agentflow._util.rows import Rows
    from agentflow.agents.audit_table import AUDIT, as_row

    return Rows(AUDIT, map(as_row, rows), began).to_pandas()
