"""Displays the verdict of `run.check()`."""

from __future__ import annotations

from typing import Final

from agentflow._util.views import view
from agentflow.check import Outcome
from agentflow.cluster.run_check.findings import Finding
from agentflow.cluster.run_check.verdict import RunVerdict
from agentflow.notebook.html import block, escape, folded, remark, table

_HEADLINES: Final = {
    Outcome.OK: "<h4 class='good'>✓ The same results as a loop</h4>",
    Outcome.VIOLATED: "<h4 class='bad'>✗ Other results than a loop</h4>",
    Outcome.UNKNOWN: "<h4>? Unknown whether a loop gives the same results</h4>",
}

_STYLE: Final = (
    "<style>"
    ".agentflow .finding{margin:8px 0;padding-left:10px;border-left:3px solid var(--jp-border-color1,#8886);"
    "overflow-wrap:anywhere}"
    ".agentflow.agentflow .finding p{margin:0}"
    ".agentflow.agentflow .finding table{margin:4px 0;table-layout:auto}"
    ".agentflow .finding th{font-weight:400;white-space:nowrap}"
    ".agentflow .finding code{white-space:pre-wrap}"
    "</style>"
)


@view("html", RunVerdict)
def run_verdict_html(verdict: RunVerdict) -> str:
    """Return the outcome, an example of each finding, and a collapsed table of what was repeated."""
    summary = verdict.explanation.partition("\n")[0]
    rows = [(row.function, row.source, f"{row.repeated:,} of {row.total:,}") for row in verdict.coverage]
    coverage = folded("what was repeated", table("calls", ("function", "outcomes", "repeated"), rows, 50))
    return block(
        _STYLE,
        _HEADLINES[verdict.outcome],
        remark(f"{summary.capitalize()}."),
        *map(_finding_html, verdict.examples),
        *map(remark, verdict.remarks),
        coverage if rows else "",
    )


def _finding_html(finding: Finding) -> str:
    rows = "".join(
        f"<tr><th scope='row'>{escape(label)}</th><td><code>{escape(value)}</code></td></tr>"
        for label, value in finding.values
    )
    values = f"<table><tbody>{rows}</tbody></table>" if rows else ""
    return f"<div class='finding'><p><b>{escape(finding.headline)}</b></p>{values}<p>{escape(finding.advice)}</p></div>"
