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


SIGNALS_A_THREAD = """
import signal, sys, threading
from agentflow.runtime.wait import SignalSafeEvent

ended, main = SignalSafeEvent(), threading.get_ident()
signal.signal(signal.SIGTERM, lambda *_: ended.set())

def receive():
    while sys._current_frames()[main].f_code is not SignalSafeEvent.wait.__code__:
        pass
    signal.raise_signal(signal.SIGTERM)

sys.setswitchinterval(0.5)  # so that this runs only once the main thread blocks
threading.Timer(0.1, receive).start()
sys.exit(not ended.wait(3600))
"""


def test_a_signal_that_another_thread_receives_ends_the_wait_of_the_main_thread():
    assert subprocess.run([sys.executable, "-c", SIGNALS_A_THREAD], timeout=60).returncode == 0
