"""Reads and checks settings: numbers, durations, names.

Law: every accepted form of a setting becomes the one that is stored. A bad value is refused with its field, the value
and what is allowed. Text that holds a number counts as a number: tables and hand-written files have such text.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any, Final, NoReturn

from agentflow._util.numeric import is_blank, number, seconds, whole
from agentflow.errors import InvalidConfig
from agentflow.ids import TaskId

SPELLINGS: Final = {
    "after": "dependencies",
    "depends": "dependencies",
    "depends_on": "dependencies",
    "needs": "dependencies",
    "parents": "dependencies",
    "predecessors": "dependencies",
    "upstream": "dependencies",
    "wait_for": "dependencies",
    "duration": "estimated_duration_secs",
    "duration_s": "estimated_duration_secs",
    "duration_secs": "estimated_duration_secs",
    "seconds": "estimated_duration_secs",
    "estimated_duration": "estimated_duration_secs",
    "timeout": "timeout_secs",
    "label": "name",
    "title": "name",
    "task": "id",
    "task_id": "id",
    "max_retries": "retries",
    "retry": "retries",
    "trigger_rule": "when",
    "prio": "priority",
}
"""Other words for a task's settings, used by `Workflow.add`, other engines and hand-written files."""


_PLAIN: Final = (int, float)


def refuse(field: str, value: Any, why: str) -> NoReturn:
    """Refuse the value of a setting; `why` says what it must be."""
    raise InvalidConfig(f"{field}={brief(value)}: {field.partition('[')[0]} {why}", field=field, value=value)


def respelt(error: InvalidConfig, word: str) -> str:
    """Repeat a message with the word under which its field was given."""
    return str(error).replace(getattr(error, "field", ""), word) if word else str(error)


def brief(value: Any) -> str:
    """Write a value into a message, the middle left out where it is long."""
    text = repr(value)
    return text if len(text) <= 200 else f"{text[:120]} ... {text[-60:]}"


def real(field: str, value: Any, reason: str, *, least: float = 0.0, infinite: bool = False) -> float:
    """Read a number; refuse what is not one, infinite unless that is meant, or too small."""
    if type(value) in _PLAIN and least <= value < math.inf:
        return value  # type: ignore[no-any-return]
    return _checked(field, value, number(spelled(value)), "must be a number", reason, least, infinite)


def duration(field: str, value: Any, reason: str, *, infinite: bool = False) -> float:
    """Read seconds: a number of them, or a duration of Python, numpy or pandas."""
    if type(value) in _PLAIN and 0 <= value < math.inf:
        return value  # type: ignore[no-any-return]
    found = seconds(spelled(value))
    return _checked(field, value, found, "must be a number of seconds or a timedelta", reason, 0.0, infinite)


def _checked(
    field: str, value: Any, found: float | None, what: str, reason: str, least: float, infinite: bool
) -> float:
    if found is None:
        refuse(field, value, what)
    if math.isnan(found) or (math.isinf(found) and not infinite):
        refuse(field, value, "must be a finite number")
    if found < least:
        refuse(field, value, f"must be ≥ {least:g}: {reason}")
    return found


def count(field: str, value: Any) -> int:
    """Read a whole number ≥ 0."""
    if type(value) is int and value >= 0:
        return value
    given = spelled(value)
    found = int(given) if type(given) is float and given.is_integer() else whole(given)
    if found is None or found < 0:
        refuse(field, value, "must be a whole number ≥ 0")
    return found


def spelled(value: Any) -> Any:
    """Read a number that is written as text; return anything else unchanged."""
    if isinstance(value, str):
        for read in (int, float):
            try:
                return read(value)
            except ValueError:
                continue
    return value


def names(field: str, given: Any) -> tuple[str, ...]:
    """Read a list of names, each once. A set is sorted, so that every process has the same order."""
    if isinstance(given, str) or not isinstance(given, Iterable):
        refuse(field, given, f"must be a list of names; write {[] if is_blank(given) else [given]!r}")
    found = tuple(sorted(given, key=str)) if isinstance(given, set | frozenset) else tuple(given)
    if len(found) > 1:
        try:
            found = tuple(dict.fromkeys(found))
        except TypeError:
            refuse(field, given, "must be a list of names")
    for name in found:
        if type(name) is not str:
            if not isinstance(name, str):
                refuse(field, given, "must be a list of names")
            return tuple(map(str.__str__, found))
    return found


def check_id(task: Any) -> TaskId:
    """Refuse an id that a task cannot have."""
    return check_name("a task's id", task, field="id")


def check_name(what: str, name: Any, field: str = "name") -> str:
    """Refuse a name that is not text or is empty; return it as a plain `str`."""
    if not isinstance(name, str) or not name:
        raise InvalidConfig(f"{what} must be a non-empty string, not {brief(name)}", field=field, value=name)
    return name if type(name) is str else str.__str__(name)


def nearest(word: Any, known: Iterable[str]) -> str | None:
    """Return the known name that is most like a misspelt one, or None.

    Examples
    --------
    >>> nearest("dependancies", ["id", "dependencies"]), nearest("colour", ["id", "dependencies"])
    ('dependencies', None)
    """
    if not isinstance(word, str):
        return None
    from difflib import get_close_matches

    by_case = {name.lower(): str.__str__(name) for name in known}
    found = get_close_matches(word.lower(), by_case, 1, 0.7)
    return by_case[found[0]] if found else None


def hint(word: Any, known: Iterable[str]) -> str:
    """End a sentence, with a suggestion if a known name is like the misspelt one."""
    found = nearest(word, known)
    return "." if found is None else f"; did you mean {found!r}?"


def check_fields(what: str, given: Iterable[Any], known: Sequence[str], *, field: str) -> None:
    """Refuse the first key of a dict that is not a known field, with a suggestion."""
    for word in given:
        if word not in known:
            raise InvalidConfig(
                f"{what} has no field {word!r}{hint(word, known)} It has {', '.join(known)}",
                field=field,
                value=given,
            )
