"""Runs containers as local processes, with the command lines, variables, mounts and probes of their manifests.

Host names are mapped to loopback addresses, and paths in a container to the test's folders.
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
"""Each test gets a separate loopback subnet, in which the ports of the manifests are free."""


def agentflow(*words, cwd, status=0):
    """Run an `agentflow` command in a folder, assert its exit status, and return its output."""
    said = io.StringIO()
    with contextlib.chdir(cwd), contextlib.redirect_stdout(said):
        assert (app(words, standalone_mode=False) or 0) == status, said.getvalue()
    return said.getvalue()


def certify(folder, said):
    """Create the certificates by running the command that `agentflow deploy` printed."""
    (command,) = (line for line in said.splitlines() if line.startswith("agentflow certs certs --name"))
    agentflow(*command.split()[1:], cwd=folder)


@dataclass
class Container:
    """A container as its manifest describes it."""

    name: str
    arguments: list[str]
    mounts: dict[str, Path]
    """Local folders, by their paths in the container."""

    variables: dict[str, str] = field(default_factory=dict)
    probes: dict[str, tuple[int, str]] = field(default_factory=dict)
    """The port and the path to request, by the kind of probe."""


class Containers:
    """Runs containers that reach each other by these host names.

    Parameters
    ----------
    domain : str
        The suffix that follows the names in addresses.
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
        """Return the command that runs Python with these arguments in the container's environment."""
        ours = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
        variables = [f"{name}={value}" for name, value in {**ours, **container.variables}.items()]
        return ["env", "-i", *variables, sys.executable, *words]

    def here(self, container, text):
        """Replace the host names and mount paths in an argument with their local equivalents."""
        text = text.replace("0.0.0.0", self.addresses[container.name])
        for name, address in self.addresses.items():
            text = re.sub(rf"(?<=[=,]){name}{re.escape(self.domain)}(?=:\d)", address, text)
        for path, place in container.mounts.items():
            text = re.sub(rf"(?<=[=/]){path}$", str(place), text)
        return text

    def await_word(self, name):
        """Wait for the line that a node prints when it has started, and return it."""
        return self.running[name].stdout.readline().strip()

    def probe(self, name, kind):
        """Return the HTTP status of a probe, or 0 if there is no reply."""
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
        """Return the probe status of each running container."""
        return {name: self.probe(name, kind) for name in self.running}

    def end(self, name, number=signal.SIGTERM):
        """Send a signal to a container's process, wait for it, and return its exit status."""
        self.running[name].send_signal(number)
        return self.wait(name)

    def wait(self, name):
        """Return the exit status of a container. One that does not end in time is killed, and the test fails."""
        with self.running.pop(name) as process:
            try:
                return process.wait(SOON)
            finally:
                process.kill()

    def connect(self, tls, **options):
        """Connect as a client that knows the masters' addresses."""
        masters = [f"{place}:6767" for name, place in self.addresses.items() if name.startswith("master")]
        return af.connect(masters, tls=tls, timeout=SOON, **options)

    def close(self):
        """Kill the containers that are still running."""
        for name in list(self.running):
            self.end(name, signal.SIGKILL)
