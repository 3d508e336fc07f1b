"""Finds out whether a call drew random numbers that no seed of its own determines.

Unseeded tasks on threads share the global generators, so a change of state does not show who drew. NumPy takes a lock for each
draw, which reports the caller. A change of the state of `random` counts for a call whose own code uses that module,
so a client's jitter does not.

A draw that only sets the length of a pause does not count, nor does a seed that a library is told not to use.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from typing import Any, Final

from agentflow._util.patching import Patches
from agentflow.execution.cache.observing.torch_draws import TorchDraws
from agentflow.execution.global_state.callers import Caller, caller
from agentflow.execution.global_state.calls import LOCK, listener
from agentflow.execution.global_state.entropy import may_affect_result
from agentflow.execution.global_state.hooks import PYTHON, STATES
from agentflow.execution.global_state.numpy_generator import NUMPY, Router, follow_numpy
from agentflow.execution.global_state.numpy_lock import DrawLock, watch_draws

_KEEP: Final = 'keep the first result with @af.cache_key(ignore="random")'


_undecided: Final[set[Draws]] = set()
"""The running calls that have neither seeded NumPy's generator nor drawn from it. Readers take a copy."""


class Draws:
    """The randomness of one call. `uses_random` says whether its own code may draw from the module `random`.

    The call's threads share it, and change its fields in single operations.
    """

    def __init__(self, uses_random: bool, *, is_task: bool = True) -> None:
        self._is_task = is_task
        self.unseeded = ""
        """What it has drawn from, apart from the global generators."""
        self.identifiers: list[str] = []
        """The beginnings of the random identifiers that it made. They count only if the result shows one."""
        self.torch = TorchDraws()
        self._before: dict[str, object] = {}
        self._seeded: set[str] = set()
        self._has_drawn_before_seed = False
        self._outer: Draws | None = None
        self._reports_draws = False
        if uses_random:
            self.suspect(PYTHON)
        _undecided.add(self)
        if Router.is_refused:  # a draw in any thread then counts for this call
            self.suspect(NUMPY)

    def report_to(self, outer: Draws, *, only_seeds: bool) -> None:
        """Count what this call does for the call that makes it, too. The user may have asked to keep its first result."""
        self._outer, self._reports_draws = outer, not only_seeds
        if PYTHON in self._before:
            self.suspect(PYTHON)

    def _concerned(self, *, by_seed: bool = False) -> Iterator[Draws]:
        """Yield this call and the outer ones for which its draws count, or its seeds."""
        draws: Draws | None = self
        while draws is not None:
            yield draws
            draws = draws._outer if by_seed or draws._reports_draws else None

    def seeded_generators(self) -> tuple[str, ...]:
        """Return the global generators that the call has seeded."""
        return tuple(each for each in (PYTHON, NUMPY) if each in self._seeded) if self._seeded else ()

    def note_skipped_seeds(self, generators: Iterable[str]) -> None:
        """Note that an inner call would have seeded some generators, but came from the cache. Later draws differ for that."""
        for generator in filter(sys.modules.__contains__, generators):
            for draws in self._concerned(by_seed=True):
                draws._seeded.discard(generator)
                draws._suspect(generator)

    def suspect(self, generator: str) -> None:
        """Count any further change of a global generator, unless the call has seeded it."""
        for draws in self._concerned():
            draws._suspect(generator)

    def _suspect(self, generator: str) -> None:
        if generator not in self._before and generator not in self._seeded:
            self._before[generator] = STATES[generator]()
        if generator == NUMPY:
            _undecided.discard(self)

    def seed(self, generator: str) -> None:
        """Note that the call is about to seed a global generator."""
        for draws in self._concerned(by_seed=True):
            draws._seed(generator)

    def _seed(self, generator: str) -> None:
        if generator == NUMPY and Router.is_refused:
            self.unseeded = "a global generator of NumPy that other tasks may seed too"
        # With `random`, the change so far may be that of another task which seeds it too.
        if generator == NUMPY and self._has_advanced(NUMPY):
            self._has_drawn_before_seed = True  # the seed may bring the state back to what it was
            return
        self._seeded.add(generator)
        self._before.pop(generator, None)
        self._suspect(generator)

    def close(self, value: Any) -> str:
        """Return the reason if the call's result is random, or ""."""
        _undecided.discard(self)
        if self._outer and self._reports_draws:
            self._outer.identifiers += self.identifiers
        advanced = next(filter(self._has_advanced, (PYTHON, NUMPY)), "") if self._before else ""
        if self._has_drawn_before_seed:
            advanced = NUMPY
        if self.unseeded or advanced:
            source = self.unseeded or f"the global generator of {advanced}"
            option = " submit it with task_seed=1," if self._is_task and not self.unseeded else ""
            return f"it drew unseeded random numbers from {source}; pass a seed or `random_state`,{option} or {_KEEP}"
        if self.torch.has_drawn():
            return (
                "the global generator of PyTorch was used without a seed while it ran; begin it with "
                f"torch.manual_seed(seed), call a model's eval() to turn dropout off, or {_KEEP}"
            )
        if self.identifiers and any(map(repr(value).__contains__, self.identifiers[:100])):
            return f"its result has a random UUID; {_KEEP}"
        return ""

    def note(self, source: str, stack: Caller) -> None:
        """Note a generator that the operating system seeds."""
        unseeded = [draws for draws in self._concerned() if source not in draws._seeded]
        if unseeded and may_affect_result(stack):
            for draws in unseeded:
                draws.unseeded = source

    def _has_advanced(self, generator: str) -> bool:
        return generator in self._before and self._before[generator] != STATES[generator]()


# --- NumPy ------------------------------------------------------------------------------------------------------


def _report_draw(lock: DrawLock) -> Any:
    if _undecided and (observation := listener.get()) is not None and observation.draws in _undecided:
        observation.notice(_note_draw, (), {})
    return lock.enter


def _note_draw(observation: Any) -> None:
    with LOCK:
        # The router takes the lock too, when it selects a stream.
        if not Router.latest.is_switching and may_affect_result(caller()):
            observation.draws.suspect(NUMPY)


def observe_numpy(patches: Patches) -> None:
    """Make NumPy's global generator report its draws."""
    follow_numpy(patches)
    watch_draws(patches, _report_draw)
    if Router.is_refused:
        for draws in _undecided.copy():
            draws.suspect(NUMPY)
