"""Words of one's own beside the messages of a diagram.

Law: a message that has no such field keeps its usual words; if none has it, that is an error.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from agentflow.core.record import Record
from agentflow.observe.status.chosen_fact import MISSING, ChosenFact
from agentflow.observe.status.message_labels import brief, short


class Labels:
    """Gives the words beside a message that was sent.

    Parameters
    ----------
    label : str or callable
        The name of a field, or a function of a message.

    Examples
    --------
    >>> Labels("ballot")(Record(0, 0.0, "a", "send", payload={"type": "ACCEPT", "ballot": 3}))
    '3'
    """

    def __init__(self, label: str | Callable[[Any], Any]) -> None:
        what = "name a field of messages, or be a function of a message"
        self._fact = ChosenFact(label, "label", what, _field_of, "fits no message")
        self.check = self._fact.check

    def __call__(self, sent: Record) -> str | None:
        """Return the words; None for the usual ones."""
        found = self._fact(sent.payload)
        return None if found is MISSING else "" if found is None else brief(short(found))


def _field_of(message: Any, name: str) -> Any:
    return message[name] if isinstance(message, dict) else getattr(message, name)
