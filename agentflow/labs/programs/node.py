"""A program as a node of a host: messages for the node go to its stdin, and its stdout goes to the network.

Each incarnation of the node is one process. It first gets `init`, and then the workload's `topology`. These requests do
not travel over the network. Other messages wait until they are answered, except those from a service or a server to which
the program has written, because it may need them for its answer.
"""

from __future__ import annotations

import math
import signal
from collections.abc import Iterator, Sequence
from typing import Any, Final

from agentflow._util.text import plural, short_repr
from agentflow.core.machine import Effect, Event, Received
from agentflow.labs.programs.lines import Message, ProtocolError, encode, numbered, parse
from agentflow.labs.programs.process import Process
from agentflow.labs.programs.stderr import Stderr
from agentflow.labs.workloads.network import is_client
from agentflow.labs.workloads.protocol import Body
from agentflow.runtime.host import Host

HARNESS: Final = "c0"
"""The sender of `init`."""

PATIENCE_SECS: Final = 10.0
"""How long a program may leave its input unread."""

START_SECS_PER_NODE: Final = 0.5
"""The time for `init` exceeds `PATIENCE_SECS` by this much per node, because all nodes start at once."""

DECODED_BYTES: Final = 500
"""Of a longer message between programs, the trace keeps the line and only these fields of the body."""
_HEADERS: Final = ("type", "msg_id", "in_reply_to")


class PeerMessage(dict[str, Any]):
    """The body of a message between two programs. The receiver gets the body in the sender's `line` unchanged."""

    __slots__ = ("line",)
    line: bytes

    @property
    def type(self) -> str:
        """The name of the message in the trace."""
        kind = self.get("type")
        return kind if isinstance(kind, str) else "message"


class ProgramNode:
    """The machine of one incarnation. All methods run on the event loop.

    Parameters
    ----------
    host : Host
        The host of the node.
    name : str
        The node's name.
    command : sequence of str
        The program and its arguments.
    servers : sequence of str
        The names of all nodes that are programs.
    topology : dict or None
        The neighbours of each server.
    stderr : Stderr
        Receives the program's stderr.
    ids : iterator of int
        Numbers the messages of all programs.
    is_lenient : bool
        Whether to let the breaches of the protocol pass that Maelstrom does.

    Attributes
    ----------
    is_killed : bool
        Whether the incarnation has ended.
    sent : int
        The number of messages that it has written.
    tolerated : str
        The first breach that it let pass, or "".
    """

    deadline = math.inf

    def __init__(
        self,
        host: Host,
        name: str,
        command: Sequence[str],
        servers: Sequence[str],
        topology: Body | None,
        stderr: Stderr,
        ids: Iterator[int],
        *,
        is_lenient: bool = False,
    ) -> None:
        self.name = name
        self.stderr = stderr
        self._ids = ids
        self.is_killed = False
        self.sent = 0
        self.tolerated = ""
        self._is_lenient = is_lenient
        self._host = host
        self._servers = servers
        self._greetings: list[Body] = [{"type": "init", "node_id": name, "node_ids": servers, "msg_id": 1}]
        if topology is not None:
            self._greetings.append({"type": "topology", "topology": topology, "msg_id": 2})
        self._held: list[tuple[str, bytes]] = []
        self._called: set[str] = set()
        self._read_bytes = 0
        self._age_s = self._unread_s = self._silent_s = 0.0
        self._unanswered = 0
        self.process = Process(command, self._on_lines, stderr.write)
        self._greet()

    @property
    def is_initialized(self) -> bool:
        """Whether the program has answered its first requests."""
        return not self._greetings

    # --- the `Machine` protocol -------------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> None:
        """Write a message to the program."""
        if type(event) is not Received:
            return
        source, body = event.source, event.message
        if type(body) is PeerMessage:
            line = body.line
        else:
            line = encode(source, self.name, body)
            if is_client(source):
                self._unanswered += 1
        self._deliver(source, line)

    def _deliver(self, source: str, line: bytes) -> None:
        if self._greetings and source != HARNESS and source not in self._called:
            self._held.append((source, line))
        else:
            self.process.write(numbered(line, next(self._ids)))

    def _release(self) -> None:
        held, self._held = self._held, []
        for source, line in held:
            self._deliver(source, line)

    def ready(self) -> Sequence[Effect]:
        """Return nothing: a program's messages are sent when it writes them, which is between turns."""
        return ()

    def on_crash(self) -> None:
        """Kill the process."""
        self.is_killed = True
        self.process.kill()

    # --- the program's output ---------------------------------------------------------------------------

    def _on_lines(self, lines: list[bytes]) -> None:
        self._unanswered, self._silent_s = 0, 0.0
        self.sent += len(lines)
        driver = self._host.driver
        driver.wake()
        for line in lines:
            message = parse(line)
            self._check_addresses(message)
            if self._greetings and not is_client(message.dest):
                self._called.add(message.dest)
                self._release()
            if message.dest == HARNESS:
                self._on_greeted(message.body)
            elif message.dest in self._servers:
                is_long = len(line) > DECODED_BYTES
                body = PeerMessage(
                    {key: message.body[key] for key in _HEADERS if key in message.body}
                    if is_long
                    else message.body
                )
                body.line = line
                self._host.performer.send(self.name, message.dest, body, -1, driver.now)
            else:
                self._host.performer.send(self.name, message.dest, message.body, -1, driver.now)

    def _check_addresses(self, message: Message) -> None:
        src, dest, hosted = message.src, message.dest, self._host.hosted
        is_reply = "in_reply_to" in message.body
        if src != self.name:
            # A proxy passes a client's request on unchanged, so that the other server replies to the client.
            is_forwarded = src in hosted and is_client(src) and dest in self._servers and dest != self.name
            if is_reply or not is_forwarded:
                self._object(
                    f"sent {_described(message)} with the src {short_repr(src)}. The src must be the node_id of "
                    f"init, {self.name!r}, unless a client's request is forwarded to another server (Maelstrom accepts "
                    "the name of any node)",
                    is_tolerable=src in hosted,
                )
        if dest not in hosted and dest != HARNESS:
            services = [name for name in hosted if name not in self._servers and not is_client(name)]
            naming = (
                ". The names begin at n1 here; for n0, use --node-count or node_count=, as in Maelstrom"
                if dest == "n0"
                else ""
            )
            raise ProtocolError(
                f"sent {_described(message)}, but there is no such node. The dest must be one of node_ids, the src "
                f"of a request, or one of {', '.join(services)}{naming}"
            )
        if is_client(dest) and not is_reply:
            self._object(
                f"sent {_described(message)} without in_reply_to. Set it to the msg_id of the request, and send "
                "clients nothing but replies (Maelstrom drops such a message)",
                is_tolerable=True,
            )

    def _object(self, text: str, *, is_tolerable: bool) -> None:
        if not (is_tolerable and self._is_lenient):
            raise ProtocolError(text)
        self.tolerated = self.tolerated or text

    def _greet(self) -> None:
        self._deliver(HARNESS, encode(HARNESS, self.name, self._greetings[0]))

    def _on_greeted(self, reply: Body) -> None:
        if not self._greetings:
            return  # a repeated reply, which a client would ignore too
        request = self._greetings[0]
        expected = {"type": f"{request['type']}_ok", "in_reply_to": request["msg_id"]}
        if any(reply.get(key) != value for key, value in expected.items()):
            raise ProtocolError(
                f"answered {request['type']} with {short_repr(reply, 200)}; expected {expected}"
            )
        del self._greetings[0]
        if self._greetings:
            self._greet()
        else:
            self._release()

    # --- supervision ------------------------------------------------------------------------------------

    def supervise(self, elapsed_s: float) -> None:
        """Pause or resume the process as its node is, and raise `ProtocolError` if it has failed."""
        process = self.process
        if process.error is not None:
            raise process.error
        if (status := process.status) is not None:
            when = f"before it answered {self._greetings[0]['type']}" if self._greetings else "during the run"
            raise ProtocolError(f"{_ending(status)} {when}. A node must keep running and reading its stdin")
        is_paused = self._host.state(self.name) == "paused"
        process.set_paused(is_paused)
        if is_paused:
            return
        read, unread = process.input_progress()
        self._unread_s = self._unread_s + elapsed_s if unread and read == self._read_bytes else 0.0
        self._read_bytes = read
        self._age_s += elapsed_s
        self._silent_s += elapsed_s if self._unanswered else 0.0
        start_s = PATIENCE_SECS + START_SECS_PER_NODE * len(self._servers)
        if self._greetings and self._age_s > start_s:
            raise ProtocolError(
                f"did not answer {self._greetings[0]['type']} within {start_s:g} s. {self._advice(unread)}"
            )
        if not self._greetings and self._unread_s > PATIENCE_SECS:
            raise ProtocolError(
                f"hangs: it has not read its stdin for {PATIENCE_SECS:g} s, and {unread:,} bytes are waiting. "
                "Look for an endless loop or a deadlock"
            )

    def silence(self, least_s: float) -> str:
        """Describe the program's silence if it has ignored requests for at least `least_s`, or return ""."""
        if self._silent_s < least_s:
            return ""
        return (
            f"wrote no message in the last {self._silent_s:.1f} s, although it got "
            f"{plural(self._unanswered, 'request')}. {self._advice(self.process.input_progress()[1])}"
        )

    def _advice(self, unread: int) -> str:
        if self.process.unfinished_line:
            return f"It wrote {self.process.unfinished_line} without a line break; end each message with one"
        if unread:
            return "It is not reading its stdin; the requests arrive there, one per line"
        return "It has read its input; check that it replies, and flushes stdout after each line"


def _described(message: Message) -> str:
    return f"{short_repr(message.body, 120)} to {short_repr(message.dest)}"


def _ending(status: int) -> str:
    if status >= 0:
        return f"exited with status {status}"
    return f"was ended by signal {-status} ({signal.strsignal(-status)})"
