"""A pytest plugin that runs the tests in parts, each in a process that collects only its own files.

Every worker of pytest-xdist imports every test file, and with them some thousand modules. That also slows the tests down,
because a cluster with a cache looks through all modules when it opens and when it closes.

With `--parts`, this process runs no test. It repeats the reports of the parts to its own plugins, so there is one summary.
"""

import faulthandler
import pickle
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

import pytest

PARTS = {
    "browser": ("e2e", "e2e_live"),
    "locks": ("locks", "git"),
    "cluster": ("cluster",),
    "programs": ("cli", "server", "manifests", "web"),
    "rest": (),
    "execution": ("execution", "executors"),
    "runs": ("cluster/runs", "cluster/run_check", "cluster/same_answer"),
    "agents": ("agents", "remote", "transport"),
    "core": ("core", "check", "simulation", "model_checker"),
    "labs": ("labs", "mit_labs"),
    "cache": ("execution/cache",),
    "reuse": ("cluster/cache", "cluster/submitting", "cluster/freeing", "cluster/batch_size"),
    "notebook": ("notebook",),
    "observe": ("observe",),
    "generated": ("generated",),
    "variables": ("execution/module_variables", "execution/task_context"),
}
"""The folders in `tests` of each part. A file is in the part that has its innermost folder, or else in "rest".

They start in this order. The short ones come last, so that no core is idle for long at the end.
"""

PART_OF_FOLDER = {Path("tests", folder): part for part, folders in PARTS.items() for folder in folders}

EXIT_SECS = 60
"""The time that a part may take to exit after its last test."""


def pytest_addoption(parser):
    parser.addoption("--parts", type=int, metavar="COUNT", help="run the parts, so many at a time")
    parser.addoption("--part", choices=PARTS, help="collect only the files of this part")
    parser.addoption(
        "--part-reports", type=Path, help="for --parts: the file to which a part writes its reports"
    )


def pytest_configure(config):
    if config.option.part_reports:
        config.pluginmanager.register(ReportWriter(config))
    elif config.option.parts:
        # pytest does not ask whether to ignore a path that it is given, so every part would run it.
        if any(
            config.getoption(name, None) for name in ("file_or_dir", "part", "numprocesses", "collectonly")
        ):
            raise pytest.UsageError(
                "--parts runs every part; leave it out to use a path, --part, -n or --collect-only"
            )
        config.pluginmanager.register(PartRunner())


def pytest_ignore_collect(collection_path, config):
    part = config.option.part
    if part is None:
        return None
    path = collection_path.relative_to(config.rootpath)
    leads_to_part = any(Path("tests", folder).is_relative_to(path) for folder in PARTS[part])
    # False would also override pytest's own reasons to ignore a file.
    return None if part_of(path) == part or leads_to_part else True


def part_of(path):
    """Return the part of a file or folder, given by its path in the checkout."""
    return next((PART_OF_FOLDER[each] for each in (path, *path.parents) if each in PART_OF_FOLDER), "rest")


class ReportWriter:
    """Appends the ids of a part's tests, and then each report, to a file at once, so that a crash loses nothing."""

    def __init__(self, config):
        self.config = config

    def pytest_collection_finish(self, session):
        self.write({item.nodeid for item in session.items})

    def pytest_collectreport(self, report):
        if not report.passed:
            self.pytest_runtest_logreport(report)

    def pytest_runtest_logreport(self, report):
        self.write(self.config.hook.pytest_report_to_serializable(config=self.config, report=report))

    def pytest_unconfigure(self):
        # No test's timeout applies any more, and a thread that is no daemon would block the run for ever.
        faulthandler.dump_traceback_later(EXIT_SECS, exit=True, file=sys.__stderr__)

    def write(self, record):
        with self.config.option.part_reports.open("ab") as file:
            pickle.dump(record, file)


@dataclass
class EndedPart:
    name: str
    status: int
    output: str
    elapsed_secs: float
    selected: set[str] | None
    """The ids of its tests, or None if it ended while it was collecting them."""
    reports: list[dict]


class PartRunner:
    """Takes the place of pytest's collection and of its loop over the tests."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self):
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session):
        options = session.config.invocation_params.args
        with ThreadPoolExecutor(session.config.option.parts) as pool:
            try:
                for future in as_completed([pool.submit(run_part, name, options) for name in PARTS]):
                    report_part(future.result(), session)
            finally:
                pool.shutdown(cancel_futures=True)  # after Ctrl-C, no further part may start
        return True


def run_part(name, options):
    start = time.monotonic()
    with tempfile.TemporaryDirectory() as folder:
        reports, output = Path(folder, "reports"), Path(folder, "output")
        reports.touch()
        command = [sys.executable, "-m", "pytest", *options, f"--part={name}", f"--part-reports={reports}"]
        # Not a pipe, which would stay open for as long as any process that a test has left behind.
        with output.open("wb") as file:
            status = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        records = read_records(reports)
        return EndedPart(
            name=name,
            status=status,
            output=output.read_text(errors="replace"),
            elapsed_secs=time.monotonic() - start,
            selected=next((each for each in records if isinstance(each, set)), None),
            reports=[each for each in records if isinstance(each, dict)],
        )


def read_records(path):
    records = []
    with path.open("rb") as file:
        while file.peek():
            records.append(pickle.load(file))
    return records


def report_part(part, session):
    """Pass the reports of a part to this process's plugins, and an error if they do not explain how it ended."""
    config = session.config
    reports = [config.hook.pytest_report_from_serializable(config=config, data=each) for each in part.reports]
    if fault := fault_of(part, reports):
        reports.append(pytest.CollectReport(f"--part {part.name}", "failed", f"{fault}\n{part.output}", []))
    session.testscollected += len(part.selected or ())
    for report in reports:
        if isinstance(report, pytest.CollectReport):
            config.hook.pytest_collectreport(report=report)
        else:
            config.hook.pytest_runtest_logreport(report=report)

    outcome = "failed" if any(report.failed for report in reports) else "passed"
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    terminal.write(f"\n--part {part.name} {outcome} after {part.elapsed_secs:.0f} s\n", flush=True)


def fault_of(part, reports):
    """Return what went wrong in a part, apart from the failures in its reports, or None."""
    ended = f"it ended with status {part.status}"
    if part.selected is None:
        return f"{ended} before it had collected its tests"
    # A status of 0 is no proof: a test may have ended the process.
    if unfinished := part.selected - {report.nodeid for report in reports if report.when == "teardown"}:
        last = reports[-1].nodeid if reports else "no test"
        return f"{ended} and {len(unfinished)} unfinished tests; its last report is of {last}"
    has_passed = part.status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)
    has_failed_tests = part.status == pytest.ExitCode.TESTS_FAILED and any(each.failed for each in reports)
    return None if has_passed or has_failed_tests else ended
