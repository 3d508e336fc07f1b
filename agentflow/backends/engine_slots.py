"""Keeps the slots of workers in step with the capacity of Dask or Ray, whose workers come and go."""

from __future__ import annotations

import dataclasses
import functools
import threading
from collections.abc import Callable
from typing import Any, Final

from agentflow.backends.deployment import Deployment
from agentflow.backends.engine_shares import Backlog, share_of, trouble_of, with_wanted_resources
from agentflow.core.nodes.worker import Resize
from agentflow.execution.engines.adapters import adapter_for
from agentflow.executors.adapter import Adapter, Capacity
from agentflow.ids import NodeId

POLL_SECS: Final = 0.5


class EngineSlots:
    """Asks the engines of a cluster for their capacity, on a thread that starts with the first engine.

    Parameters
    ----------
    deployment : callable
        Returns the workers' deployment.
    read : callable
        Calls a function on the cluster's event loop.
    resize : callable
        Passes a request to a worker.
    """

    def __init__(
        self,
        deployment: Callable[[], Deployment],
        read: Callable[[Callable[[], None]], None],
        resize: Callable[[NodeId, Resize], None],
    ) -> None:
        self.troubles: dict[NodeId, str] = {}
        """The workers whose engines cannot run anything, with the reasons."""
        self._deployment = deployment
        self._read = read
        self._resize = resize
        self._engines: dict[int, tuple[Any, Adapter, Backlog]] = {}
        """Executors with their adapters and backlogs, by `id`."""
        self._closed = threading.Event()
        self._lock = threading.Lock()
        """Held while the event loop is used, so that it does not stop meanwhile."""
        self._thread = threading.Thread(target=self._poll, name="agentflow-engines", daemon=True)

    def watch(self, executor: Any) -> None:
        """Follow an executor if it is Dask or Ray."""
        if (adapter := adapter_for(executor)) is not None:
            with self._lock:
                self._engines[id(executor)] = executor, adapter, Backlog()
                if self._thread.ident is None:
                    self._thread.start()

    def close(self) -> None:
        """Stop asking."""
        with self._lock:
            self._closed.set()
        if self._thread.is_alive():
            self._thread.join(1.0)

    def _poll(self) -> None:
        while not self._closed.is_set():
            found = {key: adapter.capacity() for key, (_, adapter, _) in self._engines.copy().items()}
            with self._lock:
                if not self._closed.is_set():
                    self._read(functools.partial(self._apply, found))
            self._closed.wait(POLL_SECS)

    def _apply(self, capacities: dict[int, Capacity | None]) -> None:
        deployment, troubles = self._deployment(), {}
        specs, plane = deployment.worker_specs, deployment.plane()
        for key, capacity in capacities.items():
            if capacity is None:  # the runner reports an engine that does not answer
                continue
            _, adapter, backlog = self._engines[key]
            workers = {
                each: spec
                for each, spec in specs.items()
                if id(deployment.executor_of(spec)) == key and deployment.host.state(each) == "up"
            }
            capacity = with_wanted_resources(capacity, plane, workers)
            depth = backlog.follow(capacity, plane, workers)
            drained = {each.id for each in plane.workers.values() if each.draining}
            following = sum(workers[each].follows_engine for each in workers.keys() - drained) or 1
            for worker, spec in workers.items():
                if trouble := trouble_of(plane, worker, spec, capacity):
                    troubles[worker] = f"{adapter.name} has {trouble}"
                state = plane.workers.get(worker)
                slots, engine = share_of(capacity, depth, following if spec.follows_engine else 1)
                slots = slots if spec.follows_engine else spec.max_tasks
                if (spec.max_tasks, spec.engine) != (slots, engine):
                    specs[worker] = dataclasses.replace(spec, max_tasks=slots, engine=engine)
                if (
                    state
                    and state.alive
                    and (state.slots_towards(slots), engine) != (state.slots, state.engine)
                ):
                    self._resize(worker, Resize(slots, engine))
        self.troubles = troubles
