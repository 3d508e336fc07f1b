"""The progress line that is shown while a cell waits for a run.

It is a single output that updates in place and ends as a short summary. Successive waits of a cell share it.
It is omitted while the run's live view is visible.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from agentflow.cluster.runs.run import progress_of
from agentflow.core.control.runs import StateCode
from agentflow.notebook.as_of import as_of_backend
from agentflow.notebook.html import escape
from agentflow.notebook.live import session
from agentflow.notebook.live.feed import is_visible
from agentflow.notebook.pictures.runs.progress import bar_html
from agentflow.notebook.pictures.theme import BAR_ORDER, themed
from agentflow.observe.waiting import WaitStatus, progress_text
from agentflow.observe.waiting.wait_status import spent

STYLE = (
    "<style>"
    f"{themed('.agentflow-wait')}"
    ".agentflow-wait{display:flex;flex-wrap:wrap;gap:2px 10px;align-items:center;padding:2px 7px;font-size:12px;line-height:1.5;"
    "font-family:var(--jp-content-font-family,system-ui,sans-serif);font-variant-numeric:tabular-nums;color:var(--af-m)}"
    ".agentflow-wait b{color:var(--af-t);font-weight:600;overflow-wrap:anywhere}"
    ".agentflow-wait .bar{display:flex;width:180px;height:5px;border-radius:3px;overflow:hidden;background:var(--af-edge)}"
    ".agentflow-wait i{display:block;min-width:2px}"
    "</style>"
)


class _Output(NamedTuple):
    """An output, the request to execute its cell, and the waits that have ended in it."""

    display: session.Display
    request_id: str | None
    waits: int = 0
    waited_s: float = 0.0


_vacant: list[_Output] = []
"""The outputs whose waits are over. Only the main thread shows lines."""


class NotebookLine:
    """A progress line in the output of the running cell. It takes the place of one whose wait is over."""

    def __init__(self, run: Any) -> None:
        request_id = session.request().get("msg_id")
        _vacant[:] = [each for each in _vacant if each.request_id == request_id]
        self._is_shown = bool(_vacant)
        self._output = _vacant.pop() if _vacant else _Output(session.Display(run), request_id)
        self._backend = progress_of(run).backend

    def show(self, status: WaitStatus) -> None:
        """Create or update the output."""
        output = self._output
        text = f"{status.title}: {progress_text(status)}"
        if status.over:
            output = output._replace(waits=output.waits + 1, waited_s=output.waited_s + status.waited_s)
            note = (
                f"; {output.waits:,} waits took {spent(output.waited_s)} in all" if output.waits > 1 else ""
            )
            text += note
            # After `wait()`, this line may be the only sign of a failure.
            if not status.counts[StateCode.FAILED]:
                _vacant.append(output)
        else:
            note = as_of_backend(self._backend)  # a page that is reloaded gets no more updates
        output.display.publish(
            {"text/plain": text, "text/html": line_html(status, note)}, update=self._is_shown
        )
        self._is_shown = True


def waiting_line(run: Any) -> NotebookLine | None:
    """Return a progress line, or None if the session is not interactive or the run's live view is visible."""
    return NotebookLine(run) if session.is_interactive() and not is_visible(run) else None


def checking_line(run: Any) -> NotebookLine | None:
    """Return a progress line for `run.check()`, which the run's live view does not show."""
    return NotebookLine(run) if session.is_interactive() else None


def line_html(status: WaitStatus, note: str = "") -> str:
    """Return the name, bar, progress and a note as HTML. A finished wait has no bar."""
    if status.over:
        return f"{STYLE}<div class='agentflow-wait'>{escape(f'{status.title}: {progress_text(status)}{note}')}</div>"
    parts = bar_html(status.counts, [state for state in BAR_ORDER if state not in ("PENDING", "READY")])
    rest = status.counts[StateCode.PENDING] + status.counts[StateCode.READY]
    return (
        f"{STYLE}<div class='agentflow-wait'><b>{escape(status.title)}</b>"
        f"<span class='bar'>{parts}<span style='flex:{rest}'></span></span><span>{escape(progress_text(status))}</span>"
        f"<span>{escape(note)}</span></div>"
    )
