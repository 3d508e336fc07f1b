"""Displays the verdict on a history: its anomalies, and a cycle of transactions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial

from agentflow._util.views import view
from agentflow.check.jepsen.anomalies import Anomaly, HistoryVerdict
from agentflow.errors import Refused
from agentflow.notebook.html import block, escape, table
from agentflow.notebook.pictures.cycle import cycle_svg
from agentflow.notebook.pictures.picture import Picture, sized


@view("html", HistoryVerdict)
def history_html(verdict: HistoryVerdict) -> str:
    """Return the outcome with its explanation, the first cycle of a violation, and a row for each kind of anomaly."""
    name = escape(verdict.promise)
    if not verdict.is_violated:
        head = f"<h4 class='good'>✓ valid: {name}</h4>" if verdict else f"<h4>? unknown: {name}</h4>"
        return block(head, _paragraphs(verdict.explanation), _kinds(verdict))
    first, forbidden = verdict.found[0], verdict.facts["anomalies"]
    shown = next((each for each in verdict.found if each.cycle and each.name in forbidden), first)
    words = dict.fromkeys(_paragraphs(f"{each.name}: {each.explanation}") for each in (first, shown))
    return block(
        f"<h4 class='bad'>✗ violated: {name}</h4>",
        *words,
        _picture(verdict, shown).html() if shown.cycle else "",
        _kinds(verdict) if len(verdict.found) > 1 else "",
    )


def _paragraphs(text: str) -> str:
    return f"<p class='sub'>{'<br>'.join(map(escape, text.splitlines()))}</p>" if text else ""


def _kinds(verdict: HistoryVerdict) -> str:
    examples = {each.name: each.explanation.partition("\n")[0] for each in reversed(verdict.found)}
    rows = [
        (name, f"{count:,}", "forbidden" if name in verdict.facts["anomalies"] else "allowed", examples[name])
        for name, count in Counter(each.name for each in verdict.found).items()
    ]
    return table("anomalies", ("anomaly", "found", "status", "example"), rows) if rows else ""


@view("diagram", HistoryVerdict)
def history_diagram(verdict: HistoryVerdict) -> Callable[..., Picture]:
    """Return the function behind `HistoryVerdict.diagram`."""

    def diagram(*, anomaly: str | None = None) -> Picture:
        cycles = [each for each in verdict.found if each.cycle]
        for each in cycles:
            if anomaly in (None, each.name):
                return _picture(verdict, each)
        names = ", ".join(dict.fromkeys(each.name for each in cycles))
        advice = f"choose one of {names}" if names else "see its `anomalies`"
        raise Refused(
            f"the verdict on {verdict.promise} has no {anomaly or 'cycle of transactions'} to draw; {advice}"
        )

    return diagram


def _picture(verdict: HistoryVerdict, anomaly: Anomaly) -> Picture:
    status = "forbidden" if anomaly.name in verdict.facts["anomalies"] else "allowed"
    label = f"{anomaly.name} ({status}): a cycle of {len(anomaly.calls):,} transactions"
    return sized(partial(cycle_svg, anomaly, label), label, 640)
