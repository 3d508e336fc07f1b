"""What every test is held to: it leaves nothing behind, and no program it needs is quietly missed."""

import gc
import logging
import os
import shutil
import signal
import socket
import stat
import sys
import threading
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings

HERE = Path(__file__).resolve().parent

pytest_plugins = ["cluster_fixtures"]

collect_ignore_glob = [
    "benchmarks/*",
    "external/etcd_adapter/*",
    "faults/*",
    "mutants/*",
    "support/*",
    "e2e_live/lab.py",
]
"""Programs to be run by path, and their parts: no doctests are looked for in them."""

PATIENCE = 15.0
"""Seconds a thread or child that is on its way out may take to go; fewer than those after which some go by themselves."""

COMPILING = 60.0
"""Seconds the thread may take that compiles the pictures' engine: on a busy machine longer than a test has patience."""


def pytest_addoption(parser):
    parser.addoption(
        "--long", action="store_true", help="also run slow tests, and run property tests with new seeds"
    )
    parser.addoption("--rewrite", action="store_true", help="write transcripts anew instead of comparing")
    parser.addoption(
        "--brief", action="store_true", help="run each test of pure code once: for another version of Python"
    )


SHARED_BROWSER = "e2e_live"
"""The folder whose tests share one JupyterLab and one page, which take 10 s of processor time to start."""

SLOW = (
    SHARED_BROWSER,
    "test_notebooks.py",
    "e2e/test_quickstart.py",
    "locks/test_faults.py",
    "cluster/test_survival.py",
    "server/test_survival.py",
    "cli/test_fuzz.py",
    "cli/test_commands.py",
    "agents/test_promises.py",
)
"""Files and folders that take longest. They come first: at the end, one of them would keep a core busy and leave the others idle."""


def pytest_configure(config):
    # By default one commit gets the same examples on every run; --long searches for new ones.
    is_long = config.getoption("--long")
    settings.register_profile(
        "agentflow",
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
        derandomize=not is_long,
        max_examples=1_000 if is_long else 40,
        print_blob=True,
    )
    settings.load_profile("agentflow")
    # pytest-xdist would begin with the files that have the most tests.
    config.option.loadscopereorder = False


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """With `--dist loadfile`, give all tests that share the browser to one worker, as if they were one file."""
    from xdist.scheduler import LoadFileScheduling

    class Scheduling(LoadFileScheduling):
        def _split_scope(self, nodeid):
            path = super()._split_scope(nodeid)
            return SHARED_BROWSER if Path(path).parent.name == SHARED_BROWSER else path

    return Scheduling(config, log) if config.getoption("dist") == "loadfile" else None


VIRTUAL = {"check", "core", "labs", "mit_labs", "simulation"}
"""Folders whose tests do the same each time. In all others real threads, programs and clocks take part."""


def in_virtual_time(path, checkout=HERE.parent):
    """Whether a file lies in such a folder of the checkout, wherever the checkout lies."""
    return path.is_relative_to(checkout) and bool(VIRTUAL & set(path.relative_to(checkout).parent.parts))


SECOND_TRIES = 3
"""So many tests of a run may need a second try; with more of them the run has failed."""

FIRST_TRY_LINES = 40
"""How much of the failure of a first try is printed."""


def pytest_collection_modifyitems(config, items):
    places = {HERE / name: place for place, name in enumerate(SLOW)}
    items.sort(key=lambda item: places.get(item.path, places.get(item.path.parent, len(SLOW))))
    if config.getoption("--brief"):
        items[:] = brief(items)
    # On a busy machine a real clock may run out on a correct test, so one that fails is tried again; a fault fails
    # twice. Tests in virtual time have no such excuse. Mutants are run without the plugin: theirs must fail.
    if config.pluginmanager.has_plugin("rerunfailures"):
        for item in items:
            if not in_virtual_time(item.path):
                item.add_marker(pytest.mark.flaky(reruns=1, reruns_delay=5))
    if config.getoption("--long"):
        return
    skip = pytest.mark.skip(reason="takes many minutes; run with --long")
    for item in items:
        if "long" in item.keywords:
            item.add_marker(skip)


def brief(items):
    """Leave out, in virtual time, properties of many examples and all but the first parameters of a test."""
    kept = {}
    for item in items:
        if not in_virtual_time(item.path):
            kept[item.nodeid] = item
        elif not is_hypothesis_test(getattr(item, "obj", None)):
            kept.setdefault(item.nodeid.partition("[")[0], item)
    return list(kept.values())


def tried_again(config):
    """The tests that failed and were run a second time; none in a worker, which prints no summary."""
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    return {report.nodeid for report in reporter.stats.get("rerun", ())} if reporter else set()


def pytest_sessionfinish(session):
    if len(tried_again(session.config)) > SECOND_TRIES and session.exitstatus == pytest.ExitCode.OK:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter, config):
    for report in terminalreporter.stats.get("rerun", ()):
        terminalreporter.write_sep("_", f"first try of {report.nodeid}")
        terminalreporter.write_line("\n".join(report.longreprtext.splitlines()[-FIRST_TRY_LINES:]))
    if again := tried_again(config):
        verdict = "which fails the run" if len(again) > SECOND_TRIES else f"as up to {SECOND_TRIES} may"
        terminalreporter.write_line(
            f"{len(again)} tests needed a second try, {verdict}: {', '.join(sorted(again))}"
        )


def children():
    """The numbers of all processes below this one; Linux has a list, psutil would read about every process there is."""
    if not Path("/proc/self/task").is_dir():
        return {child.pid for child in psutil.Process().children(recursive=True)}
    found, parents = set(), ["self"]
    while parents:
        for threads in Path(f"/proc/{parents.pop()}/task").glob("*/children"):
            with suppress(OSError):  # the thread has ended
                new = threads.read_text().split()
                found.update(map(int, new))
                parents += new
    return found


def listening():
    """The addresses at which this process listens; psutil would read about every connection there is."""
    found = set()
    for name in os.listdir("/dev/fd"):
        with suppress(OSError):  # it was that of the listing, or another thread has closed it
            if stat.S_ISSOCK(os.fstat(int(name)).st_mode):
                with socket.socket(fileno=os.dup(int(name))) as one:
                    if one.family != socket.AF_UNIX and one.getsockopt(
                        socket.SOL_SOCKET, socket.SO_ACCEPTCONN
                    ):
                        found.add(one.getsockname())
    return found


class Traces:
    """Threads, files, children and listening ports at one moment."""

    def __init__(self):
        # A thread that another language made, as Ray's, counts as alive for ever once it has run Python.
        self.threads = {
            thread
            for thread in threading.enumerate()
            if thread.is_alive() and not isinstance(thread, threading._DummyThread)
        }
        self.files = set(os.listdir())
        self.children = children()
        self.ports = listening()

    def since(self, before):
        found = [f"thread {thread.name}" for thread in self.threads - before.threads]
        for pid in self.children - before.children:
            try:
                name = " ".join(psutil.Process(pid).cmdline()[:4])
            except psutil.NoSuchProcess:
                continue
            # multiprocessing's helpers serve every later process pool and end with the interpreter.
            if "resource_tracker" not in name and "multiprocessing.forkserver" not in name:
                found.append(f"child {pid}: {name}")
        found += [f"port {address}" for address in self.ports - before.ports]
        found += [f"file {name}" for name in self.files - before.files if name not in PASSING]
        return found


PASSING = {
    ".out",
    ".hypothesis",
    "__pycache__",
    ".pytest_cache",
    ".mypy_cache",
    ".ruff_cache",
    ".import_linter_cache",
}


@pytest.fixture(scope="module", autouse=True)
def frozen_heap():
    """Exclude what is imported and collected so far from garbage collection.

    A full collection of it takes 0.4 s, which is long enough to start an election in a cluster of this process.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def nothing_left_behind(watched):
    """Fail a test that leaves a thread, child process, listening port or file behind."""
    with watched():
        yield


@pytest.fixture(scope="session")
def watched():
    """The same for whatever is done within `with watched():`, for those who share what is slow to start."""
    return watch


@contextmanager
def watch(*, patience=PATIENCE):
    before = Traces()
    yield
    # Once a process, beside whatever goes on, and to an end.
    for thread in threading.enumerate():
        if thread.name == "agentflow-graphviz":
            thread.join(COMPILING)
    limit = time.monotonic() + patience
    while left := Traces().since(before):
        if time.monotonic() > limit:
            pytest.fail(f"left behind: {', '.join(left)}")
        gc.collect()
        time.sleep(0.02)


@pytest.fixture(scope="session")
def shared_data():
    """The folder of outside test data, beside the project; a test that needs it skips without it."""
    folder = HERE.parents[1] / "shared" / "data"
    if not folder.is_dir():
        pytest.skip(f"outside test data is not at {folder}")
    return folder


@pytest.fixture(scope="module")
def bucket():
    """The URL of a folder in a bucket: moto's server stands for S3, and the environment names it, for programs too."""
    import s3fs
    from moto.server import ThreadedMotoServer

    logging.getLogger("werkzeug").setLevel(logging.WARNING)
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_ENDPOINT_URL", f"http://{host}:{port}")
        patch.setenv("AWS_ACCESS_KEY_ID", "test")
        patch.setenv("AWS_SECRET_ACCESS_KEY", "test")
        s3fs.S3FileSystem.clear_instance_cache()
        # Of this process, moto keeps the buckets of servers that have ended.
        s3fs.S3FileSystem().mkdir(f"values-{port}")
        yield f"s3://values-{port}/etl"
        s3fs.S3FileSystem.clear_instance_cache()
    server.stop()


@pytest.fixture(scope="session")
def installed():
    """A Python with agentflow installed as users have it: CI names that of an environment made from the wheel."""
    return os.environ.get("AGENTFLOW_INSTALLED", sys.executable)


@pytest.fixture(scope="session")
def program():
    """Find a program by name; where it is missing the test skips, but in CI that is an error."""

    def find(name, *places):
        path = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"
        found = shutil.which(name, path=os.pathsep.join([*places, os.environ.get("PATH", ""), path]))
        if found is None and os.environ.get("CI") and name not in os.environ.get("AGENTFLOW_UNAVAILABLE", ""):
            pytest.fail(f"{name} is not installed, and CI must not skip for want of it")
        if found is None:
            pytest.skip(f"{name} is not installed")
        return found

    return find


@pytest.fixture
def interruptible():
    """Hear interrupts, here and in programs that the test starts: a shell's background job is deaf to them."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.fixture
def eager(monkeypatch):
    """Renew locks three times a second, however long the lease: a test sees a renewal soon, and no pause ends the lease."""
    from agentflow.locks import renewal

    class Eager(renewal.TrustWindow):
        failures = 0

        def __init__(self, ttl_s, *, trusted_until, now):
            super().__init__(ttl_s, trusted_until=trusted_until, now=now)
            self.renew_at = now + 0.3

        def renewed(self, *, sent, left_s):
            super().renewed(sent=sent, left_s=left_s)
            self.renew_at = sent + 0.3

        def failed(self, now, jitter):
            super().failed(now, jitter)
            Eager.failures += 1

        def attempt_timeout_s(self, now):
            return min(2.0, super().attempt_timeout_s(now))

    monkeypatch.setattr(renewal, "TrustWindow", Eager)
    return Eager


@pytest.fixture
def late_answers(monkeypatch):
    """Whoever waits for a lock for so many seconds gets the last answer, however late it comes."""
    from agentflow.locks import acquire

    monkeypatch.setattr(acquire, "LAST_TRY_S", 60.0)
