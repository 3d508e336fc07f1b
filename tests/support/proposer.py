"""A client of `RaftNode` that keeps many commands in flight."""

from collections.abc import Callable
from typing import Any

from agentflow import RaftNode
from agentflow.core.nodes.raft_member import Proposal


class Proposer:
    """Batches the proposals that a client makes in one turn of the loop.

    The loop owns it.

    Use it only on agentflow's loop. Each command's callback is called there with `Committed`, or with the
    error that `RaftNode.propose` would raise. There is no timeout.

    Parameters
    ----------
    node : RaftNode
        A running node.
    """

    def __init__(self, node: RaftNode) -> None:
        self._node = node.id
        self._driver = node._running().driver
        self._data: list[bytes] = []
        self._callbacks: list[Callable[[Any], None]] = []

    def propose(self, command: bytes, callback: Callable[[Any], None]) -> None:
        """Propose a command."""
        if not self._data:
            self._driver.call_soon(self._send)
        self._data.append(command)
        self._callbacks.append(callback)

    def _send(self) -> None:
        data, callbacks = tuple(self._data), self._callbacks
        self._data, self._callbacks = [], []

        def on_reply(outcome: Any, final: bool) -> None:
            outcomes = outcome if isinstance(outcome, tuple) else [outcome] * len(callbacks)
            for callback, each in zip(callbacks, outcomes, strict=True):
                callback(each)

        self._driver.ask(self._node, Proposal(data), on_reply)
