"""The calls that evaluate the nodes of a Dask graph: `DaskCall(name)(DaskNode(...), *inputs)`.

Dask forbids a task to modify its inputs, so within one process nodes, data and results are shared instead of copied.
This module does not import Dask; see `agentflow.cluster.integrations.dask_graph` for the translation.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable, Hashable
from typing import Any, Final

from agentflow._util.live_handles import EngineObject
from agentflow._util.system.forks import free_in_children
from agentflow.errors import Refused
from agentflow.execution.task_context.current_task import current_task
from agentflow.objects.copying import NEVER_COPIED, register_shared
from agentflow.objects.lending import StoredValue

_SHUFFLE_BY_TASKS: Final = 'build it again after dask.config.set({"dataframe.shuffle.method": "tasks"})'

_netcdf_turn: Final = free_in_children(threading.Lock())
"""xarray 2026.9 orders a file's locks by their `id`, so two writers in one process can deadlock on their copies."""


class DaskCall:
    """The function of all tasks whose keys have one prefix. Tables and the scheduler's estimates go by its name."""

    def __init__(self, name: str) -> None:
        self.__name__ = self.__qualname__ = name

    def __call__(self, node: DaskNode, /, *inputs: Any) -> Any:
        """Evaluate a node on the values of its dependencies."""
        if node.shuffle_host:
            _check_disk_shuffle(node.shuffle_host)
        values = (each.value if type(each) is DaskData else each for each in inputs)
        with _netcdf_turn if node.writes_netcdf else contextlib.nullcontext():
            result = node.node(dict(zip(node.inputs, values, strict=True)))
        is_sent = node.steps is None  # then the result is pickled in any case
        return result if is_sent or type(result) in NEVER_COPIED else StoredValue(result)


class DaskNode(EngineObject):
    """A node of a Dask graph.

    Attributes
    ----------
    node : dask.task_spec.GraphNode
        Dask's own object.
    inputs : tuple
        The keys of its dependencies, in the order of the task's arguments.
    shuffle_host : str
        If it uses the folder of a shuffle on disk, the machine that has the folder.
    writes_netcdf : bool
        Whether it writes to a netCDF file from a worker of Dask.
    steps : tuple
        What it computes, without keys, for the cache. Only the process that submits it has them.
    nbytes : int
        The size of the data in it.
    """

    # Without a `__dict__`, a submission does not search Dask's objects for code.
    __slots__ = ("inputs", "nbytes", "node", "shuffle_host", "steps", "writes_netcdf")

    def __init__(
        self,
        node: Any,
        inputs: tuple[Hashable, ...],
        shuffle_host: str,
        writes_netcdf: bool = False,
        steps: tuple[Any, ...] | None = None,
        nbytes: int = 0,
    ) -> None:
        self.node = node
        self.inputs = inputs
        self.shuffle_host = shuffle_host
        self.writes_netcdf = writes_netcdf
        self.steps = steps
        self.nbytes = nbytes

    def __reduce__(self) -> tuple[Any, ...]:
        return DaskNode, (self.node, self.inputs, self.shuffle_host, self.writes_netcdf)

    def __repr__(self) -> str:
        return f"<Dask task {self.node.key!r}>"

    def parts(self) -> tuple[Any, ...]:
        """Return what its fingerprint is computed from."""
        return (self.node, self.inputs) if self.steps is None else self.steps


class DaskData(EngineObject):
    """A value that stands in a Dask graph, such as a partition of `from_pandas`."""

    def __init__(self, value: Any) -> None:
        self.value = value


register_shared(DaskNode, DaskData)


def batch_execute_tasks(execute: Callable[[Any], Any], batch: DaskData) -> Any:
    """Make a call that Dask's own scheduler gave to an executor. `dask.array.store` needs the batch uncopied."""
    return execute(batch.value)


def _check_disk_shuffle(host: str) -> None:
    """Refuse what would lose or duplicate rows, since such a shuffle appends them to files in a temporary folder."""
    if socket.gethostname() != host:
        raise Refused(
            f"Dask's shuffle on disk works only on one machine, {host}, so this task did not run; {_SHUFFLE_BY_TASKS}"
        )
    if (task := current_task()) is not None and task.number > 1:
        raise Refused(
            f"a task of Dask's shuffle on disk cannot be repeated, because rows might be duplicated; {_SHUFFLE_BY_TASKS}"
        )
