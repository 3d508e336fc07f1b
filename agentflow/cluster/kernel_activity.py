"""Tells a Jupyter server that its kernel is in use while the kernel's tasks execute.

A server culls a kernel that runs no cell and has published nothing for `cull_idle_timeout`. The report is an update of
a display that does not exist, which front ends ignore. It answers no request, so no cell receives it.
"""

from __future__ import annotations

import threading
from collections.abc import Container
from typing import Any, Final

from agentflow._util.views import at_end
from agentflow.backends.backend import BackendView
from agentflow.backends.waiting import Reason
from agentflow.core.control.runs import StateCode
from agentflow.ids import RunId
from agentflow.introspection.cells import current_kernel
from agentflow.observe.waits import waits_now

MIN_INTERVAL_SECS: Final = 1.0
MAX_INTERVAL_SECS: Final = 20.0
INTERVAL_GROWTH: Final = 1.01
"""Reports become rarer during long work, because the server keeps every message for a closed page."""

STUCK: Final = frozenset({Reason.RESOURCE, Reason.NO_LEADER})
"""The reasons to wait that may last until a person steps in."""

REPORT: Final = {"data": {}, "metadata": {}, "transient": {"display_id": "agentflow-activity"}}


def report_activity(backend: BackendView, runs: Container[RunId]) -> None:
    """In a Jupyter kernel, report the work on these runs until the cluster closes."""
    kernel = current_kernel()
    if getattr(kernel, "iopub_socket", None) is not None:
        reporter = _Reporter(kernel, backend, runs)
        threading.Thread(target=reporter.run, name="agentflow-activity", daemon=True).start()


def has_worked(backend: BackendView, runs: Container[RunId], since: float) -> bool:
    """Whether one of the runs is executing, waits its turn, or has ended since then. Call it inside `backend.read`."""
    recent = [
        run
        for run in backend.plane().runs.values()
        if (run.finished_at < 0 or run.finished_at > since) and run.id in runs
    ]
    if not recent:
        return False
    if any(run.finished_at >= 0 or run.counts[StateCode.RUNNING] for run in recent):
        return True
    waits = waits_now(backend)
    return any(wait.cause.reason not in STUCK for run in recent for wait in waits.get(run.id, ()))


class _Reporter:
    """Sends the reports. Only the reading thread, of which there is one at a time, writes the attributes."""

    def __init__(self, kernel: Any, backend: BackendView, runs: Container[RunId]) -> None:
        self._kernel, self._backend, self._runs = kernel, backend, runs
        self._read_at = backend.now
        self._has_worked = False
        self._closed = threading.Event()
        at_end(backend, self._closed.set)

    def run(self) -> None:
        interval = MIN_INTERVAL_SECS
        while not self._closed.wait(interval):
            reader = threading.Thread(
                target=self._backend.read, args=[self._read], name="agentflow-activity", daemon=True
            )
            reader.start()
            reader.join(interval)
            # A task that runs on the cluster's loop keeps it from answering.
            while reader.is_alive() and not self._closed.is_set():
                self._report()
                reader.join(interval)
            if self._has_worked:
                self._report()
                interval = min(MAX_INTERVAL_SECS, interval * INTERVAL_GROWTH)
            else:
                interval = MIN_INTERVAL_SECS

    def _read(self) -> None:
        since, self._read_at = self._read_at, self._backend.now
        self._has_worked = has_worked(self._backend, self._runs, since)

    def _report(self) -> None:
        self._kernel.session.send(self._kernel.iopub_socket, "update_display_data", REPORT)
