"""Agents that talk: messages, subjects, mailboxes, and `AgentMachine`, the machine of one agent.

Everything here is pure: `now` is an argument, and the user's handlers run outside, in `agentflow.agents`.
Read `messages.py` first, then `machine.py`.

A request from agent a to agent b, and its reply:

1. a's handle passes an `Ask` to its machine. `AgentMachine._ask` sends the message and keeps a `Pending` request.
2. b's machine takes it in `_receive`. A forged or repeated message is buried as a dead letter; any other goes into the
   `Mailbox`, which decides by the message's type what happens when it is full.
3. `_hand_over` gives b's handle a batch of messages (`Mail`). The handle runs the handlers and reports `Done`.
4. `_conclude` sends b's reply: what the handler returned, or why there is nothing (`error_replies.failure`).
5. a's machine finds the request in `_settle` and answers its handle with the reply, or with the exception that the reply
   stands for (`error_replies.verdict`). If none comes in time, `_give_up` answers with `RequestTimeout`.

Other files: `bounds` (settings and counts), `handle_messages` (what a handle and its machine tell each other), `directory`
and `subjects` (which agents there are, and what they subscribed to), `pending_requests`, `dead_letters`, `audit` (the
story of each message, read from the trace).
"""

from __future__ import annotations

from agentflow.core.agents.dead_letters import DeadLetter
from agentflow.core.agents.directory import Directory
from agentflow.core.agents.machine import AgentConfig, AgentMachine, AgentStats
from agentflow.core.agents.messages import AgentMessage, MessageType

__all__ = [
    "AgentConfig",
    "AgentMachine",
    "AgentMessage",
    "AgentStats",
    "DeadLetter",
    "Directory",
    "MessageType",
]
