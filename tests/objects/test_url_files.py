"""A bucket that is unavailable for a while: moto, behind a switch that makes it fail."""

from __future__ import annotations

import errno
import logging
import pickle
import re
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import s3fs
from moto.server import DomainDispatcherApplication, create_backend_app
from polling import until
from werkzeug.serving import make_server

import agentflow as af
from agentflow.core.control.commands import Settlement, TaskKind
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.standing import Standing
from agentflow.errors import StorageFailed
from agentflow.execution.submission.compile import compile_flow
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.executors.base import CallOutcome
from agentflow.objects import FileStore, url_files
from agentflow.objects.files import RemoteFiles
from agentflow.remote.values import AnnouncedValues, checked_url

KEY = ("value", 7)
PATIENCE = 60


class Service:
    """Answers as moto does, except for requests whose method is in `failing`."""

    def __init__(self):
        self.moto = DomainDispatcherApplication(create_backend_app)
        self.reset()

    def reset(self):
        self.failing, self.how, self.keys = (), "503 Service Unavailable", []
        self.failures = threading.Semaphore(0)

    def fail(self, *methods):
        self.failing = methods or ("GET", "HEAD", "PUT", "POST", "DELETE")

    def recover_after(self, failures):
        assert all(self.failures.acquire(timeout=PATIENCE) for _ in range(failures))
        self.failing = ()

    def __call__(self, environ, start):
        self.keys.append(re.search(r"Credential=(\w+)", environ["HTTP_AUTHORIZATION"])[1])
        if environ["REQUEST_METHOD"] not in self.failing:
            return self.moto(environ, start)
        self.failures.release()
        if self.how == "drop":
            environ["werkzeug.socket"].shutdown(socket.SHUT_RDWR)
            raise ConnectionError
        start(self.how, [("Content-Length", "0")])
        return []


@pytest.fixture(scope="module", autouse=True)
def running():
    logging.getLogger("werkzeug").setLevel(logging.WARNING)
    service = Service()
    server = make_server("127.0.0.1", 0, service, threaded=True)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        patch.setenv("AWS_ACCESS_KEY_ID", "test")
        patch.setenv("AWS_SECRET_ACCESS_KEY", "test")
        # The libraries' own retries would only make these tests slow.
        patch.setenv("AWS_MAX_ATTEMPTS", "1")
        patch.setattr(s3fs.S3FileSystem, "retries", 1)
        s3fs.S3FileSystem(skip_instance_cache=True).mkdir("outages")
        yield service
    server.shutdown()
    thread.join()


@pytest.fixture
def service(running):
    running.reset()
    return running


@pytest.fixture
def url(request):
    return f"s3://outages/{request.node.originalname}-{time.monotonic_ns()}"


@pytest.fixture
def short_limit(monkeypatch):
    monkeypatch.setattr(url_files, "OUTAGE_SECS_MAX", 0.1)


def through_outage(service, call):
    """Return the result of a call that begins during an outage, which ends after two failed requests."""
    service.failures = threading.Semaphore(0)
    service.fail()
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(call)
        service.recover_after(2)
        return result.result()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("kind", "how"),
    [(FileStore, "drop"), (RemoteFiles, "502 Bad Gateway")],
)
def test_reads_and_writes_wait_for_the_end_of_an_outage(service, url, kind, how, caplog):
    store, service.how = kind(url), how
    through_outage(service, lambda: store.put(KEY, [1, 2]))
    assert caplog.text.count("is unavailable") == 1
    assert through_outage(service, lambda: store.get(KEY)) == [1, 2]
    sent = pickle.dumps(store.reference(KEY))
    assert through_outage(service, lambda: pickle.loads(sent)) == [1, 2]
    assert KEY in store


def test_the_first_submission_of_a_connection_waits_too(service, url):
    values = AnnouncedValues(lambda: {"w1": url}, Standing, None)
    through_outage(service, lambda: values.put(KEY, 1))
    assert through_outage(service, lambda: KEY in values), "an outage is not a missing value"
    assert values.get(KEY) == 1


def test_a_worker_that_was_told_to_wait_starts_through_an_outage(service, url):
    assert through_outage(service, lambda: checked_url(url, waits=True)) == url


def test_a_url_of_the_user_that_does_not_answer_is_refused_without_waiting(service, url):
    service.fail()
    with pytest.raises(af.InvalidConfig, match="cannot be written to"):
        RemoteFiles(url)


def test_a_refusal_of_the_service_is_raised_without_waiting(service, url):
    store, service.how = RemoteFiles(url), "403 Forbidden"
    service.fail()
    with pytest.raises(PermissionError):
        store.put(KEY, 1)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EACCES, errno.ENOENT])
def test_a_full_or_forbidden_disk_is_no_outage(number):
    assert not url_files.is_transient(OSError(number, "no"))


def test_past_the_limit_the_error_names_the_store_and_the_value_is_not_lost(service, url, short_limit):
    store = FileStore(url)
    store.put(KEY, 1)
    service.fail()
    with pytest.raises(StorageFailed, match=rf"the store {url} was unavailable for \d+ s.*run.retry"):
        store.get(KEY)
    service.reset()
    assert store.get(KEY) == 1


def test_removals_do_not_wait_and_spare_what_is_written_again(service, url, monkeypatch):
    monkeypatch.setattr(url_files, "REMOVAL_SECS_MAX", 0.01)
    store, other = RemoteFiles(url), RemoteFiles(url)
    keys = ["being removed", "queued", "last"]
    for key in keys:
        store.put(key, "old")
    service.fail("DELETE")
    for key in keys:
        assert store.delete(key)
        assert key not in store
    store.put("queued", "new")
    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(store.put, "being removed", "new")
        service.recover_after(2)
        written.result()
    until(lambda: "last" not in other)
    assert [other.get(key) for key in keys[:2]] == ["new", "new"]


def test_closing_ends_the_wait_and_names_what_stays(service, url, caplog):
    store = FileStore(url)
    service.fail()
    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(store.put, KEY, 1)
        assert service.failures.acquire(timeout=PATIENCE)
        store.close()
        with pytest.raises(StorageFailed):
            written.result(PATIENCE)
    assert re.search(r"outages/.*/agentflow-\w+ could not be removed", caplog.text)


def test_a_run_outlasts_an_outage_and_can_be_retried_after_a_long_one(service, url, monkeypatch):
    flow = af.Workflow("chain")
    flow.add(len, flow.add(list, "abc"))
    with af.Cluster(masters=1, workers=1, objects=url) as cluster:
        run = through_outage(service, lambda: cluster.submit(flow).wait(PATIENCE))
        assert run.result() == 3
        assert len(run.frames.attempts()) == 2
        monkeypatch.setattr(url_files, "OUTAGE_SECS_MAX", 0.1)
        service.fail()
        run = cluster.submit(list, "abc")
        with pytest.raises(af.TaskFailed, match="was unavailable for"):
            run.result(timeout=PATIENCE)
        service.reset()
        run.retry()
        assert run.result(timeout=PATIENCE) == ["a", "b", "c"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("error", "reported"), [(None, "StoreUnavailable"), (KeyError("x"), "KeyError")])
def test_a_worker_reports_an_attempt_although_it_can_store_nothing(
    service, url, short_limit, error, reported
):
    store, flow = RemoteFiles(url), af.Workflow("one")
    flow.add(abs, -1)
    store.put(("payload", "p"), compile_flow(flow, key="p", payload="p")[1])
    order = Order(attempt=1, run="run-1", task=0, id="abs", number=1, payload="p", kind=TaskKind.CALL, call=0)
    service.fail()
    completion = CallRunner(store).complete(order, CallOutcome(1, error, 0.0, 1.0))
    assert completion.settlement is Settlement.FAILED
    assert completion.error.type == reported


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "variable"), [(FileStore, "AWS_ACCESS_KEY_ID"), (RemoteFiles, "FSSPEC_S3_KEY")]
)
def test_a_new_store_and_its_references_use_the_corrected_key(service, url, monkeypatch, kind, variable):
    if variable == "FSSPEC_S3_KEY":
        monkeypatch.setenv("FSSPEC_S3_SECRET", "test")
    for key in ("mistyped", "corrected"):
        monkeypatch.setenv(variable, key)
        service.reset()
        store = kind(url)
        store.put(KEY, 1)
        assert pickle.loads(pickle.dumps(store.reference(KEY))) == 1
        assert set(service.keys) == {key}
