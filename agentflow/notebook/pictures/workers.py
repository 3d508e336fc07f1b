"""The workers: how many slots of each are in use, or of each group if there are many workers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from agentflow.notebook.pictures import svg
from agentflow.observe.status import WorkerStatus

SINGLY_AT_MOST: Final = 6
GROUPS_AT_MOST: Final = 8
GONE: Final = frozenset({"OFFLINE", "DOWN"})
GONE_AT_MOST: Final = 4
"""Workers that are down are named below their groups."""

CLASS: Final = {
    "ACTIVE": "s-completed",
    "BUSY": "s-retrying",
    "DRAINING": "s-cancelled",
    "PAUSED": "s-cancelled",
}


def workers(found: Sequence[WorkerStatus], width: float, singly: int = SINGLY_AT_MOST) -> tuple[str, float]:
    """How much of each is in use; of many, by group."""
    alive = sum(1 for worker in found if not worker.absent)
    slots = sum(worker.slots for worker in found if not worker.absent)
    running = sum(worker.running for worker in found if not worker.absent)
    if not found:
        return svg.caption(0, 11, "workers") + svg.text(0, 40, "no workers", "m", 12), 50
    said = f"{alive} of {len(found)} up, {running:,} of {slots:,} slots in use"
    parts = [svg.caption(0, 11, "workers", said, width)]
    ordered = sorted(found, key=lambda worker: worker.group)
    grouped = len({worker.group for worker in found}) > 1
    if len(found) <= singly:
        rows, left = [_single(worker, grouped) for worker in ordered], 0
    else:
        groups = _groups(found)
        left = max(0, len(groups) - GROUPS_AT_MOST)
        gone = [_single(worker, grouped) for worker in ordered if worker.status in GONE]
        rows = [*groups[:GROUPS_AT_MOST], *gone[:GONE_AT_MOST]]
    names, after = min(150.0, width * 0.36), 104.0
    wide = max(20.0, width - names - after)
    y = 26.0
    for name, words, share, cls, tip in rows:
        bar = svg.rect(names, y, wide, 10, "soft", 2) + svg.rect(names + 0.5, y + 0.5, wide - 1, 9, "edge", 2)
        fill = svg.rect(names, y, wide * min(1.0, share), 10, cls, 2) if share > 0 else ""
        mark = svg.cross(names + 8, y + 5, 3.5) if cls == "absent" else ""
        parts.append(
            svg.hint(
                tip,
                svg.text(0, y + 9.5, name, "m" if mark else "t", 11, width=names - 8),
                bar,
                "" if mark else fill,
                mark,
                svg.text(names + wide + 8, y + 9.5, words, "bad" if mark else "m", 10.5, width=after - 8),
            )
        )
        y += 19
    if left:
        parts.append(svg.text(0, y + 9, f"and {left} more groups", "m", 10.5))
        y += 16
    return "".join(parts), y + 2


def _single(worker: WorkerStatus, grouped: bool) -> tuple[str, str, float, str, str]:
    share = worker.running / worker.slots if worker.slots else 0.0
    word = worker.status.lower()
    gone = worker.status in GONE
    words = word if worker.absent else f"{worker.running}/{worker.slots} {word}"
    tip = f"{worker.id}, group {worker.group}: {word}, {worker.running} of {worker.slots} slots, load {worker.load:.2f}"
    tip += f" ({worker.reason})" if worker.reason else ""
    return (
        f"{worker.group} {worker.id}" if grouped else worker.id,
        words,
        share,
        "absent" if gone else CLASS.get(worker.status, "s-completed"),
        tip,
    )


def _groups(found: Sequence[WorkerStatus]) -> list[tuple[str, str, float, str, str]]:
    by_group: dict[str, list[WorkerStatus]] = {}
    for worker in found:
        by_group.setdefault(worker.group, []).append(worker)
    rows = []
    for name, members in sorted(by_group.items()):
        up = [worker for worker in members if not worker.absent]
        slots, running = sum(w.slots for w in up), sum(w.running for w in up)
        share = running / slots if slots else 0.0
        cls = "absent" if not up else "s-retrying" if share >= 1 else "s-completed"
        tip = f"group {name}: {len(up)} of {len(members)} workers up, {running} of {slots} slots in use"
        words = f"{running:,}/{slots:,}" if up else "all down"
        rows.append((f"{name} ×{len(members)}", words, share, cls, tip))
    return rows
