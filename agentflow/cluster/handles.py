"""User-facing handles for nodes and for requests to custom nodes."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Generic, Protocol, TypeVar

from agentflow._util.views import Viewable
from agentflow.backends.backend import Backend, BackendView
from agentflow.core.raft import RaftStatus
from agentflow.errors import NoSuchNode, Refused
from agentflow.ids import NodeId
from agentflow.runtime.wait import OneTimeGate, Waitable

_H = TypeVar("_H")


class Nodes(Mapping[NodeId, _H], Generic[_H]):
    """Node handles by id. An unknown id raises `NoSuchNode`, which lists the known ones."""

    def __init__(self, ids: tuple[NodeId, ...], make: Callable[[NodeId], _H]) -> None:
        self._ids = ids
        self._make = make

    def __getitem__(self, node_id: NodeId) -> _H:
        if node_id not in self._ids:
            raise NoSuchNode(
                f"there is no node {node_id!r}; there are: {', '.join(self._ids) or 'none'}", node=node_id
            )
        return self._make(node_id)

    def __contains__(self, node_id: object) -> bool:
        return node_id in self._ids

    def get(self, node_id: NodeId, default: Any = None) -> Any:
        """Return the handle, or `default` if there is no such node."""
        return self._make(node_id) if node_id in self._ids else default

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._ids)

    def __len__(self) -> int:
        return len(self._ids)

    def __repr__(self) -> str:
        return f"{{{', '.join(repr(self._make(node_id)) for node_id in self._ids)}}}"


class _Faults(Protocol):
    """The cluster's own methods. Handles call these, so that a simulation records the calls."""

    def kill(self, node: Any) -> None: ...
    def restart(self, node: Any) -> None: ...
    def pause(self, node: Any) -> None: ...
    def resume(self, node: Any) -> None: ...


class NodeHandle(Viewable):
    """A node of a cluster; `id` is its name."""

    def __init__(self, backend: Backend, faults: _Faults, node_id: NodeId) -> None:
        self._backend = backend
        self._faults = faults
        self.id = node_id

    @property
    def state(self) -> str:
        """One of `up`, `paused`, `starting`, `down` and `removed`."""
        host = self._backend.deployment.host
        return self._backend.read(lambda: host.state(self.id) if self.id in host.nodes else "removed")

    @property
    def alive(self) -> bool:
        """Whether the node is up or paused."""
        return self.state in ("up", "paused")

    def kill(self) -> None:
        """Crash the node. Only the contents of its disk survive."""
        self._faults.kill(self.id)

    def restart(self) -> None:
        """Start the node again from its disk."""
        self._faults.restart(self.id)

    def pause(self) -> None:
        """Suspend the node."""
        self._faults.pause(self.id)

    def resume(self) -> None:
        """Resume the node after `pause`, or a worker after `Cluster.drain`."""
        self._faults.resume(self.id)

    def __eq__(self, other: Any) -> bool:
        return type(other) is type(self) and other.id == self.id and other._backend is self._backend

    def __hash__(self) -> int:
        return hash((type(self).__name__, self.id))

    def __repr__(self) -> str:
        try:
            return self._describe()
        except Refused:  # a forked child cannot read the node's state
            return f"<{self.id} of this process's parent>"

    def _describe(self) -> str:
        return f"<{self.id} {self.state}>"


class MasterHandle(NodeHandle):
    """A master of a cluster; `id` is its name."""

    def status(self) -> RaftStatus | None:
        """Return the master's Raft status, or None while it is down."""

        def read() -> RaftStatus | None:
            machine = self._backend.deployment.master(self.id)
            return None if machine is None else machine.raft.status()

        return self._backend.read(read)

    def is_leader(self) -> bool:
        """Return whether this master is the leader."""
        return self._backend.leader() == self.id

    def _describe(self) -> str:
        status = self.status()
        if status is None:
            return super()._describe()
        machine = self._backend.deployment.master(self.id)
        failed = ", its disk failed" if machine is not None and machine.raft.failure else ""
        return f"<{self.id} {status.role} term {status.term} commit {status.commit_index}{failed}>"


class WorkerHandle(NodeHandle):
    """A worker of a cluster; `id` is its name."""

    @property
    def group(self) -> str:
        """The group that the worker belongs to."""
        spec = self._backend.deployment.worker_specs.get(self.id)
        if spec is None:
            raise NoSuchNode(f"{self.id!r} was removed", node=self.id)
        return spec.group


def backend_of_node(handle: NodeHandle) -> BackendView:
    """Return the backend that runs a node; for the views."""
    return handle._backend


class Request:
    """A request that was sent without waiting, and its reply once there is one.

    In a simulation, the reply is part of the simulated state. Rewinding to before the reply removes it, and a different
    one may arrive later. Rewinding to before the request cancels the request.

    The loop stores the reply once, and any thread may read it.

    Parameters
    ----------
    label : str
        Describes the request in messages.
    replies : callable
        Returns the replies so far, or None if the request was undone by a rewind.
    advice : str
        What to do if there is no reply yet.
    signal : Waitable, optional
        Notified when the reply arrives.
    """

    def __init__(
        self, label: str, replies: Callable[[], list[Any] | None], advice: str, signal: Waitable | None = None
    ) -> None:
        self._label = label
        self._replies = replies
        self._advice = advice
        self._signal = signal

    @property
    def done(self) -> bool:
        """Whether the reply has arrived."""
        return bool(self._replies())

    @property
    def result(self) -> Any:
        """The reply. Raises if the reply is an error or has not arrived."""
        replies = self._replies()
        if replies is None:
            raise Refused(f"{self._label}: the simulation was rewound to before this was asked; ask again")
        if not replies:
            raise Refused(f"{self._label} has no answer yet; {self._advice}")
        if isinstance(replies[0], BaseException):
            raise replies[0].with_traceback(None)
        # A copy, so that the caller cannot change the state of a node.
        return copy.deepcopy(replies[0])

    def __repr__(self) -> str:
        replies = self._replies()
        state = "never asked" if replies is None else repr(replies[0]) if replies else "no answer yet"
        return f"<{self._label}: {state}>"


def send_request(backend: Backend, node_id: NodeId, message: Any, label: str) -> Request:
    """Send a message to a custom node of a live cluster, and keep its first reply."""
    replies: list[Any] = []
    gate = OneTimeGate()

    def on_reply(reply: Any, final: bool) -> None:
        if not replies:
            replies.append(reply)
            gate.open()

    backend.ask(node_id, message, on_reply)
    return Request(label, lambda: replies, "look again later, or use ask(), which waits for it", gate)


def await_reply(backend: Backend, request: Request, timeout: float) -> bool:
    """Wait for the reply to a request; return False on timeout."""
    return backend.wait(request._signal, lambda: request.done, timeout)
