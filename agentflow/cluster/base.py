"""What every capability of a cluster is built on: its state, its time, and commands to its masters.

`Cluster` and `Simulation` differ in `now`, `read`, `_ask` and `wait`: how a function gets between two turns of the loop,
how one waits, and what a second is. Each capability (`faults`, `masters`, `workers`, `submit`, ...) derives from
`ClusterBase` and uses these; `facade` puts them together.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, MutableMapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from agentflow._util.views import Watchable
from agentflow.cluster.many_commands import ManyCommands
from agentflow.cluster.run_news import News
from agentflow.core.control.commands import ClientCommand, SubmitRun
from agentflow.core.control.plane import Plane
from agentflow.core.nodes.client import Command
from agentflow.core.record import Record
from agentflow.deploy.checks import checked_timeout
from agentflow.deploy.deployment import Deployment
from agentflow.errors import Closed, InvalidConfig, NoSuchNode, TimedOut
from agentflow.execution.call_runner import CallRunner
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.runtime.wait import OneTimeGate, Waitable

if TYPE_CHECKING:
    from agentflow.cluster.run import Run

_T = TypeVar("_T")


class ClusterBase(Watchable):
    """The state of a cluster, and the ways to read it, to wait, and to ask its masters."""

    began: float
    """Unix time of its beginning."""

    _reopening = ""
    """The call that opens it again once it is closed; empty if none does."""

    _deployment: Deployment
    _bench: CallRunner
    _runs: MutableMapping[RunId, Run]
    _adopting: threading.Lock
    _submissions: int
    _closed: bool

    def _setup(self) -> None:
        self._runs = {}
        self._adopting = threading.Lock()
        self._submissions = 0
        self._closed = False

    # --- what a live cluster and a simulation do differently ------------------------------------------------

    @property
    def now(self) -> float:
        """Seconds since the cluster began."""
        raise NotImplementedError

    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn` where nothing changes meanwhile, and give what it returns."""
        raise NotImplementedError

    def _ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> None:
        """Put a request to a node; `callback(answer, is last)` gets what it answers."""
        raise NotImplementedError

    def wait(self, signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:
        """Wait until `done()`; give whether it came true in time."""
        raise NotImplementedError

    def clock(self) -> float:
        """Seconds on the clock that `wait` goes by: the cluster's own, where waiting moves it."""
        return self.now

    @property
    def moves_time(self) -> bool:
        """Whether nothing happens unless somebody waits, as in virtual time."""
        return True

    @property
    def is_moving(self) -> bool:
        """Whether somebody moves its time at this moment and calls us, as a handler in virtual time is called."""
        return False

    has_pace: ClassVar[bool] = True
    """Whether its time can be slowed down and stopped."""

    def _check_time_moves(self) -> None:
        """Refuse to wait where that would take for ever."""

    def _check_sizes(self, commands: Sequence[ClientCommand]) -> None:
        """Refuse what is too large for its masters."""

    def _may_bundle(self) -> bool:
        """Whether its masters read several commands in one message."""
        return True

    def _retire(self, node_id: NodeId) -> None:
        """Let go of what runs the tasks of a worker that is gone."""

    def _is_gone(self, run: RunId, attempt: AttemptId) -> bool:
        """Whether a value was released because no variable held its run."""
        return False

    # --- reading ----------------------------------------------------------------------------------------------

    @property
    def leader(self) -> NodeId | None:
        """The master that leads, or None while there is none."""
        return self.read(self._deployment.leader)

    def plane(self) -> Plane:
        """The control plane to read from."""
        return self._deployment.plane()

    def records(self) -> Iterator[Record]:
        """The trace, oldest first."""
        return iter(self._deployment.trace)

    @property
    def called(self) -> str:
        """What sentences call it."""
        return "the cluster"

    @property
    def closed(self) -> bool:
        """Whether it was closed."""
        return self._closed

    def _check_open(self) -> None:
        if self._closed:
            again = f"{self._reopening} opens it again" if self._reopening else "make a new one"
            raise Closed(f"{self.called} is closed; {again}")

    def _node(self, node: Any) -> NodeId:
        """Give the id of a node that is named by its id or its handle."""
        self._check_open()
        node_id = getattr(node, "id", node)
        if not isinstance(node_id, str):
            why = "; without a leader, wait until the masters have elected one" if node is None else ""
            raise NoSuchNode(f"name a node by its id or its handle, not by {node!r}{why}", node=node)
        return self._deployment.check_node(node_id)

    # --- commands to the masters ------------------------------------------------------------------------------

    def _command(
        self,
        client: NodeId,
        command: ClientCommand,
        timeout: float | None = None,
        *,
        news: News | None = None,
    ) -> Any:
        """Have a command take effect, through whoever leads; `news` gets those of the run that it starts."""
        limit = self._check_commands((command,), timeout)
        answers: list[Any] = []
        gate = OneTimeGate()

        def take(answer: Any, final: bool) -> None:
            if answers:
                assert news is not None, "only a client that follows a run is answered more than once"
                news(answer, final)
                return
            if news is not None and final:
                news.ended = True
            answers.append(answer)
            gate.open()

        known = len(command.ids) if news is not None and isinstance(command, SubmitRun) else -1
        self._ask(client, Command(command, limit, known), take)
        # The client itself answers at the limit, and the host for it if the cluster is closed meanwhile.
        self.wait(gate, lambda: bool(answers), None)
        if not answers:
            raise self._no_answer(client)
        if isinstance(answers[0], BaseException):
            raise answers[0]
        return answers[0]

    def _many_commands(
        self, client: NodeId, commands: Sequence[ClientCommand], sizes: Sequence[int], timeout: float | None
    ) -> list[Any]:
        """Have each of many commands take effect, and give the answers in their order."""
        limit = self._check_commands(commands, timeout)
        if not commands:
            return []
        many = ManyCommands(self._ask, client, commands, sizes, limit, may_bundle=self._may_bundle())
        many.go_on()
        try:
            self.wait(many.gate, lambda: many.is_done, None)
        finally:
            many.stop()
        if many.is_done and many.failure is None:
            return many.answers
        error = many.failure or self._no_answer(client)
        error.add_note(many.account())
        raise error

    def _check_commands(self, commands: Sequence[ClientCommand], timeout: float | None) -> float:
        """Refuse commands that cannot take effect; give the seconds that each may take."""
        self._check_open()
        self._deployment.check_led("nobody can carry this out")
        self._check_time_moves()
        self._check_sizes(commands)
        return self._limit(timeout)

    def _no_answer(self, client: NodeId) -> TimedOut:
        return TimedOut(
            f"{client} is {self._deployment.host.state(client)} and does not answer; resume it, then read whether the command took effect"
        )

    def _limit(self, timeout: float | None) -> float:
        """Seconds that a command may take."""
        limit = checked_timeout(self._patience() if timeout is None else timeout)
        if not limit:
            raise InvalidConfig(f"timeout must be a number of seconds > 0, not {timeout!r}", field="timeout")
        return limit

    def _patience(self) -> float:
        """Seconds that a command may take for which nobody said how long."""
        return self._deployment.raft.replication_timeout_ms / 1000
