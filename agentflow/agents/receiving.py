"""The half of an agent that receives: its subscriptions, and the handlers of its messages."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar, overload

import msgspec

from agentflow.agents.asking import AgentAsker
from agentflow.agents.bus import Bus, outward
from agentflow.agents.call import Call
from agentflow.agents.content import as_content
from agentflow.agents.handlers import Handler, Handlers, as_topic
from agentflow.core.agents.dead_letters import Reason
from agentflow.core.agents.handle_messages import Inject, Outcome, Refuse
from agentflow.core.agents.messages import AgentMessage, MessageType, as_type
from agentflow.errors import Closed, InvalidConfig, Refused, RemoteError
from agentflow.ids import NodeId

if TYPE_CHECKING:
    import pandas as pd

__all__ = ["AgentReceiver"]

_H = TypeVar("_H", bound=Handler)


class AgentReceiver(AgentAsker):
    """The half of `AgentCommunication` that receives; an agent that receives can answer.

    Parameters
    ----------
    agent_id, bus
        As for `AgentSender`.
    """

    def __init__(self, agent_id: NodeId, bus: Bus) -> None:
        super().__init__(agent_id, bus)
        self._handlers = Handlers()

    # --- subscribing --------------------------------------------------------------------------------------

    @outward
    def subscribe(
        self, agent_id: NodeId | Iterable[str], topics: str | Iterable[str] | None = None
    ) -> Call[tuple[str, ...]]:
        """Subscribe this agent to message types and subjects.

        Parameters
        ----------
        agent_id : str
            This agent's own name. It may be left out: `subscribe(["sensors.*"])`.
        topics : str or iterable of str
            Types (`"status_update"`) and patterns: `*` stands for one word, `>` at the end for one or more.

        Returns
        -------
        Call of tuple of str
            All its subscriptions.
        """
        wanted = self._topics(agent_id, topics)
        assert wanted is not None
        return self._change(lambda: self._bus.directory.subscribe(self.id, wanted))

    @outward
    def unsubscribe(
        self, agent_id: NodeId | Iterable[str] | None = None, topics: str | Iterable[str] | None = None
    ) -> Call[tuple[str, ...]]:
        """End subscriptions: those named, or all of them.

        Parameters
        ----------
        agent_id, topics
            As for `subscribe`.
        """
        wanted = None if agent_id is None else self._topics(agent_id, topics, all_is_meant=True)
        return self._change(lambda: self._bus.directory.unsubscribe(self.id, wanted))

    @property
    def subscriptions(self) -> tuple[str, ...]:
        """The message types and subjects that it is subscribed to."""
        return self._bus.directory.subscriptions(self.id)

    @overload
    def on(self, topic: _H, /) -> _H: ...
    @overload
    def on(self, *topics: str) -> Callable[[_H], _H]: ...
    def on(self, *topics: Any) -> Any:
        """Register a handler, as a decorator.

        The handler gets an `AgentMessage`. It may be a coroutine function or a plain one; plain functions run in the
        agent's own thread. Its return value answers a request. One that yields gives its answer in parts, for `stream`;
        for `request` they are put into a list.

        Parameters
        ----------
        *topics : str
            Message types and subject patterns; the agent is subscribed to the patterns too. Without topics, the
            handler gets every message that no other handler takes.
        """
        if len(topics) == 1 and callable(topics[0]):
            self._handle(topics[0])
            return topics[0]
        words = tuple(as_topic(word) for word in topics)

        def register(fn: _H) -> _H:
            if not callable(fn):
                raise InvalidConfig(f"a handler must be a function, not {fn!r}", field="handler")
            self._handle(fn, *words)
            return fn

        return register

    def replay(self, mail: pd.DataFrame) -> None:
        """Answer as the agent of this name did before, where no other handler does.

        In a simulation the other agents can then be tried again, and changed, without the model or the service behind this
        one. The same question gets the same answer, or error, after the same time; one that was not asked then gets an error.

        Parameters
        ----------
        mail : DataFrame
            A table of `frames.mail()`, of a cluster or a simulation.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> then, now = Simulation(masters=0, seed=1), Simulation(masters=0, seed=2)
        >>> then.agent("model").on("task_request")(lambda message: len(message.content))
        <function <lambda> at ...>
        >>> then.agent("user").request("model", "otters").result()
        6
        >>> now.agent("model").replay(then.frames.mail())
        >>> now.agent("user").request("model", "otters").result()
        6
        """
        from agentflow.agents.recorded import RecordedAnswers

        self.on(RecordedAnswers(self.id, mail))

    @outward
    def _handle(self, fn: Handler, *topics: str) -> None:
        patterns = self._handlers.add(fn, topics)
        if patterns:
            self._bus.change(self._bus.directory.subscribe, self.id, patterns)

    @outward
    def handle_message(self, message: AgentMessage) -> Call[Any]:
        """Handle a message that did not come over the bus, in order with the others.

        Returns
        -------
        Call
            The handler's return value.
        """
        if not isinstance(message, AgentMessage):
            raise InvalidConfig(f"a message must be an AgentMessage, not {message!r}", field="message")
        message = msgspec.structs.replace(
            message,
            msg_type=as_type(message.msg_type),
            content=as_content(message.content, self._bus),
            id=message.id or self._new_id(),
            to=self.id,
            requires_response=True,  # the caller waits for it
        )
        call: Call[Any] = Call(self._bus)
        error = self._unfit()
        if error is not None:
            call.settle(error=error)
            return call

        def take(result: Any, final: bool) -> None:
            if isinstance(result, Outcome) and result.kind == "failed":
                result = RemoteError(
                    f"the handler of {self.id} failed on {message.id}: {result.value['error']}",
                    report=result.value,
                    agent=self.id,
                    request=message.id,
                )
                result.__cause__ = self._bus.cause_of(message.id)
            if isinstance(result, BaseException):
                call.settle(error=self._own(result))
            else:
                call.settle(result.value)

        self._send_now((Inject(message), take))
        return call

    # --- helpers ------------------------------------------------------------------------------------------

    def _change(self, change: Callable[[], None]) -> Call[tuple[str, ...]]:
        if self._closed:
            return Call.failed(self._bus, Closed(f"agent {self.id!r} is closed; make a new one"))
        self._bus.change(change)
        return Call.ended(self._bus, self.subscriptions)

    def _topics(
        self, agent_id: Any, topics: str | Iterable[str] | None, *, all_is_meant: bool = False
    ) -> tuple[str, ...] | None:
        """Read the arguments of both `subscribe(name, topics)` and `subscribe(topics)`."""
        if topics is None and isinstance(agent_id, str) and agent_id == self.id and all_is_meant:
            return None
        if topics is None:
            agent_id, topics = self.id, agent_id
        if agent_id != self.id:
            self._send(Refuse(AgentMessage(MessageType.ERROR, from_=str(agent_id)), Reason.FORGED))
            raise Refused(
                f"{self.id} can subscribe only itself, not {agent_id!r}", agent=self.id, claimed=agent_id
            )
        assert topics is not None
        words = (topics,) if isinstance(topics, str) else tuple(topics)
        if not words:
            raise InvalidConfig("name at least one type or subject to subscribe to", field="topics")
        return tuple(as_topic(word) for word in words)
