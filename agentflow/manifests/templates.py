"""Fills in the YAML files in `templates/`.

A placeholder `@{name}` stands where YAML expects a value. Values are quoted as needed, so they cannot change the
document's structure. A list becomes a block sequence below its key.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from importlib import resources
from typing import Final

_PLACEHOLDER: Final = re.compile(r"@\{(\w+)\}")

_ITEMS: Final = re.compile(r"^( *)(.*): @\{(\w+)\}$", re.MULTILINE)
"""Matches a placeholder that a list can fill."""

_PLAIN: Final = re.compile(r"(--)?[A-Za-z$][\w$()./:=,@-]*")
"""Matches text that needs no quotes, unless it is reserved.

Text that starts with a digit could be a number or time.
"""

_RESERVED: Final = {"true", "false", "yes", "no", "on", "off", "y", "n", "null"}


def fill(template: str, **values: str | int | Sequence[str]) -> str:
    """Return a file of `templates/` with its placeholders replaced."""

    def put_items(match: re.Match[str]) -> str:
        indent, key, name = match.groups()
        items = values[name]
        if isinstance(items, str | int):
            return match[0]
        return f"{indent}{key}:" + "".join(f"\n{indent}  - {scalar(each)}" for each in items)

    def put(match: re.Match[str]) -> str:
        value = values[match[1]]
        assert isinstance(value, str | int), f"a list needs a line of its own: {template}, {match[1]}"
        return scalar(value)

    text = (resources.files("agentflow.manifests") / "templates" / template).read_text("utf-8")
    return _PLACEHOLDER.sub(put, _ITEMS.sub(put_items, text))


def scalar(value: str | int) -> str:
    """Format printable text or a number as a YAML scalar.

    Examples
    --------
    >>> print(scalar("master-0"), scalar("no"), scalar("a: b # c"), scalar("12"), scalar(12))
    master-0 "no" "a: b # c" "12" 12
    """
    if isinstance(value, int):
        return str(value)
    assert value.isprintable(), "`Plan` rejects other text"
    is_plain = _PLAIN.fullmatch(value) and value.lower() not in _RESERVED and not value.endswith(":")
    return value if is_plain else json.dumps(value, ensure_ascii=False)


def literal(text: str) -> str:
    """Escape dollar signs, which Compose and Kubernetes would expand as variables."""
    return text.replace("$", "$$")
