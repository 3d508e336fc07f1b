"""A process without free descriptors logs one line, and accepts the waiting connections once it has some again."""

import asyncio
import contextlib
import socket
import sys

import pytest

from agentflow.transport.tcp.listener import RETRY_S, Listener, ShortageLog

resource = pytest.importorskip("resource")
CALLERS = 20


@pytest.mark.skipif(sys.platform != "linux", reason="other systems drop a connection that cannot be accepted")
def test_running_out_of_descriptors_logs_one_line_and_loses_no_connection(caplog):
    async def main():
        accepted, failures = asyncio.Queue(), asyncio.Queue()

        class Accepted(asyncio.Protocol):
            def connection_made(self, transport):
                accepted.put_nowait(transport)

        class Counting(ShortageLog):
            def add(self, error):
                super().add(error)
                failures.put_nowait(asyncio.get_running_loop().time())

        listener = Listener(Accepted, Counting("m1"))
        address = await listener.listen("127.0.0.1", 0)
        usual = resource.getrlimit(resource.RLIMIT_NOFILE)
        with contextlib.ExitStack() as stack:
            for _ in range(CALLERS):
                stack.enter_context(socket.create_connection(address))
            resource.setrlimit(resource.RLIMIT_NOFILE, (3, usual[1]))
            try:
                first, second = await failures.get(), await failures.get()
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, usual)
            for _ in range(CALLERS):
                (await accepted.get()).close()
        await listener.close()
        assert second - first > RETRY_S / 2

    asyncio.run(asyncio.wait_for(main(), 60))
    (line,) = caplog.records
    assert "m1 cannot make or accept connections: Too many open files" in line.getMessage()
    assert "ulimit -n" in line.getMessage()
