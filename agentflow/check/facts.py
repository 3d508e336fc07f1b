"""Helpers for the checkers that read plain facts about tasks or messages instead of a trace."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from agentflow.check.verdict import Verdict, kept, violated
from agentflow.errors import InvalidConfig


def check_kind(kind: str, known: Collection[str], subject: str) -> None:
    """Raise `InvalidConfig` for an unknown kind of fact."""
    if kind not in known:
        raise InvalidConfig(
            f"there is no fact {kind!r} about {subject}; choose one of {', '.join(sorted(known))}",
            field="kind",
        )


def record_violation(
    violations: dict[str, Verdict], promise: str, fact: Any, text: str, *evidence: Any
) -> None:
    """Add a violation of a property, unless it already has one."""
    violations.setdefault(promise, violated(promise, f"{text} (t={fact.time:g} s)", fact, evidence))


def summarize(
    violations: Mapping[str, Verdict], promises: Iterable[str], subject: str, *, whole: bool
) -> Verdict:
    """Combine the verdicts on all properties. If exactly one is violated, the result is named after it."""
    parts = [violations.get(promise, kept(promise, whole=whole)) for promise in promises]
    bad = [part for part in parts if part.is_violated]
    return Verdict.combine(parts, bad[0].promise if len(bad) == 1 else subject)
