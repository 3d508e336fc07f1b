"""Reads the `NAME=VALUE` options of `agentflow worker`."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final

from agentflow.errors import InvalidConfig
from agentflow.remote.values import ADDRESS, OBJECTS

_PAIR: Final = re.compile(r'([^=]+)=(".*"|[^=]+)')
"""A second `=` needs quotes, so that `a=1,b=2` is not taken for one value."""

_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.(0|[0-9]*[1-9]))?")
"""A number as Python prints it. `3.10` and `007` would not survive a conversion."""


def read_resources(words: Iterable[str], *, has_gpus: bool) -> dict[str, float]:
    """Return the amounts of `--resource` by name."""
    pairs = _pairs("resource", words, taken=["gpu"] if has_gpus else [])
    try:
        return {name: float(text) for name, text in pairs.items()}
    except ValueError as error:
        raise InvalidConfig(f"--resource takes a number, as in ram=64: {error}", field="resource") from None


def read_attributes(words: Iterable[str]) -> dict[str, str | float | bool]:
    """Return the values of `--attribute` by name."""
    return {name: _value(text) for name, text in _pairs("attribute", words, taken=(ADDRESS, OBJECTS)).items()}


def _pairs(option: str, words: Iterable[str], *, taken: Collection[str]) -> dict[str, str]:
    pairs: dict[str, str] = {}
    for word in words:
        if not (match := _PAIR.fullmatch(word)):
            raise InvalidConfig(f"each --{option} takes one NAME=VALUE, not {word!r}", field=option)
        name, text = map(str.strip, match.groups())
        if name in pairs or name in taken:
            raise InvalidConfig(f"the worker already has the {option} {name!r}; use another", field=option)
        pairs[name] = text
    return pairs


def _value(text: str) -> str | float | bool:
    if text.startswith('"') and text.endswith('"'):
        return text[1:-1]
    if text.lower() in ("true", "false"):
        return text.lower() == "true"
    return float(text) if _NUMBER.fullmatch(text) else text
