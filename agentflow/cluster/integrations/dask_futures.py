"""What `as_dask` does with the Dask clients of a cluster: it finds persisted data, and leaves results on Dask."""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Iterable
from typing import Any

from agentflow.execution.engines.adapters import adapter_for
from agentflow.execution.engines.on_dask import DaskAdapter
from agentflow.objects.engine_values import EngineValue


class DaskClients:
    """The Dask clients among the executors of a cluster's workers.

    Attributes
    ----------
    common : distributed.Client or None
        The client that runs all tasks, if one does.
    """

    def __init__(self, executors: Iterable[Any]) -> None:
        adapters = [None if isinstance(each, str) else adapter_for(each) for each in executors]
        on_dask = [each for each in adapters if isinstance(each, DaskAdapter)]
        self._adapters = {each.engine: each for each in on_dask}
        has_one = len(self._adapters) == 1 and len(on_dask) == len(adapters)
        self.common: Any = on_dask[0].client if has_one else None

    def find(self, key: Hashable) -> Any:
        """Return the future with a key, or None. Dask's optimizers keep only the keys of the futures in a graph."""
        if (distributed := sys.modules.get("distributed")) is None:
            return None
        for client in [*(each.client for each in self._adapters.values()), _default_client(distributed)]:
            if client is not None and key in client.futures:
                return distributed.Future(key, client)
        return None

    def future_of(self, held: object) -> Any:
        """Return an ordinary future for a result that is on one of these clients, and None for any other."""
        if type(held) is not EngineValue or held.engine not in self._adapters:
            return None
        return (
            None if (reference := held.reference) is None else self._adapters[held.engine].export(reference)
        )


def _default_client(distributed: Any) -> Any:
    try:
        return distributed.Client.current()
    except ValueError:  # the program has none
        return None


class ClientStandIn:
    """Passes for the client whose `get` method a scheduler is.

    Dask then calls its `persist`, and xarray writes files with locks that hold for all of Dask's workers. Neither has
    another way for a scheduler to ask for that.
    """

    def __init__(self, client: Any, persist: Callable[..., Any]) -> None:
        self._kind: type = type(client)
        self.persist = persist

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return self._kind
