"""Fixtures for all tests. The plugins and shared helpers are in `support`."""

import gc
import logging
import os
import shutil
import signal
import sys

import pytest
from leaks import watch

pytest_plugins = [
    "suites",
    "suite_parts",
    "ci_cases",
    "isolation",
    "retries",
    "timeouts",
    "cpu_times",
    "logged_exceptions",
    "cluster_fixtures",
    "runner_fixtures",
]

collect_ignore_glob = [
    "benchmarks/*",
    "external/etcd_*",
    "faults/*",
    "mutants/*",
    "notebook_claims/*",
    "support/*",
]
"""Programs and helpers, which have no tests or doctests."""


def pytest_addoption(parser):
    parser.addoption("--rewrite", action="store_true", help="update transcripts instead of comparing them")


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


@pytest.fixture(autouse=True)
def unseeded_numpy():
    """Undo the `np.random.seed` of an earlier test, or of Hypothesis, which would cause a warning about tasks that draw."""
    numpy_random = sys.modules.get("numpy.random")
    # That call drops the seed sequence, and only a new generator has one again.
    if numpy_random is not None and numpy_random.get_bit_generator().seed_seq is None:
        numpy_random.set_bit_generator(numpy_random.MT19937())


@pytest.fixture(scope="session")
def watched():
    """The leak check as a context manager, for tests that share something that is slow to start."""
    return watch


@pytest.fixture(scope="module")
def bucket():
    """The URL of a folder in a bucket on moto's S3 server.

    The endpoint is in the environment, for child programs too.
    """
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
        # moto keeps the buckets of earlier servers in this process, so the name must be unique.
        s3fs.S3FileSystem().mkdir(f"values-{port}")
        yield f"s3://values-{port}/etl"
        s3fs.S3FileSystem.clear_instance_cache()
    server.stop()


@pytest.fixture(scope="session")
def installed():
    """A Python with agentflow installed as users have it. In CI it is an environment built from the wheel."""
    return os.environ.get("AGENTFLOW_INSTALLED", sys.executable)


@pytest.fixture(scope="session")
def program():
    """Find a program by name. If it is missing, the test is skipped, or fails in CI."""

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
    """Enable SIGINT here and in child programs. A shell's background job ignores it."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.fixture
def eager(monkeypatch):
    """Renew locks three times a second, whatever the TTL, so that renewals come soon but a pause expires no lease."""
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
    """Accept the reply to the last attempt at a lock, however late it arrives."""
    from agentflow.locks import acquire

    monkeypatch.setattr(acquire, "LAST_TRY_S", 60.0)
