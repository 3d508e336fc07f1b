"""Recognises the `[key, value]` pairs in which Jepsen records operations on independent objects.

Law: `check_history` and `check_linearizable` both decide here whether a pair names a key or is itself the value.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from agentflow.check.histories.history import Operation
from agentflow.check.jepsen.calls import Call, frozen, is_list

READ_FORM: Final = "a read returns [key, value], with the key that it asked for"


def are_pairs(operations: Sequence[Call] | Sequence[Operation], *, expects_keys: bool = False) -> bool:
    """Return whether the argument of every operation is `[key, value]`.

    A single object may hold pairs too. It is ruled out by an invocation with `[key, None]`, as a read has.
    A model that `expects_keys` needs no such proof.

    Examples
    --------
    >>> write = Operation("c1", "write", ["x", 1])
    >>> [are_pairs([write, Operation("c1", "read", asked)]) for asked in (["x", None], None)]
    [True, False]
    """
    if not all(map(_is_pair, operations)):
        return False
    if any(each.argument[1] is None for each in operations):
        return True
    # A cas that stores a pair in a register, such as ["free", ["c1", 7]], looks like one on a key, and proves nothing.
    if any(_is_cas(each) and is_list(each.argument[0]) for each in operations):
        return False
    return expects_keys and any(each.key is not None or not _is_cas(each) for each in operations)


def value_read(asked: Sequence[Any], answer: Any) -> Any:
    """Return the value in the answer to a read of `[key, None]`, or `...` if it is not a pair with that key."""
    is_answer = is_list(answer, 2) and frozen(answer[0]) == frozen(asked[0])
    return answer[1] if is_answer else ...


def _is_pair(operation: Call | Operation) -> bool:
    if not is_list(operation.argument, 2):
        return False
    key, value = operation.argument
    return (is_list(value, 2) or not _is_cas(operation)) and (
        operation.key is None or operation.key == frozen(key)
    )


def _is_cas(operation: Call | Operation) -> bool:
    return (operation.f if isinstance(operation, Call) else operation.function) == "cas"
