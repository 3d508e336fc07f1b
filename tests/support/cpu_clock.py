"""Measures the CPU time of a process and of everything that it starts.

`python cpu_clock.py NAME COMMAND...` runs a command and prints its times. It needs only the standard library.
"""

import ctypes
import os
import platform
import struct
import subprocess
import sys
import time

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

    @property
    def unit(self):
        return "s of CPU time" if self.counts_daemons else "s of CPU time without daemons"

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


def main(name, *command):
    clock, start = CpuClock(), time.monotonic()
    status = subprocess.call(command)
    print(f"-- {name} took {time.monotonic() - start:.0f} s, and {clock.lap():.0f} {clock.unit}")
    return status


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
