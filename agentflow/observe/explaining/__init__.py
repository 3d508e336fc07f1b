"""Plain-language explanations: `cluster.diagnose()`, `run.explain()` and what happened to an agent's message.

`snapshot` holds the cluster state that explanations are computed from, and `findings` defines the result and
lists every cause. `cluster_health` diagnoses the whole cluster, using `masters`, `electability` and
`node_problems`. `tasks` explains one task, using `ready_tasks`, `failed_attempts`, `halved_rows` and `nested_runs`.
`messages` explains one message. `stuck_runs` decides whether waiting for runs is of any use.

Invariant: an explanation is computed from the state that the scheduler and Raft act on, and is never a guess.
Every cause in `CAUSES` is produced by a test, and no other cause is reported.
"""

import lazy_loader as _lazy_loader

__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
