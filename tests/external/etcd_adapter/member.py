"""One member of etcd's interaction environment: our machine, its disk, and its storage threads.

Two habits of etcd's harness shape this file. A node without asynchronous writes stores, applies and
acknowledges in one go (Ready and Advance); with them, each step is a message to a storage thread that the
test delivers by hand. And the snapshot that a node sends is whatever state it has applied last.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from etcd_adapter.describe import (
    APPEND_THREAD,
    APPLY_THREAD,
    ROLES,
    entries_text,
    hard_state_text,
    message_text,
    snapshot_text,
)
from etcd_adapter.english import LEVELS, lines
from msgspec.structs import replace

from agentflow.core.machine import Persisted
from agentflow.core.raft import RaftMachine, elections
from agentflow.core.raft.durability import mark_stable
from agentflow.core.raft.events import ProposalDropped
from agentflow.core.raft.inputs import Applied, ApplyConfig, Receive
from agentflow.core.raft.messages import Entry, EntryKind, HardState, Message, RaftMessageType, Snapshot
from agentflow.core.raft.ready import Ready
from agentflow.core.raft.state import AFTER_PERSIST, PendingWrite, SoftState
from agentflow.errors import Refused

if TYPE_CHECKING:
    from etcd_adapter.interaction import Environment

_T = RaftMessageType
_RESPONSES = {
    _T.APP_RESP,
    _T.VOTE_RESP,
    _T.HEARTBEAT_RESP,
    _T.UNREACHABLE,
    _T.READ_INDEX_RESP,
    _T.PRE_VOTE_RESP,
    _T.STORAGE_APPEND_RESP,
    _T.STORAGE_APPLY_RESP,
}


class DirectiveError(Exception):
    """What a directive answers instead of doing its work."""


DROPPED = "raft proposal dropped"
NOT_FOUND = "raft: cannot step as peer not found"


class Output:
    """Text with a log level; at the highest level nothing is written at all."""

    def __init__(self) -> None:
        self.text = ""
        self.level = 0

    @property
    def is_quiet(self) -> bool:
        return self.level == len(LEVELS) - 1

    def write(self, text: str) -> None:
        if not self.is_quiet:
            self.text += text

    def log(self, level: int, text: str) -> None:
        if self.level <= level:
            self.write(f"{LEVELS[level]} {text}\n")

    @contextmanager
    def indented(self) -> Iterator[None]:
        before, self.text = self.text, ""
        try:
            yield
        finally:
            self.text = before + "".join(f"  {line}\n" for line in self.text.splitlines())


@dataclass
class MemoryStorage:
    """What is on a node's disk: entries after `base`."""

    base: int = 0
    entries: list[Entry] = field(default_factory=list)

    @property
    def last(self) -> int:
        return self.base + len(self.entries)

    def append(self, entries: tuple[Entry, ...]) -> None:
        entries = tuple(entry for entry in entries if entry.index > self.base)
        if entries:
            self.entries[entries[0].index - self.base - 1 :] = entries

    def restore(self, snapshot: Snapshot) -> None:
        self.base, self.entries = snapshot.index, []

    def compact(self, index: int) -> None:
        if index <= self.base:
            raise DirectiveError("requested index is unavailable due to compaction")
        assert index <= self.last, f"compact {index} is out of bound lastindex({self.last})"
        self.entries, self.base = self.entries[index - self.base :], index


class Node:
    """One member: our machine, its disk, its storage threads, and everything it has applied."""

    def __init__(self, env: Environment, machine: RaftMachine, snapshot: Snapshot, is_async: bool) -> None:
        self.env = env
        self.machine = machine
        self.is_async = is_async
        self.now = machine.now
        self.storage = MemoryStorage(snapshot.index)
        self.append_work: list[Message] = []
        self.apply_work: list[Message] = []
        self.history = [snapshot]
        self.prev_soft = SoftState(machine.leader, machine.role)
        self.prev_hard = hard_state_of(machine)
        self.has_dropped = False
        self.note()

    @property
    def id(self) -> str:
        return self.machine.id

    def handle(self, event: object) -> None:
        """Give the machine an event and write down what it says about it."""
        try:
            self.machine.handle(event, self.now)  # type: ignore[arg-type]
        finally:
            self.note()
        self.machine.check_invariants()

    def note(self) -> None:
        events = list(self.machine.events)
        self.machine.events.clear()
        self.has_dropped = any(isinstance(event, ProposalDropped) for event in events)
        for event in events:
            for level, text in lines(self.id, event):
                self.env.output.log(level, text)
        for progress in self.machine.tracker.progress.values():
            # etcd says at every append that a snapshot is not sent, not once.
            progress.is_snapshot_withheld = False

    # --- Ready --------------------------------------------------------------------------------------------

    @property
    def soft(self) -> SoftState:
        return SoftState(self.machine.leader, self.machine.role)

    @property
    def has_ready(self) -> bool:
        machine, log = self.machine, self.machine.log
        hard = hard_state_of(machine)
        return bool(
            self.soft != self.prev_soft
            or (hard != HardState() and hard != self.prev_hard)
            or (log.incoming is not None and not log.is_persisting_incoming)
            or machine.outbox
            or machine.outbox_after
            or log.persisting < log.last
            or log.has_appliable(machine.config.apply_before_durable)
            or machine.read_states
        )

    def process_ready(self) -> None:
        """Take one Ready, show it, and do what it asks, at once or by way of the storage threads."""
        machine = self.machine
        soft, hard, promises = self.soft, hard_state_of(machine), tuple(machine.outbox_after)
        machine.touched = True
        ready = machine.ready() or Ready()
        write = ready.persist.write if ready.persist else None
        entries = write.entries if write else ()
        messages = [message for message in ready.messages if message.type not in AFTER_PERSIST]
        synced = (hard.term, hard.vote) != (self.prev_hard.term, self.prev_hard.vote) or bool(entries)
        shown_soft = soft if soft != self.prev_soft else None
        shown_hard = hard if hard != self.prev_hard else None
        if self.is_async:
            messages += self.storage_messages(shown_hard, entries, ready, promises)
        else:
            messages += [message for message in promises if message.to != self.id]
        self.show(synced, shown_soft, shown_hard, ready, entries, messages)
        self.prev_soft, self.prev_hard = soft, hard
        if not self.is_async:
            self.store(entries, ready.snapshot)
            self.apply(ready.committed)
        for message in messages:
            if message.to == APPEND_THREAD:
                self.append_work.append(message)
            elif message.to == APPLY_THREAD:
                self.apply_work.append(message)
            else:
                self.env.messages.append(message)
        if not self.is_async:
            self.advance(ready)

    def show(
        self,
        synced: bool,
        soft: SoftState | None,
        hard: HardState | None,
        ready: Ready,
        entries: tuple[Entry, ...],
        messages: list[Message],
    ) -> None:
        text = ""
        if soft is not None:
            text += f"Lead:{soft.leader or 0} State:{ROLES[soft.role]}\n"
        if hard is not None and hard != HardState():
            text += f"HardState {hard_state_text(hard)}\n"
        if ready.reads:
            shown = " ".join(f"{{{read.index} {list(read.context)}}}" for read in ready.reads)
            text += f"ReadStates [{shown}]\n"
        if entries:
            text += "Entries:\n" + entries_text(entries)
        if ready.snapshot is not None:
            text += f"Snapshot {snapshot_text(ready.snapshot)}\n"
        if ready.committed:
            text += "CommittedEntries:\n" + entries_text(ready.committed)
        if messages:
            text += "Messages:\n" + "".join(message_text(message) + "\n" for message in messages)
        must = str(synced).lower()
        self.env.output.write(f"Ready MustSync={must}:\n{text}" if text else "<empty Ready>")

    def advance(self, ready: Ready) -> None:
        if ready.persist is not None:
            self.handle(Persisted(ready.persist.id))
            self.keep_newest_snapshot()
        if ready.committed:
            self.handle(Applied(ready.committed[-1].index))

    # --- storage ------------------------------------------------------------------------------------------

    def storage_messages(
        self,
        hard: HardState | None,
        entries: tuple[Entry, ...],
        ready: Ready,
        promises: tuple[Message, ...],
    ) -> Iterator[Message]:
        """Return the messages to the storage threads; from here on they settle the machine's writes."""
        self.machine.writes.clear()
        me, log = self.id, self.machine.log
        if hard is not None or entries or ready.snapshot is not None or promises:
            responses = promises
            has_unstable = log.stable < log.last
            if has_unstable or ready.snapshot is not None:
                last, last_term = (log.last, log.last_term) if has_unstable else (0, 0)
                responses += (
                    Message(
                        _T.STORAGE_APPEND_RESP,
                        me,
                        APPEND_THREAD,
                        self.machine.term,
                        last_term,
                        last,
                        snapshot=ready.snapshot,
                    ),
                )
            state = hard or HardState()
            yield Message(
                _T.STORAGE_APPEND,
                APPEND_THREAD,
                me,
                state.term,
                entries=entries,
                commit=state.commit,
                vote=state.vote,
                snapshot=ready.snapshot,
                responses=responses,
            )
        if ready.committed:
            response = Message(_T.STORAGE_APPLY_RESP, me, APPLY_THREAD, entries=ready.committed)
            yield Message(_T.STORAGE_APPLY, APPLY_THREAD, me, entries=ready.committed, responses=(response,))

    def process_append(self) -> None:
        self._process(self.append_work, lambda work: self.store(work.entries, work.snapshot))

    def process_apply(self) -> None:
        self._process(self.apply_work, lambda work: self.apply(work.entries))

    def _process(self, queue: list[Message], perform: Callable[[Message], None]) -> None:
        output = self.env.output
        if not queue:
            kind = "append" if queue is self.append_work else "apply"
            output.write(f"no {kind} work to perform")
            return
        work = queue.pop(0)
        bare = Message(
            work.type,
            work.to,
            work.source,
            work.term,
            entries=work.entries,
            commit=work.commit,
            vote=work.vote,
            snapshot=work.snapshot,
        )
        output.write(f"Processing:\n{message_text(bare)}\n")
        perform(work)
        output.write("Responses:\n" + "".join(message_text(m) + "\n" for m in work.responses))
        self.env.messages += work.responses

    def store(self, entries: tuple[Entry, ...], snapshot: Snapshot | None) -> None:
        if snapshot is not None:
            self.storage.restore(snapshot)
        self.storage.append(entries)

    def apply(self, entries: tuple[Entry, ...]) -> None:
        for entry in entries:
            newest = self.history[-1]
            conf, update = newest.conf, entry.data
            if entry.kind is not EntryKind.NORMAL:
                self.handle(ApplyConfig(entry.index))
                conf, update = self.machine.conf, b""
            self.history.append(Snapshot(entry.index, entry.term, conf, newest.data + update))
            self.keep_newest_snapshot()

    def keep_newest_snapshot(self) -> None:
        self.machine.log.snapshot = self.history[-1]

    # --- messages -----------------------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Give the machine a message, or what a storage thread answered."""
        if message.source == APPEND_THREAD:
            index = message.snapshot.index if message.snapshot else 0
            done = PendingWrite(0, (), message.term, message.index, message.log_term, index)
            mark_stable(self.machine, done)
            self.note()
            if index:
                self.keep_newest_snapshot()
        elif message.source == APPLY_THREAD:
            self.handle(Applied(message.entries[-1].index))
        elif message.type in _RESPONSES and message.source not in self.machine.tracker.progress:
            raise DirectiveError(NOT_FOUND)
        else:
            self.receive(message)

    def receive(self, message: Message) -> None:
        """Give the machine what a member said, or what the node's own user proposes."""
        if message.type is _T.TRANSFER_LEADER:
            # etcd names the transferee as the sender.
            message = replace(message, vote=message.source)
        elif not message.term and message.type is not _T.PROP:
            # What has no term is of whatever term the node is in.
            message = replace(message, term=self.machine.term)
        machine = self.machine
        # Our lease outlives the memory of a leader, etcd's does not.
        machine.heard_at = machine.election_base if machine.leader else -math.inf
        with suppress(Refused):
            self.handle(Receive(message))
        if message.type is _T.PROP and self.has_dropped:
            raise DirectiveError(DROPPED)

    def tick(self) -> None:
        """Let one tick pass."""
        machine = self.machine
        self.now += 1
        machine.now = self.now
        # etcd draws whole ticks.
        machine.election_timeout = math.floor(machine.election_timeout)
        # By way of the rule itself: through the door, a leader would also see to leaving a joint
        # configuration, of which etcd's thinks only when it has applied something.
        elections.wake(machine)
        self.note()
        machine.check_invariants()

    def propose(self, data: bytes, kind: EntryKind = EntryKind.NORMAL) -> None:
        """Propose as etcd does: what comes at the wrong time is dropped, or emptied."""
        self.step(Message(_T.PROP, self.id, self.id, entries=(Entry(0, 0, data, kind),)))


def hard_state_of(machine):
    """Return the current term, vote and commit index, whether or not they are on disk."""
    return HardState(machine.term, machine.vote, machine.log.commit)
