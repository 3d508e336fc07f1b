"""The base class of incremental Raft checkers, and the `Panel` that runs several of them in one pass.

A checker never modifies the records or the view, and its first violation is final.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import Any, ClassVar

from agentflow.check.masters.raft_view import CONCLUDED, PROMISES, NodeView, RaftView
from agentflow.check.verdict import Outcome, Verdict, violated
from agentflow.core.record import Record

VIOLATED = Outcome.VIOLATED


class Judge:
    """Checks one property of Raft, during a run or afterwards.

    Parameters
    ----------
    view : RaftView, optional
        A view that is shared with other checkers and updated by a `Panel`. By default the checker has its own.
    """

    promise: ClassVar[str]
    facts: ClassVar[frozenset[str]]
    """The facts for which `look` is called; see `RaftView`."""

    def __init__(self, view: RaftView | None = None) -> None:
        self.view = view if view is not None else RaftView()
        self.verdict = Verdict(self.promise)

    def feed(self, record: Record) -> Verdict:
        """Process the next record of the trace, and return the verdict so far."""
        if not self.view.begun:
            self.view.begin(record)
        fact = self.view.update(record)
        if fact in self.facts and not self.verdict.is_violated:
            self.look(fact, record, self.view.nodes.get(record.node))
        self.view.conclude(fact, record)
        return self.verdict

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Check one fact. `view` already includes the record, unless it is a commit, an apply or a snapshot."""
        raise NotImplementedError

    def finish(self, now: float) -> Verdict:
        """Return the final verdict for a trace that ends at `now`.

        If the start of the trace is missing, a property without a violation is unknown.
        """
        if self.view.begins is None or self.verdict.outcome is not Outcome.OK:
            return self.verdict
        text = f"the trace begins at {self.view.begins:g} s, its oldest records are missing; no violation was found since then"
        return Verdict(self.promise, Outcome.UNKNOWN, text)

    def blame(self, explanation: str, record: Record, *evidence: Record | None, **facts: Any) -> None:
        """Record that `record` violates the property."""
        shown = [each for each in evidence if each is not None]
        facts.setdefault("node", record.node)
        self.verdict = violated(self.promise, f"{explanation} (t={record.time:g} s)", record, shown, **facts)

    def unknown(self, explanation: str) -> None:
        """Set the verdict to unknown, with a reason."""
        self.verdict = Verdict(self.promise, Outcome.UNKNOWN, explanation)


class Panel:
    """Runs several checkers in a single pass over a trace.

    Parameters
    ----------
    judges : iterable of Judge
        The checkers, which must all use `view`.
    view : RaftView
        The shared view.
    promise : str
        The name of the combined verdict.
    """

    def __init__(self, judges: Iterable[Judge], view: RaftView, promise: str = "raft") -> None:
        self.judges = list(judges)
        self.view = view
        self.promise = promise
        self.now = 0.0
        self.first: Verdict | None = None
        self._watch: dict[str, list[Judge]] = {}
        for judge in self.judges:
            assert judge.view is view, f"{judge.promise} looks at another view"
            for fact in judge.facts:
                self._watch.setdefault(fact, []).append(judge)

    def feed(self, record: Record) -> Verdict | None:
        """Process the next record, and return the first violation so far, if any."""
        if not self.view.begun:
            self.view.begin(record)
        return self._take(record)

    def _take(self, record: Record) -> Verdict | None:
        self.now = record.time
        view = self.view
        fact = view.update(record)
        if fact is not None:
            node = view.nodes.get(record.node)
            for judge in self._watch.get(fact, ()):
                # Test `first` before the outcome: it is cheaper, and usually None.
                if self.first is None or judge.verdict.outcome is not VIOLATED:
                    judge.look(fact, record, node)
                    if judge.verdict.outcome is VIOLATED and self.first is None:
                        self.first = judge.verdict
            if fact in CONCLUDED:
                view.conclude(fact, record)
        return self.first

    def feed_all(self, records: Iterable[Record]) -> Verdict | None:
        """Process many records, skipping those that are irrelevant to Raft; return the first violation, if any."""
        take, relevant = self._take, self.view.relevant
        rest = iter(records)
        first = next(rest, None)
        if first is None:
            return self.first
        # Even an irrelevant first record shows whether earlier ones are missing.
        self.view.begin(first)
        for record in itertools.chain((first,), rest):
            kind = record.kind
            if kind in relevant and (kind != "send" or record.type in PROMISES):
                take(record)
        self.now = record.time
        return self.first

    def finish(self, now: float | None = None) -> Verdict:
        """Return the combined verdict for a trace that ends at `now`, by default at its last record.

        More records may be fed afterwards; the verdict then has to be requested again.
        """
        now = self.now if now is None else now
        return Verdict.combine([judge.finish(now) for judge in self.judges], self.promise)
