"""A pytest plugin that retries a test once if it drives a browser or an outside server, and fails the run if many need it.

Those programs have timeouts and races of their own. Any other test that fails now and then has found a race in agentflow or
in itself, which a retry would hide.
"""

import pytest

MAX_RETRIED = 3

OUTSIDE_FILES = (
    "tests/agents/test_nats.py",
    "tests/e2e/",
    "tests/e2e_live/",
    "tests/execution/engines/test_adapters.py",
    "tests/git/test_service.py",
    "tests/locks/test_pgbouncer.py",
    "tests/manifests/test_control_plane.py",
)
"""The files and folders whose tests do so."""

OUTSIDE_SERVERS = {"bucket", "dask", "ipyparallel", "mariadb", "mpi", "pgbouncer", "postgresql", "ray"}
"""Elsewhere, a test does so if it has a fixture or a parameter with one of these names."""

NEVER_RETRIED = "tests/generated/"
"""These tests exist to find races, on Dask too."""


def may_retry(item):
    if item.nodeid.startswith(NEVER_RETRIED):
        return False
    parameters = item.callspec.id.split("-") if hasattr(item, "callspec") else []
    names = {*getattr(item, "fixturenames", ()), *parameters}
    return item.nodeid.startswith(OUTSIDE_FILES) or not OUTSIDE_SERVERS.isdisjoint(names)


def pytest_collection_modifyitems(config, items):
    # Mutants are run without pytest-rerunfailures, because their tests must fail.
    if config.pluginmanager.has_plugin("rerunfailures"):
        for item in filter(may_retry, items):
            # An exception in our own threads is our fault, whatever the test drives.
            item.add_marker(pytest.mark.flaky(reruns=1, rerun_except="unexpected exceptions in the log"))


def retried(config):
    """Return the ids of the retried tests; none in an xdist worker, which prints no summary."""
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    return {report.nodeid for report in reporter.stats.get("rerun", ())} if reporter else set()


def pytest_sessionfinish(session):
    if len(retried(session.config)) > MAX_RETRIED and session.exitstatus == pytest.ExitCode.OK:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter, config):
    for report in terminalreporter.stats.get("rerun", ()):
        terminalreporter.write_sep("_", f"first failure of {report.nodeid}, in its {report.when}")
        # All of it, because the cause of a chained exception comes first, and the failure may be hard to repeat.
        terminalreporter.write_line(report.longreprtext)
        for title, captured in report.sections:
            terminalreporter.write_sep("-", title)
            terminalreporter.write_line(captured)
    if names := retried(config):
        verdict = (
            "which fails the run" if len(names) > MAX_RETRIED else f"and up to {MAX_RETRIED} are allowed"
        )
        terminalreporter.write_line(f"{len(names)} tests were retried, {verdict}: {', '.join(sorted(names))}")
