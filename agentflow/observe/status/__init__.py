"""What a cluster and a run show of themselves at one instant: plain data, ready to be drawn.

Law: a status is read in one turn of the loop and never changes. Whoever draws one asks nobody anything.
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
from agentflow.observe.status.runs import critical_of, longest_chain, published_run, run_status
from agentflow.observe.status.statuses import (
    ClusterStatus,
    MasterStatus,
    QueuePoint,
    RunBrief,
    RunStatus,
    Try,
    WorkerStatus,
    cut_off,
)
from agentflow.observe.tables.elections import Candidacy, Reign, reigns_of

__all__ = [
    "LOG_TAIL",
    "PATIENCE_SECS",
    "Candidacy",
    "ClusterStatus",
    "MasterStatus",
    "QueuePoint",
    "Reign",
    "RunBrief",
    "RunStatus",
    "Try",
    "WorkerStatus",
    "cluster_status",
    "critical_of",
    "cut_off",
    "longest_chain",
    "parts_of",
    "published",
    "published_run",
    "queue_of",
    "reigns_of",
    "run_status",
    "within",
]
