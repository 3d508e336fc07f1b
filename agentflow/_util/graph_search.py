"""Searches a graph that is given as a function from a node to those that follow it. It may have cycles."""

from collections.abc import Callable, Iterable
from typing import TypeVar

_T = TypeVar("_T")


def reachable(roots: Iterable[_T], following: Callable[[_T], Iterable[_T]]) -> set[_T]:
    """Return the roots and all that follows from them."""
    found = set(roots)
    waiting = list(found)
    while waiting:
        for each in following(waiting.pop()):
            if each not in found:
                found.add(each)
                waiting.append(each)
    return found
