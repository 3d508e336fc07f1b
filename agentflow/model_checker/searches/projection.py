"""Evaluates the properties on all combinations of node states, once for those that the properties cannot tell apart.

A lock's invariant reads `holds` and nothing else, so millions of combinations need a handful of evaluations. The *view* of a node
state is its decisions and the attributes that any evaluation has read.

Invariant: a combination is skipped only if an evaluation that read nothing outside the views had the same views. Where reads
cannot be attributed to single attributes, the view is the whole state.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Hashable, Sequence
from itertools import filterfalse, product
from types import FrameType
from typing import Any, Final

from agentflow.model_checker.frozen import Frozen, Tag
from agentflow.model_checker.problem import profiled
from agentflow.model_checker.space import GlobalState, Space

_OBSERVING: Final = threading.RLock()
"""Held while node classes record their reads, since a search in another thread may have the same classes."""

_LOOKUP: Final = "__getattribute__"

_UNOBSERVABLE: Final = ("__dataclass_fields__", "__attrs_attrs__")
"""Marks of classes that serializers written in C read without `getattr`."""


class Projection:
    """Checks the states of a space whose properties have not been evaluated yet: a cached result shows no reads."""

    def __init__(self, space: Space) -> None:
        self._space = space
        self._read: set[str] = set()
        self._kinds: set[type] = set()
        self._numbers: dict[Hashable, int] = {}
        self._views: dict[int, int] = {}
        self._examples: dict[frozenset[int], dict[int, int]] = {}
        self._checked: set[tuple[int, ...]] = set()

    def violation(
        self, sets: Sequence[frozenset[int]], rest: GlobalState, poll: Callable[[], None]
    ) -> tuple[GlobalState, str] | None:
        """Return a global state that violates a property, and the description.

        Parameters
        ----------
        sets : sequence of frozenset
            The possible states of each node.
        rest : tuple of int
            The history and the budgets.
        poll : callable
            Is called before each evaluation, and raises to end the search.
        """
        while True:
            known = len(self._read)
            examples = [self._examples.get(each) or self._examples_of(each) for each in sets]
            for views in filterfalse(self._checked.__contains__, product(*examples, rest[:1])):
                poll()
                global_state = (*map(dict.__getitem__, examples, views), *rest)
                if message := self._evaluate(global_state):
                    return global_state, message
                if len(self._read) > known:
                    break
                self._checked.add(views)
            else:
                return None
            # Earlier sets stay checked: their evaluations did not get to the new attribute.
            for outdated in (self._numbers, self._views, self._examples, self._checked, self._kinds):
                outdated.clear()

    def _examples_of(self, states: frozenset[int]) -> dict[int, int]:
        """Return one of the states for each of their views."""
        for state in states.difference(self._views):
            self._views[state] = self._numbers.setdefault(self._view(state), len(self._numbers))
        found = self._examples[states] = {self._views[state]: state for state in states}
        return found

    def _view(self, state: int) -> Hashable:
        local = self._space.locals
        node_state = local.states[state]
        value = node_state.value or node_state.last
        if value is None:
            return None, node_state.decided
        # This also creates the node, whose construction would otherwise count as reads.
        kind = type(local.node(state))
        value = value[1] if value[0] is Tag.WAITING else value
        # `vars`, `copy` and `pickle` get at all attributes through special names.
        reads_all = any(name.startswith("__") and name != "__class__" for name in self._read)
        if reads_all or value[1][0] is not Tag.OBJECT or not _is_observable(kind):
            return state
        self._kinds.add(kind)
        # Slots have numbers in place of names.
        fields = tuple(each for each in value[1][3] if each[0] in self._read or isinstance(each[0], int))
        if _has_reference(fields):
            return state
        return kind, fields, node_state.decided, local.is_up(state), node_state.has_crashed

    def _evaluate(self, global_state: GlobalState) -> str:
        """Evaluate the properties and record their reads. A proxy or a subclass would change `type(node)`."""
        invariants = self._space.invariants
        if not (self._kinds and invariants.reads_nodes):
            return invariants.violation(global_state)
        note, thread = self._read.add, threading.get_ident()

        def read(node: Any, name: str) -> Any:
            if threading.get_ident() == thread:
                note(name)
            return object.__getattribute__(node, name)

        def notice_bypass(frame: FrameType, event: str, _: Any) -> None:
            if event == "call" and frame.f_code is not read.__code__ and _LOOKUP in frame.f_code.co_names:
                note(_LOOKUP)

        with _OBSERVING, contextlib.ExitStack() as stack:
            for kind in self._kinds:
                type.__setattr__(kind, _LOOKUP, read)
                stack.callback(type.__delattr__, kind, _LOOKUP)
            return profiled(notice_bypass, invariants.violation, global_state)


def _is_observable(kind: Any) -> bool:
    with _OBSERVING:
        is_plain = not any(_LOOKUP in vars(each) for each in kind.__mro__[:-1])
    return is_plain and not any(hasattr(kind, name) for name in _UNOBSERVABLE)


def _has_reference(frozen: Frozen) -> bool:
    """Return whether a value refers to an object that is frozen elsewhere, such as `ctx` or another attribute."""
    return frozen is Tag.SEEN or (type(frozen) in (tuple, frozenset) and any(map(_has_reference, frozen)))
