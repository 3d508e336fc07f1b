import asyncio
import json
import re
import socket
import sys
import threading
import urllib.error
import urllib.request
from contextlib import closing

import pytest
from tornado.web import Application, RequestHandler
from tornado.websocket import WebSocketHandler, websocket_connect

from agentflow.errors import InvalidConfig
from agentflow.runtime.wait import wait_until
from agentflow.transport.http import WebServer, read_listen


class Where(RequestHandler):
    def get(self):
        self.finish(json.dumps(threading.current_thread().name))

    def post(self):
        self.finish(str(len(self.request.body)))


class Echo(WebSocketHandler):
    def on_message(self, message):
        self.write_message(message)


@pytest.fixture
def server():
    served = WebServer(Application([("/", Where), ("/echo", Echo)]), max_body_bytes=1000)
    yield served
    served.close()


def test_it_serves_from_a_thread_of_its_own_until_it_is_closed(server):
    assert json.load(urllib.request.urlopen(server.url)) == "agentflow-web"
    server.close()
    server.close()
    with pytest.raises(urllib.error.URLError):
        urllib.request.urlopen(server.url)
    assert "agentflow-web" not in {thread.name for thread in threading.enumerate()}


def test_closing_ends_a_websocket_too(server):
    async def main():
        link = await websocket_connect(server.url.replace("http", "ws") + "/echo")
        await link.write_message("hello")
        assert await link.read_message() == "hello"
        await asyncio.to_thread(server.close)
        assert await link.read_message() is None
        link.close()

    # An old jupyter-client replaces `asyncio.run` by one that leaves the threads of the loop's executor running.
    with asyncio.Runner() as runner:
        runner.run(main())


def test_a_request_that_is_too_big_is_refused(server):
    with urllib.request.urlopen(server.url, data=b"x" * 1000) as answer:
        assert answer.read() == b"1000"
    with pytest.raises((urllib.error.HTTPError, ConnectionError, urllib.error.URLError)) as refused:
        urllib.request.urlopen(server.url, data=b"x" * 1001)
    if isinstance(refused.value, urllib.error.HTTPError):
        refused.value.close()


def test_a_taken_port_is_named_whatever_option_it_came_from(server):
    port = server.address[1]
    with pytest.raises(InvalidConfig, match=rf"^cannot listen at 127\.0\.0\.1:{port}: .*instead$") as error:
        WebServer(Application([]), port, field="metrics")
    assert error.value.field == "metrics"


@pytest.mark.parametrize("listen", ["", "localhost", "::1", "1:2:3", ":80", "65536", "host:port", -1, "1.5"])
def test_an_invalid_listen_address_is_refused(listen):
    with pytest.raises(
        InvalidConfig,
        match=f"^{re.escape(repr(listen))} is not .*; write PORT for this machine alone, or HOST:PORT",
    ):
        read_listen(listen)


def test_all_addresses_are_reached_by_the_loopback_one():
    server = WebServer(Application([("/", Where)]), "0.0.0.0:0")
    try:
        assert server.url == f"http://127.0.0.1:{server.address[1]}"
        assert socket.create_connection(("127.0.0.1", server.address[1])).close() is None
    finally:
        server.close()


@pytest.mark.skipif(sys.platform != "linux", reason="other systems drop a connection that cannot be accepted")
def test_a_server_that_is_out_of_descriptors_logs_one_line_and_answers_afterwards(caplog):
    resource = pytest.importorskip("resource")
    server, usual = WebServer(Application([])), resource.getrlimit(resource.RLIMIT_NOFILE)
    with closing(server), socket.socket() as caller:
        caller.settimeout(60)
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, usual[1]))
        try:
            caller.connect(server.address)
            assert wait_until(None, lambda: bool(caplog.records), 60)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, usual)
        (line,) = caplog.records
        caller.sendall(b"GET / HTTP/1.0\r\n\r\n")
        assert b" 404 " in caller.recv(100)
    assert "Too many open files" in line.getMessage()
