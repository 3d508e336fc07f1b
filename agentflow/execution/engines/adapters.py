"""Chooses the adapter for an engine that can keep values between calls: Dask or Ray."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from agentflow.executors.adapter import Adapter
from agentflow.executors.engines import RayExecutor


def adapter_for(executor: Any, keywords: Mapping[str, Any] | None = None) -> Adapter | None:
    """Return a new adapter for an `executor=` argument, or None. `keywords` go to each `submit` of Dask."""
    if isinstance(executor, str) and executor == "ray":
        executor = RayExecutor()
    # The user's subclass may do more in `submit`, which an adapter would bypass.
    if type(executor) is RayExecutor:
        from agentflow.execution.engines.on_ray import RayAdapter

        return RayAdapter(executor.options)
    if (distributed := sys.modules.get("distributed")) is None:
        return None
    if isinstance(executor, distributed.Client):
        executor = executor.get_executor()
    # It has no public way back to its client and its options. Without them, it is used as any other executor.
    if type(executor) is distributed.cfexecutor.ClientExecutor and vars(executor).keys() >= {
        "_client",
        "_kwargs",
    }:
        from agentflow.execution.engines.on_dask import DaskAdapter

        return DaskAdapter(executor._client, {**executor._kwargs, **(keywords or {})})
    return None
