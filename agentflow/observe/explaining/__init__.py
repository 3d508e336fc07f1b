"""Plain-language explanations: `cluster.diagnose()`, `run.explain()` and what happened to an agent's message.

`snapshot` holds the cluster state that explanations are computed from, and `findings` defines the result and
lists every cause. `cluster_health` diagnoses the whole cluster, using `masters`, `electability` and
`node_problems`. `tasks` explains one task, using `ready_tasks`, `failed_attempts` and `nested_runs`.
`messages` explains one message. `stuck_runs` decides whether waiting for runs is of any use.

Invariant: an explanation is computed from the state that the scheduler and Raft act on, and is never a guess.
Every cause in `CAUSES` is produced by a test, and no other cause is reported.
"""

from agentflow.observe.explaining.cluster_health import diagnose as diagnose
from agentflow.observe.explaining.findings import CAUSES as CAUSES
from agentflow.observe.explaining.findings import Explanation as Explanation
from agentflow.observe.explaining.findings import Finding as Finding
from agentflow.observe.explaining.messages import arrivals as arrivals
from agentflow.observe.explaining.messages import explain_message as explain_message
from agentflow.observe.explaining.snapshot import ClusterSnapshot as ClusterSnapshot
from agentflow.observe.explaining.snapshot import Machines as Machines
from agentflow.observe.explaining.tasks import explain_task as explain_task
from agentflow.observe.explaining.tasks import first_left as first_left
from agentflow.observe.explaining.tasks import locks_of as locks_of
