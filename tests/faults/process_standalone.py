"""A cluster as on several machines: `agentflow master` and `agentflow worker` processes, with values in a bucket."""

from __future__ import annotations

import os
import random
import shutil
import socket
import subprocess
import sys
import time
from itertools import count
from pathlib import Path

import psutil
from process_load import connect
from process_nodes import SeparateNodes, command

from agentflow.transport.certificate_folder import CertificateFolder
from agentflow.transport.certificates import Role


class StandaloneNodes(SeparateNodes):
    """The harness is their operator and their supervisor. The bucket is on another machine, and does not lose power."""

    faults = ("kill", "pause", "cut", "delay", "loss", "client", "clock", "bucket")
    faults += ("power", "members", "wipe", "restore", "recover", "copy_back")
    planted = ()

    def __init__(self, options, folder):
        super().__init__(options, folder)
        self.away, self.logs, self.numbers = folder / "away", folder / "logs", count(1)
        self.disks, self.certificates = self.machine.disk / "data", CertificateFolder(folder / "certs")
        self.logs.mkdir()
        self.certificates.begin("faults")
        self.certificates.certify("user", Role.CLIENT, 365)
        self.ports, self.running, self.objects = {}, {}, "s3://values/first"
        self.bucket = start_bucket(self.away)
        self.masters = [self.new_node(Role.MASTER) for _ in range(options.masters)]
        self.workers = [self.new_node(Role.WORKER) for _ in range(options.workers)]
        self.founders, self.peers_before = list(self.masters), None

    def new_node(self, role):
        node = f"{role.value}-{next(self.numbers)}"
        self.certificates.certify(node, role, 365)
        self.ports[node] = quiet_port(self.ports.values())
        return node

    def address(self, node):
        return f"127.0.0.1:{self.ports[node]}"

    def place(self):
        return [",".join(map(self.address, self.masters)), "--tls", self.certificates.folder / "user"]

    def open(self):
        """Start the nodes that are down, and connect."""
        for node in (*self.masters, *self.workers):
            if self.process(node) is None:
                self.restart(node)
        limit = time.monotonic() + self.options.patience
        while "starting" in map(self.state, (*self.masters, *self.workers)) and time.monotonic() < limit:
            time.sleep(0.05)
        addresses, _, tls = self.place()
        return connect(addresses, tls, self.options.patience)

    # --- one node -----------------------------------------------------------------------------------------

    def process(self, node):
        process = self.running.get(node)
        return process if process is not None and process.poll() is None else None

    def is_ready(self, node):
        return (self.logs / f"{node}.out").stat().st_size > 0

    def kill(self, node):
        if (process := self.process(node)) is not None:
            process.kill()
            process.wait(self.options.patience)  # its successor needs its port and its disk

    def restart(self, node):
        self.kill(node)
        if node in self.masters:
            peers = ",".join(f"{each}={self.address(each)}" for each in self.peers_before or self.masters)
            arguments = ["master", node, "--peers", peers, "--data", self.disks / node]
            arguments += [] if node in self.founders else ["--join"]
        else:
            arguments = [
                "worker",
                node,
                "--masters",
                self.place()[0],
                "--objects",
                self.objects,
                "--wait",
                600,
            ]
        arguments += ["--listen", self.address(node), "--tls", self.certificates.folder / node]
        with (self.logs / f"{node}.out").open("wb") as out, (self.logs / f"{node}.log").open("ab") as log:
            program = [sys.executable, "-m", "agentflow", *map(str, arguments)]
            # A session of its own, as at a home: else nodes that are starting take the masters' share of the processor.
            self.running[node] = psutil.Popen(
                program, stdin=subprocess.DEVNULL, stdout=out, stderr=log, start_new_session=True
            )

    def wipe_disk(self, node):
        shutil.rmtree(self.disks / node)

    # --- the whole cluster --------------------------------------------------------------------------------

    def stop(self):
        command("stop", *self.place())
        for process in self.running.values():
            process.wait(self.options.patience)

    def await_killed(self):
        for process in self.running.values():
            process.wait()

    def start_master(self):
        self.peers_before = None  # A master that was recovered is first started with the flags that it had.
        self.masters.append(self.new_node(Role.MASTER))
        self.again()

    def forget_master(self, node):
        self.kill(node)
        self.masters.remove(node)
        self.wipe_disk(node)

    def add_worker(self):
        self.workers.append(self.new_node(Role.WORKER))
        self.restart(self.workers[-1])

    def forget_worker(self, node):
        self.kill(node)
        self.workers.remove(node)

    def restore(self, backup):
        import fsspec

        shutil.rmtree(self.disks)
        fsspec.filesystem("s3", use_listings_cache=False).rm(self.objects, recursive=True)
        self.objects, self.founders = f"s3://values/{next(self.numbers)}", list(self.masters)
        restored = self.machine.disk / f"restored-{next(self.numbers)}"
        command("restore", backup, restored, "--masters", ",".join(self.masters), "--objects", self.objects)
        for node in self.masters:
            (self.disks / node).mkdir(parents=True)
            (restored / f"{node}.db").rename(self.disks / node / f"{node}.db")
        (restored / ".gitignore").unlink()
        restored.rmdir()
        self.machine.sync(self.disks)

    def recover(self, survivor):
        self.kill_all()
        command("recover", self.disks / survivor, "--yes")
        self.peers_before = list(self.masters)
        for node in set(self.masters) - {survivor}:
            self.forget_master(node)
        self.founders = [survivor]

    def end(self):
        try:
            return super().end()
        finally:
            self.bucket.communicate()


def start_bucket(away):
    """Start the bucket's server, and name it in the environment of this process and of those that it starts."""
    program = [sys.executable, Path(__file__).with_name("process_bucket.py"), away]
    server = subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
    for name in [name for name in os.environ if name.startswith(("AWS_", "FSSPEC_"))]:
        del os.environ[name]
    os.environ.update(
        AWS_ENDPOINT_URL=f"http://127.0.0.1:{int(server.stdout.readline())}",
        AWS_ACCESS_KEY_ID="test",
        AWS_SECRET_ACCESS_KEY="test",
        AWS_EC2_METADATA_DISABLED="true",
    )
    return server


def quiet_port(taken):
    """Return a free port below those that the system hands out: it must stay free while its node is down."""
    while True:
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port := random.randrange(12000, 32000)))
            except OSError:
                continue
        if port not in taken:
            return port
