"""What the judges say of a simulation or a cluster while it is looked at.

Law: judging takes a bounded share of a core, so a long run is judged less often.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any, Final

from agentflow.check import Verdict
from agentflow.check.glossary import MEANINGS
from agentflow.core.record import Record
from agentflow.errors import AgentflowError

SHARE: Final = 0.1
"""The share of a core that the judges may take while time moves."""


class Promises:
    """The last verdicts, as [promise, outcome, explanation, when the first bad thing happened]."""

    def __init__(self) -> None:
        self.verdicts: list[list[Any]] = []
        self.broken: list[Verdict] = []
        """The violated promises whose first bad event is a record of the trace."""
        self._judged = (-1, -1)
        self._due = 0.0

    def look(self, sim: Any) -> None:
        """Ask the judges if something has happened and their share allows it."""
        now, key = time.monotonic(), (id(sim.trace), sim.trace.next)
        if key[0] != self._judged[0]:
            self.broken, self._due = [], 0.0  # after a rewind, the old verdicts are about other records
        if key == self._judged or now < self._due:
            return
        began = time.perf_counter()
        try:
            single = sim.check().promises()
            self.broken = [part for part in single if part.is_violated and isinstance(part.first_bad, Record)]
            self.verdicts = rows_of(single)
        except AgentflowError as error:
            self.broken = []
            self.verdicts = [["judges", "unknown", str(error)[:300], None]]
        self._judged = key
        self._due = now + (time.perf_counter() - began) / SHARE


def rows_of(single: Iterable[Verdict]) -> list[list[Any]]:
    """Tell of each promise what a view shows: its name, the outcome, why or what it means, when it was broken."""
    return [
        [
            part.promise,
            str(part.outcome),
            part.explanation.partition("\nTraceback")[0][:300] or MEANINGS.get(part.promise, ""),
            getattr(part.first_bad, "time", None),
        ]
        for part in single
    ]
