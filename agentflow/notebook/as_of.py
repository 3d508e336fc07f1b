"""The note that says when a picture was taken, without which an old picture of something unfinished looks current."""

from __future__ import annotations

import time

from agentflow.backends.backend import BackendView
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.cluster.runs.run import Run, progress_of


def as_of(subject: object) -> str:
    """Return the note for an open cluster or an unfinished run, and "" for what does not change by itself."""
    if isinstance(subject, Run):
        return "" if subject.done else as_of_backend(progress_of(subject).backend)
    return as_of_backend(backend_of(subject)) if isinstance(subject, ClusterAPI) else ""


def as_of_backend(backend: BackendView) -> str:
    """Return the note for a cluster's nodes. It has no seconds, so that an unchanged picture is rarely sent again."""
    is_changing = not (backend.closed or backend.moves_time)
    return time.strftime("as of %H:%M %Z, %Y-%m-%d") if is_changing else ""
