"""Containers as processes of this machine: command lines, variables, mounts and probes are those of the manifests.

Names of the network become addresses of loopback, and paths in a container become folders of the test.
"""

from __future__ import annotations

import contextlib
import io
import itertools
import os
import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from dataclasses import dataclass, field
from pathlib import Path

import agentflow as af
from agentflow.cli.commands import app

SOON = 120.0
NETWORKS = itertools.count(os.getpid() % 12_000)
"""Each test has a network of its own, in which the ports of the manifests are free."""


def agentflow(*words, cwd, status=0):
    """Perform a command in a folder, which ends with this status; return what it prints."""
    said = io.StringIO()
    with contextlib.chdir(cwd), contextlib.redirect_stdout(said):
        assert (app(words, standalone_mode=False) or 0) == status, said.getvalue()
    return said.getvalue()


def certify(folder, said):
    """Make the certificates as `agentflow deploy` said."""
    (command,) = (line for line in said.splitlines() if line.startswith("agentflow certs certs --name"))
    agentflow(*command.split()[1:], cwd=folder)


@dataclass
class Container:
    """What a manifest says of one."""

    name: str
    arguments: list[str]
    mounts: dict[str, Path]
    """Folders of this machine, by their paths in the container."""

    variables: dict[str, str] = field(default_factory=dict)
    probes: dict[str, tuple[int, str]] = field(default_factory=dict)
    """The port and the path that are asked, by the kind of probe."""


class Containers:
    """Runs containers that know each other by these names.

    Parameters
    ----------
    domain : str
        What may follow the names.
    """

    def __init__(self, *names, domain=""):
        number = next(NETWORKS)
        net = f"127.{64 + number // 254}.{number % 254}"
        self.addresses = {name: f"{net}.{at}" for at, name in enumerate(names, 1)}
        self.domain = domain
        self.running = {}
        self.containers = {}

    def start(self, container):
        """Start the process of a container."""
        self.containers[container.name] = container
        arguments = [self.here(container, each) for each in container.arguments]
        self.running[container.name] = subprocess.Popen(
            self.command(container, "-m", "agentflow", *arguments), stdout=subprocess.PIPE, text=True
        )

    def command(self, container, *words):
        """Return the command that runs Python with these words as the container would."""
        ours = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
        variables = [f"{name}={value}" for name, value in {**ours, **container.variables}.items()]
        return ["env", "-i", *variables, sys.executable, *words]

    def here(self, container, text):
        """Put what this machine has for it into an argument."""
        text = text.replace("0.0.0.0", self.addresses[container.name])
        for name, address in self.addresses.items():
            text = re.sub(rf"(?<=[=,]){name}{re.escape(self.domain)}(?=:\d)", address, text)
        for path, place in container.mounts.items():
            text = re.sub(rf"(?<=[=/]){path}$", str(place), text)
        return text

    def await_word(self, name):
        """Return the line by which a node says that it has begun."""
        return self.running[name].stdout.readline().strip()

    def probe(self, name, kind):
        """Return the status of the answer; 0 if there is none."""
        port, path = self.containers[name].probes[kind]
        try:
            with urllib.request.urlopen(f"http://{self.addresses[name]}:{port}{path}", timeout=5) as answer:
                status = answer.status
        except urllib.error.HTTPError as error:
            with error:
                status = error.code
        except OSError:
            status = 0
        assert status in (0, 200, 503), "a node is well or not, from its first moment on"
        return status

    def answers(self, kind):
        """Return the status of each container that runs."""
        return {name: self.probe(name, kind) for name in self.running}

    def end(self, name, number=signal.SIGTERM):
        """End a process, and return its status."""
        with self.running.pop(name) as process:
            process.send_signal(number)
            return process.wait(SOON)

    def connect(self, tls, **options):
        """Connect as a client that knows the masters' addresses."""
        masters = [f"{place}:6767" for name, place in self.addresses.items() if name.startswith("master")]
        return af.connect(masters, tls=tls, timeout=SOON, **options)

    def close(self):
        """End what still runs."""
        for name in list(self.running):
            self.end(name, signal.SIGKILL)
