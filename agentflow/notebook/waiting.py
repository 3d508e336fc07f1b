"""The progress line that is shown while a cell waits for a run.

It is a single output that updates in place and ends as a short summary. It is omitted while the run's live
view is visible.
"""

from __future__ import annotations

from typing import Any

from agentflow.core.control.runs import StateCode
from agentflow.notebook.html import escape
from agentflow.notebook.live import session
from agentflow.notebook.live.feed import is_visible
from agentflow.notebook.pictures.progress import bar_html
from agentflow.notebook.pictures.theme import BAR_ORDER, themed
from agentflow.observe.waiting import WaitStatus, progress_text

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


class NotebookLine:
    """A progress line in the output of the running cell."""

    def __init__(self, run: Any) -> None:
        self._display = session.Display(run)
        self._is_shown = False

    def show(self, status: WaitStatus) -> None:
        """Create or update the output."""
        bundle = {"text/plain": f"{status.title}: {progress_text(status)}", "text/html": line_html(status)}
        self._display.publish(bundle, update=self._is_shown)
        self._is_shown = True


def waiting_line(run: Any) -> NotebookLine | None:
    """Return a progress line, or None if the session is not interactive or the run's live view is visible."""
    return NotebookLine(run) if session.is_interactive() and not is_visible(run) else None


def line_html(status: WaitStatus) -> str:
    """Return the name, bar and progress as HTML. A finished wait has no bar."""
    if status.over:
        return (
            f"{STYLE}<div class='agentflow-wait'>{escape(f'{status.title}: {progress_text(status)}')}</div>"
        )
    parts = bar_html(status.counts, [state for state in BAR_ORDER if state not in ("PENDING", "READY")])
    rest = status.counts[StateCode.PENDING] + status.counts[StateCode.READY]
    return (
        f"{STYLE}<div class='agentflow-wait'><b>{escape(status.title)}</b>"
        f"<span class='bar'>{parts}<span style='flex:{rest}'></span></span><span>{escape(progress_text(status))}</span></div>"
    )
