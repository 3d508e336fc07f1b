"""Lets the repeated calls of a function share an argument, as those of a loop do. In a run each call has its own copy."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Final, TypeAlias

from agentflow.execution.reach.wrappers import Wrapper
from agentflow.objects.copying import NEVER_COPIED

DEPTH: Final = 4
"""How many levels of tuples are searched, including the two that hold the arguments."""

BoundCall: TypeAlias = "functools.partial[Any]"


class SharedArguments:
    """Keeps one copy of each object that several calls of a function take. The checking thread owns it.

    Parameters
    ----------
    calls : iterable of tuple
        The function and the stored call of each call that will be repeated.

    Examples
    --------
    >>> seen = set()
    >>> stored = [functools.partial(set.add, seen, n) for n in (1, 2)]
    >>> shared = SharedArguments(("add", call) for call in stored)
    >>> first = shared.as_in_loop("add", stored[0], functools.partial(set.add, set(), 1))
    >>> shared.as_in_loop("add", stored[1], functools.partial(set.add, set(), 2)).args[0] is first.args[0]
    True
    """

    def __init__(self, calls: Iterable[tuple[Hashable, BoundCall]]) -> None:
        uses: Counter[tuple[Hashable, int]] = Counter()
        stored: dict[tuple[Hashable, int], Any] = {}
        for function, call in calls:
            found = {(function, id(value)): value for value in _mutable_parts(_arguments_of(call))}
            uses.update(found.keys())
            stored |= found
        self._stored = {key: value for key, value in stored.items() if uses[key] > 1}
        """It keeps the objects alive, so that their ids are not reused."""
        self._copies: dict[tuple[Hashable, int], Any] = {}

    def as_in_loop(self, function: Hashable, stored: BoundCall, private: BoundCall) -> BoundCall:
        """Return the `private` copy of a `stored` call, with the arguments that earlier calls have had."""

        def merged(original: Any, copy: Any, depth: int) -> Any:
            if depth and type(original) is tuple and type(copy) is tuple and len(original) == len(copy):
                return tuple(merged(*pair, depth - 1) for pair in zip(original, copy, strict=True))
            key = function, id(original)
            return self._copies.setdefault(key, copy) if key in self._stored else copy

        if not self._stored or list(stored.keywords) != list(private.keywords):
            return private
        args, values, fn = merged(_arguments_of(stored), _arguments_of(private), DEPTH)
        return functools.partial(
            fn or private.func, *args, **dict(zip(private.keywords, values, strict=True))
        )

    def were_used(self, function: Hashable, stored: BoundCall) -> bool:
        """Return whether an earlier call has had any of the arguments of this one."""
        return any((function, id(value)) in self._copies for value in _mutable_parts(_arguments_of(stored)))


def _arguments_of(call: BoundCall) -> tuple[Any, ...]:
    """Return the positional arguments, the keywords' values, and the function if it has more arguments bound to it."""
    inner: Any = call.func
    while isinstance(inner, Wrapper):
        inner = inner.fn
    return (
        call.args,
        tuple(call.keywords.values()),
        call.func if isinstance(inner, functools.partial) else None,
    )


def _mutable_parts(value: Any, depth: int = DEPTH) -> Iterator[Any]:
    if type(value) is tuple:
        for part in value if depth else ():
            yield from _mutable_parts(part, depth - 1)
    elif type(value) not in NEVER_COPIED:
        yield value
