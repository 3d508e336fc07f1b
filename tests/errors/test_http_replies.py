"""The status and `Retry-After` in the errors of HTTP libraries, here and after they have left their process."""

import asyncio
import contextlib
import json
import socket
import threading
import time
import urllib.request
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest

import agentflow as af
from agentflow.errors import CommandFailed
from agentflow.errors.http_replies import MAX_RETRY_AFTER_SECS, NO_REPLY, reply_of, retry_after_secs
from agentflow.execution.worker.failures import report_of
from agentflow.serialization.exceptions import pack_exception, unpack_exception

SENT_AT = "Sun, 06 Nov 1994 08:49:30 GMT"


class Refusing(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(429)
        self.send_header("Date", SENT_AT)
        self.send_header("retry-after", "Sun, 06 Nov 1994 08:49:37 GMT")
        self.send_header("Content-Length", "0")
        self.end_headers()


@pytest.fixture
def url():
    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        server.timeout = 10
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}/"
        thread.join()


def with_urllib(url):
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url)


def with_requests(url):
    import requests

    with requests.Session() as session:
        session.trust_env = False
        session.get(url).raise_for_status()


def with_httpx(url):
    import httpx

    httpx.get(url, trust_env=False).raise_for_status()


def with_aiohttp(url):
    import aiohttp

    async def get():
        async with aiohttp.ClientSession() as session, session.get(url) as response:
            response.raise_for_status()

    asyncio.run(get())


@pytest.mark.parametrize(
    "get",
    [
        with_urllib,
        *(pytest.param(each, marks=pytest.mark.slow) for each in (with_requests, with_httpx, with_aiohttp)),
    ],
)
def test_the_reply_is_reported_also_as_a_cause_and_from_another_process(get, url):
    with pytest.raises(Exception, match="429") as caught:
        get(url)
    wrapped = RuntimeError("gave up")
    wrapped.__cause__ = caught.value
    for error in (wrapped, caught.value):
        for report in (report_of(error), report_of(unpack_exception(pack_exception(error)))):
            assert (report.http_status, report.retry_after_secs) == (429, 7.0)


@pytest.mark.parametrize(
    ("value", "secs"),
    [
        (" 3 ", 3),
        ("0", 0),
        ("1.5", 1.5),
        ("9" * 5000, MAX_RETRY_AFTER_SECS),
        ("Sun, 06 Nov 1994 08:49:37 GMT", 7),
        ("Sunday, 06-Nov-94 08:49:37 GMT", 7),
        ("Sun Nov  6 08:49:37 1994", 7),
        ("Sat, 05 Nov 1994 08:49:37 GMT", 0),
        ("Fri, 31 Dec 9999 23:59:59 GMT", MAX_RETRY_AFTER_SECS),
        *(
            (bad, None)
            for bad in ("", " ", "-1", "nan", "inf", "1e9", "²", "soon", "6 Nov 99999 08:49:37 GMT")
        ),
    ],
    ids=lambda value: str(value)[:30],
)
def test_both_forms_of_the_header_are_read_up_to_the_cap(value, secs):
    assert retry_after_secs(value, SENT_AT) == secs


@pytest.mark.parametrize("sent_at", ["", "yesterday"])
def test_without_the_date_of_the_response_the_own_clock_counts(sent_at):
    assert 50 < retry_after_secs(formatdate(time.time() + 60, usegmt=True), sent_at) <= 60


def test_other_errors_have_no_reply():
    class Broken(Exception):
        response = property(lambda self: 1 / 0)
        headers = 5

    own_cause = ValueError()
    own_cause.__cause__ = own_cause
    for error in (KeyError("a"), CommandFailed("make failed", status=127), Broken(), own_cause):
        assert reply_of(error) == NO_REPLY


def test_a_status_needs_no_header():
    error = OSError()
    error.response = SimpleNamespace(status_code=401, headers={})
    assert reply_of(error) == (401, None, False)


@pytest.mark.parametrize(
    ("value", "secs"), [("3", 3), ("0", 0), (0, 0), (SENT_AT, 0), (None, 10), (7200, 7200)]
)
def test_not_yet_accepts_the_value_of_the_header(value, secs):
    assert af.NotYet(wait_secs=value).wait_secs == secs


def test_the_first_argument_of_not_yet_is_its_message():
    assert (str(af.NotYet("2024")), af.NotYet("2024").wait_secs) == ("2024", 10)


# --- the clients of services ------------------------------------------------------------------------------


@contextlib.contextmanager
def serving(status, body="{}"):
    class Service(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Content-Type", "application/json")
            if status == 429:
                self.send_header("Retry-After", "0")
            self.end_headers()
            self.wfile.write(body.encode())

        do_GET = do_POST

    with HTTPServer(("127.0.0.1", 0), Service) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()
            thread.join()


def raised_by(get, url):
    try:
        get(url)
    except Exception as error:
        return error
    raise AssertionError("the request has succeeded")


def with_urllib3_retry(url):
    import urllib3

    with urllib3.PoolManager(retries=urllib3.Retry(1, status_forcelist=[429, 503])) as pool:
        pool.request("GET", url)


def with_requests_retry(url):
    import requests
    import urllib3

    with requests.Session() as session:
        session.trust_env = False
        retry = urllib3.Retry(1, status_forcelist=[429, 503])
        session.mount("http://", requests.adapters.HTTPAdapter(max_retries=retry))
        session.get(url)


def with_botocore(url):
    import botocore.config
    import botocore.session

    config = botocore.config.Config(retries={"total_max_attempts": 1}, proxies={}, defaults_mode="legacy")
    keys = {"aws_access_key_id": "id", "aws_secret_access_key": "key", "region_name": "us-east-1"}
    client = botocore.session.Session().create_client("translate", endpoint_url=url, config=config, **keys)
    with contextlib.closing(client):
        client.translate_text(Text="a", SourceLanguageCode="en", TargetLanguageCode="de")


def with_google_client(url):
    import httplib2
    from googleapiclient.http import HttpRequest

    with contextlib.closing(httplib2.Http(proxy_info=None)) as http:
        HttpRequest(http, lambda _, content: content, url).execute()


def with_own_error(url):
    try:
        with_urllib(url)
    except OSError as error:
        error.close()
        raise RuntimeError("the service has failed")  # noqa: B904


def with_task_group(url):
    async def bad_row():
        raise ValueError("a bad row")

    async def send():
        results = await asyncio.gather(
            bad_row(), asyncio.to_thread(with_own_error, url), return_exceptions=True
        )
        raise ExceptionGroup("some requests have failed", results)

    asyncio.run(send())


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize(
    ("get", "has_headers"),
    [
        (with_urllib3_retry, False),
        (with_requests_retry, False),
        (with_botocore, True),
        (with_google_client, True),
        (with_own_error, True),
        (with_task_group, True),
    ],
)
def test_an_outage_is_found_in_the_error_of_a_client(get, has_headers, status):
    with serving(status) as url:
        error = raised_by(get, url)
    expected = (status, 0.0 if has_headers and status == 429 else None, True)
    assert reply_of(error) == reply_of(unpack_exception(pack_exception(error))) == expected


@pytest.mark.parametrize(
    ("code", "is_unavailable"), [("ThrottlingException", True), ("ValidationException", False)]
)
def test_aws_throttles_with_status_400(code, is_unavailable):
    with serving(400, f'{{"__type": "{code}"}}') as url:
        assert reply_of(raised_by(with_botocore, url)) == (400, None, is_unavailable)


def test_the_errors_of_google_cloud_have_their_status_without_a_response():
    from google.api_core import exceptions

    assert reply_of(exceptions.ResourceExhausted("quota")) == (429, None, True)
    assert reply_of(exceptions.InvalidArgument("too long")) == (400, None, False)


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("get", [with_urllib, with_requests, with_httpx, with_aiohttp, with_botocore])
def test_a_refused_connection_is_an_outage(get):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # without listening, so that nobody else gets the port
        error = raised_by(get, f"http://127.0.0.1:{closed.getsockname()[1]}/")
    assert reply_of(error) == (0, None, True)


def test_the_nearest_reply_counts_after_an_earlier_refusal():
    with serving(429) as busy, serving(400) as strict:
        try:
            with_own_error(busy)
        except RuntimeError:
            error = raised_by(with_own_error, strict)
    assert reply_of(error) == (400, None, False)


def test_a_refusal_that_was_handled_says_nothing_about_a_later_error():
    def with_fallback(url):
        try:
            with_own_error(url)
        except RuntimeError:
            json.loads("a bad row")

    def with_hidden_context(url):
        try:
            with_own_error(url)
        except RuntimeError:
            raise ValueError("a bad row") from None

    with serving(429) as url:
        errors = [raised_by(get, url) for get in (with_fallback, with_hidden_context)]
    for error in errors:
        assert reply_of(error) == reply_of(unpack_exception(pack_exception(error))) == NO_REPLY
