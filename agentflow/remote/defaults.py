"""The default timeouts of masters and workers that run as processes."""

from __future__ import annotations

from typing import Any, Final

from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig

HEALTH: Final = HealthCheckConfig(
    heartbeat_interval_secs=0.5, suspect_after_secs=1.5, offline_after_secs=10.0
)
"""The workers' heartbeat settings. A worker whose connection has closed is declared dead once it is suspected."""


def raft_config(election_timeout_ms: float = 1000, **settings: Any) -> RaftConfig:
    """Return the Raft settings for masters that run as processes.

    Election timeouts are spread so that two elections, including the time for messages and disk writes, fit
    into twice `election_timeout_ms` even if the first one fails.

    The commit index is sent with the next append if one follows soon. A client that waits for each write
    sends the next within milliseconds, and a separate notice would cost two more messages per member and
    write. Masters on one machine also use `thrifty`.
    """
    return RaftConfig.fast(
        election_timeout_ms=election_timeout_ms,
        heartbeat_interval_ms=election_timeout_ms / 10,
        commit_notice_ms=election_timeout_ms / 50,
        election_spread=(0.5, 0.9),
        **settings,
    )
