"""One message, one timer, one request at a time, for lessons and experiments.

Law: nothing here moves time. What is delivered arrives now; what is held arrives when it is released.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from agentflow._util import numeric
from agentflow._util.rows import Column, Rows, Schema
from agentflow.cluster.keyvalue import checked_key, plain_value
from agentflow.cluster.own_nodes import Request as Asking
from agentflow.core.callbacks import CallbackMachine
from agentflow.core.control.commands import ClientCommand, KeyCas, KeyGet, KeySet
from agentflow.deploy.makers import Maker
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.simulation.base import Base
from agentflow.simulation.message_types import check_type
from agentflow.simulation.recording import by_hand, written_as

if TYPE_CHECKING:
    import pandas as pd

PENDING = Schema(
    "pending",
    "one row for each message that is under way",
    (
        Column("message", "count", "its number: what deliver() and drop() take"),
        Column("source", "text", "who sent it"),
        Column("destination", "text", "to whom"),
        Column("type", "text", "its type"),
        Column("sent_s", "seconds", "when it was sent"),
        Column("arrives_s", "seconds", "when it arrives; none while it is held"),
        Column("held", "flag", "whether it is held"),
        Column("payload", "any", "the message itself"),
    ),
)


class Request(Asking):
    """What somebody asked, and the answer once there is one.

    It is read from the simulation: after `rewind` to before the answer it has none, and time may bring
    another one; to before it was asked, it never was.

    Attributes
    ----------
    done : bool
        Whether it was answered.
    """

    _patience = "let time pass, for example by run_for(1)"

    def __init__(self, sim: Base, number: int, what: str) -> None:
        super().__init__(what)
        self._sim = sim
        self._number = number

    @property
    def _answers(self) -> list[Any] | None:
        asked = self._sim._world.requests.by_hand.get(self._number)
        return None if asked is None else asked.answers


class ByHand(Base):
    """What a teacher does to a simulation, one thing at a time."""

    @property
    def requests(self) -> list[Request]:
        """What was asked with `request` and `tell` so far; a branch has requests of its own."""
        return [Request(self, number, asked.what) for number, asked in self._world.requests.by_hand.items()]

    def _new_request(self, what: str) -> Request:
        # Numbers are not used again after going back, or an old handle would show a new answer.
        self._numbered += 1
        return Request(self, self._numbered, what)

    # --- messages -----------------------------------------------------------------------------------------

    def pending(self) -> pd.DataFrame:
        """List the messages under way, the next to arrive first, then those that are held."""
        rows = [
            (
                *(sent.message, sent.source, sent.destination, sent.type, sent.time),
                *(None if arrives == math.inf else arrives, arrives == math.inf, sent.payload),
            )
            for arrives, sent in self._world.driver.pending()
        ]
        return Rows(PENDING, rows, self.began).to_pandas()

    def deliver(self, message: Any) -> None:
        """Let a message arrive now, before or after its turn.

        Parameters
        ----------
        message : int, row or record
            Its number, or something with a `message`: a row of `pending()`, a record of its sending.
        """
        self._deliver(number_of(message))

    def drop(self, message: Any) -> None:
        """Lose a message that is under way; see `deliver` for how to name it."""
        self._drop(number_of(message))

    def duplicate(self, message: Any) -> None:
        """Put a second copy of a message under way, which arrives when the first would; see `deliver` for how to name it."""
        self._duplicate(number_of(message))

    @written_as(lambda number: f"sim.deliver({number})")
    def _deliver(self, number: int) -> None:
        self._world.deliver(number)

    @written_as(lambda number: f"sim.drop({number})")
    def _drop(self, number: int) -> None:
        self._world.drop(number)

    @written_as(lambda number: f"sim.duplicate({number})")
    def _duplicate(self, number: int) -> None:
        self._world.duplicate(number)

    @by_hand
    def hold(
        self,
        source: Any = "",
        destination: Any = "",
        type: str = "",  # noqa: A002 - the column's name
    ) -> int:
        """Keep messages of a kind on their wires, those under way and those yet to be sent.

        Parameters
        ----------
        source, destination : str or handle
            From and to whom; anybody if not given.
        type : str
            Of which type, as in the column `type` of `pending()`; any if not given. One that no message can have
            is refused; where nodes of your own or agents speak, it warns of a type that is not in their code.

        Returns
        -------
        int
            How many of them are held now.
        """
        return self._world.driver.hold(*self._pattern(source, destination, type))

    @by_hand
    def release(self, source: Any = "", destination: Any = "", type: str = "") -> int:  # noqa: A002
        """Let held messages of a kind arrive now, in their order; without arguments, all of them.

        Returns
        -------
        int
            How many there were.
        """
        return self._world.driver.release(*self._pattern(source, destination, type))

    def _pattern(self, source: Any, destination: Any, kind: str) -> tuple[NodeId, NodeId, str]:
        if kind != "":
            check_type(kind, self._world)
        return (
            self._node(source) if source != "" else "",
            self._node(destination) if destination != "" else "",
            kind,
        )

    @by_hand
    def timeout(self, node: Any, name: str = "") -> None:
        """Let what a node waits for be due now: an election, a heartbeat, a timer of its own.

        Parameters
        ----------
        node : str or handle
            Whose patience ends.
        name : str
            Which timer, of a node with callbacks; by default the next one.
        """
        self._world.timeout(self._node(node), name)

    # --- requests -----------------------------------------------------------------------------------------

    @by_hand
    def request(self, client: str, function: str, *args: Any, timeout: float | None = None) -> Request:
        """Have a client ask something and do not wait: time stands still until you move it.

        Parameters
        ----------
        client : str
            The client's name.
        function : str
            `set`, `get` or `cas`.
        *args
            As for the client's method.
        timeout : float, optional
            Virtual seconds after which the client gives up.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.run_until(lambda s: s.leader)
        >>> asked = sim.request("c1", "set", "x", 1)
        >>> asked.done, sim.pending().query("source == 'c1'").type.tolist()
        (False, ['Ask'])
        >>> _ = sim.run_for(1)
        >>> asked.done
        True
        """
        command, limit = key_command(function, args), self._limit(timeout)
        self.client(client)
        asked = self._new_request(f"{function} of {client}")
        self._world.requests.command(client, command, limit, number=asked._number)
        self._world.driver.settle()
        return asked

    # --- nodes of one's own -------------------------------------------------------------------------------

    add_node = by_hand(Base.add_node)
    tell = by_hand(Base.tell)
    ask = by_hand(Base.ask)

    def _add_node(self, node_id: NodeId, make: Maker) -> None:
        self._world.spec.guard.inspect_all([*self._world.nodes.values(), make])
        self._world.add_node(node_id, make)

    def _tell(self, node_id: NodeId, message: Any, what: str) -> Request:
        asked = self._new_request(what)
        self._world.requests.ask(node_id, message, number=asked._number)
        self._world.driver.settle()
        return asked

    @by_hand
    def fix_draws(self, node: str, *fractions: float) -> None:
        """Choose the next results of a node's `ctx.random`; call it before time moves to include `on_start`.

        Parameters
        ----------
        node : str
            A node of your own.
        *fractions : float
            One for each draw, from 0 up to but not including 1: 0 gives the first choice, 0.99 the last.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> class Die:
        ...     def on_local(self, msg, ctx): ctx.reply(ctx.random.randint(1, 6))
        >>> sim = Simulation(nodes={"a": Die})
        >>> sim.fix_draws("a", 0.99, 0)
        >>> sim.ask("a", "throw"), sim.ask("a", "throw")
        (6, 1)
        """
        if node not in self._world.nodes:
            raise InvalidConfig(f"{node!r} is not a node of your own, so it has no ctx.random", field="node")
        for each in fractions:
            if (number := numeric.number(each)) is None or not 0 <= number < 1:
                raise InvalidConfig(f"a draw is a fraction from 0 up to 1, not {each!r}", field="fractions")
        self._world.fix_draws(node, tuple(map(float, fractions)))

    def node(self, node_id: str) -> Any:
        """Return a node of your own, to look at its attributes; None while it is down."""
        machine = self._deployment.host.machine(self._node(node_id))
        return machine.node if isinstance(machine, CallbackMachine) else machine


def number_of(message: Any) -> int:
    """Return the number of a message, however it is named."""
    if isinstance(message, bool):
        raise InvalidConfig(f"{message!r} is not a message; give its number", field="message")
    number = getattr(message, "message", message)
    try:
        return int(number)
    except (TypeError, ValueError):
        raise InvalidConfig(
            f"{message!r} is not a message; give its number, or a row of pending()", field="message"
        ) from None


def key_command(function: str, args: tuple[Any, ...]) -> ClientCommand:
    """Make the command that a client's method gives."""
    makers: dict[str, tuple[Any, int]] = {"set": (KeySet, 2), "get": (KeyGet, 1), "cas": (KeyCas, 3)}
    if function not in makers:
        raise InvalidConfig(f"a client can set, get and cas; there is no {function!r}", field="function")
    make, count = makers[function]
    if len(args) != count or not isinstance(args[0], str):
        raise InvalidConfig(f"{function} takes a key and {count - 1} values, not {args!r}", field="args")
    command: ClientCommand = make(checked_key(args[0]), *map(plain_value, args[1:]))
    return command
