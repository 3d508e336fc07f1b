"""A node's HTTP endpoints: the probes `/live` and `/ready`, and `/metrics` for Prometheus.

`/live` checks only that the node's own event loop responds. It ignores other nodes, so that an orchestrator
that restarts failing processes does not restart a whole cluster for having lost its majority.

`/ready` checks that the node knows a leader and has applied nearly all entries that it knows to be committed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeVar

from prometheus_client import ProcessCollector
from tornado.web import Application, RequestHandler

from agentflow.core.nodes.master import Master
from agentflow.core.nodes.worker import Worker
from agentflow.monitoring.metrics import MetricsPage, text_of
from agentflow.server.node import NodeProcess
from agentflow.transport.http import WebServer

_T = TypeVar("_T")

LOOP_TIMEOUT_SECS: Final = 5.0
"""How long the event loop may take to respond. A task that holds the GIL can delay it."""

MAX_UNAPPLIED: Final = 1000
"""How many committed entries a ready master may have left to apply. They take a fraction of a second."""


def serve_endpoints(node: NodeProcess, listen: str) -> WebServer:
    """Serve a node's endpoints at `PORT` or `HOST:PORT` from a separate thread."""

    async def metrics() -> str:
        return text_of([await on_loop(node, node.meter.read)], process)

    process = ProcessCollector(registry=None)
    rules: list[Any] = [("/metrics", MetricsPage, {"read": metrics})]
    rules += [(path, handler, {"node": node}) for path, handler in (("/live", _Live), ("/ready", _Ready))]
    # Probes arrive every few seconds, and logging each would drown the node's own log.
    application = Application(rules, log_function=lambda _: None)
    return WebServer(application, listen=listen, field="metrics")


async def on_loop(node: NodeProcess, fn: Callable[[], _T]) -> _T:
    """Call `fn` on a node's event loop; raise `TimeoutError` if the loop does not respond."""

    async def call() -> _T:
        return fn()

    future = asyncio.run_coroutine_threadsafe(call(), node.loop)
    return await asyncio.wait_for(asyncio.wrap_future(future), LOOP_TIMEOUT_SECS)


class _Probe(RequestHandler):
    """A health probe with a plain-text reply."""

    def initialize(self, node: NodeProcess) -> None:
        self.node = node

    def reply(self, text: str, *, is_ok: bool) -> None:
        self.set_status(200 if is_ok else 503)
        self.set_header("Content-Type", "text/plain; charset=utf-8")
        self.set_header("Cache-Control", "no-store")
        self.finish(f"{self.node.id} {text}\n")


class _Live(_Probe):
    """Checks that the node's event loop responds."""

    async def get(self) -> None:
        try:
            await on_loop(self.node, lambda: None)
        except TimeoutError:
            self.reply(f"has not answered for {LOOP_TIMEOUT_SECS:g} s", is_ok=False)
        else:
            self.reply("is live", is_ok=True)


class _Ready(_Probe):
    """Checks that the node is ready for work."""

    async def get(self) -> None:
        try:
            reason = await on_loop(self.node, self._why_unready)
        except TimeoutError:
            reason = f"it has not answered for {LOOP_TIMEOUT_SECS:g} s"
        self.reply(f"is not ready: {reason}" if reason else "is ready", is_ok=not reason)

    def _why_unready(self) -> str:
        if self.node.ended.is_set():
            return "it is ending"
        # A probe may arrive before the node has been added to the host.
        return why_unready(self.node.machine if self.node.id in self.node.host.hosted else None)


def why_unready(machine: Master | Worker | None) -> str:
    """Return why a node is not ready, or "" if it is."""
    if machine is None:
        return "it is starting"
    if isinstance(machine, Worker):
        return "" if machine.leader is not None else "no leader has registered it yet"
    raft = machine.raft
    if raft.failure is not None:
        return f"its disk failed: {raft.failure}"
    if raft.leader is None:
        return "it knows no leader"
    behind = raft.commit - raft.applied
    if behind > MAX_UNAPPLIED:
        return f"it has {behind} committed entries to apply"
    return ""
