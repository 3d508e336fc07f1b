"""Measures the CPU time of a process and of everything that it starts.

`python cpu_clock.py [--save FILE] NAME COMMAND...` runs a command and prints its times. It needs only the standard library.
"""

import argparse
import ctypes
import os
import platform
import signal
import struct
import subprocess
import sys
import time
from pathlib import Path

PERF_EVENT_OPEN = {("linux", "x86_64"): 298, ("linux", "aarch64"): 241}
"""The number of the system call, for which libc has no function."""


class CpuClock:
    """Counts the CPU seconds of this thread, and of the threads and processes that are started from it later.

    `os.times` counts a child only when its parent has waited for it, so it misses the nodes of a home, which are daemons.
    It is the fallback where Linux's task clock is not available, as in most containers.
    """

    def __init__(self):
        self._counter = open_task_clock()
        self.counts_daemons = self._counter is not None
        self._last = self._read()

    def lap(self):
        """Return the seconds since the last call, or since the clock was made."""
        before, self._last = self._last, self._read()
        return self._last - before

    def describe(self, seconds):
        """Return a measured time in minutes, and say what it lacks."""
        scope = "" if self.counts_daemons else " without daemons"
        return f"{seconds / 60:.1f} CPU minutes{scope}"

    def _read(self):
        if self._counter is None:
            return sum(os.times()[:4])
        return int.from_bytes(os.read(self._counter, 8), sys.byteorder) / 1e9


def open_task_clock():
    """Return the descriptor of a task clock that children inherit, or None. See perf_event_open(2)."""
    number = PERF_EVENT_OPEN.get((sys.platform, platform.machine()))
    if number is None:
        return None
    software, size, task_clock = 1, 64, 1
    # Users other than root must exclude the kernel. This clock counts system time regardless.
    inherit, exclude_kernel = 1 << 1, 1 << 5
    attributes = struct.pack("IIQ24xQ16x", software, size, task_clock, inherit | exclude_kernel)
    this_thread, any_cpu, no_group, close_on_exec = map(ctypes.c_long, (0, -1, -1, 8))
    descriptor = ctypes.CDLL(None).syscall(number, attributes, this_thread, any_cpu, no_group, close_on_exec)
    return descriptor if descriptor >= 0 else None


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--save", type=Path, help="also write the CPU seconds to this file")
    parser.add_argument("name")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    args = parser.parse_args()
    clock, start = CpuClock(), time.monotonic()
    # Ctrl-C reaches the command too. `subprocess.call` would kill it before it has cleaned up.
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, lambda number, frame: None)
    status = subprocess.call(args.command)
    minutes = (time.monotonic() - start) / 60
    cpu_secs = clock.lap()
    print(f"-- {args.name} took {minutes:.1f} minutes, and {clock.describe(cpu_secs)}")
    if args.save:
        args.save.write_text(str(cpu_secs))
    return status


if __name__ == "__main__":
    sys.exit(main())
