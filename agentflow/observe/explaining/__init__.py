"""Answers in words to what people ask.

Why is there no leader, why did the worker not register, why is my task not moving, where did my message go.

Law: an explanation is read from the same state that decides; it never guesses. Every cause that `CAUSES` lists
is produced by a test, and no other is ever given.
"""

from agentflow.observe.explaining.cluster_health import diagnose
from agentflow.observe.explaining.findings import CAUSES, Explanation, Finding
from agentflow.observe.explaining.messages import arrivals, explain_message
from agentflow.observe.explaining.snapshot import ClusterSnapshot, Machines
from agentflow.observe.explaining.tasks import explain_task, first_left, locks_of

__all__ = [
    "CAUSES",
    "ClusterSnapshot",
    "Explanation",
    "Finding",
    "Machines",
    "arrivals",
    "diagnose",
    "explain_message",
    "explain_task",
    "first_left",
    "locks_of",
]
