"""What a node's author meant by an attribute that neither `ctx` nor the node has.

Law: advice names what is there; without one clear answer there is none.
"""

from __future__ import annotations

import difflib
from typing import Any, Final

from agentflow._util.other_names import by_other_name
from agentflow.core.context import Context

__all__ = ["meant_by"]

_OF_CTX: Final = by_other_name(
    {
        "ctx.id": "node_id me my_id name own_id pid self",
        "ctx.peers": "others neighbors neighbours",
        "[ctx.id, *ctx.peers]": "nodes all all_nodes node_ids everyone members processes",
        "len(ctx.peers) + 1": "n size node_count num_nodes cluster_size",
        "(len(ctx.peers) + 1) // 2 + 1": "majority quorum quorum_size",
        "ctx.send(to, msg)": "send_to sendto unicast send_message",
        "ctx.broadcast(msg)": "multicast bcast send_all send_to_all broadcast_all",
        "ctx.reply(msg)": "answer respond reply_to",
        "ctx.set_timer(name, seconds)": "after call_later schedule set_timeout start_timer timer sleep wait",
        "ctx.cancel_timer(name)": "clear_timer clear_timeout stop_timer",
        "ctx.now": "time clock current_time get_time",
        "ctx.random": "rng rand",
        "ctx.log(text)": "print logger info debug",
        "self.stable": "stable storage disk persist persistent state",
    }
)

_OF_NODE: Final = frozenset(
    {"broadcast", "cancel_timer", "decide", "id", "now", "peers", "reply", "send", "set_timer"}
)
"""What a node has in `ctx`, and its author may look for in `self`. Not `log`: many algorithms have one of their own."""


def meant_by(error: BaseException) -> str:
    """Say what to write in place of an attribute that is not there; nothing if that is not clear.

    Examples
    --------
    >>> import random
    >>> try:
    ...     Context("a", ("b",), random.Random(1), 0.0).nodes
    ... except AttributeError as error:
    ...     meant_by(error)
    'use [ctx.id, *ctx.peers]'
    """
    if not isinstance(error, AttributeError) or not error.name:
        return ""
    name, owner = error.name, error.obj
    if isinstance(owner, Context):
        return f"use {found}" if (found := _OF_CTX.get(name) or _near(owner, name)) else ""
    is_node = any(each.startswith("on_") for each in dir(type(owner)))
    return f"use ctx.{name}" if is_node and name in _OF_NODE else ""


def _near(ctx: Any, name: str) -> str:
    known = [each for each in dir(ctx) if not each.startswith("_")]
    return "".join(f"ctx.{each}" for each in difflib.get_close_matches(name, known, 1, 0.75))
