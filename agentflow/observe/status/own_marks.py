"""What the nodes of a user's own say and do beside their messages: decisions, log lines, timers, talk with their users.

Law: a mark has words that can be read without the code.
"""

from __future__ import annotations

from typing import Any, Final

from agentflow.core.record import Record
from agentflow.observe.status.message_labels import short

RANKS: Final = {"decide": 1, "ask": 2, "answer": 3, "timer": 4, "log": 5}
"""The kinds of these marks; where there is no room for all, the highest are left out first."""


class OwnMarks:
    """Reads the marks of a trace, record after record."""

    def __init__(self) -> None:
        self._asked: set[tuple[str, str]] = set()

    def said(self, record: Record) -> str:
        """Return the words of a record's mark, or nothing if it has none.

        Examples
        --------
        >>> marks = OwnMarks()
        >>> marks.said(Record(0, 0.0, "a", "decide", payload="x"))
        'decides x'
        >>> marks.said(Record(1, 0.0, "a", "log", payload={"text": "too old", "ballot": 3}))
        'too old, ballot=3'
        """
        fact, kind = record.payload, record.kind
        if kind == "decide":
            return f"decides {short(fact)}"
        if kind == "log" and isinstance(fact, dict):
            facts = [f"{name}={short(value)}" for name, value in fact.items() if name != "text"]
            return ", ".join([str(fact.get("text", "")), *facts])
        if kind == "timer" and record.type:
            return f"timer {record.type}"
        if kind == "ask" and not _is_ours(fact):
            self._asked.add((record.node, record.type))
            return f"told {short(fact)}"
        if kind == "answer" and (record.node, record.type) in self._asked:
            return f"answers {short(fact)}"
        return ""


def _is_ours(value: Any) -> bool:
    """Whether agentflow's own nodes ask one another this."""
    return type(value).__module__.partition(".")[0] == "agentflow"
