"""Keeps a `LocalCluster` from closing a worker for good while that restarts.

Some time after each death of a worker, Dask looks whether one of that name is connected, and otherwise closes its nanny
(`SpecCluster._update_worker_status`). That is meant for the jobs of a batch system. But a call that ends its process does so
several times, so the check for an earlier death may fall into the restart after a later one. Nothing replaces that worker.

So the check is off for the deaths that occur while our calls are on Dask. But it is also how Dask forgets a worker that has
ended for good, and `scale()` replaces only forgotten ones. `_forget_ended_workers` does that in its place.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Hashable
from typing import Any, Final

from agentflow._util.patching import Patches

FORGET_SECS: Final = 0.5
"""How often a `LocalCluster` is searched for workers that have ended for good."""

_TIMEOUT: Final = "distributed.deploy.lost-worker-timeout"
_NEVER: Final = "36500 days"
"""Any shorter time would only move the check, and Dask has no value that turns it off."""

_setting: Final = Patches()

_watched: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
"""The clusters of Dask for which `_forget_ended_workers` runs. If two threads add the same one, it runs twice, harmlessly."""


def allow_restarts(client: Any, holder: Hashable, has_calls: Callable[[], bool]) -> None:
    """Turn the check off while the holder `has_calls`, if the client has a `LocalCluster` and the timeout is the default."""
    import distributed

    cluster = client.cluster
    if not isinstance(client.cluster, distributed.LocalCluster):
        return
    # The setting outlasts the last call by a moment, since Dask's cluster may learn of a death after the client.
    _setting.linger(holder, has_calls)
    _setting.once(_TIMEOUT, _replace_default)
    if cluster not in _watched:
        _watched.add(cluster)
        cluster.loop.add_callback(_forget_ended_workers, weakref.ref(cluster))


def restore_timeout(holder: Hashable) -> None:
    """Turn the check on again at once, unless there is another holder."""
    _setting.release(holder)


def _forget_ended_workers(reference: weakref.ref[Any]) -> None:
    """Remove closed workers from a cluster of Dask, on its loop, until that cluster closes.

    This outlasts our calls, since a worker that has left during the last of them takes a while to close.
    """
    from distributed.core import Status

    cluster = reference()
    if cluster is None or cluster.status in (Status.closing, Status.closed):
        return
    for name, worker in list(cluster.workers.items()):
        if worker.status is Status.closed:  # a nanny is `running` while it restarts its worker
            del cluster.workers[name]
    cluster.loop.call_later(FORGET_SECS, _forget_ended_workers, reference)


def _replace_default() -> None:
    from dask import config

    default = config.get(_TIMEOUT, config=config.merge(*config.defaults))
    _setting.undo_later(_TIMEOUT, _replace, _NEVER, default)
    _replace(default, _NEVER)


def _replace(old: str, new: str) -> None:
    from dask import config

    if config.get(_TIMEOUT) == old:  # any other value is the user's
        config.set({_TIMEOUT: new})
