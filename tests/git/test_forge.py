"""What web hooks say, and who may say it. The whole way, with a real Gitea, is in test_service."""

import hashlib
import hmac
import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import msgspec
import pytest

from agentflow.errors import Refused
from agentflow.git.forge import Push, is_push, is_signed, read_push, write_status
from agentflow.git.ledger import Report

COMMIT = "bffeb74224043ba2feb48d137756c8a9331c449a"


def body(**changes):
    return json.dumps(
        {"ref": "refs/heads/a/b", "after": COMMIT, "repository": {"full_name": "data/flows"}, "more": []}
        | changes
    ).encode()


def sign(data, secret=b"word"):
    return hmac.new(secret, data, hashlib.sha256).hexdigest()


@pytest.mark.parametrize("name", ["X-Gitea-Signature", "X-Forgejo-Signature"])
def test_whoever_knows_the_secret_is_heard(name):
    assert is_signed(body(), {name: sign(body())}, b"word")


@pytest.mark.parametrize(
    ("headers", "secret"),
    [
        ({}, b"word"),
        ({"X-Gitea-Signature": ""}, b"word"),
        ({"X-Gitea-Signature": "ü"}, b"word"),
        ({"X-Gitea-Signature": sign(body() + b" ")}, b"word"),
        ({"X-Gitea-Signature": sign(body(), b"other")}, b"word"),
        ({"X-Gitea-Signature": sign(body(), b"")}, b""),
        ({"X-Forgejo-Signature": sign(body(), b"other"), "X-Gitea-Signature": sign(body())}, b"word"),
    ],
)
def test_nobody_else_is_and_an_empty_secret_lets_nobody_in(headers, secret):
    assert not is_signed(body(), headers, secret)


def test_only_pushes_are_pushes():
    assert is_push({"X-Gitea-Event": "push"})
    assert is_push({"X-Forgejo-Event": "push"})
    assert not is_push({"X-Gitea-Event": "issues"})
    assert not is_push({})


def test_a_push_names_its_repository_branch_and_commit():
    assert read_push(body()) == Push("data/flows", "a/b", COMMIT)
    assert read_push(body(after="0" * 40)) == Push("data/flows", "a/b", "")
    assert read_push(body(ref="refs/tags/v1")) is None


@pytest.mark.parametrize("data", [b"", b"[]", b"{}", body(after="--all"), body(repository=None), b"\xff"])
def test_other_payloads_are_refused(data):
    with pytest.raises((msgspec.MsgspecError, UnicodeDecodeError)):
        read_push(data)


class Forge(BaseHTTPRequestHandler):
    """Stores statuses of `data/new`, and gives the server's `answer` for any other address."""

    def do_POST(self):
        posted = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status, location = self.server.answer
        if "/data/new/" in self.path:
            self.server.stored.append((self.headers["Authorization"], posted["state"]))
            status, location = 201, ""
        self.send_response(status)
        if location:
            self.send_header("Location", location.format(port=self.server.server_port, commit=COMMIT))
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def forge():
    with HTTPServer(("127.0.0.1", 0), Forge) as server:
        server.stored = []
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def tell(forge):
    report = Report("etl", "data/old", COMMIT, "failure", "1 of 1 tasks failed", "run-1", 0.0)
    write_status(f"http://127.0.0.1:{forge.server_port}", "word", report, timeout_secs=60.0)


@pytest.mark.parametrize("status", [301, 302, 307, 308])
def test_a_status_follows_a_renamed_repository(forge, status):
    forge.answer = (status, "/api/v1/repos/data/new/statuses/{commit}")
    tell(forge)
    assert forge.stored == [("token word", "failure")]


@pytest.mark.parametrize(
    ("status", "location", "said"),
    [
        (200, "", "200 OK"),
        (302, "/user/login", "redirects to /user/login"),
        (301, "/api/v1/repos/data/old/statuses/{commit}", "301"),
        (301, "http://localhost:{port}/api/v1/repos/data/new/statuses/{commit}", "change `url`"),
    ],
)
def test_a_status_that_was_not_stored_is_refused_and_goes_to_no_other_host(forge, status, location, said):
    forge.answer = (status, location)
    with pytest.raises(Refused, match=f"did not accept the status.*{said}"):
        tell(forge)
    assert not forge.stored
