"""Checks that callbacks are deterministic functions of a node's state, by running them again under a profiler.

The search runs each transition once and caches it. That is sound only if a callback reads nothing outside
its node, changes nothing there, and does not depend on the iteration order of a set or on `hash`.

A call into C code counts as pure only if it is on an allowlist.
"""

from __future__ import annotations

import functools
import operator
import sys
from collections.abc import Callable, Iterator, Sequence
from types import CodeType, FrameType, ModuleType
from typing import Any, Final

from agentflow.check.shared_state import SHARING, SharedState, sharing_message
from agentflow.errors.user_code import module_of
from agentflow.execution.global_state import python_generator
from agentflow.execution.global_state.numpy_generator import NUMPY, numpy_state
from agentflow.model_checker.local_states import Action, Findings, LocalStates, Move
from agentflow.model_checker.node_runner import CallbackResult
from agentflow.model_checker.problem import Refine, profiled, user_location
from agentflow.model_checker.soundness.hash_order import ORDERS, HashOrder, may_depend_on_hashes
from agentflow.model_checker.soundness.instrumented import Instrumented
from agentflow.model_checker.space import Space
from agentflow.simulation.replaying.quiet import quietly

_PURE_MODULES: Final = frozenset(
    [
        "abc",
        "array",
        "binascii",
        "bisect",
        "blake2",
        "builtins",
        "cmath",
        "codecs",
        "collections",
        "contextvars",
        "copyreg",
        "datetime",
        "decimal",
        "functools",
        "hashlib",
        "heapq",
        "itertools",
        "json",
        "math",
        "md5",
        "msgspec",
        "numpy",
        "operator",
        "pandas",
        "pickle",
        "re",
        "sha1",
        "sha2",
        "sha256",
        "sha3",
        "sha512",
        "sre",
        "statistics",
        "string",
        "struct",
        "types",
        "typing",
        "unicodedata",
        "warnings",
        "weakref",
        "zlib",
    ]
)
_IMPURE: Final = frozenset({"id", "input", "now", "open", "today", "utcnow"})
_HARMLESS: Final = frozenset({"_getframe", "exc_info", "exception", "getrecursionlimit", "intern", "sleep"})
_IGNORED_PACKAGES: Final = frozenset(
    {"importlib", "_frozen_importlib", "ipykernel", "logging", "pprint", "warnings"}
)
"""Packages that read clocks and take locks internally, without affecting the caller."""

_BOOKKEEPERS: Final = frozenset(
    {"copy", "dataclasses", "functools", "numpy._core.arrayprint", "numpy.core.arrayprint", "reprlib"}
)
"""Modules that use `id` and locks internally. Code that they call back is still checked."""

EARLIEST: Final = 200
"""The number of initial states that are rerun in reverse, so that any shared state changes in another order."""

SMALL: Final = 2_000
"""Shared state up to this size is compared after every callback."""


def audit(space: Space, is_over: Callable[[], bool]) -> Findings:
    """Audit each node of a space in its own process, and add any obstacles to a proof to the observer.

    The transitions are checked until all are done or `is_over()` returns True.
    """
    parts = [remote.audit(is_over) for remote in set(space.locals.remote.values())]
    parts += filter(None, Rerun(space.locals, space.shared_state).steps(is_over))
    violation, never_ran = "", list[str]()
    for part in parts:
        space.observer.obstacles.update(dict.fromkeys(part.obstacles))
        violation = violation or part.violation
        never_ran += part.never_ran
    return Findings(tuple(space.observer.obstacles), violation, tuple(never_ran))


class Rerun:
    """Reruns the cached transitions of the nodes in this process."""

    def __init__(self, local: LocalStates, shared_state: Sequence[SharedState]) -> None:
        self._local, self._shared_state = local, shared_state
        self._obstacles = local.runner.observer.obstacles
        self._changed: dict[str, str] = {}
        self._differs = ""
        self._called: dict[int, CodeType] = {}
        """By `id`, because hashing a code object is slow."""
        self._order = HashOrder(self._obstacles)
        self._code = Instrumented(local.runner.kinds, self._order)

    def steps(self, is_over: Callable[[], bool]) -> Iterator[Findings | None]:
        """Yield None after each transition, and then the findings."""
        runner, violation = self._local.runner, ""
        never_ran: tuple[str, ...] = ()
        self._note_changes()
        again = [SharedState(kind, has_globals=False) for kind in runner.kinds]
        is_small = sum(shared.size for shared in self._shared_state) <= SMALL
        numpy_before, keeps_changing = _numpy_state(), False
        with quietly():
            for state, given, now, moves in self._transitions():
                if is_over():
                    self._obstacles["the time ran out while the callbacks were checked; raise seconds="] = (
                        None
                    )
                    break
                try:
                    self._check(state, given, now, moves)
                except Refine:  # the callback behaved differently from the first time
                    runner.observer.forget()
                    self._differs = self._differs or "a callback"
                if is_small:
                    self._note_changes()
                    keeps_changing = keeps_changing or any(shared.changed() for shared in again)
                yield None
            else:
                never_ran = self._code.never_ran(set(self._called.values()))
        for code in self._code.without_source:
            if id(code) in self._called and may_depend_on_hashes(code):
                self._obstacles[
                    f"{code.co_name} may depend on hash or on the order of a set, and has no source to check; "
                    "define it in a file or a notebook cell"
                ] = None
        if _numpy_state() != numpy_before:
            self._obstacles["a callback draws from numpy.random; use ctx.random"] = None
        self._note_changes()
        for name, message in self._changed.items():
            self._obstacles[f"the nodes share and change {name!r}"] = None
            if self._differs or keeps_changing or any(shared.changed() for shared in again):
                violation = f"{SHARING}: {message}"
        if self._differs and not self._obstacles:
            self._obstacles[f"{self._differs} gave two results from one state"] = None
        yield Findings(tuple(self._obstacles), violation, never_ran)

    def _transitions(self) -> Iterator[tuple[int, int | Action, float, tuple[Move, ...]]]:
        local = self._local
        states = [each for each in enumerate(local.known) if local.states[each[0]].node not in local.remote]
        for state, known in (*reversed(states[:EARLIEST]), *states[EARLIEST:]):
            for name, moves in reversed(known.items()):
                given, now = name[:2] if isinstance(name, tuple) and len(name) == 3 else (name, 0.0)
                if not any(move.violation for move in moves):
                    yield state, given, now, moves

    def _note_changes(self) -> None:
        for shared in self._shared_state:
            if name := shared.changed():
                self._changed.setdefault(name, sharing_message(shared, name))

    def _check(self, state: int, given: int | Action, now: float, moves: tuple[Move, ...]) -> None:
        local = self._local
        known = [
            CallbackResult(
                local.states[move.state],
                tuple(local.message_keys[each][1:] for each in move.sent),
                move.answers,
            )
            for move in moves
        ]
        local.runner.call = functools.partial(profiled, self._observe)
        try:
            outcomes = local.run(state, given, now)
        finally:
            local.runner.call = operator.call
        if _results(outcomes) != _results(known):
            what = repr(local.messages[given].message) if isinstance(given, int) else f"a {given[0]}"
            self._differs = self._differs or f"{local.names[local.states[state].node]}'s handling of {what}"
            return
        self._check_orders(state, given, now)

    def _check_orders(self, state: int, given: int | Action, now: float) -> None:
        """Run a transition with instrumented code; if it iterates over a set, once for each order."""
        local, order, results = self._local, self._order, []
        order.iterated.clear()
        for permute in ORDERS:
            order.permute, local.runner.set_type = permute, order.set_type
            try:
                with self._code.installed():
                    outcomes = local.run(state, given, now)
            finally:
                local.runner.set_type = set
            if not order.iterated:
                return
            results.append(_results(outcomes))
            if results[-1] != results[0] or any(each.violation for each in outcomes):
                places = " or ".join(order.iterated)
                self._obstacles[f"{places} depends on the order of a set; use sorted()"] = None
                return

    def _observe(self, frame: FrameType, event: str, function: Any) -> None:
        if event == "call":
            self._called[id(frame.f_code)] = frame.f_code
        if event != "c_call":
            return
        owner, name = function.__self__, function.__name__
        if isinstance(owner, ModuleType):
            module = owner.__name__
        else:
            kinds = (owner if isinstance(owner, type) else type(owner)).__mro__
            module = next((kind.__module__ for kind in reversed(kinds) if name in vars(kind)), "builtins")
        module = module.partition(".")[0].lstrip("_")
        is_pure = (module in _PURE_MODULES and name not in _IMPURE) or name in _HARMLESS
        is_in_hook = frame.f_globals is vars(python_generator)
        if module == "random" and is_in_hook:  # an open cluster passes the draw on
            frame = frame.f_back or frame
        if not is_pure and frame.f_globals.get("__name__") not in _BOOKKEEPERS and _is_node_code(frame):
            self._obstacles[f"{user_location()} calls {module}.{name}; use ctx.now and ctx.random"] = None


def _is_node_code(frame: FrameType | None) -> bool:
    """Return whether a call was made for a node's own code, and not for agentflow, logging or printing."""
    while frame is not None:
        module = module_of(frame)
        package = module.partition(".")[0]
        if package in _IGNORED_PACKAGES or (package == "agentflow" and ".algorithms." not in module):
            return False
        if package not in sys.stdlib_module_names and package not in _PURE_MODULES:
            return True
        frame = frame.f_back
    return False


def _results(outcomes: list[CallbackResult]) -> set[Any]:
    """Return outcomes in a comparable form, ignoring the order of messages to different nodes."""
    return {
        (each.node_state, tuple(sorted(each.sent, key=lambda sent: sent[0])), each.answers)
        for each in outcomes
    }


def _numpy_state() -> bytes:
    return numpy_state() if NUMPY in sys.modules else b""
