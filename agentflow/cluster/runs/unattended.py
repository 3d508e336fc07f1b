"""Keeps work from vanishing, or running on, without the program knowing.

It concerns the runs that `submit`, `map` and `apply` have returned, and the futures of `as_executor`.
Streams and schedules look after their own.

The calls that `close` drops are logged. A Python warning can be turned into an error, which would make it raise.
"""

from __future__ import annotations

import functools
import logging
import weakref
from collections.abc import Iterable, Sequence
from typing import Final, Protocol

from agentflow._util.text import plural
from agentflow.backends.masters import ignore_reply
from agentflow.backends.realtime_backend import RealtimeBackend
from agentflow.cluster.runs.run_items import final_map, is_in_chunks
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.commands import CancelRun
from agentflow.core.control.runs import SETTLED
from agentflow.core.nodes.client import Command
from agentflow.core.scheduling.handles import item_ids
from agentflow.ids import CLIENT, RunId
from agentflow.introspection.cells import variable_of

CANCEL_SECS: Final = 3600.0
"""How long the cancellation of an interrupted run waits for a leader. Nobody is there to repeat it."""

SHOWN_RUNS: Final = 3

_log = logging.getLogger("agentflow")


class _Registry(Protocol):
    def __getitem__(self, run_id: RunId) -> object: ...
    def is_held(self, run_id: RunId) -> bool: ...
    def progress(self, run_id: RunId) -> RunProgress | None: ...
    def all_progress(self) -> list[RunProgress]: ...


class Runs(Protocol):
    """The part of `RunManager` that this module uses."""

    @property
    def cluster(self) -> object: ...  # noqa: D102
    @property
    def registry(self) -> _Registry: ...  # noqa: D102


# --- Closing ------------------------------------------------------------------------------------------------


def wanted_among(runs: Sequence[RunProgress]) -> list[RunProgress]:
    """Return the runs, out of all in their order of submission, whose calls the program expects to be made.

    Giving up a run also gives up those that its tasks have submitted, and those whose results no other run takes.
    """
    given_up: set[RunId] = set()
    is_needed: dict[RunId, bool] = {}
    for run in reversed(runs):  # a run is younger than its sources
        is_wanted = is_needed.get(run.id, True) and not run.is_given_up
        if not is_wanted:
            given_up.add(run.id)
        for source in _sources_of(run):
            is_needed[source] = is_wanted or is_needed.get(source, False)
    for run in runs:  # and than its parent
        if run.caller.parent in given_up:
            given_up.add(run.id)
    return [run for run in runs if run.caller.is_owner and run.id not in given_up]


def report_dropped(runs: Sequence[RunProgress]) -> None:
    """Warn of the calls that closing a cluster drops. A thread that waits for a result gets `Closed` instead."""
    dropped = [run for run in wanted_among(runs) if run.left and not (run.done or run.task_waiters)]
    if dropped:
        _log.warning(
            "agentflow: closing the cluster dropped %s of %s. close() does not wait, unlike the end of a `with` block; "
            "call run.wait() first, or run.cancel() if you do not need them",
            plural(sum(map(calls_left, dropped)), "unfinished call"),
            names_of(dropped),
        )


def report_dropped_futures(count: int) -> None:
    """Warn of the calls of `as_executor` whose futures will raise `Closed`."""
    if count:
        _log.warning(
            "agentflow: the cluster was closed before %s of its executor had finished. To wait for them, write "
            "`with cluster.as_executor() as pool:`, or call pool.shutdown() first",
            plural(count, "call"),
        )


def names_of(runs: list[RunProgress]) -> str:
    """Name the first few runs, and count the others."""
    names = ", ".join(f"{run.id} ({run.flow.name})" for run in runs[:SHOWN_RUNS])
    return names if len(runs) <= SHOWN_RUNS else f"{names} and {plural(len(runs) - SHOWN_RUNS, 'more run')}"


def calls_left(run: RunProgress) -> int:
    """Count the unsettled calls of the user's functions. A chunk makes several, and the placeholder of an input none."""

    def unsettled(tasks: Iterable[str]) -> list[str]:
        return [task for task in tasks if run.states[run.find(task)] not in SETTLED]

    if is_in_chunks(run) and run.flow.calls and (chunks := final_map(run)) is not None:
        return sum(len(run.flow.calls[task].args[0]) for task in unsettled(item_ids(chunks)))
    return run.left - len(unsettled(filter(run.position.__contains__, run.flow.sources)))


# --- Failures and interrupts --------------------------------------------------------------------------------


def note_other_calls(runs: Runs, run: RunProgress, error: BaseException) -> None:
    """Say in the error of one call how many others go on, and how to stop them."""
    if not run.done and (left := calls_left(run)):
        error.add_note(
            f"{run.id} continues with {plural(left, 'other call')}; {_cancelling_line(runs, run)} stops it"
        )


def on_interrupt(runs: Runs, run: RunProgress, interrupt: KeyboardInterrupt) -> None:
    """Have a run cancelled as soon as the program has no reference to it, and say so in the interrupt.

    The run of `cluster.map(f, xs).result()` loses its last reference while the interrupt unwinds the stack. That is after
    this call, but before the program sees the note, which is therefore corrected then.
    """
    if run.done:
        return
    run.caller.has_stopped_reading = True
    note = still_running_note(runs, run)
    if not _ends_with_its_handle(run):
        interrupt.add_note(note)
        return
    interrupt.add_note(f"{note}. So does deleting or overwriting its last variable")
    interrupt.__traceback__ = None  # the frame of a signal handler would keep ours, which refer to the run
    # Not the interrupt itself, whose traceback may refer to the run.
    notes = interrupt.__notes__
    on_drop = functools.partial(_on_drop, runs, run, notes, len(notes) - 1, note)
    handle = weakref.ref(runs.registry[run.id], on_drop)
    with run.changed:
        run.handle = None if run.done else handle


def still_running_note(runs: Runs, run: RunProgress) -> str:
    """Return the note for an exception that ends a wait, but not its run."""
    return f"{run.id} is still running; you can wait for it again, and {_cancelling_line(runs, run)} ends it"


def _ends_with_its_handle(run: RunProgress) -> bool:
    is_in_kernel = run.backend.deployment.holds_nodes and not run.backend.moves_time
    return is_in_kernel and run.caller.is_owner and not run.caller.can_look_up


def _on_drop(runs: Runs, run: RunProgress, notes: list[str], at: int, still_running: str, _: object) -> None:
    """Decide on an interrupted run. The garbage collector may call this on any thread, so it takes no lock."""
    backend = run.backend
    assert isinstance(backend, RealtimeBackend), "a simulation keeps all its runs"
    if backend.closed or backend.is_forked:
        return
    is_unwanted = _is_unwanted(runs, run)
    run.caller.has_cancelled |= is_unwanted
    cancelled = f"{run.id} was cancelled, because no variable refers to it; a run in a variable continues"
    notes[at : at + 1] = [cancelled if is_unwanted else still_running]
    backend.driver.call_threadsafe(functools.partial(_take_over, runs, run, cancel=is_unwanted))


def _is_unwanted(runs: Runs, run: RunProgress) -> bool:
    others = runs.registry.all_progress() if run.caller.has_passed_on else []
    readers = [other for other in others if not (other.done or other.caller.has_cancelled)]
    return _ends_with_its_handle(run) and not any(run.id in _sources_of(reader) for reader in readers)


def _sources_of(run: RunProgress) -> set[RunId]:
    return {output.run for output in list(run.flow.sources.values())}


def _take_over(runs: Runs, first: RunProgress, *, cancel: bool) -> None:
    """On the loop, hold a dropped run again. With `cancel`, end it and the unreferenced runs that only feed it."""
    registry, waiting = runs.registry, [first] if cancel else []
    _hold(runs, first)
    while waiting:
        run = waiting.pop()
        run.backend.ask(CLIENT, Command(CancelRun(run.id), CANCEL_SECS), ignore_reply)
        for source in filter(None, map(registry.progress, _sources_of(run))):
            if not (source.done or source.caller.has_cancelled) and _is_unwanted(runs, source):
                source.handle = None  # to see whether anything else refers to it
                if not registry.is_held(source.id):
                    source.caller.has_cancelled = True
                    waiting.append(source)
                _hold(runs, source)


def _hold(runs: Runs, run: RunProgress) -> None:
    """Give a run a handle again: `Retention` counts a run only when a handle is dropped after its end."""
    if runs.registry.progress(run.id) is not None:
        handle = runs.registry[run.id]
        run.handle = None if run.done else handle


def _cancelling_line(runs: Runs, run: RunProgress) -> str:
    """Return code that cancels a run. That for a home also works after this program has ended."""
    cluster = run.backend.reopening or variable_of(runs.cluster)
    if not cluster and runs.registry.is_held(run.id) and (name := variable_of(runs.registry[run.id])):
        return f"{name}.cancel()"
    return f"{cluster or 'cluster'}.attach({run.id!r}).cancel()"
