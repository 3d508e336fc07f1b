"""What a node answers to probes when its loop does not."""

import threading
import urllib.error
import urllib.request
from types import SimpleNamespace

from agentflow.runtime.loops import LoopThread
from agentflow.server import endpoints


def status(url):
    try:
        with urllib.request.urlopen(url, timeout=30) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_a_node_whose_loop_hangs_is_neither_live_nor_ready(monkeypatch):
    monkeypatch.setattr(endpoints, "LOOP_TIMEOUT_SECS", 0.1)
    loops, goes_on = LoopThread.acquire(), threading.Event()
    node = SimpleNamespace(
        id="m1", loop=loops.loop, ended=threading.Event(), machine=None, meter=SimpleNamespace(read=list)
    )
    server = endpoints.serve_endpoints(node, "0")
    try:
        assert status(f"{server.url}/live") == 200
        loops.loop.call_soon_threadsafe(goes_on.wait, 60)
        assert [status(f"{server.url}/{page}") for page in ("live", "ready", "metrics")] == [503] * 3
        goes_on.set()
        assert status(f"{server.url}/live") == 200
    finally:
        goes_on.set()
        server.close()
        loops.release()
