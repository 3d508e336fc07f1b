"""What clients, masters and workers say to one another. Masters among themselves speak Raft."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeVar

import msgspec

from agentflow.core.control.commands import (
    ClientCommand,
    Denied,
    ErrorReport,
    RegisterWorker,
    TaskKind,
)
from agentflow.ids import AttemptId, NodeId, RunId, TaskId, Term


class Ask(msgspec.Struct, frozen=True, tag="ask", array_like=True, gc=False):
    """A client's numbered command, sent to whom it believes to lead.

    With `follow` from 0 up it asks in the same breath to be told how the run goes on that the command starts,
    from the `follow`-th task id. `sending` counts how often it was sent.
    """

    number: int
    floor: int
    command: ClientCommand
    follow: int = -1
    sending: int = 1


class Tell(msgspec.Struct, frozen=True, tag="tell", array_like=True, gc=False):
    """The command was applied, and this is its answer; `denied` says that the plane refused it."""

    number: int
    result: Any = None
    denied: Denied | None = None


class Asks(msgspec.Struct, frozen=True, tag="asks", array_like=True, gc=False):
    """Several small commands in one message; each is a command of its own."""

    asks: tuple[Ask, ...]


class Tells(msgspec.Struct, frozen=True, tag="tells", array_like=True, gc=False):
    """The answers to several commands that came in `Asks`."""

    tells: tuple[Tell, ...]


TOGETHER: Final = 250
"""So many commands or answers are in one message at most: the other end works on it while the next is made."""

_One = TypeVar("_One", Ask, Tell)


def bundled(messages: Sequence[_One], bundle: Callable[[tuple[_One, ...]], Any]) -> Iterator[Any]:
    """Give few messages that say what these say.

    Examples
    --------
    >>> [type(each).__name__ for each in bundled([Tell(number) for number in range(251)], Tells)]
    ['Tells', 'Tell']
    """
    for at in range(0, len(messages), TOGETHER):
        some = tuple(messages[at : at + TOGETHER])
        yield bundle(some) if len(some) > 1 else some[0]


class Redirect(msgspec.Struct, frozen=True, tag="redirect", array_like=True):
    """Nothing was done: this master does not lead. `leader` is whom it follows.

    That is said of one `sending` of the command; what became of others is not known here.
    """

    number: int
    leader: NodeId | None
    sending: int = 1


class Unsure(msgspec.Struct, frozen=True, tag="unsure", array_like=True):
    """The command was appended, and its fate is not known here: ask again under the same number."""

    number: int


class Follow(msgspec.Struct, frozen=True, tag="follow", array_like=True, gc=False):
    """Tell me how the run goes on, from the `have`-th change and the `known`-th task id."""

    run: RunId
    have: int
    known: int


class Unfollow(msgspec.Struct, frozen=True, tag="unfollow", array_like=True):
    """No more of this run."""

    run: RunId


class TaskFailure(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Why a task failed: its last attempt, the worker of that, and what was raised there."""

    attempt: AttemptId
    worker: NodeId
    report: ErrorReport


class Progress(msgspec.Struct, frozen=True, tag="progress", array_like=True, gc=False):
    """Tasks of a run that changed, in order, from position `start` of its list of changes.

    `released` are those of them whose values may go. `states` and `values` run parallel to `tasks`; `errors` and `roots` hold only what failed.
    `added` are ids from position `known` on, of tasks that were added while the run went on.
    """

    run: RunId
    start: int
    tasks: tuple[int, ...]
    states: bytes
    values: tuple[AttemptId, ...]
    errors: dict[int, TaskFailure]
    roots: dict[int, int]
    known: int
    added: tuple[TaskId, ...]
    done: bool
    released: tuple[int, ...] = ()


class Gone(msgspec.Struct, frozen=True, tag="gone", array_like=True):
    """There is no such run."""

    run: RunId


class Enrol(msgspec.Struct, frozen=True, tag="enrol", array_like=True):
    """A worker asks to be registered."""

    registration: RegisterWorker


class Pulse(msgspec.Struct, frozen=True, tag="pulse", array_like=True, gc=False):
    """A worker's heartbeat: it lives, and these attempts it runs or has finished unacknowledged.

    `waits` pairs those whose functions wait for a run with that run.
    """

    epoch: int
    attempts: tuple[AttemptId, ...]
    waits: tuple[tuple[AttemptId, RunId], ...] = ()


def growth_of(attempt: AttemptId) -> str:
    """The key under which the calls of a workflow that this attempt returned are stored."""
    return f"//attempt/{attempt}"


class Order(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One attempt to start.

    `inputs` pairs each completed dependency with the attempt that made its value; `missing` pairs each other
    one with its state, for tasks whose trigger rule lets them run all the same. Positions count from `base`,
    where the workflow begins that the task came with. `locks` are to be held around the attempt. `level` is
    that of its run.

    `batch` is the first attempt of the batch that it belongs to, or 0; a batch's orders are sent together and in order.
    `expected_secs` is how long the whole batch should take, in its first order. `last` names the attempts among `inputs`
    whose values are large, are not kept, and have no reader after this one: it may consume them.
    """

    attempt: AttemptId
    run: RunId
    task: int
    id: TaskId
    number: int
    payload: str
    kind: TaskKind = TaskKind.CALL
    call: int = -1
    item: int = -1
    duration: float = 0.0
    inputs: tuple[tuple[int, AttemptId], ...] = ()
    missing: tuple[tuple[int, int], ...] = ()
    base: int = 0
    locks: tuple[str, ...] = ()
    level: int = 0
    batch: AttemptId = 0
    expected_secs: float = 0.0
    last: tuple[AttemptId, ...] = ()


class Orders(msgspec.Struct, frozen=True, tag="orders", array_like=True, gc=False):
    """What a leader tells a worker: attempts to start, to stop, and reports it need not repeat.

    They are for one life of the worker; one that comes late must not make the next life start again what
    the last one ran.
    """

    term: Term
    epoch: int
    start: tuple[Order, ...] = ()
    stop: tuple[AttemptId, ...] = ()
    acknowledge: tuple[AttemptId, ...] = ()


class Greet(msgspec.Struct, frozen=True, tag="greet", array_like=True, gc=False):
    """I lead in this term: report to me, and say what you are running."""

    term: Term


class Stranger(msgspec.Struct, frozen=True, tag="stranger", array_like=True):
    """You are not registered in this life: drop what you run and enrol again, with a life after `newest`."""

    term: Term
    epoch: int
    newest: int = 0
    """The last of your lives that the masters know. It can be ahead: a clock was set back between two of them."""


def sendable(text: str) -> str:
    r"""Give a text that can be sent and kept: what is no Unicode is spelled out.

    Examples
    --------
    >>> sendable("naïve"), sendable("file \udcff")
    ('naïve', 'file \\udcff')
    """
    return text if text.isascii() else text.encode("utf-8", "backslashreplace").decode("utf-8")
