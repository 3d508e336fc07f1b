"""Warns when several tasks get copies of one random generator, and would therefore draw the same numbers.

It looks at the arguments. A container is left out, since it usually has a generator for each task. A draw from a copy of a
global is observed instead; see `task_context.copy_writes`.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Sequence
from typing import Any

from agentflow.core.control.commands import SubmitRun
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors.suspect_results import SuspectResults, warn_of_results
from agentflow.execution.submission.arguments import Wrapper
from agentflow.execution.submission.batches import InBatches
from agentflow.execution.submission.compile import CallTable, two_of_each
from agentflow.introspection.global_generators import is_own_generator


class CopiedGenerator(SuspectResults):
    """Several tasks get copies of one random generator."""


def warn_of_copied_generators(run: SubmitRun, table: CallTable) -> None:
    """Warn once if two tasks of a run take the same generator as an argument."""
    late = {at for at, _ in run.expands}
    seen: set[int] = set()
    for at in itertools.chain.from_iterable(two_of_each(run)):
        call = table.calls[at]
        if call is None:
            continue
        is_chunk = isinstance(call.fn, InBatches) and len(call.args[0]) > 1
        if len(table.calls) == 1 and not is_chunk:
            return  # a single call has no other to share a generator with
        reached = _generators_among(call.fn, call.args, call.kwargs)
        is_repeated = at in late or (is_chunk and _generators_among(call.fn, (), call.kwargs))
        if reached and (is_repeated or not seen.isdisjoint(reached)):
            warn_of_results(
                f"the tasks of {name_of(call.fn)}() get copies of one random generator, so they draw the same numbers; "
                "pass each a seed, or with NumPy its own generator, as in cluster.map(f, rng.spawn(n))",
                CopiedGenerator,
            )
            return
        seen |= reached


def _generators_among(fn: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> set[int]:
    """Return the ids of the generators among the arguments of a call."""
    values = [*args, *kwargs.values()]
    while isinstance(fn, Wrapper):
        fn = fn.fn
    while type(fn) is functools.partial:
        fn, values = fn.func, [*values, *fn.args, *fn.keywords.values()]
    return {id(value) for value in values if is_own_generator(value)}
