"""Test a cluster of processes under faults.

    python tests/faults/processes.py --seconds 60 --seed 7 [--kind processes|machines|kernel]
        [--masters 3] [--workers 3] [--clients 2] [--faults kill,pause,cut,...] [--patience 60]
        [--think 0] [--rest 0] [--json]

Clients use the replicated keys and submit workflows during *storms*, which are bursts of faults. After
each storm all faults are healed, a leader must be elected soon, and a cluster-wide event such as a power
cut follows.

A run is divided into *chapters*. At the end of each, a last client rereads every key and the newest runs,
checkers examine the notes that clients and tasks recorded, and a line is printed. The run stops at the
first chapter that violates a property. The exit status is 0 only if none did and every kind of fault had
an effect. Otherwise the notes, logs and disks are kept, and their folder is printed. The test needs Linux
and a C compiler; see `process_machine.py`.

The faults of a storm overlap:

    kill, pause, client   Nodes get SIGKILL or SIGSTOP; clients are killed.
    crash                 At a home: nodes are killed, and only the supervisor restarts them.
    cut, delay, loss      Partitions, slow messages and lost messages.
    disk, certificate     At a home: a master's disk is full; its certificate expires.
    clock                 The wall clock of all processes steps forward or back, by 30 minutes to 8.5 hours.
                          The tasks' timeouts of 15 minutes must not fire.
    bucket                On machines, whose values are in a bucket (moto): for some seconds every request
                          fails or loses its connection.

The events come one at a time:

    power       All processes are killed. File data and folder entries that no fsync covered, SQLite's
                included, are lost or torn. Overwrites are undone only in files that were synced in the last
                half second; other files lose what was appended. A drive that ignores a sync is not modelled.
    members     A master and a worker are replaced.
    wipe        One master starts with an empty disk, and is replaced.
    recover     All masters but one start with empty disks; then `agentflow recover`.
    restore     `agentflow backup` under load, more work, a power cut and the loss of all files; then
                `agentflow restore`.
    copy_back   Older copies of all disks are put back by hand, beside the newer values.

Every workflow has unique inputs, and its values are compared with the known results. No acknowledged run or
write may be lost. After `restore` and `copy_back` that holds for what was acknowledged before the copy began,
and after `recover` for what the surviving master had.

For a long run, pass a new seed and a duration such as `--seconds 14400`. On a small or busy machine, use
`--clients 1 --think 3 --rest 30`.

To check the checkers, set `AGENTFLOW_MUTANT` to a name from `tests/mutants/run.py --list`, and
add `tests/mutants/everywhere` and `tests/mutants` to PYTHONPATH. All processes then have that bug.
`--faults no_sync`, `swap` and `amnesia` also plant faults that the checkers must find.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import process_judge
import process_machine
import psutil
from lock_evidence import read_notes
from lock_servers import fast_folder
from process_audit import Auditor
from process_events import EVENTS, ROLLBACKS, Events
from process_faults import DRAWN, Storm, planned
from process_judge import Evidence, Recovery, Sample
from process_nodes import HomeNodes, KernelNodes
from process_standalone import StandaloneNodes

from agentflow.check.masters.masters_tables import task_facts

KINDS = {"kernel": KernelNodes, "processes": HomeNodes, "machines": StandaloneNodes}
"""By the word for where its nodes live."""

STORM_S, CALM_S = 6.0, 2.0
"""How long faults strike, and how long they then leave the cluster alone."""

CHAPTER_S = 60.0
"""After so long a chapter ends, unless a rollback has ended it or the time of the whole run is over."""

EXTRA_STORMS = 20
"""A short run goes on for at most so many storms, until faults of every sort have had an effect. A limit in seconds would
be used up by the events on a busy machine."""

DEPOSING = ("kill", "cut", "pause")
"""Faults that can replace the leader. A run with one of them must see that happen."""

SAMPLED_EVERY_S = 0.2


class Trial:
    """One run: a cluster, its load, its storms and events, and what was seen of them."""

    def __init__(self, options, folder):
        self.options, self.folder, self.rng = options, folder, random.Random(options.seed)
        self.nodes = KINDS[options.kind](options, folder)
        self.auditor = Auditor(options.patience, options.seed)
        self.landed, self.damage, self.told, self.leaders = Counter(), Counter(), Counter(), []
        self.recoveries, self.samples, self.upcoming = [], [], []
        self.extra_storms = 0
        self.began, self.sampled_at, self.storms, self.disk_bytes = time.monotonic(), 0.0, 0, 0

    @property
    def cluster(self):
        return self.nodes.cluster

    def run(self):
        """Try the cluster for its time, or until a promise is broken; return the last chapter's verdict."""
        self.nodes.again()
        while True:
            self.told["chapters"] += 1
            notes = self.folder / "notes" / f"chapter-{self.told['chapters']}"
            notes.mkdir(parents=True)
            evidence = self.chapter(notes)
            verdict = process_judge.judged(evidence)
            self.count(evidence)
            self.say(f"{notes.name}: {'ok' if verdict else verdict}; {self.progress()}")
            if not verdict or not (self.left_s() > 2 * CALM_S or self.kinds() or self.events_missed()):
                if not verdict:
                    self.cluster.frames.export(self.folder / "tables")
                evidence.left = self.nodes.end()
                return process_judge.judged(evidence)
            self.auditor.clear(self.cluster, evidence.notes)
            for path in notes.iterdir():
                path.unlink()  # The folder stays: a task that is computed again makes its note there.

    def chapter(self, notes):
        """Begin a load, strike until the chapter is over, and audit it; return the evidence."""
        self.nodes.begin_load(notes)
        events = Events(self, notes)
        events.await_work()  # Before that there is nothing to be lost.
        ends = (
            time.monotonic() + CHAPTER_S
        )  # Only from here: on a busy machine the wait can outlast a chapter.
        if not self.storms:
            self.began = time.monotonic()
        while (time.monotonic() < ends or self.left_s() <= 0) and not self.is_stuck():
            if kinds := self.kinds():
                self.storm(kinds)
                self.wait(lambda: False, min(self.options.rest, self.left_s()), SAMPLED_EVERY_S)
            if (event := self.next_event()) is not None:
                self.say(event)
                events.happen(event)
                self.recover()
            elif kinds:
                self.wait(lambda: False, CALM_S)
            if event in ROLLBACKS or not (event or kinds):
                break
        self.say("audit")
        self.nodes.end_load(self.options.patience)
        cluster = self.nodes.again()
        self.auditor.audit(cluster, notes)
        facts = cluster.read(lambda: list(task_facts(cluster.plane())))
        return Evidence(read_notes(notes), facts, cluster.check(), self.recoveries, self.samples)

    def storm(self, kinds):
        self.storms += 1
        self.extra_storms += self.left_s() <= 2 * CALM_S
        lasts = min(STORM_S, left - CALM_S) if (left := self.left_s()) > 2 * CALM_S else STORM_S
        faults = planned(kinds, f"{self.options.seed}/{self.storms}", self.nodes, lasts)
        Storm(self.nodes, self.landed).rage(faults, self.look)
        self.recover()

    def left_s(self):
        return self.began + self.options.seconds - time.monotonic()

    def is_stuck(self):
        """Whether a node has stayed away."""
        return any(each.missed for each in self.recoveries)

    def kinds(self):
        """What strikes in the next storm: when the time is over, what had no effect yet."""
        drawn = [kind for kind in self.options.faults if kind in DRAWN]
        if self.left_s() > 2 * CALM_S:
            return drawn
        if self.extra_storms >= EXTRA_STORMS:
            return []
        again = DEPOSING if self.lacks_leader_change() else ()
        return [kind for kind in drawn if not self.landed[kind] or kind in again]

    def events_missed(self):
        return [kind for kind in EVENTS if kind in self.options.faults and not self.landed[kind]]

    def next_event(self):
        """Each event once, in order; then, while there is time, all again and again in any order, and power cuts most."""
        if self.is_stuck():
            return None
        if missed := self.events_missed():
            return missed[0]
        if not self.upcoming:
            self.upcoming = [kind for kind in (*EVENTS, "power", "power") if kind in self.options.faults]
            self.rng.shuffle(self.upcoming)
        return self.upcoming.pop() if self.upcoming and self.left_s() > 2 * CALM_S else None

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

    def wait(self, done, limit_s, every_s=0.01):
        """Wait for a claim, within limits; give how many seconds the machine itself stood still."""
        began, stalled_s = time.monotonic(), 0.0
        while time.monotonic() < began + limit_s and not done():
            self.look()
            slept = time.monotonic()
            time.sleep(every_s)
            stalled_s += max(0.0, time.monotonic() - slept - every_s - 0.01)
        return stalled_s

    def recover(self):
        """Measure how long it takes until a majority leads again."""
        everybody = [*self.nodes.masters, *self.nodes.workers]
        self.wait(lambda: all(self.nodes.state(node) == "up" for node in everybody), self.options.patience)
        began = time.monotonic()
        masters = [each.pid for node, each in self.nodes.processes().items() if node in self.nodes.masters]
        queued = process_machine.queued_s(masters)
        stalled_s = self.wait(lambda: self.cluster.leader is not None, self.options.patience)
        took_s = time.monotonic() - began
        # A busy machine wakes this process, which mostly sleeps, sooner than it serves a master that replays its log.
        for thread, total_s in process_machine.queued_s(masters).items():
            stalled_s = max(stalled_s, total_s - queued.get(thread, total_s))
        timeout_s = self.cluster._backend.deployment.raft.election_timeout
        missed = set(everybody)
        # Each has to be heard once: on a busy machine one may fall silent again while others are looked at.
        self.wait(
            lambda: missed.difference_update(filter(self.nodes.is_heard, set(missed))) or not missed,
            self.options.patience,
        )
        self.recoveries.append(Recovery(self.storms, took_s, 2 * timeout_s + stalled_s, sorted(missed)))

    # --- what happened ------------------------------------------------------------------------------------

    def say(self, words):
        print(f"{time.monotonic() - self.began:6.0f} s  {words}", file=sys.stderr, flush=True)

    def count(self, evidence):
        """Add a chapter to the counts."""
        told = Counter(note["what"] for note in evidence.notes)
        self.told.update(
            {
                "answers about keys": told["return"],
                "refused": told["fail"],
                "outcome unknown": told["info"],
                "runs taken": len({note["key"] for note in evidence.noted("submitted")}),
                "runs with results": len({note["key"] for note in evidence.noted("results")}),
                "runs given up": len({note["key"] for note in process_judge.given_up(evidence)}),
                "values compared": sum(len(note["results"]) for note in evidence.noted("results")),
                "completed in batches": sum(bool(each.batch) for each in evidence.facts),
                "executions of tasks": told["executed"],
            }
        )
        self.disk_bytes = max(self.disk_bytes, process_machine.size_bytes(self.folder))

    def progress(self):
        return (
            f"so far {self.told['runs with results']} runs, {self.told['answers about keys']} answers, "
            f"{self.landed.total()} faults, {self.disk_bytes / 1e6:.0f} MB of files at most"
        )

    def counts(self):
        """What happened, in numbers."""
        return {
            **self.told,
            "leaders": len(self.leaders),
            **{f"fault {kind}": self.landed[kind] for kind in self.options.faults},
            **{f"power: {kind}": count for kind, count in sorted(self.damage.items())},
            "most memory, MB": round(max(each.memory_bytes for each in self.samples) / 1e6),
            "most open files": max(each.files for each in self.samples),
            "most files, MB": round(self.disk_bytes / 1e6),
            "slowest recovery, s": round(max(each.took_s for each in self.recoveries), 3),
        }


def keep(folder):
    """Put notes, logs, disks and the tables of the trace where they stay; give the folder."""
    kept = tempfile.mkdtemp(prefix="agentflow-evidence-")
    shutil.copytree(folder, kept, dirs_exist_ok=True, ignore=shutil.ignore_patterns("ledger"))
    return kept


def report(options, trial, verdict):
    """Print what happened and what the judges say; give the exit status."""
    absent, happened = trial.missed(), trial.counts()
    is_well = bool(verdict) and not absent
    kept = None if is_well else keep(trial.folder)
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
        print(f"  {name:26} {number}")
    for part in verdict.parts:
        print(part)
    if absent:
        print(f"without effect: {', '.join(absent)}; run longer")
    if kept:
        print(f"the evidence is in {kept}")
    passed = sum(map(bool, verdict.parts))
    print(f"{passed} passed, {len(verdict.parts) - passed + bool(absent)} failed")
    return 0 if is_well else 1


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--kind", choices=sorted(KINDS), default="processes")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--masters", type=int, default=3)
    parser.add_argument("--workers", type=int, default=3)
    parser.add_argument(
        "--clients", type=int, default=2, help="number of client processes, for a cluster of processes"
    )
    parser.add_argument(
        "--faults", type=lambda text: text.split(","), help=f"some of {','.join([*DRAWN, *EVENTS])}"
    )
    parser.add_argument(
        "--patience",
        type=float,
        default=60.0,
        help="timeout in seconds for recovery and requests; raise it on a busy machine",
    )
    parser.add_argument(
        "--think", type=float, default=0.0, help="longest pause in seconds between a client's workflows"
    )
    parser.add_argument("--rest", type=float, default=0.0, help="seconds without faults after each storm")
    parser.add_argument("--json", action="store_true", help="print the result as one JSON object")
    options = parser.parse_args()
    options.faults = options.faults or list(KINDS[options.kind].faults)
    if unknown := set(options.faults) - {*KINDS[options.kind].faults, *KINDS[options.kind].planted}:
        parser.error(f"a cluster of this kind has no faults {', '.join(sorted(unknown))}")
    if process_machine.VARIABLE not in os.environ:
        # This process is a client too, so it starts again on the machine whose syncs and clock are the trial's.
        folder = Path(tempfile.mkdtemp(prefix="agentflow-processes-", dir=fast_folder())).resolve()
        os.execve(sys.executable, sys.orig_argv, process_machine.build(folder))
    folder = Path(os.environ[process_machine.VARIABLE])
    logging.basicConfig(filename=folder / "harness.log")
    signal.signal(
        signal.SIGTERM, lambda *_: sys.exit("ended by a signal")
    )  # and not without ending the cluster
    try:
        trial = Trial(options, folder)
        try:
            verdict = trial.run()
        except BaseException:
            try:
                trial.nodes.end()
            finally:
                print(f"the evidence is in {keep(folder)}", file=sys.stderr)
            raise
        return report(options, trial, verdict)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
