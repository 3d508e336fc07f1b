"""Keeps a `LocalCluster` from closing a worker for good while that restarts.

Some time after each death of a worker, Dask looks whether one of that name is connected, and otherwise closes its nanny
(`SpecCluster._update_worker_status`). That is meant for the jobs of a batch system. But a call that ends its process does so
several times, so the check for an earlier death may fall into the restart after a later one. Nothing replaces that worker.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any, Final

from agentflow._util.patching import Patches

_TIMEOUT: Final = "distributed.deploy.lost-worker-timeout"
_NEVER: Final = "36500 days"
"""Any shorter time would only move the check, and Dask has no value that turns it off."""

_setting: Final = Patches()


def allow_restarts(client: Any, holder: Hashable) -> None:
    """Turn the check off until `restore_timeout`, if the client has a `LocalCluster` and the timeout is Dask's default."""
    import distributed

    if isinstance(client.cluster, distributed.LocalCluster):
        _setting.hold(holder)
        _setting.once(_TIMEOUT, _replace_default)


def restore_timeout(holder: Hashable) -> None:
    """Turn the check on again, unless there is another holder."""
    _setting.release(holder)


def _replace_default() -> None:
    from dask import config

    default = config.get(_TIMEOUT, config=config.merge(*config.defaults))
    _setting.undo_later(_TIMEOUT, _replace, _NEVER, default)
    _replace(default, _NEVER)


def _replace(old: str, new: str) -> None:
    from dask import config

    if config.get(_TIMEOUT) == old:  # any other value is the user's
        config.set({_TIMEOUT: new})
