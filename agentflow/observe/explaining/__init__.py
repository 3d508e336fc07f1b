"""Plain-language explanations: `cluster.diagnose()`, `run.explain()` and what happened to an agent's message.

`snapshot` holds the cluster state that explanations are computed from, and `findings` defines the result and
lists every cause. `cluster_health` diagnoses the whole cluster, using `masters`, `electability` and
`node_problems`. `tasks` explains one task, using `ready_tasks` and `nested_runs`. `messages` explains one
message.

Invariant: an explanation is computed from the state that the scheduler and Raft act on, and is never a guess.
Every cause in `CAUSES` is produced by a test, and no other cause is reported.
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
