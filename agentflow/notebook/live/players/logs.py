"""Encodes the Raft logs for the player: the entries that `plot.logs()` draws, also those of crashed nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from agentflow.cluster.api import backend_of
from agentflow.labs.algorithms.textbook.raft import Raft
from agentflow.notebook.live.scene import short
from agentflow.notebook.log_reader import logs_of, with_started_nodes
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
    for log in logs_of(sim, MAX_ENTRIES):
        name, cells = short(log.node), log.cells[-MAX_ENTRIES:]
        row = rows.get(name) or {"id": name, "state": host.state(log.node), "role": log.status}
        committed = max((each.index for each in log.cells if each.committed), default=log.base)
        rows[name] = row | {
            "commit": row.get("commit") or committed,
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
