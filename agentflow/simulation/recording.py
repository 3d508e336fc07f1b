"""Writing down what is done to a simulation by hand, as the lines of its script.

Law: what a person does is one line, however many methods it goes through.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from agentflow.cluster.run import Run
from agentflow.core.control.commands import ClientCommand, KeyGet, KeySet, key_call
from agentflow.core.scheduling import Workflow
from agentflow.deploy.worker_spec import MAX_TASKS
from agentflow.ids import NodeId, TaskId
from agentflow.runtime.virtual import VirtualDriver
from agentflow.simulation.journal import Journal
from agentflow.simulation.script import Line, Position, Script, broken_lines, call_of, source_of
from agentflow.simulation.spec import DEFAULT_CONFIG, DEFAULT_HEALTH, Spec
from agentflow.transport.network import Network


class Recorder:
    """Keeps what was done to one simulation by hand: as acts, to do it again, and as lines, to read.

    Attributes
    ----------
    journal : Journal
        The acts.
    script : Script
        The lines.
    whole : (int, float)
        The last instant at which everything due was done: so many steps, and the time.
    head : list of str
        The lines that make the simulation, if these are others than its specification says.
    driver : VirtualDriver
        What moves the simulation's world.
    """

    driver: VirtualDriver

    def __init__(self) -> None:
        self.journal = Journal()
        self.script = Script()
        self.whole = (0, 0.0)
        self.head: list[str] = []
        self._depth = 0

    def begin(self) -> None:
        """Record from now on what is done."""
        self.journal.begin(self.driver)
        self.journal.on_wires = self._wires_changed

    @property
    def here(self) -> Position:
        """Where the run is."""
        return Position(len(self.journal.acts), self.driver.steps, *self.whole)

    @contextlib.contextmanager
    def line(self, write: Callable[[], str]) -> Iterator[None]:
        """Write a line for what is done meanwhile, unless it is part of another line or the run does it itself."""
        if self._depth or self.journal.quiet:
            yield
            return
        self.journal.look()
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
        self.journal.look(told=False)
        self.script.add(begin, self.here, text)

    def _wires_changed(self, lines: list[str]) -> None:
        if not self._depth:
            for line in lines:
                self._add(self.here, line)

    def text(self, spec: Spec) -> str:
        """Return the script of a run that was made from `spec`."""
        self.journal.look()
        return self.script.text(self.head or first_lines(spec), self.here)

    def came_from(self, script: str, call: str) -> None:
        """Begin with another run's script, and the call that gives this run."""
        self.head = script.splitlines()
        # Begun before the first act, so that it stays whichever act of this run one goes back to.
        self.script = Script([Line(Position(-1, 0, 0, 0.0), self.here, call)])


# --- lines ------------------------------------------------------------------------------------------------


def first_lines(spec: Spec) -> list[str]:
    """Write what makes a simulation."""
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
    if not spec.masters and spec.nodes:
        del given["masters"]
    parts = [f"{key}={source_of(value)}" for key, value in given.items() if value is not None]
    made = ["import agentflow as af", "", f"sim = af.Simulation({', '.join(parts)})"]
    return [*made, *broken_lines(spec.network)]


def write_command(client: NodeId, command: ClientCommand, timeout: float | None = None) -> str:
    """Write a command as its client's call."""
    said = key_call(command)
    if said is None:
        return f"# {client} gave {type(command).__name__}"
    function, args = said
    inner = ", ".join(map(source_of, args))
    limit = "" if timeout is None else f", timeout={timeout!r}"
    return f"sim.client({client!r}).{function}({inner}{limit})"


def write_commands(
    client: NodeId, commands: Sequence[ClientCommand], sizes: Sequence[int], timeout: float | None
) -> str:
    """Write the commands of `set_many` or `get_many` as that call."""
    values = {each.key: each.value for each in commands if isinstance(each, KeySet)}
    keys = [each.key for each in commands if isinstance(each, KeyGet)]
    function, given = ("get_many", keys) if keys else ("set_many", values)
    limit = "" if timeout is None else f", timeout={timeout!r}"
    return f"sim.client({client!r}).{function}({source_of(given)}{limit})"


def write_spoken(agent: NodeId, name: str, args: tuple[Any, ...], kwargs: Any) -> str:
    """Write what was done to an agent from outside."""
    if name == "_register":
        topics = ", ".join(map(repr, args[1:]))
        return f"sim.agent({agent!r}).on({topics})({source_of(args[0])})"
    return call_of(name, *args, **kwargs).replace("sim.", f"sim.agent({agent!r}).", 1)


def write_retry(run: Run, tasks: tuple[TaskId, ...], everything: bool) -> str:
    """Write that tasks of a run are to run again."""
    return f"sim.retry(sim.attach({run.id!r}), {tasks!r}, {everything!r})"


def write_submit(work: Any, *args: Any, **kwargs: Any) -> str:
    """Write a submission; a workflow goes by its name."""
    if isinstance(work, Workflow):
        name = "".join(c if c.isalnum() else "_" for c in work.name)
        given = "".join(f", {key}={source_of(value)}" for key, value in kwargs.items())
        return f"sim.submit({name}{given})  # a workflow of {len(work.tasks)} tasks"
    return call_of("submit", work, *args, **kwargs)
