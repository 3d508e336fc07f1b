"""A node's process ends when it is told to."""

import subprocess
import sys

HANGS = """
import threading
from agentflow.server import lifecycle

class Hanging:
    id, reason, has_failed, ended = "worker-1", "it was told to", False, threading.Event()

    def close(self):
        threading.Event().wait()

lifecycle.SHUTDOWN_SECS = 0.2
lifecycle.log_to_stderr("hanging")
Hanging.ended.set()
lifecycle.run_until_ended(Hanging(), lambda: None)
"""


def test_a_process_that_cannot_close_ends_all_the_same():
    ended = subprocess.run([sys.executable, "-c", HANGS], capture_output=True, text=True, timeout=60)
    assert ended.returncode == 1
    assert "worker-1 did not end within 0.2 s" in ended.stderr
