"""Encodes the Raft logs for the player: the entries that `plot.logs()` draws, also those of crashed nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from agentflow.cluster.api import backend_of
from agentflow.labs.algorithms.textbook.raft import Raft
from agentflow.notebook.live.scene import short
from agentflow.notebook.log_reader import logs_of, with_started_nodes
from agentflow.notebook.pictures.logs import Log
from agentflow.observe.status.captions import describe_disk, describe_overwrite
from agentflow.simulation.simulation import Simulation, world_of

MAX_ENTRIES: Final = 32


def encode_logs(sim: Simulation, masters: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return the masters' rows with their logs, and similar rows for the custom nodes that have a log.

    Most entries are in several logs, so a row refers to their kinds and texts by position in `contents`.
    """
    factories = backend_of(sim).deployment.custom.factories
    unstarted = (factories[node] for node in world_of(sim).unstarted)
    if any(isinstance(each, type) and issubclass(each, Raft) for each in unstarted):
        sim = with_started_nodes(sim)
    host = backend_of(sim).deployment.host
    contents: dict[tuple[str, str], int] = {}
    rows = {each["id"]: each for each in masters}
    names = set(rows)
    for log in logs_of(sim, MAX_ENTRIES):
        name, cells = short(log.node), log.cells[-MAX_ENTRIES:]
        row = rows.get(name) or {"id": name, "state": host.state(log.node), "role": log.status}
        # A custom node that crashed before it saved a log has neither.
        has_disk = not log.up and (name in names or bool(log.role))
        rows[name] = row | {
            **({"term": log.term, "disk": short(describe_disk(log.term, log.vote))} if has_disk else {}),
            "commit": row.get("commit") or _commit(log),
            "last": cells[-1].index if cells else log.base,
            "tail": [[each.index, each.term] for each in cells],
            "contents": [contents.setdefault((each.kind, short(each.text)), len(contents)) for each in cells],
        }
    return {
        "masters": [rows.pop(each["id"]) for each in masters],
        "own_logs": list(rows.values()),
        "contents": list(contents),
        "max_entries": MAX_ENTRIES,
    }


class LogChange(NamedTuple):
    """What an event did to a custom Raft node, with the index and term of each entry that it lost."""

    node: str
    text: str
    overwritten: list[tuple[int, int]]


def log_changes(before: Sequence[Log], after: Sequence[Log]) -> list[LogChange]:
    """Compare the custom Raft nodes before and after an event. Unlike masters, they leave no notes in the trace."""
    earlier = {log.node: log for log in before if log.up}
    changes = []
    for new in after:
        old = earlier.get(new.node)
        if old is None or not new.up:
            continue
        kept = {(each.index, each.term) for each in new.cells}
        entries = ((each.index, each.term) for each in old.cells if each.index > new.base)
        overwritten = [entry for entry in entries if entry not in kept]
        parts = _election_changes(old, new)
        if overwritten:
            parts.append(describe_overwrite(overwritten))
        if _commit(new) > _commit(old):
            index = _commit(new)
            parts.append(
                f"commits entry {index}"
                if new.role == "leader"
                else f"learns that entry {index} is committed"
            )
        if parts:
            changes.append(LogChange(new.node, f"{new.node} {', '.join(parts)}", overwritten))
    return changes


def _election_changes(old: Log, new: Log) -> list[str]:
    parts = []
    if old.role == "leader" and new.role != "leader":
        parts.append("steps down")
    if (old.role, old.term) != (new.role, new.term):
        parts.append(f"is {new.role} in term {new.term}")
    if new.vote and new.vote != new.node and (old.term, old.vote) != (new.term, new.vote):
        parts.append(f"votes for {new.vote}")
    return parts


def _commit(log: Log) -> int:
    return max((each.index for each in log.cells if each.committed), default=log.base)
