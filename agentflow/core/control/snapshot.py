"""The whole control plane as bytes: what a snapshot of the log's state is.

Law: a plane made from an image is equal to the one it was taken of, and goes on like it.
"""

from __future__ import annotations

from typing import Any

import msgspec

from agentflow.core.control.gate import HeldUp
from agentflow.core.control.identity import ClusterIdentity
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.control.sessions import Session
from agentflow.core.control.tables import Live, Probe
from agentflow.errors import InvalidConfig
from agentflow.ids import AttemptId, NodeId, RunId

VERSION = 4

READABLE = (2, 3, VERSION)
"""Format 3 lacks the identity, steps and ticks, format 2 also orders, costs and batches; their defaults say there are none."""


class PlaneImage(msgspec.Struct, frozen=True):
    """A plane as plain data; runs and workers are named where the plane refers to them."""

    version: int
    at: float
    runs: list[RunState]
    keys: dict[str, Any]
    workers: list[WorkerState]
    live: list[tuple[AttemptId, RunId, int, int, NodeId, float, int]]
    queue: list[tuple[float, int, RunId, int, int]]
    entered: int
    sessions: dict[NodeId, Session]
    refused_completions: int
    run_of_key: dict[str, RunId]
    made: tuple[int, int, int]
    delayed: list[tuple[float, int, RunId, int]]
    timeouts: list[tuple[float, AttemptId]]
    held_up: list[tuple[tuple[str, ...], HeldUp]] = []
    probe: tuple[RunId, int, AttemptId] | None = None
    batches: list[tuple[AttemptId, AttemptId]] = []
    """The live attempts that are part of a batch, each with its batch."""
    identity: ClusterIdentity | None = None
    steps: list[tuple[float, float]] = []
    ticks: dict[str, list[tuple[float, str]]] = {}


class _Version(msgspec.Struct, frozen=True):
    """What every format begins with."""

    version: int


_versions = msgspec.msgpack.Decoder(_Version)
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(PlaneImage)


def save(plane: Plane) -> bytes:
    """Give the plane as bytes."""
    waiting = sorted(
        (entry.at, entry.order, entry.run.id, entry.task, retries)
        for entry, _, retries in plane.queue.waiting()
    )
    return _encoder.encode(
        PlaneImage(
            version=VERSION,
            at=plane.at,
            runs=list(plane.runs.values()),
            keys=plane.keys,
            workers=list(plane.workers.values()),
            live=[
                (attempt, each.run.id, each.task, each.number, each.worker.id, each.assigned, each.order)
                for attempt, each in plane.live.items()
            ],
            queue=waiting,
            entered=plane.queue.entered,
            sessions=plane.sessions.of,
            refused_completions=plane.refused_completions,
            run_of_key=plane.run_of_key,
            made=plane.made,
            # Heaps may hold what is no longer due in any order they like; images are alike when planes are.
            delayed=sorted(
                (at, order, run.id, task)
                for at, order, run, task in plane.delayed
                if run.state[task] == StateCode.RETRYING
            ),
            timeouts=sorted(each for each in plane.timeouts if each[1] in plane.live),
            held_up=list(plane.gate.held_up.items()),
            probe=None if (probe := plane.probe) is None else (probe.run.id, probe.task, probe.attempt),
            batches=[(attempt, each.batch) for attempt, each in plane.live.items() if each.batch],
            identity=plane.identity,
            steps=plane.steps,
            ticks=plane.ticks,
        )
    )


def load(data: bytes) -> Plane:
    """Make the plane that an image was taken of.

    Raises
    ------
    InvalidConfig
        If another agentflow took it, whose format is another.

    Examples
    --------
    >>> load(save(Plane())).at
    0.0
    """
    version = _versions.decode(data).version
    if version not in READABLE:
        raise InvalidConfig(
            f"the state of the masters is stored in format {version}, this agentflow reads formats "
            f"{READABLE[0]} to {VERSION}; use the agentflow that stored it, and one release on all nodes"
        )
    image = _decoder.decode(data)
    plane = Plane()
    plane.at, plane.identity, plane.steps = image.at, image.identity, image.steps
    plane.runs = {run.id: run for run in image.runs}
    for taker in image.runs:
        for source, _ in taker.borrowed.values():
            if source in plane.runs:
                plane.takers.setdefault(source, {})[taker.id] = None
    plane.keys = image.keys
    plane.workers = {worker.id: worker for worker in image.workers}
    batches = dict(image.batches)
    plane.live = {
        attempt: Live(
            plane.runs[run], task, number, plane.workers[worker], assigned, order, batches.get(attempt, 0)
        )
        for attempt, run, task, number, worker, assigned, order in image.live
    }
    waiting = [
        (at, -plane.runs[run].rank(task), order, run, task, n) for at, order, run, task, n in image.queue
    ]
    for at, _, order, run, task, retries in sorted(waiting):
        plane.queue.restore(plane.runs[run], task, at, order, retries)
    plane.queue.entered = image.entered
    plane.sessions.of = image.sessions
    plane.refused_completions = image.refused_completions
    plane.run_of_key = image.run_of_key
    plane.ticks = image.ticks
    plane.made = image.made
    plane.delayed = [(at, order, plane.runs[run], task) for at, order, run, task in image.delayed]
    plane.timeouts = image.timeouts
    plane.gate.held_up = dict(image.held_up)
    if image.probe is not None:
        run_id, task, attempt = image.probe
        plane.probe = Probe(plane.runs[run_id], task, attempt)
    for attempt, live in plane.live.items():
        plane.gate.enter(live.run.option(live.task).locks, attempt)
    return plane
