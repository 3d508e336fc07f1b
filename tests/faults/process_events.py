"""Cluster-wide events between two storms of faults: a power cut, a membership change, or the loss of disks.

The clients are active when an event begins, and recovery follows the procedure in the manual.

Invariant: an event that may lose acknowledged work records a `rollback`, with the time up to which
nothing may be lost.
"""

from __future__ import annotations

import shutil
import time
from functools import partial

from process_load import Notebook
from process_machine import CONTENT, LENGTH
from process_nodes import command

import agentflow as af

ROLLBACKS = ("restore", "recover", "copy_back")
"""The events that take the cluster back in time. The clients do not return, and the chapter ends."""

EVENTS = ("power", "members", "wipe", *ROLLBACKS, "amnesia", "no_sync", "swap")


class Events:
    """The events of one chapter; each is a method.

    Parameters
    ----------
    trial : Trial
        Has the nodes, counts what happened, and waits.
    folder : Path
        Where the chapter's notes are.
    """

    def __init__(self, trial, folder):
        self.trial, self.nodes, self.rng = trial, trial.nodes, trial.rng
        self.machine, self.patience_s = trial.nodes.machine, trial.options.patience
        self.folder, self.notes = folder, Notebook(folder / "events.notes")

    def happen(self, kind):
        """Let an event happen to a cluster that is at work."""
        self.await_work()
        self.notes.note("event", kind=kind)
        getattr(self, kind)()
        self.trial.landed[kind] += 1

    def await_work(self):
        """Wait until a client has got the results of one more run."""

        def count():
            return sum(
                path.read_bytes().count(b'"what": "results"') for path in self.folder.glob("c*-runs-*")
            )

        before = count()
        self.require(lambda: count() > before, "no run ended")

    def require(self, done, complaint):
        self.trial.wait(done, 2 * self.patience_s, every_s=0.05)
        if not done():
            raise TimeoutError(
                f"{complaint} within {2 * self.patience_s:g} s; {self.nodes.cluster.diagnose()}"
            )

    def insist(self, change, *arguments, again=af.Refused):
        """Repeat a change that is refused: on a busy machine there may be no leader for a moment."""
        limit = time.monotonic() + self.patience_s
        while True:
            try:
                return change(*arguments, timeout=self.patience_s)
            except again:
                if time.monotonic() > limit:
                    raise
                self.trial.wait(lambda: False, 0.1)

    # --- power --------------------------------------------------------------------------------------------

    def power(self):
        """Kill every process, and drop what was not synced: the first time all of it, later perhaps only some."""
        self.machine.record(CONTENT)
        self.trial.wait(lambda: False, self.rng.uniform(0.1, 0.5))
        self.nodes.kill_all()
        self.machine.record(LENGTH)
        self.cut_power()
        self.nodes.again()
        self.nodes.begin_load(self.folder)

    def cut_power(self):
        """Drop what was not synced, if the trial has power cuts; no process runs."""
        if self.machine.is_recording:
            self.notes.note("power cut")
            survival = self.rng.choice((0.0, 0.3, 0.7)) if self.trial.landed["power"] else 0.0
            self.trial.damage.update(self.machine.lose_power(self.rng, survival))

    # --- members ------------------------------------------------------------------------------------------

    def members(self):
        """Replace a master, every other time the leader, and a worker."""
        leader = self.nodes.cluster.leader if self.trial.landed["members"] % 2 == 0 else None
        master, worker = leader or self.rng.choice(self.nodes.masters), self.rng.choice(self.nodes.workers)
        self.nodes.add_worker()
        self.add_master()
        self.remove_master(master)
        self.insist(partial(self.nodes.cluster.remove_worker, drain=self.rng.random() < 0.5), worker)
        self.nodes.forget_worker(worker)

    def add_master(self):
        self.nodes.start_master()
        self.insist(self.nodes.cluster.add_master)

    def remove_master(self, node):
        self.insist(self.nodes.cluster.remove_master, node)
        self.nodes.forget_master(node)

    # --- disks that are lost ------------------------------------------------------------------------------

    def wipe(self):
        """Start one master with an empty disk, let the others work beside it, and replace it."""
        node = self.rng.choice(self.nodes.masters)
        self.start_empty([node])
        self.await_work()
        self.remove_master(node)
        self.add_master()

    def start_empty(self, masters):
        for node in masters:
            self.nodes.kill(node)
        for node in masters:
            self.nodes.wipe_disk(node)
            self.nodes.restart(node)
        self.trial.wait(lambda: all(self.nodes.state(node) == "up" for node in masters), self.patience_s)

    def recover(self):
        """Start all masters but one with empty disks while clients go on asking; then recover from that one."""
        survivor = self.rng.choice(self.nodes.masters)
        safe_until = time.monotonic()
        self.await_copy(survivor)
        self.start_empty([node for node in self.nodes.masters if node != survivor])
        # Long enough for the empty ones to elect a leader, if they would.
        self.trial.wait(lambda: False, 5.0 if self.trial.landed["recover"] else 1.5)
        self.nodes.leave()
        self.nodes.recover(survivor)
        self.roll_back(safe_until)
        while len(self.nodes.masters) < self.trial.options.masters:
            self.add_master()

    def await_copy(self, node):
        """Wait until a master has all that was acknowledged before this call."""
        cluster, mark = self.nodes.cluster, f"{self.folder.name}/mark"
        self.insist(cluster.client("events").set_many, {mark: 1}, again=(af.Refused, af.Unknown))
        self.require(lambda: cluster.read(lambda: mark in cluster.plane().keys), "the mark was not written")

        def commit_index(master):
            return getattr(cluster.masters[master].status(), "commit_index", 0)

        index = max(map(commit_index, self.nodes.masters))
        self.require(lambda: commit_index(node) >= index, f"{node} did not catch up")
        cluster.client("events").set(mark, None, timeout=self.patience_s)

    def restore(self):
        """Take a backup under load, go on working, lose power and all of the cluster's files, and restore it."""
        backup, safe_until = self.machine.disk / "backup", time.monotonic()
        place, *options = self.nodes.place()
        backup.unlink(missing_ok=True)  # a power cut may have undone the deletion of the last one
        command("backup", place, backup, *options)
        self.trial.say(f"the backup has {backup.stat().st_size / 1e6:.1f} MB")
        self.await_work()
        self.nodes.kill_all()
        self.cut_power()
        self.nodes.restore(backup)
        backup.unlink()
        self.roll_back(safe_until)

    def copy_back(self):
        """Copy the disks of the killed masters, go on working, and put the copies back; the values stay as they are."""
        copy, safe_until = self.trial.folder / "copy", time.monotonic()
        self.nodes.kill_all()
        shutil.copytree(self.nodes.disks, copy)
        self.nodes.again()
        self.nodes.begin_load(self.folder)
        self.await_work()
        self.await_work()
        self.nodes.kill_all()
        shutil.rmtree(self.nodes.disks)
        shutil.move(copy, self.nodes.disks)
        self.machine.sync(self.nodes.disks)
        self.roll_back(safe_until)

    def roll_back(self, safe_until):
        """Start the cluster from an earlier state. A power cut comes first: a command that has returned is on disk."""
        self.cut_power()
        self.notes.note("rollback", safe_until=safe_until)
        self.nodes.again()

    # --- planted faults, which the judges must notice -----------------------------------------------------

    def amnesia(self):
        """Take all masters' disks away."""
        self.nodes.kill_all()
        for node in self.nodes.masters:
            self.nodes.wipe_disk(node)
        self.nodes.again()

    def no_sync(self):
        """Cut the power of a machine on which syncs of values do nothing."""
        self.machine.ignore_syncs("/values")
        self.await_work()
        self.await_work()
        self.power()

    def swap(self):
        """Give every result that has a file the content of another."""
        for _ in range(5):
            self.await_work()
        self.nodes.kill_all()
        files = sorted((self.nodes.home.folder / "values").rglob("value-*"))
        contents = [path.read_bytes() for path in files]
        for path, content in zip(files, reversed(contents), strict=True):
            path.write_bytes(content)
        self.nodes.again()
        self.nodes.begin_load(self.folder)
