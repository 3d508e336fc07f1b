"""Deletes the old runs of programs that have ended, for a home's `keep_bytes` and for `agentflow prune`.

While a program has the cluster open, its own `Retention` decides about its runs. Pruning reads only the masters' tables, so
it unpickles nothing and needs none of the runs' modules.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Sequence

from agentflow.cluster.commands import Commands
from agentflow.cluster.freeing.retention import KEPT_RUNS, delete_stored, exclusive_attempts, records_size
from agentflow.core.control.commands import ForgetRun, KeyGet
from agentflow.core.control.runs import RunState
from agentflow.errors import ObjectLost
from agentflow.ids import CLIENT, RunId
from agentflow.objects.shared_files import SharedFiles
from agentflow.remote.backend import RemoteBackend
from agentflow.remote.homes.home_clients import AttachedRuns, open_clients


class Pruner:
    """Finds and deletes the finished runs of a shared cluster."""

    def __init__(self, backend: RemoteBackend) -> None:
        self._backend = backend
        self._commands = Commands(backend)

    def candidates(self) -> list[RunState]:
        """Return the finished runs, latest first, except those that other open programs or unfinished runs use."""
        backend, home = self._backend, self._backend.site.home

        def finished() -> list[RunState]:
            plane = backend.plane()
            unfinished = {run.id for run in plane.runs.values() if not run.done}
            return [
                run
                for run in reversed(plane.runs.values())
                if run.done and unfinished.isdisjoint(plane.takers.get(run.id, ()))
            ]

        self._sync()
        runs = sorted(backend.read(finished), key=lambda run: -run.finished_at)
        if home is None:
            return runs
        # After the runs were read: a program that opens the home later has none of them.
        others = open_clients(home) - {backend.process}
        attached = AttachedRuns(home, backend.process).of_others()
        return [run for run in runs if _program_of(run) not in others and run.id not in attached]

    def count_within(self, runs: Sequence[RunState], max_bytes: float) -> int:
        """Return how many of the first runs fit into `max_bytes` with their values, errors, arguments and records."""
        objects, total = self._backend.calls.objects, 0
        for count, run in enumerate(runs):
            total += run.held + self._errors_size(run) + records_size(run)
            if isinstance(objects, SharedFiles):  # a bucket would take a request for each run
                with (
                    contextlib.suppress(FileNotFoundError),  # its program has freed them
                    objects.open_packed(("payload", run.payload)) as calls,
                ):
                    total += calls.seek(0, os.SEEK_END)
            if total > max_bytes:
                return count
        return len(runs)

    def _errors_size(self, run: RunState) -> int:
        """Return the bytes of a run's exceptions, including those of the attempts that were retried."""
        objects, total = self._backend.calls.objects, 0
        for row in run.rows:
            if row.error is None:
                continue
            total += row.bytes
            # Releases up to 0.9 reported no size. A bucket would take a request for each exception.
            if not row.bytes and isinstance(objects, SharedFiles):
                with contextlib.suppress(ObjectLost):  # it was freed, or never stored, as after a timeout
                    total += objects.size(("error", row.attempt))
        return total

    def enforce(self, max_bytes: int, max_runs: int, is_held: Callable[[RunId], bool]) -> None:
        """Apply a home's `keep_bytes`, and this program's `keep_runs`. Runs that it holds count, but stay."""
        runs, released, emptied = self.candidates(), [], []
        # The latest stays whatever its size: the home is often opened just to read that result.
        kept = max(self.count_within(runs, max_bytes), 1)
        for count, run in enumerate(runs[kept:], kept):
            if is_held(run.id):
                continue
            # An idempotency key goes with its run's records, and its work could then be submitted twice.
            has_own_key = not run.key.startswith(f"{_program_of(run)}/")
            if count >= max_runs or (max_runs == KEPT_RUNS and not has_own_key):
                released.append(run)
            elif ("payload", run.payload) in self._backend.calls.objects:  # else it was emptied before
                emptied.append(run)
        self._delete_files(emptied)
        self.release(released)

    def release(self, runs: Sequence[RunState]) -> None:
        """Delete the records, values and calls of runs."""
        if not runs:
            return
        backend = self._backend
        try:
            self._commands.send_many(
                CLIENT, [ForgetRun(run.id) for run in runs], [len(run.id) for run in runs], None
            )
        finally:
            # One may have been retried meanwhile, and be refused. Nothing else would find the files of the others.
            self._sync()
            left = backend.read(lambda: set(backend.plane().runs))
            self._delete_files([run for run in runs if run.id not in left])

    def _delete_files(self, runs: Sequence[RunState]) -> None:
        if runs:
            backend = self._backend
            attempts = backend.read(lambda: exclusive_attempts(backend.plane(), runs))
            for run, own in zip(runs, attempts, strict=True):
                delete_stored(backend.calls.objects, run, own)

    def _sync(self) -> None:
        """Do a linearizable read, after which the local copy of the tables is not behind the leader."""
        self._commands.send(CLIENT, KeyGet(""))


def _program_of(run: RunState) -> str:
    return run.client.partition("/")[0]
