"""Records the user's actions on a simulation as the lines of its script.

Invariant: each call by the user becomes one line, however many methods it goes through.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from agentflow.backends.worker_spec import MAX_TASKS
from agentflow.cluster.runs.run import Run
from agentflow.core.control.commands import ClientCommand, KeyGet, KeySet, key_call
from agentflow.core.scheduling import MapHandle, TaskHandle, Workflow
from agentflow.ids import NodeId, TaskId
from agentflow.runtime.virtual import VirtualDriver
from agentflow.simulation.replaying.journal import Journal
from agentflow.simulation.replaying.script import (
    Line,
    Position,
    Script,
    call_of,
    initial_fault_lines,
    source_of,
)
from agentflow.simulation.spec import DEFAULT_CONFIG, DEFAULT_HEALTH, Spec
from agentflow.transport.network import Network


class Recorder:
    """Records the user's actions on one simulation: in a journal for replay, and as a readable script.

    Attributes
    ----------
    journal : Journal
        The actions.
    script : Script
        The lines.
    whole : (int, float)
        The step count and time of the last instant whose events were all processed.
    head : list of str
        The lines that create the simulation, if they differ from those that its `Spec` gives.
    driver : VirtualDriver
        The driver of the simulation's world.
    """

    driver: VirtualDriver

    def __init__(self) -> None:
        self.journal = Journal()
        self.script = Script()
        self.whole = (0, 0.0)
        self.head: list[str] = []
        self._depth = 0

    def begin(self) -> None:
        """Start recording."""
        self.journal.begin(self.driver)
        self.journal.on_network_change = self._wires_changed

    @property
    def here(self) -> Position:
        """The current position of the run."""
        return Position(len(self.journal.acts), self.driver.steps, *self.whole)

    @contextlib.contextmanager
    def line(self, write: Callable[[], str]) -> Iterator[None]:
        """Record the block as one line, unless it is nested in another line or the simulation itself is running it."""
        if self._depth or self.journal.quiet:
            yield
            return
        self.journal.record_network()
        begin = self.here
        self._depth += 1
        try:
            yield
        except BaseException:
            if self.here != begin:
                self._add(begin, f"try:\n    {write()}\nexcept af.AgentflowError:\n    pass")
            raise
        else:
            self._add(begin, write())
        finally:
            self._depth -= 1

    def _add(self, begin: Position, text: str) -> None:
        self.journal.record_network(in_script=False)
        self.script.add(begin, self.here, text)

    def _wires_changed(self, lines: list[str]) -> None:
        if not self._depth:
            for line in lines:
                self._add(self.here, line)

    def text(self, spec: Spec) -> str:
        """Return the script of a run with the settings `spec`."""
        self.journal.record_network()
        return self.script.text(self.head or first_lines(spec), self.here)

    def came_from(self, script: str, call: str) -> None:
        """Start the script with that of another run, followed by the call that derives this run from it."""
        self.head = script.splitlines()
        # The line begins before the first action, so that no rewind of this run removes it.
        self.script = Script([Line(Position(-1, 0, 0, 0.0), self.here, call)])


# --- lines ------------------------------------------------------------------------------------------------


def first_lines(spec: Spec) -> list[str]:
    """Return the lines that create a simulation."""
    given: dict[str, Any] = {"masters": spec.masters}
    counts: dict[str, int] = {}
    for worker in spec.workers:
        counts[worker.group] = counts.get(worker.group, 0) + 1
    if counts:
        given["workers"] = counts if list(counts) != ["default"] else counts["default"]
        slots = spec.workers[0].max_tasks
        given["max_tasks"] = slots if slots != MAX_TASKS else None
    given["seed"] = spec.seed
    if source_of(spec.network) != source_of(Network()):
        given["network"] = spec.network
    given["config"] = spec.config if spec.config != DEFAULT_CONFIG else None
    given["health"] = spec.health if spec.health != DEFAULT_HEALTH else None
    given["disk_ms"] = spec.disk_ms or None
    given["compact_after"] = spec.compact_after
    given["codec_check"] = spec.codec_check or None
    given["nodes"] = dict(spec.nodes) or None
    given["topology"] = spec.topology if spec.topology != "complete" else None
    given |= spec.system.arguments
    if not spec.masters and spec.nodes:
        del given["masters"]
    parts = [f"{key}={source_of(value)}" for key, value in given.items() if value is not None]
    made = ["import agentflow as af", "", f"sim = af.Simulation({', '.join(parts)})"]
    return [*made, *initial_fault_lines(spec.network)]


def write_command(client: NodeId, command: ClientCommand, timeout: float | None = None) -> str:
    """Return the source of the client call that sends a command."""
    call = key_call(command)
    if call is None:
        return f"# {client} sent {type(command).__name__}"
    function, args = call
    inner = ", ".join(map(source_of, args))
    limit = "" if timeout is None else f", timeout={timeout!r}"
    return f"sim.client({client!r}).{function}({inner}{limit})"


def write_commands(
    client: NodeId, commands: Sequence[ClientCommand], sizes: Sequence[int], timeout: float | None
) -> str:
    """Return the source of the `set_many` or `get_many` call that sends the commands."""
    values = {each.key: each.value for each in commands if isinstance(each, KeySet)}
    keys = [each.key for each in commands if isinstance(each, KeyGet)]
    function, given = ("get_many", keys) if keys else ("set_many", values)
    limit = "" if timeout is None else f", timeout={timeout!r}"
    return f"sim.client({client!r}).{function}({source_of(given)}{limit})"


def write_agent_call(agent: NodeId, name: str, args: tuple[Any, ...], kwargs: Any) -> str:
    """Return the source of a call to an agent."""
    if name == "_register":
        topics = ", ".join(map(repr, args[1:]))
        return f"sim.agent({agent!r}).on({topics})({source_of(args[0])})"
    return call_of(name, *args, **kwargs).replace("sim.", f"sim.agent({agent!r}).", 1)


def write_retry(run: Run, tasks: tuple[TaskId, ...], everything: bool) -> str:
    """Return the source of a call that retries tasks of a run."""
    return f"sim.retry(sim.attach({run.id!r}), {tasks!r}, {everything!r})"


def write_submit(work: Any, *args: Any, **kwargs: Any) -> str:
    """Return the source of a submission; a workflow is referred to by its name."""
    flow, subscript = (
        (work.flow, f"[{work.id!r}]") if isinstance(work, TaskHandle | MapHandle) else (work, "")
    )
    if isinstance(flow, Workflow):
        name = "".join(c if c.isalnum() else "_" for c in flow.name)
        given = "".join(f", {key}={source_of(value)}" for key, value in kwargs.items())
        return f"sim.submit({name}{subscript}{given})  # a workflow of {len(flow.tasks)} tasks"
    return call_of("submit", work, *args, **kwargs)
