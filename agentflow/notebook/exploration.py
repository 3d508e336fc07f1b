"""How an exploration is shown: its result in a sentence, and a counterexample as a diagram and a list of steps."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

from agentflow._util.views import view
from agentflow.model_checker.exploration import Exploration
from agentflow.notebook.html import block, escape, folded
from agentflow.notebook.live import session
from agentflow.notebook.own_nodes import violation_html, violation_of

__all__ = ["exploration_html"]


@view("exploring", Exploration)
def exploring_line(found: Exploration) -> Callable[[str], None] | None:
    """Return a function that updates the progress line below the cell; None if nobody watches."""
    if not session.attended():
        return None
    display, lines = session.Display(found), count()
    return lambda line: display.publish({"text/plain": line}, update=next(lines) > 0)


@view("text", Exploration)
def exploration_text(found: Exploration) -> str:
    """The sentence, and the steps."""
    return str(found)


@view("html", Exploration)
def exploration_html(found: Exploration) -> str:
    """Show a proof with a check mark, an incomplete search without one, and a counterexample as a diagram."""
    first, *rest = found.explanation.splitlines()
    more = f"<pre>{escape(chr(10).join(rest))}</pre>" if rest else ""
    if found:
        return block(f"<p>{'✓ ' if found.is_complete else ''}{escape(first)}</p>{more}")
    steps = "".join(f"<li>{escape(step)}</li>" for step in found.steps)
    verdict = violation_of(found.sim)
    has_raised = verdict is not None and getattr(verdict.first_bad, "kind", "") == "error"
    return block(
        f"<h4>✗ {'' if has_raised else 'violated: '}{escape(first)}</h4>{more}{violation_html(found.sim, verdict)}",
        folded("steps", f"<ol>{steps}</ol>"),
        "<p class='sub'><code>.sim</code> is a simulation paused at the violation.</p>",
    )
