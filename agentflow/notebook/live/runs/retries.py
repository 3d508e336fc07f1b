"""Which tasks the retry buttons of a run restart, and the line of Python that does the same.

Law: retrying failed tasks starts no cancelled one. The user stopped those, perhaps because each call costs money.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Final, NamedTuple

from agentflow._util.text import shorten
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.runs import SETTLED, StateCode

LINE_CHARS: Final = 300
"""The maximum length of a list of ids in a line of Python."""


class Retry(NamedTuple):
    """The argument `tasks` of `Run.retry`, and the call as Python."""

    tasks: list[str] | None
    line: str


def retry_of_task(run: RunProgress, variable: str, task: int) -> Retry:
    """Choose one task, and those that were skipped because of it."""
    ids = [run.ids[each] for each in (task, *_skipped_for(run, {task}))]
    return Retry(ids, f"{variable}.retry(tasks={_listed(ids)})")


def retry_of_state(run: RunProgress, variable: str, state: StateCode) -> Retry:
    """Choose the failed or the cancelled tasks, and those that were skipped because of them."""
    states = bytes(run.states)
    own = [task for task, each in enumerate(states) if each == state]
    skipped = _skipped_for(run, set(own))
    ids = [run.ids[task] for task in (*own, *skipped)]
    if len(ids) == sum(states.count(each) for each in SETTLED - {StateCode.COMPLETED}):
        # Tasks that are retried by name keep their results, regardless of `keep=`.
        return Retry(None, f"{variable}.retry()")
    if len(repr(ids)) <= LINE_CHARS:
        return Retry(ids, f"{variable}.retry(tasks={ids!r})")
    matching = f"each.task for each in {variable}.missing() if each.state"
    if not skipped:
        chosen = f"[{matching} == {state.name!r}]"
    elif len(skipped) == states.count(StateCode.SKIPPED):
        chosen = f"[{matching} in {(state.name, 'SKIPPED')!r}]"
    else:
        chosen = f"[{matching} == {state.name!r}] + {_listed(ids[len(own) :])}"
    return Retry(ids, f"{variable}.retry(tasks={chosen})")


def _skipped_for(run: RunProgress, causes: Container[int]) -> list[int]:
    return sorted(task for task, root in list(run.roots.items()) if root in causes)


def _listed(ids: Sequence[str]) -> str:
    return shorten(repr(ids), LINE_CHARS, keep_end=True)
