"""Delivers a score to nbgrader, whatever the notebook has configured for displaying values.

nbgrader (`determine_grade`, the same from 0.6 to 0.9) looks for the first output of a test cell that is an error, text on
stderr or a result. The first two earn nothing, and a result that reads as a number earns that number. Any other result, or no
such output, earns all points. So a score that IPython hides or reformats would count as full marks.

Law: a cell that nbgrader grades by `Report.score` gets the score as its result, and raises if points are missing. nbgrader
records an error even if the notebook suppresses all output. Anywhere else, `score` is a plain number without side effects.
"""

from __future__ import annotations

import ast
import os
import re
import sys
from types import FrameType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from agentflow.labs.exercises.report import Report

__all__ = ["score_for"]


def score_for(report: Report, caller: FrameType) -> float:
    """Return a report's score. If `caller` is the last statement of a test cell, publish it as the cell's result too.

    Raises
    ------
    AssertionError
        In a test cell, if not all points were earned.
    """
    module = sys.modules.get("IPython")
    shell: Any = None if module is None else module.get_ipython()
    running = None if shell is None else shell.displayhook.exec_result
    source = "" if running is None else running.info.raw_cell
    is_generated = any(_is_generated(source, each.test) for each in report.outcomes)
    is_test_cell = is_generated or (running is not None and "NBGRADER_EXECUTION" in os.environ)
    if not (is_test_cell and _is_cell_result(shell, source, caller)):
        return float(sum(each.points for each in report.outcomes))
    # A generated cell is worth one test. With AGENTFLOW_SEEDS set, its report has a second row, and nbgrader
    # fails on a score above the cell's points.
    outcomes = report.outcomes[:1] if is_generated else report.outcomes
    score = float(sum(each.points for each in outcomes))
    failed = [each for each in outcomes if not each.passed]
    if is_generated and not failed and hasattr(shell, "kernel"):
        # A warning, a log line or a broken formatter may have written to stderr already.
        shell.display_pub.clear_output()
        shell.display_pub.publish({"text/plain": f"passed: {outcomes[0].test}"})
    _publish_result(shell.displayhook, score)
    if failed:
        raise AssertionError(f"{failed[0].test}: {failed[0].hint}")
    return _Published(score)


def _is_cell_result(shell: Any, source: str, caller: FrameType) -> bool:
    """Return whether the cell's last statement is `....score`, and `caller` is evaluating it."""
    if caller.f_globals is not shell.user_global_ns or caller.f_code.co_name != "<module>":
        return False
    match ast.parse(shell.transform_cell(source)).body:
        case [*_, ast.Expr(ast.Attribute(attr="score")) as last]:
            return caller.f_lineno == last.end_lineno
    return False


def _is_generated(source: str, test: str) -> bool:
    """Return whether `Exercise.notebook` wrote this cell. Teachers keep such notebooks, so all versions count."""
    title = rf"# {re.escape(test)}(: tried with other seeds when it is graded)?\n"
    return re.match(title, source) is not None and f", test={test!r}" in source


def _publish_result(hook: Any, score: float) -> None:
    """Send an `execute_result` without `sys.displayhook` and the formatters, which a notebook can change."""
    hook.start_displayhook()
    hook.write_output_prompt()
    hook.write_format_data({"text/plain": repr(score)}, {})
    hook.fill_exec_result(score)
    hook.finish_displayhook()


class _Published(float):
    """A score that IPython must not display a second time."""

    def _ipython_display_(self) -> None:
        """Display nothing."""
