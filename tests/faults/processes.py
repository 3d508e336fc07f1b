"""Proof of a cluster of processes under faults.

    python tests/faults/processes.py --seconds 60 --seed 7 [--kind processes|kernel] [--masters 3] [--workers 3]
                                     [--clients 2] [--faults kill,pause,cut,...] [--patience 60] [--json]

Clients use the replicated keys and submit workflows, while storms of faults come and go. After each storm everything is
mended, and a majority must lead again soon. At the end a last client reads every key and the newest runs again, the
cluster is ended, and judges look at the notes that clients and tasks made. The status is 0 only if no promise was broken
and faults of every sort had an effect. If not, the notes, logs and disks stay in a folder that is named.

To run it for long, give it hours in seconds (`--seconds 14400`) and a seed of its own; `--clients 1` leaves room on a small
machine. A run ends early if a node stays away. `AGENTFLOW_MUTANT=NAME` with `tests/mutants/everywhere` and `tests/mutants` in
PYTHONPATH puts that mistake of `tests/mutants/run.py --list` into all its processes, which the judges should notice.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import process_judge
import psutil
from lock_evidence import Notebook, read_notes
from lock_servers import fast_folder
from process_faults import DRAWN, Storm, planned
from process_flows import EXECUTIONS, results_of
from process_judge import Evidence, Recovery, Sample
from process_load import tell, unfinished
from process_nodes import KINDS

import agentflow as af
from agentflow.check.task_facts import task_facts

STORM_S, CALM_S = 6.0, 2.0
"""How long faults strike, and how long they then leave the cluster alone."""

EXTRA_S = 120.0
"""A short run goes on this long at most, until faults of every sort have had an effect."""

DEPOSING = ("kill", "cut", "pause")
"""Faults that can replace the leader. A run with one of them must see that happen."""

SAMPLED_EVERY_S = 0.2
READ_AGAIN = 50
"""So many of the newest runs give their results a second time, to a last client."""


class Trial:
    """One run: a cluster, its load, its storms, and what was seen of them."""

    def __init__(self, options, folder):
        self.options, self.folder = options, folder
        self.notes = folder / "notes"
        self.notes.mkdir()
        self.nodes = KINDS[options.kind](options, self.notes)
        self.cluster = self.nodes.cluster
        self.landed, self.leaders = Counter(), []
        self.recoveries, self.samples = [], []
        self.sampled_at = 0.0

    def run(self):
        """Try the cluster for its time; give the evidence."""
        self.nodes.begin_load()
        # Before that there is nothing to be lost.
        self.wait((self.notes / f"{EXECUTIONS}.notes").exists, self.options.patience)
        ends = time.monotonic() + self.options.seconds
        while (kinds := self.kinds(left := ends - time.monotonic())) or not self.recoveries:
            storm = len(self.recoveries) + 1
            lasts = min(STORM_S, left - CALM_S) if left > 2 * CALM_S else STORM_S
            faults = planned(kinds, f"{self.options.seed}/{storm}", self.nodes, lasts)
            Storm(self.nodes, self.landed).rage(faults, self.look)
            self.recover(storm)
            self.wait(lambda: False, CALM_S)
        self.nodes.end_load(self.options.patience)
        facts = self.ask_again()
        own = self.nodes.again().check()
        left = self.nodes.end()
        return Evidence(read_notes(self.notes), facts, own, self.recoveries, self.samples, left)

    def kinds(self, left_s):
        """What strikes in the next storm: when the time is over, what had no effect yet; nothing once a node stays away."""
        if any(each.missed for each in self.recoveries):
            return []
        if left_s > 2 * CALM_S:
            return self.options.faults
        if left_s <= -EXTRA_S:
            return []
        again = DEPOSING if self.lacks_leader_change() else ()
        return [kind for kind in self.options.faults if not self.landed[kind] or kind in again]

    def missed(self):
        """What had no effect: a run without it proves little."""
        found = [kind for kind in self.options.faults if not self.landed[kind]]
        if self.lacks_leader_change():
            found.append("a change of leader")
        return found

    def lacks_leader_change(self):
        """Whether the faults should have replaced the leader, and only one leader was seen."""
        return not set(DEPOSING).isdisjoint(self.options.faults) and len(self.leaders) < 2

    def look(self):
        """Note now and then who leads, and what the processes hold."""
        if (now := time.monotonic()) < self.sampled_at:
            return
        leader = self.cluster.leader
        if leader is not None and self.leaders[-1:] != [leader]:
            self.leaders.append(leader)
        self.sampled_at = now + SAMPLED_EVERY_S
        for name, process in self.nodes.processes().items():
            try:
                with process.oneshot():
                    held = process.memory_info().rss, process.num_fds()
            except psutil.NoSuchProcess:
                continue
            self.samples.append(Sample(now, name, process.pid, *held))

    def wait(self, done, limit_s):
        """Wait for a claim, within limits; give how many seconds the machine itself stood still."""
        began, stalled_s = time.monotonic(), 0.0
        while time.monotonic() < began + limit_s and not done():
            self.look()
            slept = time.monotonic()
            time.sleep(0.01)
            stalled_s += max(0.0, time.monotonic() - slept - 0.02)
        return stalled_s

    def recover(self, storm):
        """Measure how long it takes until a majority leads again."""
        everybody = [*self.nodes.masters, *self.nodes.workers]
        self.wait(lambda: all(self.nodes.state(node) == "up" for node in everybody), self.options.patience)
        began = time.monotonic()
        stalled_s = self.wait(lambda: self.cluster.leader is not None, self.options.patience)
        took_s = time.monotonic() - began
        timeout_s = self.cluster._deployment.raft.election_timeout
        missed = set(everybody)
        # Each has to be heard once: on a busy machine one may fall silent again while others are looked at.
        self.wait(
            lambda: missed.difference_update(filter(self.nodes.is_heard, set(missed))) or not missed,
            self.options.patience,
        )
        self.recoveries.append(Recovery(storm, took_s, 2 * timeout_s + stalled_s, sorted(missed)))

    # --- the last client ----------------------------------------------------------------------------------

    def ask_again(self):
        """Read every key, and the results of the newest runs and of those that nobody waited for any more."""
        cluster, notes = self.nodes.again(), Notebook(self.notes / "last.notes")
        told = read_notes(self.notes)
        client = cluster.client("last")
        keys = dict.fromkeys(note["key"] for note in told if note["what"] == "invoke")
        for number, key in enumerate(keys):
            seen, limit = {}, time.monotonic() + self.options.patience
            while key not in seen and time.monotonic() < limit:
                tell(notes, client, "get", key, None, number, seen)
        known = {note["key"]: note["run"] for note in told if note["what"] == "submitted"}
        ended = [note["key"] for note in told if note["what"] == "results"]
        limit = time.monotonic() + self.options.patience
        for key in dict.fromkeys([*(key for key in unfinished(told) if key in known), *ended[-READ_AGAIN:]]):
            if time.monotonic() > limit:
                break
            try:
                results = results_of(cluster.attach(known[key]), key, self.options.patience)
            except af.AgentflowError as error:
                notes.note("failed", key=key, run=known[key], error=f"{type(error).__name__}: {error}")
            else:
                notes.note("results", key=key, run=known[key], results=results)
        return cluster.read(lambda: list(task_facts(cluster.plane())))


def counts(trial, evidence):
    """What happened, in numbers."""
    told = Counter(note["what"] for note in evidence.notes)
    return {
        "answers about keys": told["return"],
        "refused": told["fail"],
        "outcome unknown": told["info"],
        "runs taken": len({note["key"] for note in evidence.noted("submitted")}),
        "runs with results": len({note["key"] for note in evidence.noted("results")}),
        "runs given up": len({note["key"] for note in process_judge.given_up(evidence)}),
        "completed in batches": sum(bool(each.batch) for each in evidence.facts),
        "executions of tasks": told["executed"],
        "leaders": len(trial.leaders),
        **{f"fault {kind}": trial.landed[kind] for kind in trial.options.faults},
        "most memory, MB": round(max(each.memory_bytes for each in evidence.samples) / 1e6),
        "most open files": max(each.files for each in evidence.samples),
        "slowest recovery, s": round(max(each.took_s for each in trial.recoveries), 3),
    }


def keep(trial):
    """Put notes, logs, disks and the tables of the trace where they stay; give the folder."""
    trial.cluster.frames.export(trial.folder / "tables")
    kept = tempfile.mkdtemp(prefix="agentflow-evidence-")
    shutil.copytree(trial.folder, kept, dirs_exist_ok=True)
    return kept


def report(options, trial, evidence):
    """Print what happened and what the judges say; give the exit status."""
    verdict, absent = process_judge.judged(evidence), trial.missed()
    happened = counts(trial, evidence)
    is_well = bool(verdict) and not absent
    kept = None if is_well else keep(trial)
    if options.json:
        parts = [
            {"promise": part.promise, "outcome": part.outcome, "explanation": part.explanation}
            for part in verdict.parts
        ]
        settings = {key: value for key, value in vars(options).items() if key != "json"}
        said = {"ok": is_well, "judged": parts, "missed": absent, "counts": happened, "settings": settings}
        print(json.dumps(said | {"evidence": kept}))
        return 0 if is_well else 1
    print(
        f"{options.kind}: {options.masters} masters, {options.workers} workers, {options.seconds:g} s, "
        f"seed {options.seed}"
    )
    for name, number in happened.items():
        print(f"  {name:22} {number}")
    for part in verdict.parts:
        print(part)
    if absent:
        print(f"without effect: {', '.join(absent)}; run longer")
    if kept:
        print(f"the evidence is in {kept}")
    passed = sum(map(bool, verdict.parts))
    print(f"{passed} passed, {len(verdict.parts) - passed + bool(absent)} failed")
    return 0 if is_well else 1


def main(arguments=None):
    parser = argparse.ArgumentParser(description="A cluster of processes under faults.")
    parser.add_argument("--kind", choices=sorted(KINDS), default="processes")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--masters", type=int, default=3)
    parser.add_argument("--workers", type=int, default=3)
    parser.add_argument(
        "--clients", type=int, default=2, help="processes that use the cluster, if it has some"
    )
    parser.add_argument("--faults", type=lambda text: text.split(","), help=f"some of {','.join(DRAWN)}")
    parser.add_argument(
        "--patience",
        type=float,
        default=60.0,
        help="seconds for what happens by itself, but late on a busy machine",
    )
    parser.add_argument("--json", action="store_true", help="print one object for programs")
    options = parser.parse_args(arguments)
    options.faults = options.faults or list(KINDS[options.kind].faults)
    if unknown := set(options.faults) - {*KINDS[options.kind].faults, *KINDS[options.kind].planted}:
        parser.error(f"a cluster of this kind has no faults {', '.join(sorted(unknown))}")
    folder = Path(tempfile.mkdtemp(prefix="agentflow-processes-", dir=fast_folder()))
    signal.signal(
        signal.SIGTERM, lambda *_: sys.exit("ended by a signal")
    )  # and not without ending the cluster
    try:
        trial = Trial(options, folder)
        try:
            evidence = trial.run()
        except BaseException:
            print(f"the evidence is in {keep(trial)}", file=sys.stderr)
            raise
        finally:
            trial.nodes.end()
        return report(options, trial, evidence)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
