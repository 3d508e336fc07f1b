"""Read what the user of a node asked as a function, a key and an argument.

Law: no value is filled in. A request that lacks one, or that could be read in two ways, is refused.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Any, Final, NamedTuple

from agentflow.check.history_fields import (
    CAS_FIELDS,
    Caveats,
    cas_pair,
    could_be_key,
    fields_of,
    one_of,
    words_of,
)
from agentflow.core.record import word_of
from agentflow.core.value_copies import brief
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

__all__ = ["Question", "questions_of"]

_VALUE_COUNTS: Final = {"read": 0, "get": 0, "write": 1, "put": 1, "set": 1, "append": 1, "cas": 2}
"""The functions of registers and keys, and how many values each takes."""

_SYNONYMS: Final = {"compare and set": "cas", "compare and swap": "cas"}
_FUNCTION_FIELDS: Final = (
    "type",
    "function",
    "f",
    "op",
    "operation",
    "command",
    "cmd",
    "action",
    "method",
    "kind",
)
_KEY_FIELDS: Final = ("key", "k")
_VALUE_FIELDS: Final = ("value", "argument", "val", "v")
_KNOWN_FIELDS: Final = (*_FUNCTION_FIELDS, *_KEY_FIELDS, *sorted(CAS_FIELDS), *_VALUE_FIELDS)

_REQUEST_ID: Final = re.compile(r"((msg|message|request|req|client) )?id|client|seq")

_ADVICE: Final = "give history(request) a function that returns such a thing, or None for what is no question"


class Question(NamedTuple):
    """A request in the terms of a model."""

    function: str
    key: Any
    argument: Any


class _Request(NamedTuple):
    """A request taken apart: it has either values by position or fields by name."""

    message: Any
    node: NodeId
    name: str
    values: tuple[Any, ...] = ()
    fields: Mapping[str, Any] | None = None

    def __str__(self) -> str:
        return _described(self.message, self.node)


def questions_of(messages: Sequence[tuple[NodeId, Any]], caveats: Caveats) -> list[Question]:
    """Read all requests of a history, each given with the node that got it.

    A request that registers and keys do not know is read for a user's model, and noted in `caveats`.

    Raises
    ------
    InvalidConfig
        If a request names no function, or it is unclear which object the requests are about.

    Examples
    --------
    >>> asked = [("a", {"type": "CAS", "key": "x", "from": 1, "to": 2}), ("a", ("add", "x", 5))]
    >>> [tuple(each) for each in questions_of(asked, Caveats())]
    [('cas', 'x', (1, 2)), ('add', 'x', 5)]
    """
    requests = [_taken_apart(message, node) for node, message in messages]
    known = [_built_in(each) for each in requests]
    keys = [each.key for each in known if each is not None and each.key is not None]
    questions = []
    for request, question in zip(requests, known, strict=True):
        if question is None:
            caveats.object_to(_not_understood(request.message, request.node, _lack(request)), "request")
        questions.append(question or _own(request, keys))
    _check_keys(requests, questions)
    if not keys:
        _check_other_fields([each for each, question in zip(requests, known, strict=True) if question])
    return questions


def _taken_apart(message: Any, node: NodeId) -> _Request:
    parts = (message,) if isinstance(message, str | Enum) else message
    is_sequence = isinstance(parts, tuple | list)
    if is_sequence and hasattr(parts, "_fields"):
        is_sequence = bool(parts) and words_of(parts[0]) in _VALUE_COUNTS
    if is_sequence:
        request = _Request(message, node, _name(parts[0]) if parts else "", tuple(parts[1:]))
    else:
        fields = fields_of(message, _KNOWN_FIELDS)
        names = {field: _name(fields[field]) for field in _FUNCTION_FIELDS if _name(fields.get(field))}
        if not isinstance(message, Mapping) and type(message).__module__ != "builtins":
            names[""] = type(message).__name__
        # In {"type": "request", "op": "write"}, the function is the one that is known.
        field = next(
            (each for each in names if words_of(names[each]) in _VALUE_COUNTS), next(iter(names), "")
        )
        fields.pop(field, None)
        request = _Request(message, node, names.get(field, ""), fields=fields)
    if not request.name:
        raise InvalidConfig(_not_understood(message, node), field="request")
    return request


def _name(value: Any) -> str:
    return word_of(value) if isinstance(value, Enum) else value if isinstance(value, str) else ""


def _function(request: _Request) -> str:
    """Return the name of a built-in function in lower case, and any other as it was written."""
    words = words_of(request.name)
    return words if words in _VALUE_COUNTS else _SYNONYMS.get(words, request.name)


def _built_in(request: _Request) -> Question | None:
    """Read a request to a register or a key; None if it is not a complete one."""
    function, fields, values = _function(request), request.fields, request.values
    count = _VALUE_COUNTS.get(function)
    if count is None:
        return None
    if fields is None:
        if count == 2 and len(values) == 1 and _is_pair(values[0]):
            values = tuple(values[0])
        if len(values) - count not in (0, 1):
            return None
        key, values = (values[0], values[1:]) if len(values) > count else (None, values)
        return Question(function, key, _argument(values))
    key = _argument(one_of(fields, _KEY_FIELDS))
    if count == 0:
        return Question(function, key, None)
    if count == 2 and (pair := cas_pair(fields)):
        return Question(function, key, pair)
    value = one_of(fields, _VALUE_FIELDS)
    if not value or (count == 2 and not _is_pair(value[0])):
        return None
    return Question(function, key, tuple(value[0]) if count == 2 else value[0])


def _own(request: _Request, keys: Sequence[Any]) -> Question:
    """Read a request to a user's model. Its first value is a key if it is a name, and the others have such keys."""
    function, values = _function(request), request.values
    if request.fields is None:
        has_key = bool(keys and values) and isinstance(values[0], str) and isinstance(keys[0], str)
        key, values = (values[0], values[1:]) if has_key else (None, values)
        return Question(function, key, _argument(values))
    key = _argument(one_of(request.fields, _KEY_FIELDS))
    others = [name for name in request.fields if name not in (*_KEY_FIELDS, *_VALUE_FIELDS)]
    if (value := one_of(request.fields, _VALUE_FIELDS)) and all(map(_REQUEST_ID.fullmatch, others)):
        return Question(function, key, value[0])
    names = request.message if isinstance(request.message, Mapping) else {}
    spelt = {words_of(name): name for name in names}
    rest = {
        spelt.get(name, name.replace(" ", "_")): value
        for name, value in request.fields.items()
        if name not in (*_KEY_FIELDS, "msg id", "request id")
    }
    return Question(function, key, rest if len(rest) > 1 else _argument(list(rest.values())))


def _argument(values: Sequence[Any]) -> Any:
    return tuple(values) if len(values) > 1 else values[0] if values else None


def _is_pair(value: Any) -> bool:
    return isinstance(value, tuple | list) and len(value) == 2


def _check_keys(requests: Sequence[_Request], questions: Sequence[Question]) -> None:
    by_kind = {question.key is None: each for each, question in zip(requests, questions, strict=True)}
    if len(by_kind) > 1:
        raise InvalidConfig(
            f"{by_kind[False]} has a key and {by_kind[True]} has none, so it is unclear whether they are about the same "
            "object; give history(request) a function that returns a key for all requests or for none",
            field="key",
        )


def _check_other_fields(requests: Sequence[_Request]) -> None:
    """Refuse requests without keys if another of their fields could be the key."""
    tables = [each.fields or {} for each in requests]
    for name in dict.fromkeys(name for fields in tables for name in fields if name not in _KNOWN_FIELDS):
        if could_be_key(name, [fields.get(name) for fields in tables]):
            raise InvalidConfig(
                f"the requests have no 'key', but their field {name!r} could be one; give history(request) a function "
                "that renames it to 'key', or drops it if all requests are about one object",
                field="key",
            )


def _lack(request: _Request) -> str:
    count = _VALUE_COUNTS.get(_function(request))
    if count is None:
        return f": registers and keys have no function {request.name!r}, which needs a model of your own"
    if request.fields is None:
        return (
            f": {request.name} takes {('no value', 'one value', 'two values')[count]}, after an optional key"
        )
    return ": it has no 'value'" if count == 1 else ": it needs 'from' and 'to', or 'old' and 'new'"


def _described(message: Any, node: NodeId) -> str:
    return f"{brief(message, 100)}{node and ' to '}{node}"


def _not_understood(message: Any, node: NodeId, why: str = "") -> str:
    return (
        f"the request {_described(message, node)} is not understood{why}. Requests look like 'read', ('write', 3), "
        f"('set', 'x', 3) or {{'type': 'WRITE', 'value': 3}}; {_ADVICE}"
    )
