"""x."""

from __future__ import annotations

from typing import Any, NamedTuple, TypeAlias

Findings: TypeAlias = Any
"""What the cache has observed during a call, such as the files that it read. Workers only pass it on."""


class Observed(NamedTuple):
    """A result with the findings of its call."""

    value: Any
    findings: Findings
