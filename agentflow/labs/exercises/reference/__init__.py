"""Our solutions to the labs that later labs build on, for students who have none of their own.

They are written as a student writes them in a cell. The statements in `agentflow.labs.exercises.course` define their
interfaces.
"""

from agentflow.labs.exercises.reference.at_most_once import AtMostOnce
from agentflow.labs.exercises.reference.raft import Raft
from agentflow.labs.exercises.reference.store import Store

__all__ = ["AtMostOnce", "Raft", "Store"]
