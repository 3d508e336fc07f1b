"""Agents that talk: `AgentCommunication` on the kernel's bus, a cluster or a simulation.

- `agent` is the handle. Its parts: `sending`, `asking` (with `inquiry`, and `call` and `stream`: what one waits for), `receiving`,
  `acting`.
- `bus`, `live`: what carries agents; `agentflow.simulation.agents` does so in virtual time.
- `hosted`, `consumer`, `handlers`, `thread`, `room`: an agent's node, and how its handlers are run; `recorded` is one.
- `frames`, `audit_table`, `audit`, `mail_facts`: what happened, as tables, in SQLite, and for the judges.
"""

from __future__ import annotations

from agentflow.agents.agent import AgentCommunication
from agentflow.core.agents import AgentMessage, AgentStats, DeadLetter, MessageType

__all__ = ["AgentCommunication", "AgentMessage", "AgentStats", "DeadLetter", "MessageType"]
