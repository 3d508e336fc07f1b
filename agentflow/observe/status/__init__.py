"""The state of a cluster or a run as plain data, ready to be drawn.

`statuses` defines the data, and `clusters`, `runs` and `details` read it. For a run, `run_facts` says what
the client must provide, `functions` names and times its functions, `failures` groups its errors by cause,
`arguments` formats a task's call with the help of `guarded_repr`, `descriptions` adds the calls of its inputs,
`output` reads what it prints, and `provenance` says which results came
from the cache, and `stale_results` which from code that has been edited since.
`work` merges a cluster's runs by name and measures its throughput. The rest is computed from the
trace: `milestones` finds faults and elections, `spacetime` builds space-time diagrams, `graph_run` follows
custom nodes on their graph, and `narration` writes
their headlines and the captions of films. `message_labels` and `record_labels` describe single messages and
events, and `field_selector` reads the field that the user chose to show. `traffic` counts the messages between agents.

Invariant: a status is read in one iteration of the loop and is immutable. Drawing it never queries the cluster.
"""

from agentflow.observe.status.clusters import (
    LOG_TAIL,
    PATIENCE_SECS,
    cluster_status,
    parts_of,
    published,
    queue_of,
    within,
)
from agentflow.observe.status.run_time.timeline import critical_of
from agentflow.observe.status.runs import published_run, run_status
from agentflow.observe.status.statuses import (
    AttemptStatus,
    ClusterStatus,
    MasterStatus,
    QueuePoint,
    RunStatus,
    RunSummary,
    WorkerStatus,
    cut_off,
)
from agentflow.observe.tables.elections import Candidacy, Reign, reigns_of

__all__ = [
    "LOG_TAIL",
    "PATIENCE_SECS",
    "AttemptStatus",
    "Candidacy",
    "ClusterStatus",
    "MasterStatus",
    "QueuePoint",
    "Reign",
    "RunStatus",
    "RunSummary",
    "WorkerStatus",
    "cluster_status",
    "critical_of",
    "cut_off",
    "parts_of",
    "published",
    "published_run",
    "queue_of",
    "reigns_of",
    "run_status",
    "within",
]
