"""The base of all judges of a trace: they are fed one record after another.

Law: a judge never changes what it looks at, and its first violation is final.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import Any, ClassVar

from agentflow.check.raft_view import CONCLUDED, PROMISES, NodeView, RaftView
from agentflow.check.verdict import Outcome, Verdict, violated
from agentflow.core.record import Record

VIOLATED = Outcome.VIOLATED


class Judge:
    """One promise of Raft, judged while the trace grows or afterwards.

    Parameters
    ----------
    view : RaftView, optional
        A view shared with other judges, which the `Panel` updates; by default the judge keeps its own.
    """

    promise: ClassVar[str]
    facts: ClassVar[frozenset[str]]
    """The facts it wants to see; see `RaftView`."""

    def __init__(self, view: RaftView | None = None) -> None:
        self.view = view if view is not None else RaftView()
        self.verdict = Verdict(self.promise)

    def feed(self, record: Record) -> Verdict:
        """Take the next record of the trace; return the verdict so far."""
        if not self.view.begun:
            self.view.begin(record)
        fact = self.view.update(record)
        if fact in self.facts and not self.verdict.is_violated:
            self.look(fact, record, self.view.nodes.get(record.node))
        self.view.conclude(fact, record)
        return self.verdict

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Judge one fact; `view` is up to date, but for commits, applications and snapshots."""
        raise NotImplementedError

    def finish(self, now: float) -> Verdict:
        """Return the final verdict: the trace ends at `now`.

        Where the beginning of the trace is missing, what was not seen broken is not known to be kept.
        """
        if self.view.begins is None or self.verdict.outcome is not Outcome.OK:
            return self.verdict
        text = f"the trace begins at {self.view.begins:g} s, its oldest records are missing; nothing breaks it since"
        return Verdict(self.promise, Outcome.UNKNOWN, text)

    def blame(self, explanation: str, record: Record, *evidence: Record | None, **facts: Any) -> None:
        """Note that `record` breaks the promise."""
        shown = [each for each in evidence if each is not None]
        facts.setdefault("node", record.node)
        self.verdict = violated(self.promise, f"{explanation} (t={record.time:g} s)", record, shown, **facts)

    def unknown(self, explanation: str) -> None:
        """Leave the verdict open, and say why."""
        self.verdict = Verdict(self.promise, Outcome.UNKNOWN, explanation)


class Panel:
    """Several judges over one trace, which is followed once for all of them.

    Parameters
    ----------
    judges : iterable of Judge
        All with the same view.
    view : RaftView
        That view.
    promise : str
        What to call all their promises together.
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
        """Take the next record; return the first violation as soon as there is one."""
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
                # Until there is a violation no judge has to be skipped.
                if self.first is None or judge.verdict.outcome is not VIOLATED:
                    judge.look(fact, record, node)
                    if judge.verdict.outcome is VIOLATED and self.first is None:
                        self.first = judge.verdict
            if fact in CONCLUDED:
                view.conclude(fact, record)
        return self.first

    def feed_all(self, records: Iterable[Record]) -> Verdict | None:
        """Take many records; most of them are messages and say nothing about Raft's promises."""
        take, relevant = self._take, self.view.relevant
        rest = iter(records)
        first = next(rest, None)
        if first is None:
            return self.first
        # What says nothing about Raft still tells whether records are missing before it.
        self.view.begin(first)
        for record in itertools.chain((first,), rest):
            kind = record.kind
            if kind in relevant and (kind != "send" or record.type in PROMISES):
                take(record)
        self.now = record.time
        return self.first

    def finish(self, now: float | None = None) -> Verdict:
        """Return the verdict on everything; the trace ends at `now`, by default with its last record.

        More records may follow; then what was said here does not count.
        """
        now = self.now if now is None else now
        return Verdict.combine([judge.finish(now) for judge in self.judges], self.promise)
