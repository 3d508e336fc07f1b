"""A pytest plugin that prints the CPU time of each test file, with that of the processes that it starts.

Unlike `--durations`, this hardly depends on what else the machine does.
"""

from collections import Counter

import pytest
from cpu_clock import CpuClock


def pytest_addoption(parser):
    parser.addoption("--cpu-times", action="store_true", help="print the CPU time of each test file")


def pytest_configure(config):
    if config.getoption("--cpu-times"):
        config.pluginmanager.register(CpuTimes())


class CpuTimes:
    """Measures in the process that runs a test, and adds up in the one that prints. Reports carry the time between them."""

    def __init__(self):
        self.clock = CpuClock()
        self.seconds = Counter()

    def pytest_collection_finish(self):
        self.clock.lap()  # otherwise the first file would be charged for importing all of them

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        report.cpu_s = self.clock.lap()
        return report

    def pytest_runtest_logreport(self, report):
        file = report.nodeid.partition("::")[0]
        if file.startswith("agentflow/"):
            file = "doctests"
        # The report of a crashed worker is made by pytest-xdist, and has no time.
        self.seconds[file] += getattr(report, "cpu_s", 0)

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.write_sep("=", f"{self.seconds.total():.0f} {self.clock.unit}")
        for file, seconds in self.seconds.most_common():
            terminalreporter.write_line(f"{seconds:7.1f} s  {file}")
