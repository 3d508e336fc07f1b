"""The slots of workers in words, singly and by group, as all views of a cluster say them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from agentflow.observe.status.statuses import WorkerStatus


class WorkerGroup(NamedTuple):
    """Some workers. Its sums leave out those that are absent."""

    name: str
    members: Sequence[WorkerStatus]

    @property
    def up(self) -> list[WorkerStatus]:
        """The members that are available for tasks."""
        return [each for each in self.members if not each.absent]

    @property
    def running(self) -> int:
        """The number of slots in use."""
        return sum(each.running for each in self.up)

    @property
    def slots(self) -> int:
        """The number of usable slots."""
        return sum(each.usable_slots for each in self.up)

    @property
    def cpu_percent(self) -> float | None:
        """The CPU use, or None if none was measured."""
        measured = [each.cpu_percent for each in self.up if each.cpu_percent is not None]
        return sum(measured) if measured else None

    @property
    def memory_bytes(self) -> int:
        """The memory that the members do not share with this process."""
        return sum(each.own_memory_bytes or 0 for each in self.up)


def worker_groups(workers: Sequence[WorkerStatus]) -> list[WorkerGroup]:
    """Group workers by their `group`, in the order of its name."""
    by_name: dict[str, list[WorkerStatus]] = {}
    for worker in workers:
        by_name.setdefault(worker.group, []).append(worker)
    return [WorkerGroup(name, by_name[name]) for name in sorted(by_name)]


def describe_workers(workers: Sequence[WorkerStatus], *, is_last_seen: bool) -> str:
    """Count the workers that are up, and their slots in use.

    Examples
    --------
    >>> describe_workers([WorkerStatus("a", running=1), WorkerStatus("b", status="DOWN")], is_last_seen=True)
    '1 of 2 up, 1 of 1 slots last seen in use'
    """
    whole = WorkerGroup("", workers)
    if workers and not whole.up:
        return f"0 of {len(workers)} up"
    use = "last seen in use" if is_last_seen else "in use"
    return f"{len(whole.up)} of {len(workers)} up, {whole.running:,} of {whole.slots:,} slots {use}"


def worker_words(worker: WorkerStatus, *, is_last_seen: bool) -> str:
    """Return the few words beside a worker's bar."""
    if worker.absent:
        return worker.activity
    share = f"{worker.running}/{worker.slots}"
    if is_last_seen:
        return f"{share} last seen"
    return f"{share} {worker.activity}" if worker.running else worker.activity


def group_words(group: WorkerGroup, *, is_last_seen: bool) -> str:
    """Return the few words beside a group's bar."""
    if not group.up:
        return "all down"
    return f"{group.running:,}/{group.slots:,} {'last seen' if is_last_seen else 'busy'}"
