"""Whether a live cluster has kept its promises so far.

Law: what the judges need is read in one instant, between two turns; they think while the cluster goes on.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from agentflow.agents.mail_facts import mail_facts
from agentflow.check import History, Verdict, check_linearizable, judge_messaging, raft_panel
from agentflow.check.decisions import DECISIONS, checked_decisions
from agentflow.check.masters_tables import Held, judge_tables
from agentflow.check.node_history import history_of_trace
from agentflow.check.shared_state import warn_of_sharing
from agentflow.check.verdict import Reproduction
from agentflow.cluster.bad_moment import BadMoment, located
from agentflow.cluster.own_nodes import OwnNodes
from agentflow.cluster.table_source import TableSource
from agentflow.core.control.snapshot import load, save
from agentflow.core.record import without_messages
from agentflow.errors import Refused
from agentflow.ids import Index, NodeId

__all__ = ["STEPS", "Judged"]

STEPS: Final = 300_000
"""How long to look for an order that explains what clients saw."""


class Judged(OwnNodes, TableSource):
    """The part of a cluster that says whether promises were kept."""

    def check(
        self, *properties: Any, decisions: Iterable[str] = tuple(DECISIONS), steps: int = STEPS
    ) -> Verdict:
        """Judge what has happened so far.

        Judged are: the safety of Raft; whether what clients of the keys saw is linearizable, and whether each of their
        commands took effect once; whether masters that have applied the same entries hold the same tables; whether tasks
        are completed once, each after what it waits for; whether agents handled each message at most once, in order. Nodes
        of your own must not raise, and must send to nodes there are.

        The trace keeps the newest `trace_limit` events. A promise that only older ones could show broken is `unknown`.

        Parameters
        ----------
        *properties
            None: those of your own are asked of every state, and only a simulation can go through them again.
        decisions : iterable of str
            What is asked of values given to `ctx.decide`: `agreement`, that no two differ, and `validity`, that the
            user of some node said them before. `()` asks nothing.
        steps : int
            How long to look for an order that explains what clients saw.

        Examples
        --------
        >>> from agentflow import Cluster
        >>> with Cluster(masters=3, workers=2) as cluster:
        ...     run = cluster.submit(pow, 2, 10)
        ...     cluster.kill(cluster.leader)
        ...     run.result(), cluster.check()
        (1024, <Verdict ok: cluster>)
        """
        if properties:
            raise Refused(
                "a live cluster cannot go through its states again to ask properties of your own; "
                "af.Simulation.replay(cluster).check(...) can"
            )
        verdicts = self._judgements(checked_decisions(decisions), steps)
        warn_of_sharing(self._deployment.own.common.values())
        trace = self._deployment.trace
        verdict = Verdict.combine([located(each, trace) for each in verdicts], "cluster")
        if not verdict.is_violated:
            return verdict
        moment = BadMoment(self.called, self._deployment.host, trace, self.now)
        draw = functools.partial(moment.diagram, subject=type(self))
        return verdict.reproducible(Reproduction(draw=draw))

    def history(
        self, request: Callable[[Any], Any] | None = None, answer: Callable[[Any], Any] | None = None
    ) -> History:
        """Return what users of your own nodes and clients of keys asked, and what they were answered.

        Pass it to `af.check_linearizable`. Registers and keys know `read` and `get`; `write`, `put`, `set` and `append`
        with one value; and `cas` with two, in upper or lower case. A request is `"read"` or `("write", 3)`, has a key
        before its values as in `("cas", "x", 1, 2)`, or is a dict or an object such as
        `{"type": "WRITE", "key": "x", "value": 3}`, where `cas` has `from` and `to`, or `old` and `new`. A model of
        your own gets other requests in the same forms, such as `("add", 2)`.

        If an answer has a `value`, that is the result. An operation that was answered with an error, such as
        `{"type": "error", "code": 11}`, `{"ok": False}` or `"timeout"`, does not count as done.

        Parameters
        ----------
        request : callable, optional
            Translates a request into one of these forms, or returns None to leave it out.
        answer : callable, optional
            Returns the value in an answer; or `af.Refused("...")` if the operation did not take effect, and
            `af.Unknown("...")` if it may have.

        Examples
        --------
        >>> from agentflow import Simulation, check_linearizable
        >>> class Register:
        ...     def on_start(self, ctx): self.value = None
        ...     def on_local(self, msg, ctx):
        ...         if msg != "read": self.value = msg[1]
        ...         ctx.reply(self.value)
        >>> sim = Simulation(seed=1, nodes={"a": Register, "b": Register})
        >>> sim.ask("a", ("write", 3)), sim.ask("b", "read")
        (3, None)
        >>> check_linearizable(sim.history(), "register")
        <Verdict violated: linearizable: ...>
        """
        return history_of_trace(self.records(), self._deployment.own.makers, request, answer)

    def _judgements(self, decisions: Sequence[str], steps: int) -> list[Verdict]:
        """Ask every judge."""
        records, held = self.read(lambda: (list(self.records()), self._held()))
        told, whole = without_messages(records), not records or records[0].seq == 0
        verdicts = self._judge_own(told, decisions)
        if self._deployment.master_ids:
            panel = raft_panel(voters=self._deployment.master_ids)
            panel.feed_all(records)
            tables = {node_id: Held(at, load(image), image) for node_id, (at, image) in held.items()}
            verdicts += [panel.finish(), check_linearizable(History.from_records(told), "kv", steps=steps)]
            verdicts += judge_tables(told, tables, whole=whole)
        if mail := list(mail_facts(records)):
            verdicts.append(judge_messaging(mail, whole=whole))
        return verdicts

    def _held(self) -> dict[NodeId, tuple[Index, bytes]]:
        """What the masters hold that are up, and up to which entry."""
        return {
            node_id: (master.raft.applied, save(master.plane))
            for node_id, master in self.masters_up().items()
            if master is not None
        }
