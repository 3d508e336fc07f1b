"""Fuzzing: a seed determines a cluster's size, settings, workload and faults.

`fuzzed(seed)` with the same arguments always produces the same run, event for event.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterable
from functools import partial
from typing import Any

import msgspec

from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig
from agentflow.runtime.nemesis import KINDS, Nemesis
from agentflow.simulation.data_load import DataLoad
from agentflow.simulation.lock_load import LockLoad
from agentflow.simulation.operator_load import OperatorLoad
from agentflow.simulation.simulation import Simulation, recorder_of
from agentflow.simulation.sweep import Trial
from agentflow.simulation.workloads import KeyValueLoad, LastWords, MembershipLoad, WorkflowLoad
from agentflow.transport.network import Network

__all__ = ["ENOUGH_SECONDS", "Fuzz", "Totals", "check_seconds", "fuzzed", "quiet_seconds"]

ENOUGH_SECONDS = 600.0
"""The number of virtual seconds after which every kind of fault should have taken effect at least once."""

HEALTH = HealthCheckConfig(heartbeat_interval_secs=0.3, suspect_after_secs=0.8, offline_after_secs=1.5)


def check_seconds(seconds: float) -> None:
    """Raise `InvalidConfig` unless `seconds` is a valid length for a run."""
    if not 0 < seconds < math.inf:
        raise InvalidConfig(f"seconds must be a number > 0, not {seconds!r}", field="seconds")


def quiet_seconds(seconds: float) -> float:
    """Return the length of the final period without faults or load, in which recovery is checked."""
    return min(7.0, seconds / 3)


def fuzzed(
    seed: int,
    *,
    masters: int | None = None,
    seconds: float = 30.0,
    nemesis: str = "all",
    workers: int | None = None,
    judged: bool = False,
) -> Simulation:
    """Simulate a random cluster under random load and faults, and return the finished simulation.

    Parameters
    ----------
    seed : int
        Determines the whole run.
    masters : int, optional
        The number of masters; by default 3 or 5, at random.
    seconds : float
        The virtual length of the run. Its last third, but at most 7 s, has no faults.
    nemesis : str
        The kinds of fault, separated by commas; or `all`, or `none`.
    workers : int, optional
        The number of workers; by default 0 to 3, at random. If there are any, a data workload may add up
        to 3 more.
    judged : bool
        Whether to check properties during the run, and raise at the first violation.

    Examples
    --------
    >>> fuzzed(7, seconds=10).check()
    <Verdict ok: simulation>
    """
    check_seconds(seconds)
    rng = random.Random(f"{seed}/fuzz")
    until = seconds - quiet_seconds(seconds)
    drawn = _settings(rng)
    # Drawn even if they are given, so that all later draws stay the same.
    chosen = rng.choice((3, 5)), rng.choice((0, 1, 2, 3))
    count = chosen[0] if masters is None else masters
    worker_count = chosen[1] if workers is None else workers
    sim = Simulation(masters=count, workers=worker_count, seed=seed, health=HEALTH, judged=judged, **drawn)
    sim.origin = (
        f"from agentflow.labs.fuzzing import fuzzed; sim = fuzzed({seed}, masters={count}, "
        f"seconds={seconds!r}, nemesis={nemesis!r}, workers={worker_count})"
    )
    sim.load(_keys(rng, until))
    if rng.random() < 0.3:
        sim.load(_keys(rng, until))
    if worker_count:
        sim.load(WorkflowLoad(until=until, failing=rng.choice((0.0, 0.1, 0.5))))
    if rng.random() < 0.5 and drawn["config"].check_quorum:
        pace = rng.choice((0.3, 1.0))
        sim.load(MembershipLoad(every=(0.3 * pace, 2.0 * pace), hires=rng.choice((0.0, 0.3)), until=until))
    if nemesis != "none":
        pace = rng.choice((0.5, 1.0, 2.0))
        kinds = Nemesis(*(kind.strip() for kind in nemesis.split(",") if kind.strip())).kinds
        if drawn["config"].lease_reads:
            # Lease reads are safe only while clock drift stays within its bound.
            kinds = tuple(kind for kind in kinds if kind != "skew") or ("crash",)
        sim.nemesis(Nemesis(*kinds, every=(0.3 * pace, 1.6 * pace), seconds=(0.2, 4.0)), until=until)
    if rng.random() < 0.3:
        sim.load(LastWords(until))
    if worker_count and rng.random() < 0.4:
        sim.load(DataLoad(rng.randint(1, 3), rng.randint(1, 2), until=until))
    if worker_count and rng.random() < 0.5:
        sim.load(OperatorLoad(until))
    if worker_count and rng.random() < 0.3:
        sim.load(LockLoad(until=until))
    sim.run_to(seconds)
    sim.origin_ends = recorder_of(sim).here
    return sim


def _settings(rng: random.Random) -> dict[str, Any]:
    """Draw the settings of the network, of Raft and of the disks."""
    latency = rng.choice(((1.0, 10.0), (0.0, 2.0), (5.0, 40.0), (1.0, 1.0)))
    network = Network(
        latency_ms=latency,
        loss=rng.choice((0.0, 0.0, 0.01, 0.05)),
        duplicate=rng.choice((0.0, 0.0, 0.05)),
        reorder=rng.choice((0.0, 0.0, 0.1)),
    )
    config: dict[str, Any] = {"pre_vote": rng.random() < 0.8, "check_quorum": rng.random() < 0.8}
    if config["check_quorum"] and rng.random() < 0.3:
        config["lease_reads"] = True
    if rng.random() < 0.3:
        config |= {
            "max_size_per_message": rng.choice((600, 2_000)),
            "max_inflight_messages": rng.choice((2, 4)),
        }
    if rng.random() < 0.2:
        config["max_uncommitted_bytes"] = rng.choice((400, 4_000))
    if rng.random() < 0.2:
        config["max_committed_bytes_per_ready"] = rng.choice((200, 2_000))
    if rng.random() < 0.2:
        config["apply_before_durable"] = True
    return {
        "network": network,
        "config": RaftConfig.fast(**config),
        "disk_ms": rng.choice((0.0, (0.0, 3.0), (1.0, 20.0))),
        "compact_after": rng.choice((None, 10, 40, 200)),
        "codec_check": rng.random() < 0.1,
    }


def _keys(rng: random.Random, until: float) -> KeyValueLoad:
    mix = rng.choice(((0.4, 0.3, 0.3), (1.0, 0.0, 0.0), (0.2, 0.8, 0.0), (0.1, 0.2, 0.7)))
    every = rng.choice(((0.0, 0.3), (0.0, 0.05), (0.2, 1.0)))
    return KeyValueLoad(rng.randint(1, 4), rng.randint(1, 4), every=every, mix=mix, until=until)


class Fuzz(msgspec.Struct, frozen=True):
    """The options that all seeds of a fuzzing session share.

    Parameters
    ----------
    masters, seconds, nemesis
        As for `fuzzed`.
    """

    masters: int | None = None
    seconds: float = 30.0
    nemesis: str = "all"

    @property
    def scenario(self) -> partial[Simulation]:
        """The scenario, for `sweep` and `trials`."""
        return partial(fuzzed, masters=self.masters, seconds=self.seconds, nemesis=self.nemesis, judged=True)

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds of fault to inject."""
        if self.nemesis == "none":
            return ()
        return Nemesis(*(kind.strip() for kind in self.nemesis.split(",") if kind.strip())).kinds

    def replay(self, seed: int) -> str:
        """Return the command that reruns one seed.

        Examples
        --------
        >>> Fuzz(seconds=12.3456789, nemesis="crash, pause").replay(7)
        'agentflow fuzz --seeds 7:8 --seconds 12.3456789 --nemesis crash,pause'
        """
        masters = f" --masters {self.masters}" if self.masters else ""
        # Keep every digit: a different length gives a different run.
        seconds = str(self.seconds).removesuffix(".0")
        nemesis = "".join(self.nemesis.split())
        return f"agentflow fuzz --seeds {seed}:{seed + 1}{masters} --seconds {seconds} --nemesis {nemesis}"


class Totals(msgspec.Struct):
    """Statistics over all seeds."""

    seeds: int = 0
    virtual_s: float = 0.0
    elections: int = 0
    messages: int = 0
    delivered: int = 0
    commits: int = 0
    operations: int = 0
    tasks: int = 0
    events: int = 0
    unknown: list[int] = msgspec.field(default_factory=list)
    landed: dict[str, int] = msgspec.field(default_factory=lambda: dict.fromkeys(KINDS, 0))
    violations: list[Trial] = msgspec.field(default_factory=list)

    def add(self, trial: Trial) -> None:
        """Add the result of one seed.

        Examples
        --------
        >>> totals = Totals()
        >>> totals.add(Trial(7, commits=40, landed={"crash": 2}))
        >>> totals.commits, totals.landed["crash"]
        (40, 2)
        """
        self.seeds += 1
        self.virtual_s += trial.virtual_s
        for field in ("elections", "messages", "delivered", "commits", "operations", "tasks", "events"):
            setattr(self, field, getattr(self, field) + getattr(trial, field))
        for kind, count in trial.landed.items():
            self.landed[kind] += count
        if trial.failed:
            self.violations.append(trial)
        elif trial.verdict == "unknown":
            self.unknown.append(trial.seed)

    def missed(self, kinds: Iterable[str]) -> list[str]:
        """Return the kinds of fault that should have taken effect by now but never did.

        In a session shorter than `ENOUGH_SECONDS`, one fault of any kind is enough.

        Examples
        --------
        >>> Totals(virtual_s=30.0).missed(["crash", "loss"])
        ['crash', 'loss']
        >>> Totals(virtual_s=30.0, landed={"crash": 1, "loss": 0}).missed(["crash", "loss"])
        []
        """
        kinds = list(kinds)
        absent = [kind for kind in kinds if not self.landed.get(kind)]
        return absent if self.virtual_s >= ENOUGH_SECONDS or len(absent) == len(kinds) else []
