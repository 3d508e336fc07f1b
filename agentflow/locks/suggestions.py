"""The names that other libraries use for the arguments of locks. A `TypeError` for one suggests the replacement."""

from __future__ import annotations

from typing import Final

from agentflow._util.suggestions import suggestion_table

_WAIT: Final = "timeout timeout_s acquire_timeout blocking_timeout max_wait wait_secs wait_timeout"
_BLOCK: Final = "block blocking wait"
_TTL: Final = "duration expire expires lease lease_secs lock_ttl_secs ttl"

_COMMON: Final = suggestion_table(
    {"key=": "lock_key name", "the ttl_secs= of the DistributedLock": f"{_TTL} ttl_secs"}
)

ARGUMENTS_OF_WAITING: Final = _COMMON | suggestion_table(
    {
        "max_duration=, the seconds to wait for the lock": f"{_WAIT} timeout_secs",
        "max_duration=None to wait indefinitely, or max_duration=0 not to wait": _BLOCK,
    }
)

ARGUMENTS_OF_HOLD_ALL: Final = ARGUMENTS_OF_WAITING | suggestion_table({"keys=": "lock_key name names"})

ARGUMENTS_OF_HOLDING: Final = ARGUMENTS_OF_WAITING | suggestion_table(
    {"holders=": "limit max_holders max_leases permits", "keep_secs=": "keep lock_at_least_for"}
)

ARGUMENTS_OF_CLUSTER_LOCK: Final = ARGUMENTS_OF_HOLDING | suggestion_table(
    {"the lock_ttl_secs= of af.Cluster or af.connect": f"{_TTL} ttl_secs"}
)

ARGUMENTS_OF_ACQUIRE: Final = _COMMON | suggestion_table(
    {"acquire_blocking(key, max_duration=seconds) to wait": f"{_WAIT} {_BLOCK} max_duration timeout_secs"}
)

ARGUMENTS_OF_DISTRIBUTED_LOCK: Final = suggestion_table(
    {
        "max_duration= of BlockingLock to wait for a lock, or timeout_secs= for each call to the database": _WAIT,
        "ttl_secs=": _TTL,
    }
)
