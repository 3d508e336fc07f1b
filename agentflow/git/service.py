"""`agentflow git serve`: hears of pushes, runs what they bring, and tells the forge how it went.

Law: what was heard is on disk before it is answered or acted on. The ledger decides; here it is only done.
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

from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.origin import Origin
from agentflow.errors import AgentflowError, InvalidConfig, Refused
from agentflow.git.commits import read_commit, read_heads
from agentflow.git.forge import Push, is_push, is_signed, read_push, write_status
from agentflow.git.journal import Journal
from agentflow.git.ledger import Effect, Job, Ledger, Look, Release, Start, State, Tell, Watch
from agentflow.git.program import GitFailed
from agentflow.git.settings import GitSettings
from agentflow.git.submitting import Order, Place, Submitter, open_cluster
from agentflow.git.workflows import MOST_BYTES, TIMEOUT_SECS, pack
from agentflow.transport.http import WebServer

__all__ = ["HOOKS", "GitService"]

HOOKS: Final = "/hooks"

HANDS: Final = 4
"""How many things are done at once."""

MAX_BODY_BYTES: Final = 8 << 20
"""The payload of a push lists its commits, with the files of each."""

_log = logging.getLogger("agentflow")


class GitService:
    """The service; it works from the moment it is made until it is closed.

    Parameters
    ----------
    settings : GitSettings
        What it goes by.
    place : Place
        The cluster that runs the workflows.
    listen : str
        Where it takes web hooks.
    """

    def __init__(self, settings: GitSettings, place: Place, listen: str) -> None:
        self.settings = settings
        self._place = place
        self._lock = threading.Lock()
        self._bell = threading.Event()
        self._is_closing = False
        self._looked_at: set[str] = set()
        self._submitter = Submitter(settings.variables)
        with contextlib.ExitStack() as opened:
            self._cluster = opened.enter_context(open_cluster(place))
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
        self._hands = ThreadPoolExecutor(HANDS, thread_name_prefix="agentflow-git")
        self._thread = threading.Thread(target=self._work, name="agentflow-git", daemon=True)
        self._thread.start()

    @property
    def url(self) -> str:
        """Where web hooks are to be sent."""
        return self._server.url + HOOKS

    def close(self) -> None:
        """Stop; what has yet to be done is done when the service is started again."""
        self._server.close()
        self._is_closing = True
        self._bell.set()
        self._thread.join()
        self._submitter.close()
        self._hands.shutdown(cancel_futures=True)
        self._opened.close()

    def push(self, push: Push) -> list[Job]:
        """Hear of a push; give what comes of it."""
        with self._ledger_open() as ledger:
            jobs = ledger.push(push.repository, push.branch, push.commit, time.time())
        _say_heard(jobs, "pushed to")
        return jobs

    # --- what is due --------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _ledger_open(self) -> Iterator[Ledger]:
        """Let one thread at a time change the ledger, and store what it changed."""
        with self._lock:
            yield self._ledger
            self._journal.save(self._ledger)
        self._bell.set()

    def _work(self) -> None:
        while not self._is_closing:
            self._bell.clear()
            try:
                with self._lock:
                    self._journal.save(self._ledger)
                    effects, next_at = self._ledger.due(time.time()), self._ledger.next_at()
            except AgentflowError as error:  # a full disk, for one: nothing is done that could be forgotten
                _log.error("%s", error)
                effects, next_at = [], time.time() + 1.0
            for effect in effects:
                self._hands.submit(self._do, effect)
            self._bell.wait(max(0.0, min(next_at - time.time(), 60.0)))

    def _do(self, effect: Effect) -> None:
        steps: dict[type[Any], Callable[[Any], None]] = {
            Start: self._start,
            Watch: self._watch,
            Release: self._release,
            Tell: self._tell,
            Look: self._look,
        }
        try:
            steps[type(effect)](effect)
        except Exception as error:
            _log.warning("%s", error, exc_info=not isinstance(error, AgentflowError))
            with self._ledger_open() as ledger:
                ledger.put_off(effect, time.time())

    def _start(self, effect: Start) -> None:
        job = effect.job
        run, error, is_final = self._submit(job)
        if self._submitter.is_closed:
            return  # it is due again when the service is back
        with self._ledger_open() as ledger:
            if run:
                ledger.started(job, run, time.time())
            elif is_final:
                ledger.ended(job, "error", error, time.time())
            else:
                ledger.put_off(effect, time.time())
        if run:
            _log.info("%s runs %s at %s", run, job.workflow, job.commit[:12])
        else:
            later = "" if is_final else "; it will be tried again"
            _log.warning("%s at %s was not submitted: %s%s", job.workflow, job.commit[:12], error, later)

    def _submit(self, job: Job) -> tuple[str, str, bool]:
        """Give the run, or why there is none and whether that is final."""
        flow = self.settings.workflows.get(job.workflow)
        if flow is None:
            return "", f"there is no workflow {job.workflow!r} in the configuration any more", True
        repository = self.settings.repository(job.repository)
        try:
            commit = read_commit(repository, job.commit, timeout_secs=TIMEOUT_SECS, max_bytes=MOST_BYTES)
            order = Order(
                self._place,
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
        outcome = self._submitter.submit(order)
        return outcome.run, outcome.error, outcome.is_final

    def _watch(self, effect: Watch) -> None:
        job = effect.job
        end = self._cluster.read(lambda: outcome_of(self._cluster.plane().runs.get(job.run)))
        with self._ledger_open() as ledger:
            if end is None:
                ledger.put_off(effect, time.time())
            else:
                state, said = end
                ledger.ended(job, state, said, time.time())
        if end is not None:
            _log.info("%s of %s at %s: %s", job.run, job.workflow, job.commit[:12], said)

    def _release(self, effect: Release) -> None:
        self._cluster.forget(effect.job.run)
        with self._ledger_open() as ledger:
            ledger.released(effect.job)

    def _tell(self, effect: Tell) -> None:
        write_status(self.settings.url, self.settings.token, effect.report)
        with self._ledger_open() as ledger:
            ledger.told(effect.report)

    def _look(self, effect: Look) -> None:
        heads = read_heads(self.settings.repository(effect.repository), timeout_secs=TIMEOUT_SECS)
        with self._ledger_open() as ledger:
            jobs = ledger.seen(effect, heads, time.time())
        if effect.repository not in self._looked_at:
            self._looked_at.add(effect.repository)
            _log.info("looks after %s, which has %d branches", effect.repository, len(heads))
        _say_heard(jobs, "found on")


def _say_heard(jobs: list[Job], how: str) -> None:
    for job in jobs:
        _log.info("%s was %s %s of %s", job.commit[:12], how, job.branch, job.repository)


def outcome_of(run: RunState | None) -> tuple[State, str] | None:
    """Say how a run ended; None while it goes on."""
    if run is None:
        return "error", "the masters do not know the run any more"
    if not run.done:
        return None
    failed = run.counts[StateCode.FAILED]
    if failed:
        task, report = next(iter(run.failed_with.items()), (0, None))
        said = "" if report is None else f": {run.ids[task]}: {report.type}: {report.message}"
        return "failure", f"{failed} of {len(run.ids)} tasks failed{said}"
    if run.counts[StateCode.CANCELLED]:
        return "error", "the run was cancelled"
    return "success", f"{len(run.ids)} tasks in {run.finished_at - run.submitted_at:.1f} s"


class _Hooks(RequestHandler):
    """Takes web hooks: quickly, as the forge waits for the answer."""

    def initialize(self, service: GitService) -> None:
        self._service = service

    def post(self) -> None:
        """Take one."""
        body = self.request.body
        if not is_signed(body, self.request.headers, self._service.settings.secret):
            hint = "the secret must be the service's, and the content type application/json"
            self._answer(403, error=f"the signature is missing or wrong; {hint}")
            return
        if not is_push(self.request.headers):
            self._answer(200, runs=[], note="only pushes are of interest")
            return
        try:
            push = read_push(body)
        except msgspec.MsgspecError as error:
            self._answer(400, error=f"this is not the payload of a push: {error}")
            return
        jobs = [] if push is None else self._service.push(push)
        self._answer(202 if jobs else 200, runs=[job.workflow for job in jobs])

    def _answer(self, status: int, **facts: Any) -> None:
        self.set_status(status)
        self.finish(facts)

    def log_exception(self, *error: Any) -> None:
        """Log what went wrong where the service logs."""
        _log.error("a web hook was not taken", exc_info=error)
