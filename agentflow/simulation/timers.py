"""Fires a timer of a node by hand: an election, a heartbeat, or one of its own."""

from __future__ import annotations

from agentflow.core.callbacks import CallbackMachine
from agentflow.core.machine import Machine
from agentflow.core.nodes.master import Master
from agentflow.core.raft import RaftMachine
from agentflow.core.raft.events import Role
from agentflow.errors import Refused


def expire(machine: Machine, now: float, name: str = "") -> None:
    """Make what a machine waits for due now.

    Raises
    ------
    Refused
        If it has no such timer, or none that can be fired by hand.
    """
    if isinstance(machine, CallbackMachine):
        timers = machine.timers
        chosen = name or min(timers, key=lambda each: (timers[each], str(each)), default="")
        if chosen not in timers:
            known = ", ".join(sorted(map(str, timers))) or "none"
            raise Refused(f"{machine.ctx.id} has no timer {chosen!r}; it has: {known}")
        timers[chosen] = now
    elif isinstance(machine, Master | RaftMachine):
        raft = machine.raft if isinstance(machine, Master) else machine
        if raft.role is Role.LEADER:
            raft.heartbeat_due = now
        else:
            raft.election_base = now - raft.election_timeout
    elif hasattr(machine, "expire"):
        machine.expire(now)
    else:
        raise Refused(f"a {type(machine).__name__} has no timer that can be fired by hand")
