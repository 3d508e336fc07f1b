"""The failure of a test, as a verdict that a simulation's `check` includes.

A test asserts whatever it likes, so nothing but the test can evaluate its claim on another run.

Law: a rejection applies to exactly those runs that have been the rejected one up to the time of the failure.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from agentflow.check import Verdict
from agentflow.check.verdict import violated
from agentflow.core.record import Record
from agentflow.observe.status.spacetime import BEGINNING
from agentflow.runtime.trace import Trace
from agentflow.simulation.replaying.determinism import compare
from agentflow.simulation.world import World


class Rejection(msgspec.Struct, frozen=True):
    """A test's verdict on a run, the records and the time from which it holds, and the Python that repeats the test."""

    verdict: Verdict
    records: Sequence[Record]
    time: float
    line: str = ""

    @classmethod
    def of(
        cls, world: World, event: Record | None, *, promise: str, explanation: str, line: str = ""
    ) -> Rejection:
        """Reject a run from an event on or, if the test names none, from now on. Then its last event is marked."""
        records, now = world.trace.since(0), world.driver.now
        # A scenario with several simulations may raise the violation of another one.
        if event is not None and getattr(world.trace.at(event.seq), "time", None) == event.time:
            return cls(violated(promise, explanation, event), records[: event.seq + 1], event.time, line)
        last = next((each for each in reversed(records) if each.node and each.kind in BEGINNING), None)
        if last is not None:
            note = f"The test stopped at t={now:.6g} s, and the mark is on the last event before that."
            explanation = f"{explanation}\n{note}"
        return cls(violated(promise, explanation, last), records, now, line)

    def applies_to(self, trace: Trace, now: float) -> bool:
        """Return whether a run has reached the failure."""
        following = trace.at(len(self.records))
        # A further event before the test's deadline may be the one that it was waiting for.
        has_further_event = following is not None and following.time < self.time
        if now < self.time or has_further_event:
            return False
        return compare(trace.since(0), self.records, prefix=True) is None

    def is_stated_by(self, verdicts: Sequence[Verdict]) -> bool:
        """Return whether a property is violated at the same moment, which says more precisely what the test noticed."""
        moment = getattr(self.verdict.first_bad, "time", self.time)
        violations = (part for each in verdicts for part in each.violations())
        return any(getattr(each.first_bad, "time", None) == moment for each in violations)
