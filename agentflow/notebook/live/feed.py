"""Updates the live views of a cluster, and runs the actions that they request.

One thread per cluster writes to its views, at most ten times a second, and less often if a view would exceed
its share of CPU time or bandwidth. The thread exits while no view is visible. Actions run in order on a
second thread, and their errors are sent to the view. A view that fails to draw shows the error and is
retried, without affecting the others. A view whose subject has ended gets one final update, and then only
answers queries until the subject changes again.
"""

from __future__ import annotations

import collections
import contextlib
import logging
import threading
import time
import traceback
import weakref
from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

import msgspec

from agentflow._util import views
from agentflow._util.system.forks import free_in_children, in_children
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.cluster.runs.run import Run, cluster_of
from agentflow.errors import AgentflowError, Closed, InvalidConfig, Refused
from agentflow.notebook.graph_layout import is_warm
from agentflow.notebook.live import outputs, session
from agentflow.notebook.live.scene import BYTES_PER_SECOND, ClusterReading, Scene, short
from agentflow.notebook.live.tail import Tail

SYNCED: Final = frozenset({"fixed", "snapshot", "failed"})
"""The attributes of a `View` that the browser draws."""


class Requester(Protocol):
    """The sender of a message to a view, which receives the reply."""

    @property
    def may_change(self) -> bool:
        """Whether the sender may run actions that change the cluster."""
        ...

    def send(self, content: Any, buffers: Any = None) -> None:
        """Send a message to the browser."""
        ...


class View(Requester, Protocol):
    """A widget or a view of the web page. Setting an attribute sends it to the browser."""

    scene: Scene
    fixed: Any
    snapshot: Any
    failed: Any
    picture: Any

    @property
    def has_still(self) -> bool:
        """Whether the view needs a static picture once its subject has ended."""
        ...


# --- the feed -----------------------------------------------------------------------------------------------

TICK_SECS: Final = 0.1
UNSEEN_SECS: Final = 20.0
"""A visible view sends a heartbeat every few seconds. After this long without one, it counts as hidden."""

RETRY_SECS: Final = 1.0
"""The delay before a view that failed to draw is retried."""

PICTURE_SECS: Final = 5.0
PICTURE_SHARE: Final = 0.01
"""The minimum interval between pictures for the saved notebook, and the fraction of a core that they may use."""

LINGER_SECS: Final = 0.5
"""How long the action thread waits for another job before it exits."""

CLOSED: Final = "the cluster is closed"

_log = logging.getLogger("agentflow")


class ViewState:
    """The feed's bookkeeping for one view."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.seen_at = time.monotonic()
        self.called = 0
        """The number of heartbeats received from the browser."""
        self.behind = False
        self.due = 0.0
        self.bytes = 0
        self.picture_due = 0.0
        self.is_finished = False
        """Whether the final snapshot has been sent."""
        self.drawing = threading.RLock()
        """Held while the picture is drawn, since the feed's thread and the one that closes the cluster both do that."""


class Feed:
    """Updates all views of one cluster."""

    def __init__(self, cluster: ClusterAPI) -> None:
        self._cluster = weakref.ref(cluster)
        self._views: dict[int, ViewState] = {}
        self._finished: weakref.WeakSet[View] = weakref.WeakSet()
        """The views that have had a final snapshot. They still have buttons, until the cluster is closed."""
        self._lock = threading.Lock()
        self._wake = threading.Event()
        self._thread: threading.Thread | None = None
        self._actions: ActionThread | None = None
        self._update_lock = threading.Lock()
        self.tail = Tail()
        self._logged: set[tuple[type, str, int | None]] = set()
        self.ticks = 0
        """How many times it has read the cluster."""
        views.at_end(cluster, self._on_cluster_closed)

    # --- views --------------------------------------------------------------------------------------------

    def add(self, view: View) -> None:
        """Start updating a view. If its subject has ended, it is updated once."""
        with self._lock:
            self._views.setdefault(id(view), ViewState(view)).seen_at = time.monotonic()
        self.wake()

    def resume(self, view: View) -> None:
        """Update a view again if its subject has changed since its final snapshot, as a retried run has.

        If the subject is gone, tell the view.
        """
        scene = view.scene
        if scene.subject is None:
            view.failed = _gone(scene)
        elif scene.version != scene.last_version:
            self.add(view)

    def catch_up(self, view: View) -> None:
        """Resume a view, visible or not. If its subject has ended, send the final snapshot before returning."""
        self.resume(view)
        if (shown := self._views.get(id(view))) is not None and view.scene.ended:
            self._finish(shown)

    def drop(self, view: View) -> None:
        """Stop updating a view."""
        with self._lock:
            self._views.pop(id(view), None)

    def _on_cluster_closed(self) -> None:
        """Capture the final state of the cluster before its `close` returns."""
        for shown in list(self._views.values()):
            self._finish(shown)
        with self._lock:
            finished = list(self._finished)
        for view in finished:
            view.failed = CLOSED
        cluster = self._cluster()
        if cluster is not None:
            session.freeze(cluster)
        self.wake()

    # --- messages from the browser ------------------------------------------------------------------------------

    def on_message(self, view: View, content: Any, requester: Requester | None = None) -> None:
        """Handle a message from the browser. It may be called on any thread, so it only queues the work.

        If several browsers share the view, `requester` is the one that receives the reply.
        """
        if not isinstance(content, Mapping):
            return
        requester = view if requester is None else requester
        shown = self._views.get(id(view))
        what = content.get("what")
        if what == "ask":
            # A query changes nothing, so it needs no new snapshot, and it also works for a finished run.
            self.submit(
                lambda: requester.send({"what": "answer", **self._answer(view.scene, content, requester)})
            )
            return
        if what == "do":
            self.submit(lambda: self._do(view, content, requester))
        if what == "resync" and (shown is None or requester is not view):
            self.submit(lambda: self._send_history(view, requester))
        if what == "seen":
            # The reply lets the browser distinguish a dead kernel from updates that are late.
            self.submit(lambda: requester.send({"what": "here"}))
        if shown is None:
            if what == "seen":
                self.resume(view)
            return
        shown.seen_at = -float("inf") if what == "hidden" else time.monotonic()
        if what == "resync":
            shown.behind = requester is view
        elif what == "seen":
            shown.called += 1
        shown.due = 0.0 if what in ("seen", "resync") else shown.due
        if what != "hidden":
            self.wake()

    def submit(self, job: Callable[[], None]) -> None:
        """Run a job on the action thread, after those submitted before it."""
        with self._lock:
            if self._actions is None or not self._actions.submit(job):
                self._actions = ActionThread()
                self._actions.submit(job)
                self._actions.start()

    def _do(self, view: View, content: Mapping[str, Any], requester: Requester) -> None:
        """Run an action, send its outcome, and refresh the view."""
        requester.send({"what": "done", **self._answer(view.scene, content, requester)})
        self.resume(view)
        outputs.refresh()
        if (shown := self._views.get(id(view))) is not None:
            shown.due = 0.0
            self.wake()

    def _answer(self, scene: Scene, content: Mapping[str, Any], requester: Requester) -> dict[str, Any]:
        """Run an action and return its line of Python with its result or error."""
        answer: dict[str, Any] = {"line": "", "error": ""}
        try:
            name = content.get("do")
            if not isinstance(name, str):
                raise InvalidConfig(f"{name!r} is not a command", field="do")
            if scene.subject is None:
                raise Closed(f"the {scene.label} that this view shows is gone: no variable refers to it")
            action = scene.action(name, content)
            if action.changes and not requester.may_change:
                raise Refused(f"{action.line} was not run: this page is read only")
            answer["line"] = action.line
            result = action.call()
            if isinstance(result, Mapping):
                answer = {**answer, **result}
        except AgentflowError as error:
            answer["error"] = f"{type(error).__name__}: {error}"
        except Exception as error:
            answer["error"] = f"the view failed: {type(error).__name__}: {error}"
        return answer

    # --- the thread -----------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Refresh the views soon; start the thread if there is none."""
        with self._lock:
            self._wake.set()
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="agentflow-views", daemon=True)
                with contextlib.suppress(RuntimeError):  # the interpreter is shutting down
                    self._thread.start()

    def _run(self) -> None:
        while True:
            began = time.monotonic()
            with self._lock:
                self._wake.clear()
                shown = list(self._views.values())
                seen = [each for each in shown if began - each.seen_at < UNSEEN_SECS]
                over = [each for each in shown if each.view.scene.ended]
                if not seen and not over:
                    self._thread = None
                    return
            self._tick([each for each in seen if each.due <= began and each not in over])
            for each in over:
                self._finish(each)
            self._draw(seen)
            self._wake.wait(TICK_SECS)
            left = TICK_SECS - (time.monotonic() - began)
            if left > 0:
                time.sleep(left)

    def _finish(self, shown: ViewState) -> None:
        """Send the final snapshot and picture of a view whose subject has ended."""
        view, scene = shown.view, shown.view.scene
        with shown.drawing:
            if shown.is_finished:
                return
            version = scene.version
            self._tick([shown], final=True)
            if scene.subject is not None and view.has_still:
                # A picture that fails must not keep a cluster from closing.
                with contextlib.suppress(Exception):
                    view.picture = scene.still()["text/html"]
        self.drop(view)
        # If the snapshot failed, the old `last_version` makes the next heartbeat try again.
        if shown.is_finished:
            with self._lock:
                self._finished.add(view)
            scene.last_version = version
            self.resume(view)  # it may have been retried meanwhile

    def _draw(self, seen: list[ViewState]) -> None:
        """Redraw one picture that is due, because the notebook may be saved at any time."""
        now = time.monotonic()
        due = [
            each for each in seen if each.view.has_still and not each.is_finished and each.picture_due <= now
        ]
        if not due or not outputs.front_end.saves_pictures or not is_warm():
            return
        shown, began = due[0], time.thread_time()
        with shown.drawing, contextlib.suppress(AgentflowError):
            shown.view.picture = shown.view.scene.still().get("text/html", "")
        cost = (time.thread_time() - began) / PICTURE_SHARE
        size_bytes = 2 * len(shown.view.picture)  # it is sent for the screen and for print
        shown.picture_due = now + max(PICTURE_SECS, cost, size_bytes / BYTES_PER_SECOND)

    def _tick(self, due: list[ViewState], *, final: bool = False) -> None:
        cluster = self._cluster()
        if cluster is None or not due:
            return
        with self._update_lock:
            # Closing the cluster finishes views on another thread, and nothing may follow a final snapshot.
            self._update(cluster, [each for each in due if not each.is_finished], final=final)

    def _update(self, cluster: ClusterAPI, due: list[ViewState], *, final: bool) -> None:
        # Measure CPU time: by the wall clock, views would slow down whenever tasks keep the cores busy.
        began = time.thread_time()
        self.ticks += 1
        reading = ClusterReading(cluster, self.tail)
        unread: Exception | None = None
        try:
            self.tail.look(backend_of(cluster).deployment.trace)
        except Exception as error:
            unread = error
        failed = [each for each in due if not self._try_send(each, reading, unread, final=final)]
        cost = time.thread_time() - began - reading.paced_secs
        now = time.monotonic()
        for each in due:
            pause = max(TICK_SECS, cost / each.view.scene.share, each.bytes / BYTES_PER_SECOND)
            each.due = now + max(pause, RETRY_SECS * (each in failed)) - TICK_SECS / 2

    def _try_send(
        self, shown: ViewState, reading: ClusterReading, unread: Exception | None, *, final: bool
    ) -> bool:
        """Send a view its snapshot, or the error that prevented it. Return whether it succeeded."""
        try:
            if unread is not None:
                raise unread
            self._send(shown, reading, final=final)
            shown.view.failed = ""
        except Exception as error:
            scene = shown.view.scene
            if scene.subject is None:
                shown.view.failed = _gone(scene)
            elif reading.cluster.closed:
                shown.view.failed = CLOSED
            else:
                self._report(shown.view, error)
            return False
        return True

    def _report(self, view: View, error: Exception) -> None:
        """Show a drawing error in the view, and log it once for each source location."""
        frames = traceback.extract_tb(error.__traceback__)
        place = (type(error), frames[-1].filename, frames[-1].lineno)
        if place not in self._logged:
            self._logged.add(place)
            _log.error("a view of the %s cannot be drawn", view.scene.label, exc_info=error)
        # If the connection to the browser is what broke, this cannot be sent either.
        with contextlib.suppress(Exception):
            view.failed = short(f"{type(error).__name__}: {error}")

    def _send_history(self, view: View, requester: Requester) -> None:
        """Send the earlier rows that snapshots no longer include."""
        for piece in view.scene.history():
            requester.send({"what": "history"}, buffers=[msgspec.json.encode(piece)])

    def _send(self, shown: ViewState, reading: ClusterReading, *, final: bool) -> None:
        view, scene = shown.view, shown.view.scene
        if shown.behind:
            shown.behind = False
            scene.resend_fixed()
            self._send_history(view, view)
        while (fixed := scene.fixed(reading)) is not None:
            view.fixed = msgspec.json.encode(fixed)
            if not final:
                break
        # An unchanged snapshot is not sent. This counter changes with each heartbeat, so the view of an idle
        # cluster still learns that it is up to date.
        data = {**(scene.snapshot if final else scene.latest)(reading), "called": shown.called}
        if final:
            data["frozen"] = True
        encoded = msgspec.json.encode(data)
        shown.bytes = len(encoded)
        view.snapshot = encoded
        shown.is_finished = final


def _gone(scene: Scene) -> str:
    return f"no variable refers to the {scene.label}"


_feeds: weakref.WeakKeyDictionary[ClusterAPI, Feed] = weakref.WeakKeyDictionary()
_feeds_lock = free_in_children(threading.Lock())
in_children(_feeds.clear)


def feed_of(cluster: ClusterAPI) -> Feed:
    """Return the feed of a cluster, creating it on first use."""
    with _feeds_lock:
        feed = _feeds.get(cluster)
        if feed is None:
            feed = _feeds[cluster] = Feed(cluster)
        return feed


def is_visible(subject: Any) -> bool:
    """Whether a live view of the object is visible in a browser."""
    feed = _feeds.get(cluster_of(subject) if isinstance(subject, Run) else subject)
    now = time.monotonic()
    return feed is not None and any(
        each.view.scene.subject is subject and now - each.seen_at < UNSEEN_SECS
        for each in list(feed._views.values())
    )


class ActionThread(threading.Thread):
    """Runs the actions of views in order, and exits when idle."""

    def __init__(self) -> None:
        super().__init__(name="agentflow-actions", daemon=True)
        self._jobs: collections.deque[Callable[[], None]] = collections.deque()
        self._change = threading.Condition()
        self.gone = False

    def submit(self, job: Callable[[], None]) -> bool:
        """Queue a job. Return False if the thread has already exited."""
        with self._change:
            if self.gone:
                return False
            self._jobs.append(job)
            self._change.notify()
        return True

    def run(self) -> None:
        """Run jobs until none arrives for `LINGER_SECS`."""
        while True:
            with self._change:
                if not self._jobs and not self._change.wait_for(lambda: bool(self._jobs), LINGER_SECS):
                    self.gone = True
                    return
                job = self._jobs.popleft()
            with contextlib.suppress(Exception):
                job()
