"""Computes the configuration that results from a membership change, or rejects the change.

A simple change affects at most one voter, so the majorities before and after it overlap (Raft thesis,
4.1). Any other change goes through a joint configuration, in which both majorities must agree (4.3). A
configuration is an immutable `ConfState`.

Learners receive the log but do not vote (4.2.1). A voter of the outgoing configuration cannot be a learner yet:
it waits in `learners_next` until the joint configuration is left.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum, StrEnum

import msgspec

from agentflow.core.raft.messages import ConfState
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId


class ChangeKind(IntEnum):
    """The kind of change to one member."""

    VOTER = 0
    REMOVE = 1
    UPDATE = 2
    """Changes nothing; it only carries a context through the log, in order with the membership changes."""
    LEARNER = 3


class Transition(IntEnum):
    """Whether a change uses a joint configuration, and how that is left."""

    AUTO = 0
    """A simple change if one member changes; otherwise a joint configuration that is left automatically."""
    IMPLICIT = 1
    """A joint configuration that is left automatically once it is applied."""
    EXPLICIT = 2
    """A joint configuration that stays until the application proposes an empty change."""


class Change(msgspec.Struct, frozen=True, array_like=True):
    """A change to one member."""

    kind: ChangeKind
    node: NodeId


class ConfigChange(msgspec.Struct, frozen=True, array_like=True):
    """A proposal to change the membership.

    Parameters
    ----------
    changes : tuple of Change
        Empty to leave a joint configuration.
    transition : Transition
        Whether to use a joint configuration.
    context : bytes
        Opaque data from the proposer, stored in the entry.

    Examples
    --------
    >>> ConfigChange.of(add=["master-4"], remove=["master-1"]).enters_joint
    True
    >>> ConfigChange().leaves_joint
    True
    """

    changes: tuple[Change, ...] = ()
    transition: Transition = Transition.AUTO
    context: bytes = b""

    @classmethod
    def of(
        cls,
        *,
        add: Iterable[NodeId] = (),
        learn: Iterable[NodeId] = (),
        remove: Iterable[NodeId] = (),
        transition: Transition = Transition.AUTO,
    ) -> ConfigChange:
        """Return a change that adds voters (`add`), adds or demotes learners (`learn`) and removes members."""
        changes = [Change(ChangeKind.REMOVE, node) for node in remove]
        changes += [Change(ChangeKind.VOTER, node) for node in add]
        changes += [Change(ChangeKind.LEARNER, node) for node in learn]
        return cls(tuple(changes), transition)

    @property
    def leaves_joint(self) -> bool:
        """Whether this change leaves a joint configuration."""
        return not self.changes and self.transition is Transition.AUTO

    @property
    def enters_joint(self) -> bool:
        """Whether this change enters a joint configuration."""
        return self.transition is not Transition.AUTO or len(self.changes) > 1

    @property
    def auto_leave(self) -> bool:
        """Whether the leader leaves the joint configuration automatically."""
        return self.transition is not Transition.EXPLICIT


_LEAVE = ConfigChange()
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(ConfigChange)


def encode_change(change: ConfigChange) -> bytes:
    """Encode a change as entry data. Leaving a joint configuration is encoded as no data."""
    return b"" if change == _LEAVE else _encoder.encode(change)


def decode_change(data: bytes) -> ConfigChange:
    """Decode the change in an entry's data.

    Examples
    --------
    >>> change = ConfigChange.of(add=["master-4"])
    >>> decode_change(encode_change(change)) == change
    True
    """
    return _decoder.decode(data) if data else _LEAVE


class Objection(StrEnum):
    """The reason why a change is invalid."""

    ALREADY_JOINT = "the configuration is already joint"
    NO_VOTERS = "a configuration without voters cannot become joint"
    NOT_JOINT = "the configuration is not joint"
    SIMPLE_IN_JOINT = "a joint configuration must be left first"
    REMOVED_ALL = "no voter would be left"
    TOO_MANY = "more than one voter would change without a joint configuration"


class NewConfig(msgspec.Struct, frozen=True):
    """The configuration after a change, and the new members, whose progress is unknown."""

    conf: ConfState
    added: frozenset[NodeId] = frozenset()


def apply_change(conf: ConfState, change: ConfigChange) -> NewConfig:
    """Return the configuration that results from applying `change` to `conf`.

    Raises
    ------
    InvalidConfig
        If the change is invalid; its `objection` is the reason.

    Examples
    --------
    >>> conf = ConfState(voters=("a", "b", "c"))
    >>> apply_change(conf, ConfigChange.of(add=["d"])).conf.voters
    ('a', 'b', 'c', 'd')
    >>> joint = apply_change(conf, ConfigChange.of(add=["d"], remove=["a"])).conf
    >>> joint.voters, joint.voters_outgoing, joint.auto_leave
    (('b', 'c', 'd'), ('a', 'b', 'c'), True)
    >>> apply_change(joint, ConfigChange()).conf.voters
    ('b', 'c', 'd')
    """
    if change.leaves_joint:
        return leave_joint(conf)
    if change.enters_joint:
        return enter_joint(conf, change.changes, auto_leave=change.auto_leave)
    return simple(conf, change.changes)


def simple(conf: ConfState, changes: Iterable[Change]) -> NewConfig:
    """Apply changes without a joint configuration; at most one voter may change."""
    check_conf(conf)
    if conf.voters_outgoing:
        raise _refused(Objection.SIMPLE_IN_JOINT, conf)
    draft = _Draft(conf)
    draft.apply(changes)
    if len(draft.voters.symmetric_difference(conf.voters)) > 1:
        raise _refused(Objection.TOO_MANY, conf)
    return draft.finish()


def enter_joint(conf: ConfState, changes: Iterable[Change], *, auto_leave: bool = False) -> NewConfig:
    """Keep the current voters as the outgoing configuration, and apply the changes to the incoming one."""
    check_conf(conf)
    if conf.voters_outgoing:
        raise _refused(Objection.ALREADY_JOINT, conf)
    if not conf.voters:
        raise _refused(Objection.NO_VOTERS, conf)
    draft = _Draft(conf)
    draft.outgoing = set(conf.voters)
    draft.apply(changes)
    draft.auto_leave = auto_leave
    return draft.finish()


def leave_joint(conf: ConfState) -> NewConfig:
    """Drop the outgoing configuration, and make learners of the members in `learners_next`."""
    check_conf(conf)
    if not conf.voters_outgoing:
        raise _refused(Objection.NOT_JOINT, conf)
    draft = _Draft(conf)
    draft.learners |= draft.learners_next
    draft.learners_next = set()
    draft.outgoing = set()
    draft.auto_leave = False
    return draft.finish()


def members(conf: ConfState) -> tuple[NodeId, ...]:
    """Return all nodes that receive the log, sorted.

    Examples
    --------
    >>> members(ConfState(voters=("b", "a"), learners=("c",), voters_outgoing=("a", "z")))
    ('a', 'b', 'c', 'z')
    """
    return tuple(sorted({*conf.voters, *conf.voters_outgoing, *conf.learners}))


def check_conf(conf: ConfState) -> None:
    """Assert the invariants of a configuration."""
    voters, outgoing = set(conf.voters), set(conf.voters_outgoing)
    learners, learners_next = set(conf.learners), set(conf.learners_next)
    assert not learners & (voters | outgoing), f"a learner votes: {conf}"
    assert learners_next <= outgoing, f"a waiting learner is not an outgoing voter: {conf}"
    assert not learners_next & voters, f"a waiting learner is an incoming voter: {conf}"
    assert outgoing or not conf.auto_leave, f"auto-leave without a joint configuration: {conf}"


class _Draft:
    """A mutable copy of a configuration."""

    __slots__ = ("added", "auto_leave", "learners", "learners_next", "outgoing", "source", "voters")

    def __init__(self, conf: ConfState) -> None:
        self.source = conf
        self.voters = set(conf.voters)
        self.outgoing = set(conf.voters_outgoing)
        self.learners = set(conf.learners)
        self.learners_next = set(conf.learners_next)
        self.auto_leave = conf.auto_leave
        self.added: set[NodeId] = set()

    def apply(self, changes: Iterable[Change]) -> None:
        for change in changes:
            if not change.node:
                continue
            if change.kind is ChangeKind.VOTER:
                self._make_voter(change.node)
            elif change.kind is ChangeKind.LEARNER:
                self._make_learner(change.node)
            elif change.kind is ChangeKind.REMOVE:
                self._remove(change.node)
        if not self.voters:
            raise _refused(Objection.REMOVED_ALL, self.source)

    def _is_member(self, node: NodeId) -> bool:
        return node in self.voters or node in self.outgoing or node in self.learners

    def _make_voter(self, node: NodeId) -> None:
        if not self._is_member(node):
            self.added.add(node)
        self.learners.discard(node)
        self.learners_next.discard(node)
        self.voters.add(node)

    def _make_learner(self, node: NodeId) -> None:
        if node in self.learners:
            return
        if not self._is_member(node):
            self.added.add(node)
        self.voters.discard(node)
        if node in self.outgoing:
            self.learners_next.add(node)
        else:
            self.learners.add(node)

    def _remove(self, node: NodeId) -> None:
        self.voters.discard(node)
        self.learners.discard(node)
        self.learners_next.discard(node)

    def finish(self) -> NewConfig:
        conf = ConfState(
            voters=tuple(sorted(self.voters)),
            learners=tuple(sorted(self.learners)),
            voters_outgoing=tuple(sorted(self.outgoing)),
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=self.auto_leave,
        )
        check_conf(conf)
        return NewConfig(conf, frozenset(self.added))


def _refused(objection: Objection, conf: ConfState) -> InvalidConfig:
    voters = ", ".join(conf.voters)
    if conf.voters_outgoing:
        voters += f" and {', '.join(conf.voters_outgoing)}"
    return InvalidConfig(
        f"the membership ({voters}) cannot change like this: {objection}; propose another change",
        objection=objection,
        conf=conf,
    )
