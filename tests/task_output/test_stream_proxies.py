"""A thread that is printing keeps a valid `sys.stdout`, whatever agentflow does to it meanwhile."""

import contextlib
import io
import sys
import weakref

import pytest

from agentflow.simulation.replaying.quiet import quietly
from agentflow.task_output import captured_output


@contextlib.contextmanager
def captured():
    captured_output.begin(captured_output.Capture())
    try:
        yield
    finally:
        captured_output.end()


@pytest.mark.parametrize("proxied", [captured, quietly])
def test_a_proxy_lives_as_long_as_its_stream_and_no_longer(proxied):
    def proxy_of(stream):
        with contextlib.redirect_stdout(stream), proxied():
            assert sys.stdout is not stream
            return weakref.ref(sys.stdout)

    stream = io.StringIO()
    proxy = proxy_of(stream)
    proxy_of(io.StringIO())
    assert proxy() is not None
    assert proxy_of(stream)() is proxy()
    del stream
    proxy_of(io.StringIO())
    assert proxy() is None
