"""The call of `explore` as text, and as a test that passes once the nodes are mended."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from agentflow.check.properties import Property
from agentflow.simulation.reproduce import written_property
from agentflow.simulation.script import source_of
from agentflow.simulation.written_test import written_test

__all__ = ["Call"]


class Call:
    """What somebody asked of `explore`.

    Parameters
    ----------
    given : mapping
        Its arguments that are not the defaults, in their order.
    """

    def __init__(self, given: Mapping[str, Any]) -> None:
        self._given = given

    @property
    def has_eventually(self) -> bool:
        """Whether one of the properties is an `eventually`."""
        return any(each.kind == "eventually" for each in self._given.get("properties", ()))

    def __str__(self) -> str:
        parts = [f"{name}={_written(value)}" for name, value in self._given.items()]
        return f"af.explore({', '.join(parts)})"

    def as_test(self, said: str) -> str:
        """Write a function for pytest; `said` tells what is wrong."""
        nodes, properties = self._given["nodes"], self._given.get("properties", ())
        promise, _, said = said.partition(": ")
        used = [*nodes.values(), *(message for _, message in self._given.get("do", ())), *properties]
        return written_test(promise, said, "", f"{self}.raise_if_violated()", used)


def _written(value: Any) -> str:
    if isinstance(value, Property):
        return written_property(value)
    return f"[{', '.join(map(_written, value))}]" if isinstance(value, list) else source_of(value)
