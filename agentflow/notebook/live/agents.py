"""The agents in the panel and in `watch("agents")`: their picture, their latest messages, and conversations."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from agentflow._util.text import plural, shorten
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.notebook.html import clean, folded, image, table
from agentflow.notebook.live.scene import (
    Action,
    ClusterReading,
    Scene,
    number,
    short,
    word,
    words,
)
from agentflow.notebook.pictures.agents import WIDTH, agents, agents_svg
from agentflow.objects.value_text import value_text
from agentflow.observe.status.details import MailStatus, mailboxes
from agentflow.observe.status.traffic import TrackedMessage, Traffic

LISTED: Final = 20
CONVERSATION: Final = 60
FLIGHTS: Final = 40
CONTENT_CHARS: Final = 300
IDLE_SECS: Final = 4.0
"""How often idle mailboxes are read. A process that exits leaves no record of its agents."""


class AgentsSection:
    """The agents' part of one view. The feed's thread updates it; queries only read its `Traffic`.

    Parameters
    ----------
    scene : Scene
        The scene that it belongs to, which decides whether contents are shown.
    shows_silent : bool
        Whether to show agents before any has sent a message.
    """

    def __init__(self, scene: Scene, *, shows_silent: bool = False) -> None:
        self._scene = scene
        self._boxes: Sequence[MailStatus] = ()
        self._data: dict[str, Any] | None = None
        self._shows_silent = shows_silent
        self._traffic = Traffic()
        self._version = -1
        self._read_at = -math.inf

    def snapshot(self, reading: ClusterReading) -> dict[str, Any] | None:
        """Return what the browser draws, or None if there is nothing to show."""
        cluster, traffic, now = reading.cluster, reading.tail.traffic, time.monotonic()
        has_news = traffic is not self._traffic or traffic.version != self._version or cluster.closed
        if not has_news and now - self._read_at < IDLE_SECS:
            return self._data
        observe_agents(cluster)
        boxes = mailboxes(backend_of(cluster)) if traffic.count or self._shows_silent else ()
        self._traffic, self._version, self._read_at = traffic, traffic.version, now
        if has_news or boxes != self._boxes:
            self._boxes = boxes
            self._data = self._encode(cluster) if boxes or traffic.count else None
        return self._data

    def _encode(self, cluster: ClusterAPI) -> dict[str, Any]:
        traffic, messages = self._traffic, self._traffic.messages()
        drawn = agents(_all_agents(cluster, self._boxes, traffic), traffic.links)
        place = {name: at for at, name in enumerate(drawn.names)}
        flights = [
            [each.number, f"{place[source]} {place[to]}", _look(each)]
            for each in _latest(messages, FLIGHTS)
            for source, to in [each.route]
            # Animating heartbeats would keep a core of the browser busy.
            if source in place and to in place and not each.is_heartbeat
        ]
        return {
            "summary": _summary(self._boxes, traffic),
            "svg": drawn.body,
            "size": [WIDTH, round(drawn.height)],
            "names": [_text(name) for name in drawn.names],
            "has_failures": any(link.failed for link in traffic.links.values()),
            "flights": flights,
            "messages": [_row(each, self._scene.shows_values) for each in _latest(messages, LISTED)],
        }

    def query(self, given: Mapping[str, Any]) -> Action:
        """Return the query for the conversation of a `message`, the messages of `agents`, or else the failures."""
        asker, found = word(given, "asker"), self._traffic.messages()
        if "message" in given:
            chosen = number(given, "message", 0, math.inf)
            name = next((each.row.message.conversation for each in found if each.number == chosen), None)
            found = [each for each in found if each.row.message.conversation == name]
            # Of a long conversation, show the part around the message.
            earlier = sum(each.number < chosen for each in found)
            first = max(0, min(earlier - CONVERSATION // 2, len(found) - CONVERSATION))
            shown = found[first : first + CONVERSATION]
        else:
            if "agents" in given:
                names = set(words(given, "agents"))
                routes = {
                    route for route in {each.route for each in found} if names <= set(map(_text, route))
                }
                found = [each for each in found if each.route in routes]
            else:
                found = [each for each in found if each.failure]
            shown = _latest(found, LISTED)
        rows = [_row(each, self._scene.shows_values) for each in shown]
        answer = {"asker": asker, "messages": rows, "more": len(found) - len(shown)}
        return Action("", lambda: {"mail": answer}, changes=False)


def observe_agents(cluster: ClusterAPI) -> None:
    """Include the agents of the other programs that share a cluster, even if this one has none."""
    backend = backend_of(cluster)
    if not backend.deployment.holds_nodes:
        backend.bus().observe()


def agents_still(cluster: ClusterAPI) -> str:
    """Return the picture and the latest messages as HTML, or "" if no agent has sent a message."""
    backend, traffic = backend_of(cluster), Traffic()
    traffic.read(backend.deployment.trace.since(0))
    if not traffic.count:
        return ""
    boxes = mailboxes(backend)
    summary = _summary(boxes, traffic)
    drawn = agents_svg(_all_agents(cluster, boxes, traffic), traffic.links, summary)
    columns = ("time", "from", "to", "type", "content", "outcome")
    rows = [_row(each, shows_values=True) for each in _latest(traffic.messages(), LISTED)]
    listed = table("messages", columns, ([row[column] for column in columns] for row in rows), LISTED)
    return image(drawn, f"agents: {summary}") + folded("the latest messages", listed)


def _all_agents(cluster: ClusterAPI, boxes: Sequence[MailStatus], traffic: Traffic) -> list[MailStatus]:
    """Return the open agents, and the others that messages name."""
    missing = {name for route in traffic.links for name in route} - {box.id for box in boxes}
    senders = {source for source, _ in traffic.links}
    return [
        *(msgspec.structs.replace(box, state="paused") if box.id in traffic.paused else box for box in boxes),
        # A mere receiver may never have existed.
        *(MailStatus(name, "closed" if cluster.closed or name in senders else "absent") for name in missing),
    ]


def _summary(boxes: Sequence[MailStatus], traffic: Traffic) -> str:
    counts = {
        "waiting": sum(box.waiting for box in boxes),
        "failed": sum(link.failed for link in traffic.links.values()),
    }
    sent = "at least " * traffic.is_partial + plural(traffic.count, "message")
    return ", ".join([f"{len(boxes):,} open", sent, *(f"{n:,} {what}" for what, n in counts.items() if n)])


def _latest(messages: Sequence[TrackedMessage], most: int) -> list[TrackedMessage]:
    """Return the newest messages, oldest first. Heartbeats are included only if there is nothing else."""
    return list([each for each in messages if not each.is_heartbeat] or messages)[-most:]


def _look(tracked: TrackedMessage) -> str:
    message = tracked.row.message
    if tracked.failure or message.type == "error":
        return "failed"
    return "reply" if message.in_reply_to else "request"


def _row(tracked: TrackedMessage, shows_values: bool) -> dict[str, Any]:
    row, message = tracked.row, tracked.row.message
    failure = tracked.failure or ("error" if message.type == "error" else "")
    content = None
    if shows_values:
        content = "" if row.content is None else clean(shorten(value_text(row.content), CONTENT_CHARS))
    return {
        "number": tracked.number,
        "time": f"{row.began:.3f} s",
        "from": _text(message.from_),
        "to": _text(message.to),
        "type": _text(message.subject or message.type),
        "content": content,
        "outcome": _text(f"✗ {failure}" if failure else row.reason or row.outcome),
        "took": None if row.ended is None else round(row.ended - row.began, 4),
        "look": _look(tracked),
    }


def _text(text: str) -> str:
    return clean(short(text))
