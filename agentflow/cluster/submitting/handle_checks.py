"""Refuses tasks that would take an agent or a client of the key-value store to another machine."""

from __future__ import annotations

from typing import Any

from agentflow._util.live_handles import LiveHandle, future_types
from agentflow.backends.backend import Backend
from agentflow.core.control.commands import SubmitRun
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.errors import Unpicklable
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.future_arguments import FutureArgument
from agentflow.serialization.pickling import find_pickled


def check_handles(backend: Backend, command: SubmitRun, table: CallTable) -> None:
    """Raise `Unpicklable` if a task refers to a handle and may run where its proxy cannot reach this program."""
    places = list(map(backend.distant_place, command.options))
    for place in sorted(set(places) - {""}):
        calls = table.calls
        if command.option_of:
            calls = [calls[at] for at, option in enumerate(command.option_of) if places[option] == place]
        initializer = table.settings.initializer
        if handle := handle_in((initializer and initializer.call, calls)):
            raise Unpicklable(
                f"{command.name!r} was not submitted: it uses {handle!r}, which only processes on this machine can "
                f"reach, and it may run on {place}. Pass values in and return results instead, or run it on "
                "threads, on processes or at a home",
                culprit=repr(handle),
            )


def handle_in(value: Any) -> LiveHandle | None:
    """Return a handle that would be sent with a value."""
    # These stand for results. Pickling them would take along their workflows, or wait for an engine.
    return find_pickled(value, LiveHandle, (TaskHandle, MapHandle, FutureArgument, *future_types()))
