"""A pytest plugin that prints the CPU time of each test file, and the costliest tests that are not marked `slow`.

The times include the processes that a test starts. Unlike `--durations`, they hardly depend on what else the machine does.
"""

from collections import Counter

import pytest
from cpu_clock import CpuClock

LISTED_TESTS = 10


def pytest_addoption(parser):
    parser.addoption(
        "--cpu-times",
        action="store_true",
        help="print the CPU time of each test file, and of the costliest tests that are not marked slow",
    )


def pytest_configure(config):
    if config.getoption("--cpu-times"):
        config.pluginmanager.register(CpuTimes())


class CpuTimes:
    """Measures in the process that runs a test, and adds up in the one that prints. Reports carry the time between them."""

    def __init__(self):
        self.clock = CpuClock()
        self.file_secs = Counter()
        self.unmarked_secs = Counter()
        self.fixture_secs = Counter()

    def pytest_collection_finish(self):
        self.clock.lap()  # otherwise the first file would be charged for importing all of them

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        report.cpu_s = self.clock.lap()
        report.is_slow = item.get_closest_marker("slow") is not None
        return report

    def pytest_runtest_logreport(self, report):
        # The report of a crashed worker is made by pytest-xdist, and has no time.
        if not hasattr(report, "cpu_s"):
            return
        file = report.nodeid.partition("::")[0]
        if file.startswith("agentflow/"):
            file = "doctests"
        self.file_secs[file] += report.cpu_s
        if not report.is_slow:
            self.unmarked_secs[report.nodeid] += report.cpu_s
        if report.when != "call":
            self.fixture_secs[report.nodeid] += report.cpu_s

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.write_sep("=", self.clock.describe(self.file_secs.total()))
        for file, seconds in self.file_secs.most_common():
            terminalreporter.write_line(f"{seconds:7.1f} s  {file}")
        if not self.unmarked_secs:
            return
        terminalreporter.write_sep("=", "the costliest tests that are not marked slow")
        # The first test that uses a shared fixture pays for it, and marking that test only moves the cost to the next.
        for test, seconds in self.unmarked_secs.most_common(LISTED_TESTS):
            in_fixtures = self.fixture_secs[test]
            terminalreporter.write_line(f"{seconds:7.1f} s, {in_fixtures:4.1f} s of it in fixtures  {test}")
