"""The pace of nodes that are processes, unless something else is asked for."""

from __future__ import annotations

from typing import Any, Final

from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig

__all__ = ["HEALTH", "raft_config"]

HEALTH: Final = HealthCheckConfig(
    heartbeat_interval_secs=0.5, suspect_after_secs=1.5, offline_after_secs=10.0
)
"""How often workers beat, and when silence means death. One whose connection has ended is dead when it would be suspected."""


def raft_config(election_timeout_ms: float = 1000, **settings: Any) -> RaftConfig:
    """Give the settings of masters.

    Two elections take less than two time-outs, though the first one fails: messages and the disks need some time too.

    The next append tells the commit index if it leaves soon enough. To a client that waits for each write, an answer takes
    some milliseconds; a notice of its own would cost two more messages a member for each of them. Masters that share a
    machine are `thrifty` besides.
    """
    return RaftConfig.fast(
        election_timeout_ms=election_timeout_ms,
        heartbeat_interval_ms=election_timeout_ms / 10,
        commit_notice_ms=election_timeout_ms / 50,
        election_spread=(0.5, 0.9),
        **settings,
    )
