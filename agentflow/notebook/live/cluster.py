"""The live cluster panel: the cluster's state, and buttons that inject faults.

Each button is equivalent to one line of Python, which the panel displays.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from typing import Any, ClassVar, Final

import msgspec

from agentflow.check import Verdict
from agentflow.check.glossary import MEANINGS
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.core.control.placement import REMOVED
from agentflow.errors import InvalidConfig
from agentflow.notebook.live.queue import queue_part
from agentflow.notebook.live.replay import replay
from agentflow.notebook.live.runs.run_rows import (
    change_runs,
    group_row,
    list_members,
    listed_groups,
    reason_rows,
)
from agentflow.notebook.live.scene import Action, ClusterReading, Scene, number, short, without, word, words
from agentflow.notebook.pictures.panel import MAX_UNGROUPED, describe_no_runs
from agentflow.observe.status import ClusterStatus, MasterStatus, RunSummary, WorkerStatus
from agentflow.observe.status.election_log import ElectionLog
from agentflow.observe.status.message_labels import brief
from agentflow.observe.status.slots import (
    WorkerGroup,
    describe_workers,
    group_words,
    worker_groups,
    worker_words,
)
from agentflow.observe.status.statuses import shared_memory_bytes
from agentflow.observe.status.work import Throughput, describe_unlisted
from agentflow.observe.tables.elections import Reign, leaderless

REIGNS: Final = 8
WORKERS: Final = 60
WORKER_GROUPS: Final = 12
CUTS: Final = 60
SETTLE_SECS: Final = 5.0
"""How long heartbeats are animated after the masters or the network have changed."""

_SUBJECT: Final = re.compile(r"\b(cluster|sim)(?=\.\w)")
"""What an alert calls the cluster or simulation in a piece of Python."""


class ClusterScene(Scene):
    """A cluster's masters, workers, runs and queue."""

    module: ClassVar[str] = "cluster.js"
    label: ClassVar[str] = "cluster"
    idle_secs: ClassVar[float] = 4.0

    def __init__(self, subject: Any) -> None:
        super().__init__(subject)
        self._cut_since: dict[tuple[str, str], float] = {}
        self._seen_at = 0.0
        self._throughput = Throughput()
        self._encoded_runs: Sequence[RunSummary] | None = None
        self._run_rows: dict[str, Any] = {}
        self._setting: list[Any] = []
        self._changed_at = 0.0
        self._elections = ElectionLog()

    @property
    def title(self) -> str:
        """The cluster's name, or its type if it has none."""
        return short(getattr(self.cluster, "name", None) or type(self.cluster).__name__)

    def snapshot(self, reading: ClusterReading) -> dict[str, Any]:
        """Return the current state of the cluster."""
        cluster, facts, tail = reading.cluster, reading.facts, reading.tail
        status = reading.status
        now, masters = status.now, status.masters
        workers = [each for each in facts["workers"] if each.reason != REMOVED]
        network = cluster.network
        self._elections = tail.elections
        is_steady = self._is_steady(reading)
        return {
            "now": round(now, 4),
            "title": self.title,
            "closed": cluster.closed,
            "speed": getattr(cluster, "speed", 1.0),
            "paced": cluster.has_pace,
            "live": not cluster.moves_time,
            "leader": facts["leader"],
            "masters": [master_row(each) for each in masters],
            **_worker_rows(workers, is_last_seen=status.is_last_seen),
            "cuts": self.cut_rows(facts["cuts"], tail.rewired_at, now),
            "cut_off": status.cut_off,
            "term": status.term,
            "commit": status.commit,
            "unknown": status.is_unknown,
            "quorum": _quorum_row(status),
            "last_seen": status.is_last_seen,
            "last_seen_at": _round(status.last_seen_at),
            "reigns": _reign_rows(tail.reigns[-REIGNS:], status),
            "election": tail.elections.news,
            "won": len(tail.reigns),
            "lost": sum(1 for stand in tail.candidacies if stand.outcome == "lost"),
            "queue": queue_part(reading),
            "waiting": [getattr(facts["waiting"], name) for name in ("low", "medium", "high", "urgent")],
            **self._work(facts["runs"], now),
            **({} if status.runs else {"no_runs": describe_no_runs(status)}),
            "loss": network.loss,
            "latency": list(network.latency_ms),
            "alerts": [
                brief(_SUBJECT.sub(lambda _: self.variable_name, alert), 300) for alert in facts["alerts"][:5]
            ],
            "steady": is_steady,
            "flights": flights_of(reading, {each.id for each in masters}, is_steady=is_steady),
        }

    def _is_steady(self, reading: ClusterReading) -> bool:
        """Whether the masters only repeat themselves. Animating that would keep a core of the browser busy."""
        cluster, facts = reading.cluster, reading.facts
        setting: list[Any] = [(each.id, each.state, each.role, each.term) for each in facts["masters"]]
        setting += [facts["cuts"], cluster.network.loss, cluster.network.latency_ms]
        if setting != self._setting:
            self._setting, self._changed_at = setting, facts["now"]
        # The user slows time down, or steps through a simulation, to see every message.
        if cluster.moves_time or getattr(cluster, "speed", 1.0) < 1:
            return False
        return bool(facts["now"] - self._changed_at >= SETTLE_SECS)

    def essentials(self, data: Mapping[str, Any]) -> Any:
        """Leave out the clocks, election timers and resource use of a steady cluster."""
        if not data.get("steady"):
            return data
        return without(data, "queue", "shared_memory", "line") | {
            "masters": [without(each, "timeout_share") for each in data["masters"]],
            **{key: [row[:5] + row[8:] for row in data[key]] for key in ("workers", "worker_groups")},
            "cuts": len(data["cuts"]),
            "reigns": [row[:-1] for row in data["reigns"]],
            "alerts": len(data["alerts"]),
            # The duration of a run or of an election counts up every second.
            "now": int(data["now"])
            if not data["leader"] or any(run["ended"] is None for run in data["runs"])
            else 0,
        }

    def cut_rows(self, cuts: Sequence[tuple[str, str]], rewired_at: float, now: float) -> list[list[Any]]:
        """Encode the partitioned pairs of nodes, each with the seconds since they were separated."""
        # Traces from node processes arrive late, but a partition cannot predate the last snapshot without it.
        began, self._seen_at = max(rewired_at, min(self._seen_at, now)), now
        self._cut_since = {pair: self._cut_since.get(pair, began) for pair in cuts}
        return [[*pair, round(now - since, 1)] for pair, since in list(self._cut_since.items())[:CUTS]]

    def _work(self, runs: Sequence[RunSummary], now: float) -> dict[str, Any]:
        """Encode the runs, the throughput, and what the tasks in the queue wait for."""
        if runs != self._encoded_runs:
            groups = listed_groups(runs)
            self._encoded_runs = runs
            self._run_rows = {
                "runs": [group_row(each) for each in groups],
                "more_runs": describe_unlisted(runs, groups),
                "reasons": reason_rows(runs),
            }
        rate = self._throughput.measure(runs, now)
        return {**self._run_rows, "rate": None if rate is None else float(f"{rate:.2g}")}

    # --- commands -------------------------------------------------------------------------------------------

    def action(self, name: str, given: Mapping[str, Any]) -> Action:
        """Return the action behind a button."""
        if name == "check":
            return Action(f"{self.variable_name}.check()", self._checked, changes=False)
        if name == "cancel":
            return change_runs(self.cluster, self.variable_name, given, name)
        if name == "reprioritize":
            return change_runs(self.cluster, self.variable_name, given, name, word(given, "priority"))
        if name == "members":
            return list_members(self.cluster, given)
        if name == "election":
            return Action("", lambda: replay(self._elections, given), changes=False)
        if name == "revive":
            return self._revive()
        make = _ACTIONS.get(name)
        if make is None:
            raise InvalidConfig(f"the panel of a cluster has no action {name!r}", field="do")
        line, call = make(self.cluster, given)
        return Action(f"{self.variable_name}.{line}", call)

    def _revive(self) -> Action:
        """Return the action that restarts the crashed masters and resumes the paused ones."""
        cluster, remedies = self.cluster, {"down": "restart", "paused": "resume"}
        calls = [
            (method, node) for node, each in cluster.masters.items() if (method := remedies.get(each.state))
        ]
        line = "; ".join(f"{self.variable_name}.{method}({node!r})" for method, node in calls)
        return Action(line, lambda: [getattr(cluster, method)(node) for method, node in calls])

    def _checked(self) -> dict[str, Any]:
        """Check the trace so far and return the verdicts."""
        return {"verdicts": verdict_rows(self.cluster.check().promises())}


Made = tuple[str, Callable[[], Any]]


def _on_node(method: str) -> Callable[[ClusterAPI, Mapping[str, Any]], Made]:
    def make(cluster: ClusterAPI, given: Mapping[str, Any]) -> Made:
        node = word(given, "node")
        return f"{method}({node!r})", lambda: getattr(cluster, method)(node)

    return make


def _partition(cluster: ClusterAPI, given: Mapping[str, Any]) -> Made:
    """Partition the selected nodes from the other masters or, without masters, from the other custom nodes."""
    side = set(words(given, "side"))
    nodes = list(cluster.masters) or backend_of(cluster).deployment.host.nodes
    rest = [node for node in nodes if node not in side]
    mine = [node for node in nodes if node in side]
    if not mine or not rest:
        raise InvalidConfig("a partition needs nodes on both sides", field="side")
    return (
        f"partition({{{', '.join(map(repr, mine))}}}, {{{', '.join(map(repr, rest))}}})",
        lambda: cluster.partition(mine, rest),
    )


def _plain(method: str) -> Callable[[ClusterAPI, Mapping[str, Any]], Made]:
    return lambda cluster, given: (f"{method}()", getattr(cluster, method))


def _setting(
    holder: str, name: str, least: float, most: float
) -> Callable[[ClusterAPI, Mapping[str, Any]], Made]:
    def make(cluster: ClusterAPI, given: Mapping[str, Any]) -> Made:
        value = number(given, "value", least, most)
        target = cluster.network if holder else cluster
        return f"{holder}{name} = {value!r}", lambda: setattr(target, name, value)

    return make


def _latency(cluster: ClusterAPI, given: Mapping[str, Any]) -> Made:
    most = number(given, "value", 0, 60_000)
    low = most / 2
    return (
        f"network.latency_ms = ({low:g}, {most:g})",
        lambda: setattr(cluster.network, "latency_ms", (low, most)),
    )


_ACTIONS: Final[dict[str, Callable[[ClusterAPI, Mapping[str, Any]], Made]]] = {
    "kill": _on_node("kill"),
    "restart": _on_node("restart"),
    "pause": _on_node("pause"),
    "resume": _on_node("resume"),
    "drain": _on_node("drain"),
    "transfer": _on_node("transfer_leadership"),
    "partition": _partition,
    "heal": _plain("heal"),
    "add_worker": _plain("add_worker"),
    "speed": _setting("", "speed", 0.0, 100.0),
    "loss": _setting("network.", "loss", 0.0, 1.0),
    "latency": _latency,
}


# --- rows ---------------------------------------------------------------------------------------------------


def master_row(master: MasterStatus) -> dict[str, Any]:
    """Encode a master for the browser."""
    return {
        "id": short(master.id),
        "state": master.state,
        "role": master.role,
        "term": master.term,
        "commit": master.commit,
        "last": master.last,
        "tail": [list(entry) for entry in master.tail],
        "votes": list(master.votes),
        "timeout_share": round(master.timeout_share, 2),
    }


def _quorum_row(status: ClusterStatus) -> dict[str, Any]:
    quorum = status.quorum
    return {
        "text": quorum.text,
        "is_met": quorum.is_met,
        "together": quorum.together,
        "needed": quorum.needed,
        "cut_off": status.cut_off_text,
    }


def _reign_rows(reigns: Sequence[Reign], status: ClusterStatus) -> list[list[Any]]:
    """Encode each leadership as [term, leader, start, end, seconds without a leader after it]."""
    gaps = {begin: end - begin for begin, end in leaderless(reigns, status.now, status.closed)}
    return [
        [
            each.term,
            each.leader,
            round(each.started, 3),
            _round(each.ended),
            0 if each.ended is None else round(gaps.get(each.ended, 0), 3),
        ]
        for each in reigns
    ]


def _worker_rows(workers: Sequence[WorkerStatus], *, is_last_seen: bool) -> dict[str, Any]:
    """Encode the first workers, and the sums of all."""
    groups = worker_groups(workers)[:WORKER_GROUPS] if len(workers) > MAX_UNGROUPED else []
    return {
        "workers": [_worker_row(each, is_last_seen) for each in workers[:WORKERS]],
        "more_workers": max(0, len(workers) - WORKERS),
        "worker_groups": [_worker_group_row(each, is_last_seen) for each in groups],
        "workers_text": describe_workers(workers, is_last_seen=is_last_seen) if workers else "",
        "shared_memory": shared_memory_bytes(workers),
    }


def _worker_row(worker: WorkerStatus, is_last_seen: bool) -> list[Any]:
    return [
        short(worker.id),
        short(worker.group),
        "UNHEALTHY" if worker.is_unhealthy else worker.status,
        worker.running,
        worker.slots,
        round(worker.load, 2),
        None if worker.cpu_percent is None else round(worker.cpu_percent),
        worker.own_memory_bytes,
        short(worker.note),
        worker_words(worker, is_last_seen=is_last_seen),
    ]


def _worker_group_row(group: WorkerGroup, is_last_seen: bool) -> list[Any]:
    """Encode a group like a worker that has no id."""
    notes = {each.note for each in group.members}
    return [
        None,
        short(group.name),
        "ACTIVE",
        group.running,
        group.slots,
        None,
        None if group.cpu_percent is None else round(group.cpu_percent),
        group.memory_bytes,
        short(notes.pop()) if len(notes) == 1 else "",
        f"{group_words(group, is_last_seen=is_last_seen)}, {len(group.up)} of {len(group.members)} up",
    ]


def flights_of(reading: ClusterReading, nodes: Set[str], *, is_steady: bool = False) -> list[list[Any]]:
    """Encode the messages among some nodes that are in flight or held, or have arrived since the last snapshot.

    A steady cluster repeats heartbeats, votes that cannot succeed and messages to unreachable masters. They are left out.
    """
    arrives = {
        sent.message: at for at, sent in backend_of(reading.cluster).deployment.host.driver.pending()[:400]
    }
    rows = []
    for flight in reading.tail.flights:
        is_repeated = flight.lost or flight.kind in ("beat", "vote", "ballot")
        if (is_steady and is_repeated) or not {flight.source, flight.destination} <= nodes:
            continue
        row = list(msgspec.structs.astuple(flight))
        if flight.ended is None:
            due = arrives.get(flight.number)
            row[6] = None if due is None or math.isinf(due) else round(due, 5)
        row[5] = round(row[5], 5)
        rows.append([*row, flight.ended is None])
    return rows[-120:]


def verdict_rows(single: Iterable[Verdict]) -> list[list[Any]]:
    """Encode each verdict as [property, outcome, explanation, time of the first violation]."""
    return [
        [
            part.promise,
            str(part.outcome),
            brief(part.explanation.partition("\nTraceback")[0], 300) or MEANINGS.get(part.promise, ""),
            getattr(part.first_bad, "time", None),
        ]
        for part in single
    ]


def _round(value: float | None) -> float | None:
    return None if value is None else round(value, 3)
