"""Formats values briefly, however large they are. The result of another task appears by its name.

The text ends up in exceptions, saved notebooks and the cache, so what looks like a password or a token is masked.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, TypeAlias

from agentflow._util.text import shorten
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.errors.url_secrets import MASK, SECRET_NAME, hide_secrets, may_have_secrets
from agentflow.objects.guarded_repr import guarded_repr

VALUE_CHARS: Final = 100
ITEMS: Final = 6
"""How many items of a list or a dict are shown."""

ROW_CELLS: Final = 100
"""A Series up to this length may be a row of `apply`, whose first values identify the call."""

LONGEST_URL: Final = 2000

_NAME_IN_TEXT: Final = SECRET_NAME.pattern.replace("$", r"\b")
_GROUP: Final = r"\([^)]*\)?|\[[^]]*]?|\{[^}]*}?"
_SECRET_SETTING: Final = re.compile(
    rf"""((?:{_NAME_IN_TEXT})\w*(?:=|['"]: ?))(?:b?'[^']*'|b?"[^"]*"|{_GROUP}|[^\s&;,()]+)""", re.IGNORECASE
)
_ARRAY_PACKAGES: Final = ("numpy", "pandas", "polars", "pyarrow")
BRACKETS: Final[dict[type, str]] = {list: "[]", tuple: "()", set: "{}", frozenset: "{}"}

Repr: TypeAlias = Callable[[Any, int], str]
"""Formats a value that is no container or array, in at most so many characters."""


def named_text(name: Any, value: Any, depth: int = 2, repr_of: Repr = guarded_repr) -> str:
    """Format the value of a parameter or a key, unless its name suggests a secret."""
    if not is_secret(name):
        return value_text(value, depth, repr_of)
    return value_text(value) if value is None or isinstance(value, TaskHandle | MapHandle) else MASK


def is_secret(name: Any) -> bool:
    """Return whether the name of a parameter or a key suggests a secret."""
    return isinstance(name, str) and SECRET_NAME.search(name[:100]) is not None


def masked_items(value: Any, texts: Iterable[str]) -> Iterator[str]:
    """Hide the text of each item that follows the name of a secret, in a pair of a header or after a command's option."""
    if type(value) not in (tuple, list):
        return iter(texts)
    names = (
        name if len(value) == 2 or (type(name) is str and name.startswith("-")) else None for name in value
    )
    return (
        MASK if is_secret(name) and isinstance(item, str | bytes) else text
        for text, item, name in zip(texts, value, chain([None], names), strict=False)
    )


class Placeholder(str):
    """Text that stands for a value."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


def value_text(value: Any, depth: int = 2, repr_of: Repr = guarded_repr) -> str:
    """Format a value on one line, without formatting all of a large one first.

    Examples
    --------
    >>> value_text({"rows": list(range(10**6)), "name": "x"})
    "{'rows': [0, 1, 2, 3, 4, 5, ...], 'name': 'x'}"
    """
    kind = type(value)
    if isinstance(value, TaskHandle | MapHandle):
        return f"<result of {value.id!r}>"
    if kind is Placeholder:
        return str(value)
    if kind is str:
        if len(value) > LONGEST_URL:  # its end may belong to a secret whose name is too far away
            return f"{masked(value[:LONGEST_URL])[: VALUE_CHARS // 2]!r}..."
        value = masked(value)
    if isinstance(value, str | bytes | bytearray) and len(value) > 2 * VALUE_CHARS:
        value = value[:VALUE_CHARS] + value[-VALUE_CHARS:]  # type: ignore[operator]
    elif isinstance(value, dict) and value:
        pairs = (
            f"{value_text(k, 0, repr_of)}: {named_text(k, v, depth - 1, repr_of)}" for k, v in value.items()
        )
        return listed("{}", pairs, len(value), depth)
    elif kind in BRACKETS and value:
        items = (value_text(each, depth - 1, repr_of) for each in value)
        return listed(BRACKETS[kind], masked_items(value, items), len(value), depth)
    elif kind is getattr(sys.modules.get("pandas"), "Series", None) and 0 < len(value) <= ROW_CELLS:
        cells = (f"{value_text(k, 0, repr_of)}: {named_text(k, v, 0, repr_of)}" for k, v in value.items())
        return f"<Series {listed('{}', cells, len(value), depth)}>"
    elif is_array(value):
        return f"<{kind.__name__} of {' × '.join(f'{size:,}' for size in value.shape)}>"
    text = repr_of(value, LONGEST_URL)
    return shorten(text if kind is str else masked(text), VALUE_CHARS, placeholder="...", keep_end=True)


def is_array(value: Any) -> bool:
    """Return whether a value is an array or a table, whose text is its shape."""
    is_of_package = type(value).__module__.startswith(_ARRAY_PACKAGES)
    return is_of_package and bool(getattr(value, "shape", None))


def masked(text: str) -> str:
    """Hide the secrets in a string or in an object's repr. Do so before shortening, which may cut off their names."""
    if may_have_secrets(text):
        text = hide_secrets(text)
    may_have_setting = "=" in text or "':" in text or '":' in text
    return _SECRET_SETTING.sub(r"\1***", text) if may_have_setting else text


def listed(brackets: str, items: Iterable[str], count: int, depth: int) -> str:
    """Join the first texts of `count` items."""
    shown = list(islice(items, ITEMS if depth > 0 else 0))
    return brackets[0] + ", ".join(shown + ["..."] * (len(shown) < count)) + brackets[1]
