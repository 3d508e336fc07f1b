"""`agentflow git serve`: receives pushes, runs their workflows, and reports the results to the forge.

Every event is stored on disk before it is acknowledged or acted on. `Ledger` makes the decisions; this
module does the I/O.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import msgspec
from tornado.web import Application, RequestHandler

from agentflow.backends.run_duration import elapsed_secs
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.origin import Origin
from agentflow.errors import AgentflowError, InvalidConfig, Refused
from agentflow.git.commits import GitFailed, read_commit, read_heads
from agentflow.git.forge import Push, is_push, is_signed, read_push, write_status
from agentflow.git.journal import Journal
from agentflow.git.ledger import Effect, Job, Ledger, Poll, Release, SendReport, Start, State, Watch
from agentflow.git.settings import GitSettings
from agentflow.git.submitting import ClusterAddress, Submission, Submitter, open_cluster
from agentflow.git.workflows import MAX_BYTES, TIMEOUT_SECS, pack
from agentflow.transport.http import WebServer

HOOKS: Final = "/hooks"

THREADS: Final = 4
"""How many effects are performed concurrently."""

MAX_BODY_BYTES: Final = 8 << 20
"""The limit on a webhook's payload, which lists every pushed commit with its files."""

_log = logging.getLogger("agentflow")


class GitService:
    """The git service. It runs from its creation until `close`.

    Parameters
    ----------
    settings : GitSettings
        The configuration.
    address : ClusterAddress
        The cluster that runs the workflows.
    listen : str
        The address at which it receives webhooks.
    """

    def __init__(self, settings: GitSettings, address: ClusterAddress, listen: str) -> None:
        self.settings = settings
        self._address = address
        self._lock = threading.Lock()
        self._wakeup = threading.Event()
        self._is_closing = False
        self._polled: set[str] = set()
        self._submitter = Submitter(settings.variables)
        with contextlib.ExitStack() as opened:
            self._cluster = opened.enter_context(open_cluster(address))
            self._journal = Journal(settings.state)
            opened.callback(self._journal.close)
            self._ledger = Ledger(
                settings.wanted,
                settings.repositories,
                settings.poll_secs,
                settings.keep_runs,
                self._journal.records(),
            )
            routes = [(HOOKS, _Hooks, {"service": self})]
            self._server = WebServer(Application(routes), listen, max_body_bytes=MAX_BODY_BYTES)
            self._opened = opened.pop_all()
        self._pool = ThreadPoolExecutor(THREADS, thread_name_prefix="agentflow-git")
        self._thread = threading.Thread(target=self._work, name="agentflow-git", daemon=True)
        self._thread.start()

    @property
    def url(self) -> str:
        """The URL for webhooks."""
        return self._server.url + HOOKS

    def close(self) -> None:
        """Stop the service. Unfinished work resumes when it is started again."""
        self._server.close()
        self._is_closing = True
        self._wakeup.set()
        self._thread.join()
        self._submitter.close()
        self._pool.shutdown(cancel_futures=True)
        self._opened.close()

    def push(self, push: Push) -> list[Job]:
        """Record a push, and return the jobs that it creates."""
        with self._changing_ledger() as ledger:
            jobs = ledger.push(push.repository, push.branch, push.commit, time.time())
        _log_jobs(jobs, "pushed to")
        return jobs

    # --- effects ------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _changing_ledger(self) -> Iterator[Ledger]:
        """Lock the ledger, then store its changes and wake the main loop."""
        with self._lock:
            yield self._ledger
            self._journal.save(self._ledger)
        self._wakeup.set()

    def _work(self) -> None:
        while not self._is_closing:
            self._wakeup.clear()
            try:
                with self._lock:
                    self._journal.save(self._ledger)
                    effects, next_at = self._ledger.due(time.time()), self._ledger.next_at()
            except AgentflowError as error:  # such as a full disk: do nothing that could not be recorded
                _log.error("%s", error)
                effects, next_at = [], time.time() + 1.0
            for effect in effects:
                self._pool.submit(self._perform, effect)
            self._wakeup.wait(max(0.0, min(next_at - time.time(), 60.0)))

    def _perform(self, effect: Effect) -> None:
        handlers: dict[type[Any], Callable[[Any], None]] = {
            Start: self._start,
            Watch: self._watch,
            Release: self._release,
            SendReport: self._send_report,
            Poll: self._poll,
        }
        try:
            handlers[type(effect)](effect)
        except Exception as error:
            _log.warning("%s", error, exc_info=not isinstance(error, AgentflowError))
            with self._changing_ledger() as ledger:
                ledger.postpone(effect, time.time())

    def _start(self, effect: Start) -> None:
        job = effect.job
        run, error, is_final = self._submit(job)
        if self._submitter.is_closed:
            return  # it is retried when the service restarts
        with self._changing_ledger() as ledger:
            if run:
                ledger.started(job, run, time.time())
            elif is_final:
                ledger.ended(job, "error", error, time.time())
            else:
                ledger.postpone(effect, time.time())
        if run:
            _log.info("%s runs %s at %s", run, job.workflow, job.commit[:12])
        else:
            later = "" if is_final else "; it will be tried again"
            _log.warning("%s at %s was not submitted: %s%s", job.workflow, job.commit[:12], error, later)

    def _submit(self, job: Job) -> tuple[str, str, bool]:
        """Submit a job; return the run id, the error if there is no run, and whether that error is permanent."""
        flow = self.settings.workflows.get(job.workflow)
        if flow is None:
            return "", f"there is no workflow {job.workflow!r} in the configuration any more", True
        repository = self.settings.repository(job.repository)
        try:
            commit = read_commit(repository, job.commit, timeout_secs=TIMEOUT_SECS, max_bytes=MAX_BYTES)
            submission = Submission(
                self._address,
                f"git/{job.workflow}/{job.commit}",
                Origin(repository.url, job.branch, commit.hash, flow.path),
                flow.arguments,
                pack(commit, flow.path),
            )
        except GitFailed as error:
            return "", str(error), False
        except (InvalidConfig, Refused) as error:
            return "", str(error), True
        except AgentflowError as error:
            return "", str(error), False
        result = self._submitter.submit(submission)
        return result.run, result.error, result.is_final

    def _watch(self, effect: Watch) -> None:
        job = effect.job
        end = self._cluster.read(lambda: outcome_of(self._cluster.plane().runs.get(job.run)))
        with self._changing_ledger() as ledger:
            if end is None:
                ledger.postpone(effect, time.time())
            else:
                state, message = end
                ledger.ended(job, state, message, time.time())
        if end is not None:
            _log.info("%s of %s at %s: %s", job.run, job.workflow, job.commit[:12], message)

    def _release(self, effect: Release) -> None:
        self._cluster.forget(effect.job.run)
        with self._changing_ledger() as ledger:
            ledger.released(effect.job)

    def _send_report(self, effect: SendReport) -> None:
        write_status(self.settings.url, self.settings.token, effect.report)
        with self._changing_ledger() as ledger:
            ledger.reported(effect.report)

    def _poll(self, effect: Poll) -> None:
        heads = read_heads(self.settings.repository(effect.repository), timeout_secs=TIMEOUT_SECS)
        with self._changing_ledger() as ledger:
            jobs = ledger.polled(effect, heads, time.time())
        if effect.repository not in self._polled:
            self._polled.add(effect.repository)
            _log.info("looks after %s, which has %d branches", effect.repository, len(heads))
        _log_jobs(jobs, "found on")


def _log_jobs(jobs: list[Job], how: str) -> None:
    for job in jobs:
        _log.info("%s was %s %s of %s", job.commit[:12], how, job.branch, job.repository)


def outcome_of(run: RunState | None) -> tuple[State, str] | None:
    """Return a run's final state and a description, or None while it is running."""
    if run is None:
        return "error", "the masters do not know the run any more"
    if not run.done:
        return None
    failed = run.counts[StateCode.FAILED]
    if failed:
        task, report = next(iter(run.failed_with.items()), (0, None))
        message = "" if report is None else f": {run.ids[task]}: {report.type}: {report.message}"
        return "failure", f"{failed} of {len(run.ids)} tasks failed{message}"
    if run.counts[StateCode.CANCELLED]:
        return "error", "the run was cancelled"
    return "success", f"{len(run.ids)} tasks in {elapsed_secs(run, run.finished_at):.1f} s"


class _Hooks(RequestHandler):
    """Receives webhooks. It only records them, because the forge is waiting for the reply."""

    def initialize(self, service: GitService) -> None:
        self._service = service

    def post(self) -> None:
        """Handle a webhook."""
        body = self.request.body
        if not is_signed(body, self.request.headers, self._service.settings.secret):
            hint = "the secret must be the service's, and the content type application/json"
            self._reply(403, error=f"the signature is missing or wrong; {hint}")
            return
        if not is_push(self.request.headers):
            self._reply(200, runs=[], note="only pushes are of interest")
            return
        try:
            push = read_push(body)
        except msgspec.MsgspecError as error:
            self._reply(400, error=f"this is not the payload of a push: {error}")
            return
        jobs = [] if push is None else self._service.push(push)
        self._reply(202 if jobs else 200, runs=[job.workflow for job in jobs])

    def _reply(self, status: int, **facts: Any) -> None:
        self.set_status(status)
        self.finish(facts)

    def log_exception(self, *error: Any) -> None:
        """Log an error to the service's logger."""
        _log.error("failed to handle a webhook", exc_info=error)
