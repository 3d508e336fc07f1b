"""The identity of a peer, and the naming of nodes inside client processes.

Every id starts with the name in a certificate, which contains no dot or slash. `master-1` is such a name;
`me.3f2a91` is a process that presents the client certificate `me`; `me.3f2a91/notebook` is a node in that
process.
"""

from __future__ import annotations

import re
from typing import Final, TypeAlias

import msgspec

from agentflow.ids import NodeId
from agentflow.transport.certificates import Identity, Role

Address: TypeAlias = tuple[str, int]
"""A host and a port."""

_PROCESS_SUFFIX: Final = re.compile(r"[A-Za-z0-9_-]{1,63}")


class Peer(msgspec.Struct, frozen=True):
    """The id and role of the process at the other end, as verified against its certificate."""

    id: NodeId
    role: Role


def process_of(node: NodeId) -> NodeId:
    """Return the id of the process that runs a node.

    Examples
    --------
    >>> process_of("me.3f2a91/notebook"), process_of("master-1")
    ('me.3f2a91', 'master-1')
    """
    return node.partition("/")[0]


def may_use_id(identity: Identity, node_id: NodeId) -> bool:
    """Return whether a process with this certificate may use this id.

    Examples
    --------
    >>> me = Identity("etl", Role.CLIENT, "me")
    >>> may_use_id(me, "me.3f2a91"), may_use_id(me, "you.3f2a91"), may_use_id(me, "me.a/b")
    (True, False, False)
    """
    if identity.role is not Role.CLIENT:
        return node_id == identity.name
    name, dot, process = node_id.partition(".")
    return bool(dot) and name == identity.name and _PROCESS_SUFFIX.fullmatch(process) is not None
