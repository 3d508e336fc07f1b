"""The services that servers may call: three key-value stores and a timestamp oracle.

Each is as weak as its guarantee allows, so a server that assumes more fails its workload.
"""

from __future__ import annotations

import bisect
import json
from collections.abc import Callable
from typing import Any, Final

from agentflow.core.custom_nodes.context import Context
from agentflow.labs.workloads.protocol import (
    MALFORMED_REQUEST,
    NO_SUCH_KEY,
    NOT_SUPPORTED,
    PRECONDITION_FAILED,
    Body,
    error,
)

STATES_KEPT: Final = 32
"""How many of its latest states `seq-kv` can serve, as in Maelstrom."""

REPLICAS: Final = 5
GOSSIP_S: Final = 0.02
CLOCK_ERROR_S: Final = 0.05

_KV_REQUESTS: Final = {"read": ("key",), "write": ("key", "value"), "cas": ("key", "from", "to")}


class LinKV:
    """A linearizable store."""

    def on_start(self, ctx: Context) -> None:
        """Start empty."""
        self.values: dict[str, str | None] = {}

    def on_message(self, msg: Any, source: str, ctx: Context) -> None:
        """Apply a request to the only copy."""
        _serve(msg, ctx, _KV_REQUESTS, self._execute)

    def _execute(self, request: Body) -> Body:
        key = _encoded(request["key"])
        self.values[key], reply = _apply(request, self.values.get(key))
        return reply


class SeqKV:
    """A sequentially consistent store: a request that changes nothing may be served from a past state.

    The states are numbered. A caller never goes back behind the last state that it has seen.
    """

    def on_start(self, ctx: Context) -> None:
        """Start empty."""
        self.latest = 0
        self.seen: dict[str, int] = {}
        self.versions: dict[str, list[tuple[int, str | None]]] = {}

    def on_message(self, msg: Any, source: str, ctx: Context) -> None:
        """Apply a request to a random state that the caller may still see."""
        _serve(msg, ctx, _KV_REQUESTS, lambda request: self._execute(request, source, ctx))

    def _execute(self, request: Body, source: str, ctx: Context) -> Body:
        versions = self.versions.setdefault(_encoded(request["key"]), [(0, None)])
        # Maelstrom draws from all states since the caller's last, and wraps an older one into its ring buffer.
        age = ctx.random.randint(0, self.latest - self.seen.get(source, 0)) % STATES_KEPT
        state = self.latest - age
        _, before = versions[bisect.bisect_right(versions, state, key=lambda each: each[0]) - 1]
        after, reply = _apply(request, before)
        if after != before:
            # Others may have seen the later states, so a change cannot be inserted before them.
            after, reply = _apply(request, versions[-1][1])
            state = self.latest = self.latest + 1
            versions.append((state, after))
        self.seen[source] = state
        return reply


class LwwKV:
    """An eventually consistent store: a random replica serves each request, and the highest timestamp wins.

    The replicas' clocks differ, so an earlier write can replace a later one.
    """

    def on_start(self, ctx: Context) -> None:
        """Start empty."""
        self.offsets = [ctx.random.uniform(0, CLOCK_ERROR_S) for _ in range(REPLICAS)]
        self.writes = 0
        self.copies: dict[str, list[tuple[float, int, str | None]]] = {}
        """For each key, each replica's timestamp, a number that breaks ties, and its value."""
        self.diverged: dict[str, None] = {}

    def on_message(self, msg: Any, source: str, ctx: Context) -> None:
        """Apply a request to one replica."""
        _serve(msg, ctx, _KV_REQUESTS, lambda request: self._execute(request, ctx))

    def _execute(self, request: Body, ctx: Context) -> Body:
        key, replica = _encoded(request["key"]), ctx.random.randrange(REPLICAS)
        copies = self.copies.setdefault(key, [(0.0, 0, None)] * REPLICAS)
        value, reply = _apply(request, copies[replica][2])
        if reply["type"] in ("write_ok", "cas_ok"):
            self.writes += 1
            copies[replica] = max(copies[replica], (ctx.now + self.offsets[replica], self.writes, value))
            self.diverged[key] = None
            ctx.set_timer_once("gossip", GOSSIP_S)
        return reply

    def on_timer(self, name: str, ctx: Context) -> None:
        """Merge the copies of two random replicas."""
        one, other = ctx.random.sample(range(REPLICAS), 2)
        for key in list(self.diverged):
            copies = self.copies[key]
            copies[one] = copies[other] = max(copies[one], copies[other])
            if len(set(copies)) == 1:
                del self.diverged[key]
        if self.diverged:
            ctx.set_timer("gossip", GOSSIP_S)


class LinTSO:
    """A timestamp oracle: each timestamp is greater than all before it."""

    def on_start(self, ctx: Context) -> None:
        """Start at 0."""
        self.issued = 0

    def on_message(self, msg: Any, source: str, ctx: Context) -> None:
        """Reply with the next timestamp."""
        _serve(msg, ctx, {"ts": ()}, self._execute)

    def _execute(self, _: Body) -> Body:
        self.issued += 1
        return {"type": "ts_ok", "ts": self.issued - 1}


SERVICES: Final = {"lin-kv": LinKV, "seq-kv": SeqKV, "lww-kv": LwwKV, "lin-tso": LinTSO}
"""The services by node name."""


def _serve(
    msg: Any, ctx: Context, requests: dict[str, tuple[str, ...]], execute: Callable[[Body], Body]
) -> None:
    """Reply to any message: with the result if it is one of `requests`, and otherwise with an error."""
    # As in Maelstrom, a missing field is null. Go's `omitempty` leaves out the `from` of a first cas.
    body = dict.fromkeys(("key", "value", "from", "to")) | (msg if isinstance(msg, dict) else {})
    reply = _refusal(body, ctx.id, requests) or execute(body)
    ctx.reply(reply | {"in_reply_to": body["msg_id"]} if "msg_id" in body else reply)


def _refusal(body: Body, service: str, requests: dict[str, tuple[str, ...]]) -> Body | None:
    kind = body.get("type")
    if not isinstance(kind, str) or kind not in requests:
        return error(NOT_SUPPORTED, f"{service} takes a dict whose 'type' is one of: {', '.join(requests)}")
    for name in requests[kind]:
        try:
            _encoded(body[name])
        except (TypeError, ValueError, RecursionError) as why:
            return error(MALFORMED_REQUEST, f"{name!r} must be JSON data: {why}")
    return None


def _encoded(value: Any) -> str:
    """Return the canonical JSON of a key or value. Dicts are sorted after their keys have become strings."""
    return json.dumps(json.loads(json.dumps(value)), sort_keys=True)


def _apply(request: Body, stored: str | None) -> tuple[str | None, Body]:
    """Apply a request to one key's encoded value, or None if it has none. Return the new value and the reply."""
    kind = request["type"]
    if kind == "write":
        return _encoded(request["value"]), {"type": "write_ok"}
    if stored is None and not (kind == "cas" and request.get("create_if_not_exists")):
        return None, error(NO_SUCH_KEY, "key does not exist")
    if stored is not None and kind == "read":
        return stored, {"type": "read_ok", "value": json.loads(stored)}
    if stored is not None and stored != _encoded(request["from"]):
        # Maelstrom's wording, from which a program can take the current value.
        return stored, error(
            PRECONDITION_FAILED, f"current value {stored} is not {_encoded(request['from'])}"
        )
    return _encoded(request["to"]), {"type": "cas_ok"}
