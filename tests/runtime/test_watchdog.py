"""Reading the frames of other threads."""

import gc
import subprocess
import sys
import threading
import weakref

import pytest

from agentflow._util.system.garbage import gc_kept_paused, gc_paused
from agentflow.runtime.watchdog import all_stacks, stack_of

# Collections let the main thread go on, which then puts floats where the frames that are being read were.
READS_DURING_COLLECTIONS = """
import gc, random, sys, threading, time
from agentflow.execution.cache.program_position import ProgramPosition

def switch(phase, info):
    if threading.get_ident() != main and phase == "start" and random.random() < 0.2:
        time.sleep(0.0001)

def descend(depth):
    return descend(depth - 1) if depth else time.sleep(0)

exec("def overwrite(): " + " = ".join(f"v{n}" for n in range(100)) + " = 0.5; time.sleep(0)")

def read():
    while time.process_time() < end:
        ProgramPosition([])

main = threading.get_ident()
random.seed(0)
sys.setswitchinterval(0.00001)
gc.freeze()
gc.callbacks.append(switch)
gc.set_threshold(1)
end = time.process_time() + 1
reader = threading.Thread(target=read)
reader.start()
while reader.is_alive():
    descend(8)
    overwrite()
print(gc.get_threshold()[0])
"""


@pytest.mark.slow
@pytest.mark.smoke
def test_a_collection_while_the_cache_reads_where_the_program_is_does_not_crash_python():
    command = [sys.executable, "-c", READS_DURING_COLLECTIONS]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "1\n", "")


def test_the_collector_stays_paused_although_the_thread_that_paused_it_is_done():
    before, earlier = gc.get_threshold(), gc_paused()
    earlier.__enter__()
    ending = threading.Thread(target=earlier.__exit__, args=(None, None, None))
    with gc_kept_paused():
        ending.start()
        ending.join(0.05)
        assert gc.get_threshold()[0] == 0
    ending.join()
    assert gc.get_threshold() == before


@pytest.mark.parametrize("read", [all_stacks, lambda: stack_of(threading.get_ident())], ids=["all", "one"])
def test_a_thread_that_reads_its_own_stack_frees_its_variables_without_a_collection(read):
    def work():
        local = threading.Event()
        assert read()
        return weakref.ref(local)

    with gc_paused():
        assert work()() is None
