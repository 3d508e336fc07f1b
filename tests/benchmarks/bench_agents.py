"""Compare the speed of agent messaging with nats-py on a loopback nats-server and with plain asyncio queues.

    python tests/benchmarks/bench_agents.py [--requests 2000] [--messages 100000] [--repeat 3]

Request and response: the latency of one request at a time, as p50 and p99 in milliseconds. One way: the
messages that the receiver handles per second of wall-clock time and of CPU time (of all threads of this
process, but not of nats-server). The best repeat is reported, because it is the least affected by other
load. The targets in a kernel are a p50 of 0.2 ms and 100,000 messages per second.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import agentflow as af
from tests.support.nats_server import NatsServer

CONTENT = {"action": "get_status", "n": 7}
SHORT = "ping"
AIM_P50_MS = 0.2
AIM_PER_S = 100_000


class Case:
    """One way to talk, measured some times."""

    def __init__(self, name: str, run: Callable[[int], Any]) -> None:
        self.name = name
        self.run = run
        self.found: list[tuple[float, ...]] = []


def percentile(times: list[float], share: float) -> float:
    """Return a percentile in milliseconds."""
    return sorted(times)[min(len(times) - 1, int(len(times) * share))] * 1000


async def timed(ask: Callable[[], Any], count: int) -> list[float]:
    """Ask one thing after the other."""
    times = []
    for _ in range(count):
        began = time.perf_counter()
        await ask()
        times.append(time.perf_counter() - began)
    return times


# --- agentflow --------------------------------------------------------------------------------------------


class Pair:
    """Two agents of the kernel: one answers, and counts what it is told."""

    def __enter__(self) -> Pair:
        self.a, self.b = af.AgentCommunication("a"), af.AgentCommunication("b")
        self.count, self.want, self.full = 0, -1, threading.Event()

        @self.b.on("task_request")
        async def answer(message: af.AgentMessage) -> Any:
            return message.content

        @self.b.on("status_update")
        async def take(message: af.AgentMessage) -> None:
            self.count += 1
            if self.count == self.want:
                self.full.set()

        return self

    def __exit__(self, *error: object) -> None:
        self.a.close()
        self.b.close()

    async def ask_many(self, count: int) -> list[float]:
        """Ask from a loop, one after the other."""
        return await timed(lambda: self.a.request("b", CONTENT), count)

    def ask_blocking(self, count: int) -> list[float]:
        """Ask from a plain thread, as a cell without `await` does."""
        times = []
        for _ in range(count):
            began = time.perf_counter()
            self.a.request("b", CONTENT).result(30)
            times.append(time.perf_counter() - began)
        return times

    def expect(self, count: int) -> None:
        """Begin to count."""
        self.count, self.want = 0, count
        self.full.clear()

    def sent_all(self) -> None:
        """Wait until all have been handled."""
        if not self.full.wait(60):
            raise RuntimeError(f"{self.count} of {self.want} messages were handled")

    async def send_many(self, content: Any, count: int) -> None:
        """Send from a loop; awaiting is what keeps the sender from running away."""
        message = af.AgentMessage("status_update", content, to="b")
        for _ in range(count):
            await self.a.send_to_agent(message)

    def send_blocking(self, content: Any, count: int) -> None:
        """Send from a plain thread."""
        message = af.AgentMessage("status_update", content, to="b")
        for _ in range(count):
            self.a.send_to_agent(message).result(30)


# --- bare queues ------------------------------------------------------------------------------------------


async def ask_queues(count: int) -> list[float]:
    """Ask a task through a queue, and wait on a future."""
    loop = asyncio.get_running_loop()
    inbox: asyncio.Queue[Any] = asyncio.Queue()

    async def answer() -> None:
        while True:
            content, future = await inbox.get()
            future.set_result(content)

    async def ask() -> Any:
        future = loop.create_future()
        inbox.put_nowait((CONTENT, future))
        return await asyncio.wait_for(future, 5)

    task = asyncio.create_task(answer())
    times = await timed(ask, count)
    task.cancel()
    return times


async def send_queues(count: int) -> None:
    """Put messages into a queue of the same bound as a mailbox, and take them out."""
    inbox: asyncio.Queue[Any] = asyncio.Queue(1000)

    async def handle(content: Any) -> None:
        pass

    async def take() -> None:
        for _ in range(count):
            await handle(await inbox.get())

    task = asyncio.create_task(take())
    for _ in range(count):
        await inbox.put(SHORT)
    await task


# --- nats -------------------------------------------------------------------------------------------------


async def ask_nats(url: str, count: int) -> list[float]:
    """Ask over a loopback server, each side with a connection of its own."""
    import nats

    one, other = await nats.connect(url), await nats.connect(url)

    async def answer(message: Any) -> None:
        await message.respond(message.data)

    await other.subscribe("b", cb=answer)
    await other.flush()
    times = await timed(lambda: one.request("b", b'{"action":"get_status","n":7}', timeout=5), count)
    await one.close()
    await other.close()
    return times


async def send_nats(url: str, count: int) -> None:
    """Send over a loopback server, and wait until all have been handled."""
    import nats

    one, other = await nats.connect(url), await nats.connect(url)
    full = asyncio.Event()
    seen = 0

    async def take(message: Any) -> None:
        nonlocal seen
        seen += 1
        if seen == count:
            full.set()

    await other.subscribe("b", cb=take)
    await other.flush()
    for number in range(count):
        await one.publish("b", b"ping")
        if number % 1000 == 999:
            await one.flush()
    await one.flush()
    await asyncio.wait_for(full.wait(), 60)
    await one.close()
    await other.close()


# --- measuring --------------------------------------------------------------------------------------------


def one_way(run: Callable[[int], Any], count: int) -> tuple[float, float]:
    """Return messages a second of wall time and of CPU time."""
    wall, cpu = time.perf_counter(), time.process_time()
    run(count)
    return count / (time.perf_counter() - wall), count / (time.process_time() - cpu)


def agents_one_way(pair: Pair, send: Callable[[int], Any]) -> Callable[[int], None]:
    """Send, and wait until all have been handled."""

    def run(count: int) -> None:
        pair.expect(count)
        send(count)
        pair.sent_all()

    return run


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--requests", type=int, default=2000)
    parser.add_argument("--messages", type=int, default=100_000)
    parser.add_argument("--repeat", type=int, default=3)
    options = parser.parse_args()
    program = shutil.which("nats-server", path="/usr/local/bin:/usr/bin:/usr/sbin:/sbin:/bin")
    if program is None:
        print("nats-server is not installed, and this compares with it: apt-get install nats-server")
        return 2
    with NatsServer(program) as server, Pair() as pair:
        asked = [
            Case("agents, from agentflow's loop", lambda n: af.run_sync(pair.ask_many(n))),
            Case("agents, from a loop of one's own", lambda n: asyncio.run(pair.ask_many(n))),
            Case("agents, blocking, from a thread", pair.ask_blocking),
            Case("nats-py over loopback", lambda n: asyncio.run(ask_nats(server.url, n))),
            Case("bare asyncio queues", lambda n: asyncio.run(ask_queues(n))),
        ]
        told = [
            Case(
                "agents, from agentflow's loop",
                agents_one_way(pair, lambda n: af.run_sync(pair.send_many(SHORT, n))),
            ),
            Case(
                "agents, from a loop of one's own",
                agents_one_way(pair, lambda n: asyncio.run(pair.send_many(SHORT, n))),
            ),
            Case("agents, from a thread", agents_one_way(pair, lambda n: pair.send_blocking(SHORT, n))),
            Case(
                "agents, from a thread, dictionaries",
                agents_one_way(pair, lambda n: pair.send_blocking(CONTENT, n)),
            ),
            Case("nats-py over loopback", lambda n: asyncio.run(send_nats(server.url, n))),
            Case("bare asyncio queues", lambda n: asyncio.run(send_queues(n))),
        ]
        for case in asked:
            case.run(200)  # warm
        for _ in range(options.repeat):
            for case in asked:
                times = case.run(options.requests)
                case.found.append((percentile(times, 0.5), percentile(times, 0.99)))
            for case in told:
                case.found.append(one_way(case.run, options.messages))
    print(f"{'request and response':36} {'p50 ms':>9} {'p99 ms':>9}")
    for case in asked:
        p50, p99 = min(case.found)
        print(f"{case.name:36} {p50:9.3f} {p99:9.3f}")
    print(f"{'one way':36} {'wall /s':>9} {'cpu /s':>9}")
    for case in told:
        wall, cpu = max(case.found)
        print(f"{case.name:36} {wall:9,.0f} {cpu:9,.0f}")
    p50 = min(min(case.found)[0] for case in asked[:3])
    per_s = max(max(case.found)[0] for case in told[:3])
    print(
        f"aims: p50 {'met' if p50 <= AIM_P50_MS else 'MISSED'}, one way {'met' if per_s >= AIM_PER_S else 'MISSED'}"
    )
    return 0 if p50 <= AIM_P50_MS and per_s >= AIM_PER_S else 1


if __name__ == "__main__":
    sys.exit(main())
