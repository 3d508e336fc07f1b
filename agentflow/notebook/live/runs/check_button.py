"""The button that checks a finished run. `static/check.js` is the browser's side.

The calls may take long, so they get a thread of their own: the action thread answers all views of the cluster.
"""

from __future__ import annotations

import contextvars
import logging
import threading
from typing import Any, ClassVar, NamedTuple

from agentflow.cluster.run_check.checker import check_run
from agentflow.cluster.run_check.findings import Names
from agentflow.cluster.run_check.survey import Survey
from agentflow.cluster.runs.run import DEFAULT_SAMPLE, Run, checkable, cluster_of, progress_of
from agentflow.errors import AgentflowError, Refused
from agentflow.introspection.cells import variable_of
from agentflow.notebook.live.scene import Action
from agentflow.notebook.run_verdicts import run_verdict_html

_log = logging.getLogger("agentflow")


class CheckButton:
    """The offer to check a run, and the latest check that was accepted.

    The feed's thread replaces the offer, and the action thread the check, each in one assignment.

    Parameters
    ----------
    context : Context
        That of the cell which opened the view. The calls see its settings, and print below it.
    """

    ACTIONS: ClassVar[frozenset[str]] = frozenset({"check", "check progress", "stop check"})

    def __init__(self, context: contextvars.Context) -> None:
        self._context = context
        self._offer = _Offer(version=-1, sample=DEFAULT_SAMPLE, calls=0)
        self._check: _Check | None = None

    def offer(self, run: Run) -> dict[str, Any]:
        """Return the part of a finished run's snapshot that draws the button; nothing if no call can be repeated."""
        progress = progress_of(run)
        if self._offer.version != progress.version:
            try:
                sizes = [len(group) for group in Survey(progress).groups]
            except AgentflowError:  # its calls have been freed
                sizes = []
            sample = max(DEFAULT_SAMPLE, len(sizes))
            self._offer = _Offer(progress.version, sample, calls=min(sample, sum(sizes)))
        offer = self._offer
        return {"check": {"version": offer.version, "calls": offer.calls}} if offer.calls else {}

    def action(self, name: str, run: Run, variable: str) -> Action:
        """Return one of the `ACTIONS`. Each answers with the state of the check."""
        if name == "check progress":
            return Action("", self._status, changes=False)
        if name == "stop check":
            return Action("", self._stop)
        sample = self._offer.sample
        line = f"{variable}.check({'' if sample == DEFAULT_SAMPLE else f'sample={sample}'})"
        return Action(line, lambda: self._start(run, variable))

    def _start(self, run: Run, variable: str) -> dict[str, Any]:
        offer = self._offer
        if not run.done or offer.version != progress_of(run).version:
            raise Refused(
                f"{run.id} has changed since the button was drawn; press it again when the run has ended"
            )
        # A double click must not repeat the side effects twice.
        if self._check is None or not self._check.is_running:
            names = Names(variable, variable_of(cluster_of(run), "cluster"))
            self._check = _Check(offer)
            arguments = (self._check.run, run, names)
            threading.Thread(
                target=self._context.copy().run, args=arguments, name="agentflow-check", daemon=True
            ).start()
        return self._status()

    def _stop(self) -> dict[str, Any]:
        if self._check is not None:
            self._check.is_stopping = True
        return self._status()

    def _status(self) -> dict[str, Any]:
        return {} if self._check is None else {"check": self._check.status()}


class _Offer(NamedTuple):
    """The `sample` that covers a version of the run, and the number of `calls` that it repeats."""

    version: int
    sample: int
    calls: int


class _Stopped(Exception):
    """The user has pressed "stop"."""


class _Check:
    """One check. Its thread sets the fields, `is_running` last, except that the action thread sets `is_stopping`."""

    def __init__(self, offer: _Offer) -> None:
        self.is_running = True
        self.is_stopping = False
        self._offer = offer
        self._done = 0
        self._html = ""
        self._message = ""

    def run(self, run: Run, names: Names) -> None:
        try:
            verdict = check_run(checkable(run), names, self._offer.sample, self._on_progress)
            self._html = run_verdict_html(verdict)
        except _Stopped:
            self._message = f"The check was stopped after {self._done:,} of {self._offer.calls:,} calls, without a verdict."
        except AgentflowError as error:
            self._message = f"{type(error).__name__}: {error}"
        except Exception as error:
            _log.exception("the check of %s failed", run.id)
            self._message = f"The check failed: {type(error).__name__}: {error}"
        finally:
            self.is_running = False

    def status(self) -> dict[str, Any]:
        return {
            "running": self.is_running,
            "stopping": self.is_stopping,
            "version": self._offer.version,
            "done": self._done,
            "total": self._offer.calls,
            "html": self._html,
            "message": self._message,
        }

    def _on_progress(self, done: int, total: int, expected_secs: float) -> None:
        self._done = done
        if self.is_stopping and done < total:
            raise _Stopped
