"""Submits a workflow from git in a process of its own.

Law: the file of a repository runs where the service's secrets are not, and can neither hang nor end the service.

The service fetches the commit and hands it over with the order, so this process asks no forge. What the file prints goes
where the service logs.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable
from typing import Any, Final

import msgspec

from agentflow._util.janitor import kill_detached, start_detached
from agentflow.core.origin import Origin
from agentflow.errors import AgentflowError, InvalidConfig, NoQuorum, NoResponders, StorageFailed, Unknown

__all__ = ["Order", "Outcome", "Place", "Submitter", "open_cluster"]

LIMIT_SECS: Final = 300.0
"""How long a file may take to give its workflow, and the masters to take it."""

LOADED: Final = b"loaded\n"
"""The process writes this once it has the workflow: a later delay is not the file's fault, and worth another try."""


class Place(msgspec.Struct, frozen=True):
    """Where the cluster is: a home, or masters and the folder of a certificate."""

    home: str = ""
    masters: str = ""
    tls: str = ""


class Order(msgspec.Struct, frozen=True):
    """What is to be submitted: a file of a commit, whose files are `packed`."""

    place: Place
    key: str
    origin: Origin
    arguments: dict[str, Any]
    packed: bytes


class Outcome(msgspec.Struct, frozen=True):
    """The run, or why there is none; `is_final` if another try would end alike."""

    run: str = ""
    error: str = ""
    is_final: bool = False


class Submitter:
    """Submits orders, each in another process.

    Parameters
    ----------
    secrets : tuple of str
        Variables of the environment that those processes do not get.
    """

    def __init__(self, secrets: tuple[str, ...] = ()) -> None:
        self._secrets = secrets
        self._lock = threading.Lock()
        self._running: set[subprocess.Popen[bytes]] = set()
        self.is_closed = False
        """Whether outcomes say nothing any more."""

    def submit(self, order: Order) -> Outcome:
        """Submit, and wait until that is done."""
        with self._lock:
            if self.is_closed:
                return Outcome(error="the service ends")
            process = start_detached(
                [sys.executable, "-P", "-m", __name__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env={name: value for name, value in os.environ.items() if name not in self._secrets},
            )
            self._running.add(process)
        try:
            written, _ = process.communicate(pickle.dumps(order), timeout=LIMIT_SECS)
        except subprocess.TimeoutExpired:
            written = None
        finally:
            with self._lock:
                self._running.discard(process)
                kill_detached(process)
            until_killed, _ = process.communicate()
        if written is None and until_killed.startswith(LOADED):
            return Outcome(error=f"the cluster did not take the workflow within {LIMIT_SECS:g} s")
        if written is None:
            return Outcome(
                error=f"{order.origin.path} gave no workflow within {LIMIT_SECS:g} s", is_final=True
            )
        answer = written.removeprefix(LOADED)
        if not answer:
            said = f"the process of {order.origin.path} ended with status {process.returncode}"
            return Outcome(error=said, is_final=True)
        return msgspec.msgpack.decode(answer, type=Outcome)

    def close(self) -> None:
        """End what goes on; it can be submitted again by the same key."""
        with self._lock:
            self.is_closed = True
            for process in self._running:
                kill_detached(process)


def open_cluster(place: Place) -> Any:
    """Connect to the cluster; one at a home is started if it does not run."""
    if place.masters:
        from agentflow.remote.connected_cluster import connect

        return connect(place.masters, tls=place.tls)
    from agentflow.cluster.cluster import Cluster
    from agentflow.remote.home import Home

    Home(place.home).settings()  # or what is wrong with it: no home is made here
    return Cluster(home=place.home)


def submit(order: Order, on_loaded: Callable[[], object] = lambda: None) -> Outcome:
    """Submit in this process; `on_loaded` is called when the file has given its workflow."""
    from agentflow.git.source_tree import tree_of
    from agentflow.git.workflows import load

    origin = order.origin
    try:
        tree = tree_of(origin.commit, origin.path.rpartition("/")[0], order.packed)
        flow = load(tree, origin, order.arguments)
    except (Exception, SystemExit) as error:
        fact = str(error) if isinstance(error, InvalidConfig) else f"{type(error).__name__}: {error}"
        return Outcome(error=fact, is_final=True)
    on_loaded()
    try:
        with open_cluster(order.place) as cluster:
            return Outcome(run=cluster.submit(flow, idempotency_key=order.key).id)
    except (Unknown, NoQuorum, NoResponders, StorageFailed, OSError) as error:
        return Outcome(error=f"{type(error).__name__}: {error}")
    except AgentflowError as error:
        return Outcome(error=str(error), is_final=True)


def main() -> None:
    """Read an order, and write what came of it: as plain data, because the file may have written it."""
    with open(os.dup(1), "wb") as answer:
        os.dup2(2, 1)
        outcome = submit(pickle.loads(sys.stdin.buffer.read()), lambda: os.write(answer.fileno(), LOADED))
        answer.write(msgspec.msgpack.encode(outcome))


if __name__ == "__main__":
    main()
