"""The nodes under test, in this process or in separate ones, and how to inject faults, inspect and stop them."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import psutil
from process_load import Load
from process_machine import LENGTH, VARIABLE, Machine

import agentflow as af
from agentflow.remote.homes.home import Home
from agentflow.transport.certificates import issue

LATE_S = 0.015
"""A message that takes longer within a process was held back."""


class Nodes:
    """What all kinds have in common."""

    cluster: af.Cluster

    def __init__(self):
        self._met, self._seen = Counter(), 0

    def met(self):
        """How many messages were dropped, by reason, and how many came late."""
        trace = self.trace()
        for record in trace.since(self._seen):
            self._seen = record.seq + 1
            if record.kind == "drop":
                self._met[record.payload] += 1
            elif record.kind == "deliver" and (sent := trace.at(record.cause)) is not None:
                self._met["late"] += record.time - sent.time > LATE_S
        return self._met


class KernelNodes(Nodes):
    """A cluster whose nodes live in this process, with one load beside it."""

    clients, planted, machine = (), (), None
    faults = ("kill", "pause", "cut", "delay", "loss")

    def __init__(self, options, folder):
        self.seed, self.think_s, self.load = options.seed, options.think, None
        self.threads = set(threading.enumerate())
        # The audit reads runs that no variable holds.
        self.cluster = af.Cluster(options.masters, options.workers, seed=options.seed, keep_bytes=8 << 30)
        self.masters, self.workers = list(self.cluster.masters), list(self.cluster.workers)
        super().__init__()

    def begin_load(self, notes):
        self.load = Load(self.cluster, notes, "c1", self.seed, think_s=self.think_s)
        self.load.begin()

    def end_load(self, patience_s):
        self.load.end(patience_s)

    def askers(self):
        """The clients that can be parted from others, as nodes of the network."""
        return [name for name in self.cluster._backend.deployment.client_ids if name.startswith("c1-keys")]

    # --- faults -------------------------------------------------------------------------------------------

    def trace(self):
        return self.cluster._backend.deployment.host.trace

    def state(self, node):
        return (self.cluster.masters.get(node) or self.cluster.workers[node]).state

    def kill(self, node):
        self.cluster.kill(node)

    def restart(self, node):
        self.cluster.restart(node)

    def is_heard(self, node):
        """Whether the others know how it is."""
        return self.state(node) == "up"

    def pause(self, node):
        self.cluster.pause(node)

    def resume(self, node):
        self.cluster.resume(node)

    # --- resources and the end ----------------------------------------------------------------------------

    def processes(self):
        """The processes to be watched, by what they are."""
        return {"kernel": psutil.Process()}

    def again(self):
        """The cluster, as somebody has it who comes after the faults."""
        return self.cluster

    def end(self):
        """End everything; give what is left of it."""
        if self.load is not None:
            self.load.end(0.0)
        self.cluster.close()
        left = set(threading.enumerate()) - self.threads
        for thread in left:
            if thread.name == "agentflow-unpatch":  # closing tells it to end, and does not wait for it
                thread.join(10)
        return [f"thread {thread.name}" for thread in left if thread.is_alive()]


class SeparateNodes(Nodes):
    """A cluster whose nodes are processes, struck by signals; its clients are processes too.

    The system says in what state a process is, not the cluster.
    """

    def __init__(self, options, folder):
        super().__init__()
        self.options, self.machine, self.folder = options, Machine(folder), folder
        self.clients = tuple(f"c{number + 1}" for number in range(options.clients))
        self.loads, self.notes, self.cluster = {}, None, None
        if {"power", "no_sync"} & set(options.faults):
            self.machine.record(LENGTH)

    # --- clients ------------------------------------------------------------------------------------------

    def begin_load(self, notes):
        self.notes = notes
        for name in self.clients:
            self.start_client(name)

    def start_client(self, name):
        if name in self.loads and self.loads[name].poll() is None:
            return  # it was killed twice, and the first of the two has brought it back
        program = [sys.executable, Path(__file__).with_name("process_load.py"), *self.place()]
        program += ["--folder", self.notes, "--name", name]
        program += map(str, ("--seed", self.options.seed, "--patience", self.options.patience))
        program += ["--think", str(self.options.think)]
        with (self.notes / f"{name}.log").open("ab") as log:
            self.loads[name] = subprocess.Popen(program, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def kill_client(self, name):
        if (load := self.loads.pop(name, None)) is not None:
            load.kill()
            load.communicate()

    def end_load(self, patience_s):
        for load in self.loads.values():
            load.stdin.close()
        for name, load in list(self.loads.items()):
            status = load.wait(2 * patience_s)
            del self.loads[name]
            if status:
                said = (self.notes / f"{name}.log").read_text()[-2000:]
                raise RuntimeError(f"client {name} ended with {status}:\n{said}")

    def askers(self):
        """None: clients of other processes are on no side of a partition."""
        return []

    # --- one node -----------------------------------------------------------------------------------------

    def state(self, node):
        process = self.process(node)
        try:
            if process is None:
                return "down"
            if process.status() == psutil.STATUS_STOPPED:
                return "paused"
        except psutil.NoSuchProcess:
            return "down"
        return "up" if self.is_ready(node) else "starting"

    def pause(self, node):
        self.send(node, signal.SIGSTOP, "paused")

    def resume(self, node):
        self.send(node, signal.SIGCONT, "up")

    def send(self, node, number, state):
        """Send a signal, and wait until it has had its effect."""
        process, limit = self.process(node), time.monotonic() + 5.0
        if process is not None:
            with suppress(psutil.NoSuchProcess):  # another fault has just ended it
                process.send_signal(number)
        while self.state(node) != state and time.monotonic() < limit:
            time.sleep(0.002)

    def is_heard(self, node):
        """Whether this client has a connection to it, and knows how it is."""
        handle = self.cluster.masters.get(node) or self.cluster.workers.get(node)
        return handle is not None and handle.state == "up"

    def trace(self):
        """What all nodes have told until now."""
        return self.cluster.read(lambda: self.cluster._backend.deployment.trace)

    # --- the whole cluster --------------------------------------------------------------------------------

    def processes(self):
        found = {node: self.process(node) for node in (*self.masters, *self.workers)}
        return {node: process for node, process in found.items() if process is not None}

    def family(self):
        """The processes that name a path of this trial, but for the bucket: nodes, their guards, launchers, clients."""
        paths = (f"{self.machine.disk}/", f"{self.folder}/certs/")
        return [
            process
            for process in psutil.process_iter(["cmdline", "environ"])
            if (process.info["environ"] or {}).get(VARIABLE) == str(self.folder)
            and any(word.startswith(paths) for word in process.info["cmdline"] or ())
        ]

    def kill_all(self):
        """Kill all processes at nearly one instant, and leave the cluster."""
        while family := self.family():
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for process in family:
                    with suppress(psutil.NoSuchProcess):
                        process.send_signal(number)
        self.await_killed()  # A process loses its command line before its last thread has ended.
        self.leave()

    def leave(self):
        """Kill the clients, and close the one of this process."""
        for name in list(self.loads):
            self.kill_client(name)
        if self.cluster is not None:
            self.cluster.close()

    def again(self):
        """Open the cluster as a new client, which knows nothing of what went before; start it if it does not run."""
        if self.cluster is not None:
            self.cluster.close()
        self.cluster, self._seen = self.open(), 0
        return self.cluster

    def end(self):
        """End everything; give what is left of it."""
        try:
            self.leave()
            if self.processes():
                self.stop()
            limit = time.monotonic() + 5.0
            while (left := self.family()) and time.monotonic() < limit:
                time.sleep(0.05)
            return [f"process {each.pid}: {' '.join(each.info['cmdline'])}" for each in left]
        finally:
            self.kill_all()


class HomeNodes(SeparateNodes):
    """A cluster at a home."""

    faults = ("kill", "pause", "cut", "delay", "loss", "disk", "certificate", "client", "clock", "crash")
    faults += ("power", "members", "wipe", "restore", "recover", "copy_back")
    planted = ("amnesia", "no_sync", "swap")
    """What must break promises, and is not done unless it is named."""

    def __init__(self, options, folder):
        super().__init__(options, folder)
        self.home = Home(self.machine.disk / "home")
        self.disks = self.home.folder / "disks"

    @property
    def masters(self):
        return list(self.home.settings().masters) if self.home.exists else []

    @property
    def workers(self):
        return list(self.home.settings().workers) if self.home.exists else []

    def place(self):
        """The arguments by which a command finds the cluster."""
        return [self.home.folder]

    def open(self):
        if self.cluster is not None:
            return af.Cluster(home=self.home.folder)
        return af.Cluster(
            self.options.masters, self.options.workers, home=self.home.folder, seed=self.options.seed
        )

    # --- one node -----------------------------------------------------------------------------------------

    def process(self, node):
        """The process of a node, if it lives."""
        try:
            process = psutil.Process(int(Path(self.home.lock_file(node)).read_text()))
            is_there = str(self.home.folder) in process.cmdline() and process.status() != psutil.STATUS_ZOMBIE
        except (psutil.NoSuchProcess, FileNotFoundError, ValueError):
            return None
        return process if is_there else None

    def is_ready(self, node):
        return self.home.address_of(node) is not None

    def kill(self, node):
        self.home.mark_stopped(node, True)  # as `cluster.kill` does; else the supervisor restarts it
        self.send(node, signal.SIGKILL, "down")
        self.home.await_end(node, self.options.patience)

    def crash(self, node):
        """Kill its process without telling the home; return whether there was one."""
        if (process := self.process(node)) is None:
            return False
        process.kill()
        process.wait(self.options.patience)
        return True

    def restart(self, node):
        self.cluster.restart(node)

    def fill_disk(self, node):
        """Let its process write nothing behind the first byte of a file."""
        if (process := self.process(node)) is not None:
            process.rlimit(psutil.RLIMIT_FSIZE, (1, psutil.RLIM_INFINITY))

    def empty_disk(self, node):
        if (process := self.process(node)) is not None:
            process.rlimit(psutil.RLIMIT_FSIZE, (psutil.RLIM_INFINITY, psutil.RLIM_INFINITY))

    def has_failed(self, node):
        """Whether a master could not store something, and has stopped or ended for it."""
        machine = self.cluster.read(lambda: self.cluster._backend.deployment.master(node))
        return self.state(node) == "down" or (machine is not None and bool(machine.raft.failure))

    def wipe_disk(self, node):
        for path in self.disks.glob(f"{node}.*"):
            path.unlink()

    def certify(self, node, days):
        """Give it another certificate."""
        issue(
            self.home.certificate_of("authority"), self.home.certificate_of(node), node, "master", days=days
        )

    # --- the whole cluster: a home starts and forgets its nodes itself --------------------------------------

    def stop(self):
        command("stop", self.home.folder)

    def await_killed(self):
        for node in (*self.masters, *self.workers):
            self.home.await_end(node, self.options.patience)

    def start_master(self):
        """Prepare the master that `add_master` is to admit."""

    def forget_master(self, node):
        """Clear up after a master that has left."""

    def add_worker(self):
        self.cluster.add_worker()

    def forget_worker(self, node):
        """Clear up after a worker that has left."""

    def restore(self, backup):
        """Destroy the cluster's files, and restore a backup in their place."""
        shutil.rmtree(self.home.folder)
        command("restore", backup, self.home.folder)

    def recover(self, survivor):
        self.stop()
        command("recover", self.home.folder, "--yes")


def command(*arguments):
    """Run a command of agentflow, which must succeed."""
    words = ["agentflow", *map(str, arguments)]
    # Linux shares a busy processor between sessions, and each node has one of its own.
    done = subprocess.run(
        [sys.executable, "-m", *words], capture_output=True, text=True, check=False, start_new_session=True
    )
    if done.returncode:
        raise RuntimeError(f"`{' '.join(words)}` ended with {done.returncode}:\n{done.stdout}{done.stderr}")
