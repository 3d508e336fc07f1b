"""What a node tells over HTTP: `/live` and `/ready` for those that start and stop it, `/metrics` for Prometheus.

Law: `/live` says whether the node's own loop answers, and nothing of other nodes. Whoever restarts what is not live must
not end a whole cluster because it has lost its majority.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeVar

from prometheus_client import ProcessCollector
from tornado.web import Application, RequestHandler

from agentflow.monitoring.metrics import text_of
from agentflow.monitoring.metrics_page import MetricsPage
from agentflow.server.node import NodeProcess
from agentflow.server.readiness import why_unready
from agentflow.transport.http import WebServer

__all__ = ["serve_pages"]

_T = TypeVar("_T")

PATIENCE_SECS: Final = 5.0
"""How long the node's loop may take to answer; a task that holds the interpreter's lock can delay it."""


def serve_pages(node: NodeProcess, listen: str) -> WebServer:
    """Serve a node's pages at `PORT` or `HOST:PORT`, from a thread of their own."""

    async def metrics() -> str:
        return text_of([await on_loop(node, node.meter.read)], process)

    process = ProcessCollector(registry=None)
    rules: list[Any] = [("/metrics", MetricsPage, {"read": metrics})]
    rules += [(path, handler, {"node": node}) for path, handler in (("/live", _Live), ("/ready", _Ready))]
    # Probes ask every few seconds: a line for each would bury the node's own log.
    application = Application(rules, log_function=lambda _: None)
    return WebServer(application, listen=listen, field="metrics")


async def on_loop(node: NodeProcess, fn: Callable[[], _T]) -> _T:
    """Call `fn` between two turns of a node; raises `TimeoutError` if it does not come to that."""

    async def call() -> _T:
        return fn()

    asked = asyncio.run_coroutine_threadsafe(call(), node.loop)
    return await asyncio.wait_for(asyncio.wrap_future(asked), PATIENCE_SECS)


class _Probe(RequestHandler):
    """A page for those that start and stop processes."""

    def initialize(self, node: NodeProcess) -> None:
        self.node = node

    def say(self, words: str, *, is_well: bool) -> None:
        self.set_status(200 if is_well else 503)
        self.set_header("Content-Type", "text/plain; charset=utf-8")
        self.set_header("Cache-Control", "no-store")
        self.finish(f"{self.node.id} {words}\n")


class _Live(_Probe):
    """Whether the node's loop answers."""

    async def get(self) -> None:
        try:
            await on_loop(self.node, lambda: None)
        except TimeoutError:
            self.say(f"has not answered for {PATIENCE_SECS:g} s", is_well=False)
        else:
            self.say("is live", is_well=True)


class _Ready(_Probe):
    """Whether the node can do its part."""

    async def get(self) -> None:
        try:
            reason = await on_loop(self.node, self._lacks)
        except TimeoutError:
            reason = f"it has not answered for {PATIENCE_SECS:g} s"
        self.say(f"is not ready: {reason}" if reason else "is ready", is_well=not reason)

    def _lacks(self) -> str:
        if self.node.ended.is_set():
            return "it is ending"
        # The probes may ask before the node has its place on the host.
        return why_unready(self.node.machine if self.node.id in self.node.host.hosted else None)
