"""Measure latency and throughput between two local processes, over TCP with TLS 1.3.

    python tests/benchmarks/bench_transport.py [--trips 5000] [--messages 100000] [--repeat 3]

Round trip: one message and its reply at a time, as p50 and p99 in microseconds. One way: messages per
second from the first send to the last arrival, and the sender's CPU time per message. The best repeat is
reported.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from agentflow.core.raft.messages import Entry, Message, RaftMessageType
from agentflow.core.record import Record
from agentflow.transport.certificates import issue, make_authority
from agentflow.transport.tcp import Credentials, Links

ECHO = Path(__file__).parents[1] / "transport" / "tcp" / "echo.py"


class Sender:
    """The process that measures, connected to the one that answers."""

    def __init__(self, folder: Path, port: int) -> None:
        self.answered = asyncio.Event()
        self.connected = asyncio.Event()
        self.links = Links(
            Credentials(folder),
            "m1",
            receive=lambda sent: self.answered.set(),
            address_of=lambda peer: ("127.0.0.1", port),
            changed=lambda peer, here: self.connected.set(),
        )

    def send(self, entries: tuple[Entry, ...], text: bytes) -> bool:
        """Send what a leader sends."""
        message = Message(RaftMessageType.APP, "m2", "m1", 7, 7, 1000, entries, 999, context=text)
        return self.links.send(Record(0, 0.0, "m1", "send", 5, 4, 3, "m1", "m2", "MsgApp", message))

    async def trips(self, count: int) -> list[float]:
        """Send and wait for the answer, one at a time; return the microseconds of each, sorted."""
        times = []
        for _ in range(count):
            self.answered.clear()
            began = time.perf_counter()
            assert self.send((), b"?")
            await self.answered.wait()
            times.append((time.perf_counter() - began) * 1e6)
        return sorted(times)

    async def one_way(self, count: int, size: int) -> tuple[float, float]:
        """Send many; return messages a second, and microseconds of CPU for each."""
        entries = (Entry(1000, 7, b"x" * size),) if size else ()
        self.answered.clear()
        began, cpu = time.perf_counter(), time.process_time()
        for number in range(count):
            while not self.send(entries, b"?" if number == count - 1 else b""):
                await asyncio.sleep(0.0005)
            if not number % 50:
                await asyncio.sleep(0)
        await self.answered.wait()
        return count / (time.perf_counter() - began), (time.process_time() - cpu) / count * 1e6


async def main(options: argparse.Namespace, folder: Path, port: int) -> None:
    """Measure and print."""
    sender = Sender(folder, port)
    sender.links.keep("m2")
    await sender.connected.wait()
    trips = min(
        [await sender.trips(options.trips) for _ in range(options.repeat)], key=lambda each: sum(each)
    )
    print(f"round trip: p50 {trips[len(trips) // 2]:.0f} µs, p99 {trips[len(trips) * 99 // 100]:.0f} µs")
    for size, share in ((0, 1), (1_000, 2), (100_000, 50)):
        runs = [await sender.one_way(options.messages // share, size) for _ in range(options.repeat)]
        rate, cpu = max(runs)
        print(f"one way, {size:>7,} bytes: {rate:>9,.0f} messages/s, {cpu:.1f} µs of the sender's CPU each")
    await sender.links.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--trips", type=int, default=5000)
    parser.add_argument("--messages", type=int, default=100_000)
    parser.add_argument("--repeat", type=int, default=3)
    with tempfile.TemporaryDirectory() as place:
        certificates = Path(place)
        make_authority(certificates / "authority", "bench")
        for name in ("m1", "m2"):
            issue(certificates / "authority", certificates / name, name, "master")
        command = [sys.executable, str(ECHO), str(certificates / "m2")]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as echo:
            assert echo.stdin is not None
            assert echo.stdout is not None
            try:
                asyncio.run(main(parser.parse_args(), certificates / "m1", int(echo.stdout.readline())))
            finally:
                echo.stdin.close()
