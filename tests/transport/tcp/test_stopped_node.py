from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from agentflow.core.raft.messages import Message, RaftMessageType
from agentflow.transport.tcp import Limits

MIB = 2**20


@contextmanager
def echo(folder):
    """A master in another process, and its port."""
    command = [sys.executable, str(Path(__file__).with_name("echo.py")), str(folder)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process, int(process.stdout.readline())
        finally:
            process.send_signal(signal.SIGCONT)
            process.stdin.close()


def note(source, to, text):
    return Message(RaftMessageType.APP, to, source, context=text)


def test_a_stopped_node_holds_up_nobody_and_takes_no_more_memory_than_allowed(net, certs):
    async def main():
        async with net() as start:
            m1 = await start("m1", limits=Limits(queue_bytes=2 * MIB))
            m3 = await start("m3")
            start.addresses["m2"] = "127.0.0.1", port
            m1.links.keep("m2")
            await m1.change()
            m3.links.keep("m1")
            await m1.change()

            process.send_signal(signal.SIGSTOP)
            text, taken = b"x" * 64 * 1024, 0
            misses = 0
            while misses < 50:  # the kernels' buffers take some too, a little later
                if m1.send("m2", note("m1", "m2", text)):
                    taken += 1
                    assert taken * len(text) < 40 * MIB
                else:
                    misses += 1
                await asyncio.sleep(0)
            (link,) = [link for link in m1.links._connections._links if link.peer.id == "m2"]
            assert link._waiting_bytes <= 2 * MIB
            for _ in range(100):
                assert m3.send("m1", note("m3", "m1", b"beat"))
                assert (await m1.hear()).source == "m3"

            process.send_signal(signal.SIGCONT)
            async with asyncio.timeout(20):
                while not m1.send("m2", note("m1", "m2", b"there?")):
                    await asyncio.sleep(0.001)
            assert (await m1.hear()).payload.context == b"there?"

            # It may be stopped for good: closing waits no longer than a moment.
            process.send_signal(signal.SIGSTOP)
            while m1.send("m2", note("m1", "m2", text)):
                await asyncio.sleep(0)
            async with asyncio.timeout(10):
                await m1.links.close()

    with echo(certs("m2")) as (process, port):
        asyncio.run(main())
