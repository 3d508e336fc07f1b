"""A one-sentence definition of each built-in property, shown beside verdicts."""

from __future__ import annotations

from typing import Final

from agentflow.check.masters.judge import Judge
from agentflow.check.masters.raft import SAFETY
from agentflow.check.masters.raft_safety import AppliedOnce
from agentflow.check.masters.raft_service import LivesAfterHealing

RAFT: Final[tuple[type[Judge], ...]] = (*SAFETY, AppliedOnce, LivesAfterHealing)

MEANINGS: Final[dict[str, str]] = {
    **{judge.promise: str(judge.__doc__).partition("\n")[0] for judge in RAFT},
    "linearizable": "Every operation appears to take effect atomically, at some point between its call and its return.",
    "replicas agree": "Masters that have applied the same entries have the same state.",
    "each command takes effect once": "A command that a client retries is not applied a second time.",
    "submitted once": "Each task of a run is submitted once.",
    "inputs first": "A task starts only after its dependencies have completed.",
    "attempts fenced": "Only the newest attempt at a task can complete it.",
    "completed once": "A task that has ended neither starts nor ends again.",
    "no task lost": "When a run is over, each of its tasks has ended.",
    "completed by its worker": "A completed attempt was started once, by the worker that the masters recorded.",
    "sent before handled": "An agent handles only messages that were sent.",
    "fifo per pair": "Messages from one agent to another are handled in the order in which they were sent.",
    "at most once": "No message is handled twice.",
    "answers to their own caller": "A reply reaches only the agent that sent the request, while it is still waiting.",
    "no node fails": "No callback of a node raises an exception.",
    "messages go to nodes that exist": "Every message is addressed to a node that exists or has existed.",
    "nodes share only messages": "Nodes share no mutable state, such as a list in a class attribute or a global variable.",
    "messages go to neighbours": "A node sends only to its neighbours in the topology.",
    "agreement": "No two decisions differ.",
    "validity": "Every decided value was proposed by the user of some node.",
}
"""The definitions by property name. Those of Raft are the first lines of the checkers' docstrings."""
