"""What a verdict shows in a notebook: its words, each promise, and a diagram of the moment at which one was broken."""

from __future__ import annotations

from collections import Counter
from typing import Final

from agentflow._util.views import view
from agentflow.check import Outcome, Verdict
from agentflow.check.glossary import MEANINGS
from agentflow.notebook.html import block, escape, folded, table
from agentflow.observe.explaining.findings import plural

SAID: Final = {Outcome.VIOLATED: "broken", Outcome.UNKNOWN: "unknown", Outcome.OK: "kept"}
"""The worst first."""


@view("text", Verdict)
def verdict_text(verdict: Verdict) -> str:
    """One line, and then the rest of the explanation if it has more."""
    said = repr(verdict)
    return (
        said
        if verdict.explanation in said
        else f"<Verdict {verdict.outcome}: {verdict.promise}>\n{verdict.explanation}"
    )


@view("html", Verdict)
def verdict_html(verdict: Verdict) -> str:
    """The same words, a table of the promises, and the diagram of a run that broke one."""
    words = f"<pre>{escape(verdict_text(verdict))}</pre>"
    if verdict.parts:
        words += _promises(verdict)
    known = verdict.reproduction
    if not verdict.is_violated or known is None or known.draw is None:
        return words
    return words + str(verdict.diagram().html())


def in_a_line(verdict: Verdict) -> str:
    """Say what is wrong, or why it is not known; of a promise that was kept, what it means."""
    return verdict.explanation.partition("\n")[0] or MEANINGS.get(verdict.promise, "")


def _promises(verdict: Verdict) -> str:
    """Every promise that was judged, folded away behind their number."""
    order = list(SAID)
    single = sorted(verdict.promises(), key=lambda each: order.index(each.outcome))
    counts = Counter(each.outcome for each in single)
    summary = ", ".join(
        f"{plural(counts[each], 'promise')} {said}" for each, said in SAID.items() if counts[each]
    )
    rows = [(each.promise, SAID[each.outcome], in_a_line(each)) for each in single]
    promises = table("promises", ("promise", "was", ""), rows, len(rows))
    return block(folded(summary, promises))
