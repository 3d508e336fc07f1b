"""Loads and submits a workflow from git in a subprocess.

The repository's code thus runs without the service's secrets in its environment, and cannot hang or crash
the service.

The service fetches the commit and passes its files along, so the subprocess never contacts the forge.
Anything that the code prints goes to the service's log.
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

from agentflow._util.system.janitor import kill_detached, start_detached
from agentflow.core.origin import Origin
from agentflow.errors import AgentflowError, InvalidConfig, NoQuorum, NoResponders, StorageFailed, Unknown

LIMIT_SECS: Final = 300.0
"""The timeout for loading the workflow and submitting it."""

LOADED: Final = b"loaded\n"
"""The subprocess writes this once it has loaded the workflow. A timeout after that is worth retrying."""


class ClusterAddress(msgspec.Struct, frozen=True):
    """The location of a cluster: a home, or the masters' addresses and a certificate folder."""

    home: str = ""
    masters: str = ""
    tls: str = ""


class Submission(msgspec.Struct, frozen=True):
    """A file of a commit to submit as a workflow. `packed` holds the commit's files."""

    address: ClusterAddress
    key: str
    origin: Origin
    arguments: dict[str, Any]
    packed: bytes


class SubmissionResult(msgspec.Struct, frozen=True):
    """The run's id or an error. `is_final` means that a retry would fail in the same way."""

    run: str = ""
    error: str = ""
    is_final: bool = False


class Submitter:
    """Runs each submission in a subprocess.

    Parameters
    ----------
    secrets : tuple of str
        The environment variables that the subprocesses must not inherit.
    """

    def __init__(self, secrets: tuple[str, ...] = ()) -> None:
        self._secrets = secrets
        self._lock = threading.Lock()
        self._running: set[subprocess.Popen[bytes]] = set()
        self.is_closed = False
        """Whether `close` was called. Results are then meaningless, since their processes may have been killed."""

    def submit(self, submission: Submission) -> SubmissionResult:
        """Submit a workflow and wait for the result."""
        with self._lock:
            if self.is_closed:
                return SubmissionResult(error="the service is stopping")
            process = start_detached(
                [sys.executable, "-P", "-m", __name__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env={name: value for name, value in os.environ.items() if name not in self._secrets},
            )
            self._running.add(process)
        try:
            written, _ = process.communicate(pickle.dumps(submission), timeout=LIMIT_SECS)
        except subprocess.TimeoutExpired:
            written = None
        finally:
            with self._lock:
                self._running.discard(process)
                kill_detached(process)
            until_killed, _ = process.communicate()
        if written is None and until_killed.startswith(LOADED):
            return SubmissionResult(error=f"the cluster did not accept the workflow within {LIMIT_SECS:g} s")
        if written is None:
            return SubmissionResult(
                error=f"{submission.origin.path} gave no workflow within {LIMIT_SECS:g} s", is_final=True
            )
        answer = written.removeprefix(LOADED)
        if not answer:
            message = f"the process of {submission.origin.path} ended with status {process.returncode}"
            return SubmissionResult(error=message, is_final=True)
        return msgspec.msgpack.decode(answer, type=SubmissionResult)

    def close(self) -> None:
        """Kill the running subprocesses. Their idempotency keys make it safe to submit them again."""
        with self._lock:
            self.is_closed = True
            for process in self._running:
                kill_detached(process)


def open_cluster(address: ClusterAddress) -> Any:
    """Connect to the cluster, starting it if it is a stopped home."""
    if address.masters:
        from agentflow.cluster.cluster import connect

        return connect(address.masters, tls=address.tls)
    from agentflow.cluster.cluster import Cluster
    from agentflow.remote.homes.home import Home

    Home(address.home).settings()  # raises if there is no home, which must not be created here
    return Cluster(home=address.home)


def submit(submission: Submission, on_loaded: Callable[[], object] = lambda: None) -> SubmissionResult:
    """Submit in this process. `on_loaded` is called once the workflow has been loaded."""
    from agentflow.git.workflows import load

    try:
        flow = load(submission.packed, submission.origin, submission.arguments)
    except (Exception, SystemExit) as error:
        fact = str(error) if isinstance(error, InvalidConfig) else f"{type(error).__name__}: {error}"
        return SubmissionResult(error=fact, is_final=True)
    on_loaded()
    try:
        with open_cluster(submission.address) as cluster:
            return SubmissionResult(run=cluster.submit(flow, idempotency_key=submission.key).id)
    except (Unknown, NoQuorum, NoResponders, StorageFailed, OSError) as error:
        return SubmissionResult(error=f"{type(error).__name__}: {error}")
    except AgentflowError as error:
        return SubmissionResult(error=str(error), is_final=True)


def main() -> None:
    """Read a submission from standard input and write the result, as plain data because untrusted code has run here."""
    with open(os.dup(1), "wb") as answer:
        os.dup2(2, 1)
        result = submit(pickle.loads(sys.stdin.buffer.read()), lambda: os.write(answer.fileno(), LOADED))
        answer.write(msgspec.msgpack.encode(result))


if __name__ == "__main__":
    main()
