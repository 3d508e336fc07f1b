"""What the judges say of a simulated world: while it goes on, and of the whole.

Law: everything is judged from the trace, from what clients saw and from the masters' tables.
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
from agentflow.check.decisions import DECISIONS, judge_decisions
from agentflow.check.masters_tables import Held, judge_tables
from agentflow.check.verdict import violated
from agentflow.cluster.checking import STEPS, located
from agentflow.core.control.snapshot import save
from agentflow.core.record import Record, without_messages
from agentflow.ids import NodeId
from agentflow.simulation.data_load import DataLoad
from agentflow.simulation.world import World

BREAKING = frozenset(
    {"crash", "pause", "skew", "slow_disk", "fail_disk", "inject", "nemesis", "restore", "hold"}
)
"""Acts after which a cluster need not be well."""


class WorldJudge:
    """Judges one world: what happened since it last looked, or the whole run.

    Parameters
    ----------
    world : World
        The world. Another past of it takes another judge.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._trace = world.trace
        self._deployment = world.deployment
        self._panel = raft_panel(voters=world.deployment.master_ids)
        self._seen = 0
        """Number of the first record that the panel has not seen."""

    def go_on(self) -> Verdict:
        """Judge what happened since the last time, as far as that can be told before the end."""
        records = self._feed()
        first = self._panel.first
        return judge_running(records, self._trace.at) if first is None else first

    def _feed(self) -> Sequence[Record]:
        """Show the panel what it has not seen yet."""
        records = self._trace.since(self._seen)
        self._seen = self._trace.next
        self._panel.feed_all(records)
        return records

    def accusation(self, error: AssertionError) -> Verdict:
        """Turn a machine's failed assertion into a broken promise."""
        where = next((each for each in reversed(list(self._trace)) if each.kind == "error"), None)
        said = str(error) or traceback.extract_tb(error.__traceback__)[-1].line or "an assertion failed"
        if where is not None:
            said = f"{where.node}: {said}"
        return violated("a machine's own invariants", said, where)

    def whole(
        self,
        steps: int = STEPS,
        within: float | None = None,
        decisions: Sequence[str] = tuple(DECISIONS),
        own: Sequence[Verdict] = (),
    ) -> Verdict:
        """Judge the whole run so far; see `Simulation.check`. `own` are the verdicts on properties of one's own."""
        world = self._world
        told = without_messages(self._trace)
        verdicts = [
            judge_running(told, self._trace.at),
            judge_addresses(told, world.nodes),
            *own,
            *judge_decisions(told, world.nodes, self._trace.at, decisions),
        ]
        if world.spec.topology != "complete":
            verdicts.append(judge_links(told, world.peers))
        if self._deployment.master_ids:
            verdicts.append(self._judge_raft(within, told))
            verdicts.append(check_linearizable(History.from_records(told), "kv", steps=steps))
            verdicts += judge_tables(told, self._held())
        verdicts += [load.judge() for load in world.loads if isinstance(load, DataLoad)]
        if world.bus is not None:
            verdicts.append(judge_messaging(mail_facts(self._trace)))
        return Verdict.combine([located(each, self._trace) for each in verdicts], "simulation")

    def _judge_raft(self, within: float | None, told: list[Record]) -> Verdict:
        healed, lives = self._healed(told), list[Verdict]()
        if within is None:
            within = max(5.0, 6 * self._deployment.raft.election_timeout_ms / 1000)
        if healed is not None and self._world.driver.now >= healed + within:
            view = RaftView(self._deployment.master_ids)
            alive = Panel([LivesAfterHealing(view, healed=[healed], within=within)], view)
            alive.feed_all(self._trace)
            lives = [alive.finish(self._world.driver.now)]
        self._feed()
        return Verdict.combine([self._panel.finish(self._world.driver.now), *lives], "raft")

    def _healed(self, told: list[Record]) -> float | None:
        """Return since when nothing is broken, if a nemesis has ended and nobody broke anything since."""
        if not self._world.healed:
            return None
        last = self._world.healed[-1]
        acts = self._world.journal.acts
        if any(act.name in BREAKING and act.now > last for act in acts) or self._world.injector.active:
            return None
        begun = [record.time for record in told if record.kind == "nemesis" and record.payload[1] == "begin"]
        return None if begun and begun[-1] > last else last

    def _held(self) -> dict[NodeId, Held]:
        """What the masters hold that are up."""
        deployment, found = self._deployment, dict[NodeId, Held]()
        for node_id in deployment.voters:
            master = deployment.master(node_id)
            if master is not None:
                found[node_id] = Held(master.raft.applied, master.plane, save(master.plane))
        return found
