"""Runs programs in another process, so that a crash or a hang is a failure like any other."""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

import psutil

HERE = Path(__file__).resolve().parent


class Finding(NamedTuple):
    kind: str
    details: str


class Interpreter:
    """A Python process for many programs, which is started on demand. One thread uses it."""

    def __init__(self, mode, timeout_secs):
        self.mode, self.timeout_secs = mode, timeout_secs
        self.process = self.folder = None

    def run(self, source):
        """Return how a program fails, or None."""
        if self.process is None:
            self.start()
        log = Path(self.folder.name, "stderr")
        log.write_text("")
        print(
            json.dumps({"source": source, "timeout": self.timeout_secs}), file=self.process.stdin, flush=True
        )
        if answer := self.process.stdout.readline():
            failure = json.loads(answer)
            return failure and Finding(*failure)
        status, stacks = self.process.wait(), log.read_text(errors="replace")
        self.close()
        return Finding("hang" if "Timeout (" in stacks else "crash", f"exit status {status}\n{stacks}")

    def start(self):
        self.folder = tempfile.TemporaryDirectory(prefix="generated-")
        folder = Path(self.folder.name)
        for name in ("programs", "tmp"):
            (folder / name).mkdir()
        paths = [*filter(None, [os.environ.get("PYTHONPATH")]), str(HERE.parent / "support")]
        variables = {
            "PYTHONPATH": os.pathsep.join(paths),
            "TMPDIR": str(folder / "tmp"),
            "IPYTHONDIR": str(folder / "ipython"),
            "MPLBACKEND": "agg",
            "OPENBLAS_NUM_THREADS": "1",
        }
        with (folder / "stderr").open("a") as log:
            self.process = subprocess.Popen(
                [sys.executable, HERE / "interpreter.py", self.mode],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                cwd=folder / "programs",
                env=os.environ | variables,
            )

    def close(self):
        """End the process and its children. The nodes of a home that a crash has left exit when their folder is gone."""
        if self.process is None:
            return
        if self.process.poll() is None:
            parent = psutil.Process(self.process.pid)
            for each in [parent, *parent.children(recursive=True)]:
                with contextlib.suppress(psutil.NoSuchProcess):
                    each.kill()
        self.process.communicate()
        self.process = None
        self.folder.cleanup()
