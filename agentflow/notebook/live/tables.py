"""Live tables of a cluster's runs, queue, workers, locks, agents, messages and refused peers."""

from __future__ import annotations

import functools
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final

from agentflow._util.speed_changes import real_secs
from agentflow._util.text import distinguished, local_time, plural
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.core.control.runs import StateCode
from agentflow.core.leases import Holder
from agentflow.core.scheduling.tasks import TaskPriority
from agentflow.errors import AgentflowError
from agentflow.notebook.as_of import as_of
from agentflow.notebook.html import block, remark, shown, table
from agentflow.notebook.live.agents import AgentsSection, agents_still, observe_agents
from agentflow.notebook.live.locks import LocksSection
from agentflow.notebook.live.scene import Action, ClusterReading, Scene, short
from agentflow.notebook.live.sections import Sections
from agentflow.notebook.live.tail import Tail, is_heartbeat
from agentflow.notebook.pictures.theme import WORDS
from agentflow.observe.status import RunSummary, WorkerStatus
from agentflow.observe.status.details import mailboxes, waiting_in_cluster
from agentflow.observe.status.statuses import LAST_SEEN, UNKNOWN, shared_memory_bytes

ROWS: Final = 60
LINES: Final = 24
"""The maximum number of rows in the text form."""

LOCKS: Final = 1000
LANES: Final = 12
RUNS: Final = 500
WORKERS: Final = 500
NAME_CHARS: Final = 60
LOCK_QUERY_SECS: Final = 1.0
"""The minimum interval between queries of the lock database."""


class TableScene(Scene):
    """The base class of table views."""

    module: ClassVar[str] = "table.js"
    columns: ClassVar[tuple[str, ...]] = ()
    title: ClassVar[str] = ""
    names: ClassVar[str] = ""
    """The kind of object in the first column, which a click opens."""

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self._header_sent = False
        self._sections = Sections()

    def fixed(self, reading: ClusterReading) -> dict[str, Any] | None:
        """Return the title and columns, once, and again with each change of the picture."""
        if not self._sections.update(reading) and self._header_sent:
            return None
        self._header_sent = True
        return {
            "title": self.title,
            "columns": list(self.columns),
            "names": self.names,
            **self._sections.data,
        }

    def resend_fixed(self) -> None:
        """Send the title and columns again."""
        self._header_sent = False

    def rows(self, reading: ClusterReading) -> tuple[str, Sequence[Sequence[Any]]]:
        """Return a caption and the rows."""
        raise NotImplementedError

    def snapshot(self, reading: ClusterReading) -> dict[str, Any]:
        """Return the current caption and rows."""
        text, rows = self.rows(reading)
        return {"text": text, "rows": [list(row) for row in rows]}

    def essentials(self, data: Mapping[str, Any]) -> Any:
        """Leave out the numbers, many of which are ages or gauges."""
        return data["text"], [[cell for cell in row if isinstance(cell, str)] for row in data["rows"]]

    def picture(self, cluster: ClusterAPI) -> str:
        """Return the HTML that precedes the table in a saved notebook."""
        return ""

    def still(self) -> dict[str, Any]:
        """Return the same table as text and as HTML."""
        if (cluster := self.cluster) is None:
            return super().still()
        tail = Tail()
        tail.look(backend_of(cluster).deployment.trace)
        text, rows = self.rows(ClusterReading(cluster, tail))
        title = f"{self.title}: {text}"
        lines = (f"  {line}" for line in text_table(self.columns, rows, LINES))
        return {
            "text/plain": "\n".join([title, *lines]),
            "text/html": block(
                remark(as_of(cluster)), self.picture(cluster), table(title, self.columns, rows, ROWS)
            ),
        }


class QueueScene(TableScene):
    """The waiting tasks by priority, with the scores that decide which is next."""

    title = "queue"
    columns = ("priority", "waiting", "highest score", "oldest, s")

    def rows(self, reading: ClusterReading) -> tuple[str, Sequence[Sequence[Any]]]:
        """Return a row for each priority, the most urgent first."""
        if reading.status.is_unknown:
            return UNKNOWN, ()
        found = waiting_in_cluster(reading.cluster).tasks
        rows = []
        for priority in sorted(TaskPriority, reverse=True):
            mine = [task for task in found if task[0] == priority]
            best = max((score for _, score, _ in mine), default=None)
            oldest = max((waited for *_, waited in mine), default=None)
            rows.append((priority.name.lower(), len(mine), _short(best), _short(oldest)))
        return _qualified(f"{len(found):,} waiting", reading), rows


class RunsScene(TableScene):
    """The runs that the masters know, the newest first."""

    title = "runs"
    columns = ("run", "name", "state", "submitted", "tasks", "done", "failed", "took, s")
    names = "run"

    def rows(self, reading: ClusterReading) -> tuple[str, Sequence[Sequence[Any]]]:
        """Return a row for each run."""
        found: Sequence[RunSummary] = reading.facts["runs"]
        if reading.status.is_unknown:
            return UNKNOWN, ()
        under_way = sum(run.state == "RUNNING" for run in found)
        text = f"{under_way:,} of {len(found):,} running" if found else "none yet"
        text += f", the newest {RUNS} shown" if len(found) > RUNS else ""
        newest, known_until = found[-RUNS:][::-1], reading.status.known_until
        names = _run_names(frozenset(run.name for run in newest))
        return _qualified(text, reading), [
            _run_row(run, names[run.name], known_until, reading) for run in newest
        ]


@functools.lru_cache(maxsize=8)
def _run_names(names: frozenset[str]) -> dict[str, str]:
    whole = [short(name) for name in names]
    return dict(zip(names, distinguished(whole, lambda name: len(name) <= NAME_CHARS), strict=True))


def _run_row(run: RunSummary, name: str, known_until: float, reading: ClusterReading) -> tuple[Any, ...]:
    took = round(run.seconds(known_until), 1)
    return (
        *(
            run.id,
            name,
            WORDS[run.state],
            local_time(reading.cluster.began + real_secs(reading.cluster.speed_changes, run.submitted)),
        ),
        *(sum(run.counts), run.counts[StateCode.COMPLETED], run.counts[StateCode.FAILED], took),
    )


class WorkersScene(TableScene):
    """The workers, how busy they are, and their CPU and memory use."""

    title = "workers"
    idle_secs = 4.0
    columns = (
        "worker",
        "status",
        "CPU, %",
        "memory, MB",
        "running",
        "slots",
        "group",
        "load",
        "heartbeat, s ago",
        "note",
    )

    def rows(self, reading: ClusterReading) -> tuple[str, Sequence[Sequence[Any]]]:
        """Return a row for each worker."""
        found: Sequence[WorkerStatus] = reading.facts["workers"]
        text = _qualified(f"{sum(not worker.absent for worker in found)} of {len(found)} up", reading)
        if shared_memory_bytes(found):
            text += "; workers on threads share the memory of this process"
        return text, [
            (
                *(short(w.id), w.activity, None if w.cpu_percent is None else round(w.cpu_percent)),
                *(w.memory_bytes and round(w.memory_bytes / 1e6), w.running, w.slots, short(w.group)),
                *(_short(w.load), _short(w.heartbeat_age_s), short(w.note)),
            )
            for w in found[:WORKERS]
        ]

    def essentials(self, data: Mapping[str, Any]) -> Any:
        """Include the number of running tasks."""
        return super().essentials(data), [row[self.columns.index("running")] for row in data["rows"]]


class LocksScene(TableScene):
    """The locks: who holds each, and for how much longer."""

    title = "locks"
    columns = ("key", "owner", "token", "left, s", "task")

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self._asked_at = -LOCK_QUERY_SECS
        self._known: tuple[str, Sequence[Sequence[Any]]] = ("none held", ())
        self._sections = Sections(locks=LocksSection(LANES))

    def picture(self, cluster: ClusterAPI) -> str:
        """Return the lanes of the keys."""
        return LocksSection.still(cluster, LANES)

    def rows(self, reading: ClusterReading) -> tuple[str, Sequence[Sequence[Any]]]:
        """Return a row for each lease."""
        now = time.monotonic()
        if now - self._asked_at >= LOCK_QUERY_SECS:
            self._asked_at = now
            self._known = self._ask(reading.cluster)
        return self._known

    def _ask(self, cluster: ClusterAPI) -> tuple[str, Sequence[Sequence[Any]]]:
        try:
            found = backend_of(cluster).lock_rows()
        except (AgentflowError, AttributeError) as error:
            return f"unknown: {type(error).__name__}", ()
        rows = [
            (
                *(short(each.key), short(each.owner), each.token, _short(max(0.0, each.remaining_s))),
                short(Holder.of(each.owner, each.metadata).task),
            )
            for each in found[:LOCKS]
        ]
        return f"{len(found):,} held", rows


class AgentsScene(TableScene):
    """The agents and their mailboxes."""

    title = "agents"
    columns = (
        "agent",
        "state",
        "mailbox",
        "capacity",
        "sent",
        "received",
        "handled",
        "failed",
        "dead letters",
    )

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self._section = AgentsSection(self, shows_silent=True)
        self._sections = Sections(agents=self._section)

    def snapshot(self, reading: ClusterReading) -> dict[str, Any]:
        """Return the table of mailboxes."""
        _refresh_trace(reading.cluster)
        return super().snapshot(reading)

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the query for some of the messages."""
        if name == "mail":
            return self._section.query(given)
        return super().action(name, given)

    def picture(self, cluster: ClusterAPI) -> str:
        """Return the picture of who talks to whom."""
        return agents_still(cluster)

    def rows(self, reading: ClusterReading) -> tuple[str, Sequence[Sequence[Any]]]:
        """Return a row for each agent."""
        found = mailboxes(backend_of(reading.cluster))
        return f"{len(found)} open", [
            (
                *(short(each.id), each.state, each.waiting, each.capacity, each.sent, each.received),
                *(each.handled, each.failed, sum(count for _, count in each.dead)),
            )
            for each in found[:ROWS]
        ]


class MessagesScene(TableScene):
    """The newest messages; the view can filter them."""

    title = "messages"
    columns = ("time, s", "event", "from", "to", "type")

    def rows(self, reading: ClusterReading) -> tuple[str, Sequence[Sequence[Any]]]:
        """Return a row for each send, delivery and loss, the newest first."""
        newest = reading.tail.messages
        return f"the newest {len(newest)}, without older heartbeats", [
            (
                f"{record.time:.4f}",
                record.kind if record.kind != "drop" else f"lost: {record.payload}"[:40],
                record.source or record.node,
                record.destination,
                str(record.type),
            )
            for record in newest
        ]

    def snapshot(self, reading: ClusterReading) -> dict[str, Any]:
        """Add the number of the newest record that is not a heartbeat."""
        _refresh_trace(reading.cluster)
        newest = next((each.seq for each in reading.tail.messages if not is_heartbeat(each)), None)
        return {**super().snapshot(reading), "newest": newest}

    def essentials(self, data: Mapping[str, Any]) -> Any:
        """Leave out the heartbeats."""
        return data["newest"]


def _refresh_trace(cluster: ClusterAPI) -> None:
    """Fetch the records of other processes for the next update. They arrive only when the cluster is read."""
    observe_agents(cluster)
    cluster.read(lambda: None)


class RefusedScene(TableScene):
    """The peers that nodes rejected, for example for an expired certificate or an incompatible release."""

    title = "refused"
    columns = ("node", "reason", "count", "peers", "address", "last, s ago", "detail")

    def rows(self, reading: ClusterReading) -> tuple[str, Sequence[Sequence[Any]]]:
        """Return a row for each node and reason, the latest first."""
        found = [(each, node) for node, tallies in reading.cluster.refusals().items() for each in tallies]
        found.sort(key=lambda pair: -pair[0].time)
        now = time.time()
        return plural(sum(each.count for each, _ in found), "connection"), [
            (
                *(short(node), each.reason, each.count, short(", ".join(each.peers)), each.address),
                *(max(0, round(now - each.time)), short(each.detail)),
            )
            for each, node in found[:ROWS]
        ]


TABLES: Final[Mapping[str, type[TableScene]]] = {
    "runs": RunsScene,
    "queue": QueueScene,
    "workers": WorkersScene,
    "locks": LocksScene,
    "agents": AgentsScene,
    "messages": MessagesScene,
    "refused": RefusedScene,
}


def _qualified(caption: str, reading: ClusterReading) -> str:
    """Add a warning to the caption of a table whose counts come from masters without a quorum."""
    return f"{caption}; {LAST_SEEN}" if reading.status.is_last_seen else caption


def _short(value: float | None) -> float | None:
    return None if value is None else round(value, 2)


# --- tables as plain text -----------------------------------------------------------------------------------


def text_table(columns: Sequence[str], rows: Iterable[Sequence[Any]], limit: int) -> list[str]:
    r"""Format a table as lines of plain text. Rows beyond `limit` are only counted.

    Examples
    --------
    >>> print(*text_table(("key", "left, s"), [("etl", 7.5), ("report", None)], 20), sep="\n")
    key     left, s
    etl     7.5
    report  –
    """
    found = [[shown(cell).replace("\n", " ") for cell in row] for row in rows]
    if not found:
        return []
    lines = [list(columns), *found[:limit]]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    text = ["  ".join(map(str.ljust, line, widths)).rstrip() for line in lines]
    return text if len(found) <= limit else [*text, f"and {len(found) - limit:,} more"]
