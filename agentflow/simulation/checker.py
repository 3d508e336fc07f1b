"""Applies the checkers of `agentflow.check` to a simulated world, during the run and at its end.

All checks use only the trace, the clients' history and the masters' tables.
"""

from __future__ import annotations

import traceback
from collections.abc import Sequence

from agentflow.agents.mail_facts import mail_facts
from agentflow.check import (
    History,
    LivesAfterHealing,
    Panel,
    RaftView,
    Verdict,
    check_linearizable,
    judge_addresses,
    judge_links,
    judge_messaging,
    judge_running,
    raft_panel,
)
from agentflow.check.decisions import judge_decisions
from agentflow.check.masters.masters_tables import Held, judge_tables
from agentflow.check.verdict import violated
from agentflow.cluster.api import STEPS
from agentflow.cluster.checking import located
from agentflow.core.control.snapshot import save
from agentflow.core.record import Record, without_messages
from agentflow.ids import NodeId
from agentflow.simulation.data_load import DataLoad
from agentflow.simulation.lock_load import LockLoad
from agentflow.simulation.rejection import Rejection
from agentflow.simulation.world import World

FAULT_ACTIONS = frozenset(
    {"crash", "pause", "skew", "slow_disk", "fail_disk", "inject", "nemesis", "restore", "hold"}
)
"""The actions that inject a fault; after one of them, liveness is not expected."""


class WorldChecker:
    """Checks one world, either incrementally or as a whole.

    Parameters
    ----------
    world : World
        The world. After a rewind, the new world needs a new checker.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._trace = world.trace
        self._deployment = world.deployment
        self._panel = raft_panel(voters=world.deployment.master_ids)
        self._seen = 0
        """The number of the first record that the Raft checkers have not seen."""

    def check_new(self) -> Verdict:
        """Check the records since the last call, as far as that is possible before the run ends."""
        records = self._feed()
        first = self._panel.first
        return judge_running(records, self._trace.at) if first is None else first

    def _feed(self) -> Sequence[Record]:
        """Pass the new records to the Raft checkers, and return them."""
        records = self._trace.since(self._seen)
        self._seen = self._trace.next
        self._panel.feed_all(records)
        return records

    def assertion_verdict(self, error: AssertionError) -> Verdict:
        """Convert a failed assertion in a state machine to a verdict."""
        where = next((each for each in reversed(list(self._trace)) if each.kind == "error"), None)
        message = str(error) or traceback.extract_tb(error.__traceback__)[-1].line or "an assertion failed"
        if where is not None:
            message = f"{where.node}: {message}"
        return violated("a machine's own invariants", message, where)

    def check_all(
        self,
        steps: int = STEPS,
        within: float | None = None,
        decisions: Sequence[str] | None = None,
        own: Sequence[Verdict] = (),
        rejection: Rejection | None = None,
    ) -> Verdict:
        """Check the whole run so far; see `Simulation.check`.

        `own` has the verdicts on the user's properties, and `rejection` that of a test which the run has failed.
        """
        world = self._world
        events = without_messages(self._trace)
        verdicts = [
            judge_running(events, self._trace.at),
            judge_addresses(events, world.nodes),
            *own,
            *judge_decisions(events, world.nodes, self._trace.at, decisions),
        ]
        if world.spec.topology != "complete":
            verdicts.append(judge_links(events, self._deployment.custom.peers))
        if self._deployment.master_ids:
            verdicts.append(self._judge_raft(within, events))
            verdicts.append(check_linearizable(History.from_records(events), "kv", steps=steps))
            verdicts += judge_tables(events, self._held())
        verdicts += [load.judge() for load in world.loads if isinstance(load, DataLoad | LockLoad)]
        if world.bus is not None:
            verdicts.append(judge_messaging(mail_facts(self._trace)))
        verdicts = [located(each, self._trace) for each in verdicts]
        if rejection is not None and not rejection.is_stated_by(verdicts):
            verdicts.append(rejection.verdict)
        return Verdict.combine(verdicts, "simulation")

    def _judge_raft(self, within: float | None, events: list[Record]) -> Verdict:
        healed, lives = self._healed(events), list[Verdict]()
        if within is None:
            within = max(5.0, 6 * self._deployment.raft.election_timeout_ms / 1000)
        if healed is not None and self._world.driver.now >= healed + within:
            view = RaftView(self._deployment.master_ids)
            alive = Panel([LivesAfterHealing(view, healed=[healed], within=within)], view)
            alive.feed_all(self._trace)
            lives = [alive.finish(self._world.driver.now)]
        self._feed()
        return Verdict.combine([self._panel.finish(self._world.driver.now), *lives], "raft")

    def _healed(self, events: list[Record]) -> float | None:
        """Return the time at which the last nemesis ended, or None if there was none or a fault has followed it."""
        if not self._world.healed:
            return None
        last = self._world.healed[-1]
        acts = self._world.journal.acts
        if any(act.name in FAULT_ACTIONS and act.now > last for act in acts) or self._world.injector.active:
            return None
        begun = [
            record.time for record in events if record.kind == "nemesis" and record.payload[1] == "begin"
        ]
        return None if begun and begun[-1] > last else last

    def _held(self) -> dict[NodeId, Held]:
        """Return the tables of the masters that are up."""
        deployment, found = self._deployment, dict[NodeId, Held]()
        for node_id in deployment.voters:
            master = deployment.master(node_id)
            if master is not None:
                found[node_id] = Held(master.raft.applied, master.plane, save(master.plane))
        return found
