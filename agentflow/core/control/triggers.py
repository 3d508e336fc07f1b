"""Trigger rules: when a task may run, given the outcomes of its dependencies.

A dependency has one of three outcomes: succeeded, failed or skipped. It also counts as failed if it was
cancelled, or was skipped because of an upstream failure.

Invariant: a task's outcome does not depend on the order in which its dependencies settle.
"""

from __future__ import annotations

from enum import IntEnum


class Decision(IntEnum):
    """The result of evaluating a trigger rule."""

    WAIT = 0
    RUN = 1
    SKIP = 2


def decide(rule: str, total: int, succeeded: int, failed: int, skipped: int) -> Decision:
    """Apply a trigger rule to the counts of settled dependencies.

    Parameters
    ----------
    rule : str
        One of `RULES`.
    total, succeeded, failed, skipped : int
        The number of dependencies, and the number with each outcome.

    Examples
    --------
    >>> decide("all_success", total=2, succeeded=1, failed=0, skipped=0).name
    'WAIT'
    >>> decide("one_failed", total=2, succeeded=0, failed=1, skipped=0).name
    'RUN'
    """
    if not total:
        return Decision.RUN
    settled = succeeded + failed + skipped
    done = settled == total
    match rule:
        case "all_success":
            # Keep waiting after a skip: another dependency may still fail, and this task must then count as
            # failed.
            impossible, satisfied = failed > 0 or (done and succeeded < total), succeeded == total
        case "all_done":
            impossible, satisfied = False, done
        case "all_failed":
            impossible, satisfied = settled > failed, failed == total
        case "one_success":
            impossible, satisfied = done and not succeeded, succeeded > 0
        case "one_failed":
            impossible, satisfied = done and not failed, failed > 0
        case "none_failed":
            impossible, satisfied = failed > 0, done and not failed
        case "none_failed_min_one_success":
            impossible = failed > 0 or (done and not succeeded)
            satisfied = done and not failed and succeeded > 0
        case "always":
            impossible, satisfied = False, True
        case _:
            raise AssertionError(f"no such trigger rule: {rule!r}")
    if satisfied:
        return Decision.RUN
    return Decision.SKIP if impossible else Decision.WAIT


RULES = (
    "all_success",
    "all_done",
    "all_failed",
    "one_success",
    "one_failed",
    "none_failed",
    "none_failed_min_one_success",
    "always",
)
