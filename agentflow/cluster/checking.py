"""Checks the guarantees of a live cluster, and draws the moment of a violation.

The state is read in a single turn of the loop. The checkers then run on the caller's thread while the cluster continues.
"""

from __future__ import annotations

import bisect
import dataclasses
import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from agentflow._util.views import find
from agentflow.agents.mail_facts import mail_facts
from agentflow.backends.backend import Backend
from agentflow.backends.deployment import Deployment
from agentflow.check import (
    History,
    Operation,
    TaskFact,
    Verdict,
    check_linearizable,
    judge_addresses,
    judge_links,
    judge_messaging,
    judge_running,
    raft_panel,
)
from agentflow.check.decisions import decision_properties, judge_decisions
from agentflow.check.masters.masters_tables import Held, judge_tables, judge_tasks
from agentflow.check.messaging import MailFact
from agentflow.check.shared_state import warn_of_sharing
from agentflow.check.verdict import Outcome, Reproduction
from agentflow.core.control.snapshot import load, save
from agentflow.core.record import Record, without_messages
from agentflow.ids import Index, NodeId
from agentflow.observe.status.spacetime import BEGINNING
from agentflow.runtime.trace import Trace

MESSAGES_BEFORE: Final = 16
"""The number of messages before a violation that its diagram shows."""

RAFT_UNCHECKED: Final = (
    "the masters are other processes, and the last events of a killed master are not recorded; a cluster without a home "
    "is checked completely"
)


def check_cluster(backend: Backend, decisions: Sequence[str] | None, steps: int, subject: type) -> Verdict:
    """Run all checkers; see `Cluster.check`. `subject` is the class whose diagram view draws a violation."""
    deployment = backend.deployment
    if deployment.holds_nodes:
        verdicts = _check_trace(backend, decisions, steps)
    else:
        tasks = backend.read(lambda: judge_tasks(backend.plane()))
        verdicts = [tasks, Verdict("raft", Outcome.UNKNOWN, RAFT_UNCHECKED)]
    warn_of_sharing(deployment.custom.common.values())
    verdict = Verdict.combine([located(each, deployment.trace) for each in verdicts], "cluster")
    if not verdict.is_violated:
        return verdict
    view = ViolationView(backend.called, deployment, backend.now)
    return verdict.reproducible(Reproduction(draw=functools.partial(view.diagram, subject=subject)))


def _check_trace(backend: Backend, decisions: Sequence[str] | None, steps: int) -> list[Verdict]:
    def read_tables() -> dict[NodeId, tuple[Index, bytes]]:
        masters = backend.masters_up().items()
        return {name: (each.raft.applied, save(each.plane)) for name, each in masters if each is not None}

    deployment = backend.deployment
    records, images = backend.read(lambda: (list(backend.records()), read_tables()))
    events, is_whole = without_messages(records), not records or records[0].seq == 0
    verdicts = _check_custom_nodes(deployment, events, decisions)
    if deployment.master_ids:
        panel = raft_panel(voters=deployment.master_ids)
        panel.feed_all(records)
        tables = {node_id: Held(at, load(image), image) for node_id, (at, image) in images.items()}
        verdicts += [panel.finish(), check_linearizable(History.from_records(events), "kv", steps=steps)]
        verdicts += judge_tables(events, tables, whole=is_whole)
    if mail := list(mail_facts(records)):
        verdicts.append(judge_messaging(mail, whole=is_whole))
    return verdicts


def _check_custom_nodes(
    deployment: Deployment, events: Sequence[Record], decisions: Sequence[str] | None
) -> list[Verdict]:
    custom, trace = deployment.custom, deployment.trace
    unknown = list[Verdict]()
    names = [each.name for each in decision_properties(decisions)]
    if custom.factories and "validity" in names and trace.dropped:
        why = "the trace no longer has all requests to the nodes; trace_limit=None keeps it"
        decisions = [name for name in names if name != "validity"]
        unknown.append(Verdict("validity", Outcome.UNKNOWN, why))
    verdicts = [judge_running(events, trace.at)]
    if custom.factories:
        verdicts.append(judge_addresses(events, custom.factories))
    if custom.topology != "complete":
        verdicts.append(judge_links(events, custom.peers))
    return [*verdicts, *judge_decisions(events, custom.factories, trace.at, decisions), *unknown]


class ViolationView:
    """A run as it was when it was checked, with the attributes that the diagram view reads.

    It belongs to the thread that draws the verdict.

    Parameters
    ----------
    name : str
        The diagram's title.
    deployment : Deployment
        The nodes and their trace. Records that are added later are ignored.
    now : float
        The time of the check.
    past : Simulation, optional
        Replays the run, so that the diagram can show the state of custom nodes.
    """

    def __init__(self, name: str, deployment: Deployment, now: float, past: Any = None) -> None:
        self.name, self.host, self.now, self.past = name, deployment.host, now, past
        self.custom = deployment.custom
        self._trace, self._count = deployment.trace, deployment.trace.next
        self._violations: Sequence[Verdict] = ()

    def records(self) -> Sequence[Record]:
        """Return the trace up to the check, with the violations marked."""
        return with_violations(
            (record for record in self._trace if record.seq < self._count), self._violations
        )

    def diagram(
        self,
        verdict: Verdict,
        picture: Callable[[ViolationView], Any] | None = None,
        /,
        *,
        subject: type,
        **look: Any,
    ) -> Any:
        """Draw the messages around the first violation, unless `look` gives a time range, or else another `picture`."""
        bad = verdict.first_bad
        self._violations = verdict.violations()
        if picture is not None:
            return picture(self)
        if self.past is not None:
            look.setdefault("state", True)
        if isinstance(bad, Record) and not {"start", "end"} & look.keys():
            sent = [each.time for each in self.records() if each.seq < bad.seq and each.kind == "send"]
            start = min([*sent[-MESSAGES_BEFORE:], bad.time])
            end = min(self.now, bad.time + max(0.001, (bad.time - start) / 8))
            if start < end:
                look.update(start=start, end=end)
        draw = find("diagram", subject)
        assert draw is not None, "the notebook package registers a diagram for every cluster"
        return draw(self)(**look)


def with_violations(records: Iterable[Record], violations: Iterable[Verdict]) -> list[Record]:
    """Return the records with a `violation` record after each event that violated a property.

    An exception in a node is not marked, because it already has an `error` record.
    """
    found = list(records)
    for verdict in violations:
        bad = verdict.first_bad
        if not isinstance(bad, Record) or bad.kind == "error":
            continue
        at, seq = bisect.bisect_right(found, bad.seq, key=lambda record: record.seq), bad.seq
        while at < len(found) and _is_effect_of(found[at], bad):
            at, seq = at + 1, found[at].seq
        found.insert(at, Record(seq, bad.time, bad.node, "violation", cause=bad.seq, payload=verdict.promise))
    return found


def _is_effect_of(record: Record, event: Record) -> bool:
    return (record.time, record.node) == (event.time, event.node) and record.kind not in BEGINNING


def located(verdict: Verdict, trace: Trace) -> Verdict:
    """Replace each `first_bad` by a record of the trace, which can be ordered and passed to `rewind`."""
    bad = verdict.first_bad
    if isinstance(bad, Operation):
        bad = trace.at(int(bad.invoked if bad.is_pending else bad.returned)) or bad
    elif isinstance(bad, TaskFact | MailFact):
        at = bad.time
        bad = next((record for record in trace if record.time >= at), trace.last)
    parts = tuple(located(part, trace) for part in verdict.parts)
    return dataclasses.replace(verdict, first_bad=bad, parts=parts)
