"""Three etcd members on loopback, with their data in the benchmark's folder, and a client of their leader.

The client uses gRPC, etcd's native protocol, over one connection. Its two requests are encoded by hand,
so that no generated code is needed.
"""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench_raft import ports, wait
from paired_rounds import Measures, needs, program

MANY = 1_000
"""Commands that are open at once; more made it no faster."""

PUT = b"\x0a\x01x\x12\x011"
"""`PutRequest(key="x", value="1")`."""


def etcd(
    server: str, name: str, folder: Path, client: str, peer: str, everyone: str
) -> subprocess.Popen[bytes]:
    """Start a member."""
    command = [server, "--name", name, "--data-dir", str(folder / name), "--log-level", "error"]
    command += ["--listen-client-urls", f"http://{client}", "--advertise-client-urls", f"http://{client}"]
    command += ["--listen-peer-urls", f"http://{peer}", "--initial-advertise-peer-urls", f"http://{peer}"]
    with (folder / f"{name}.log").open("wb") as log:
        return subprocess.Popen([*command, "--initial-cluster", everyone], stdout=log, stderr=log)


def leads(channel: Any) -> bool:
    """Whether the member at the other end leads: it is asked for its status."""
    import grpc

    try:
        answer = channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=2)
    except grpc.RpcError:
        return False
    status = fields(answer)
    return status.get(4, 0) == fields(status[1])[2]  # its leader, and the member's own number in the header


def fields(message: bytes) -> dict[int, Any]:
    """Read the numbers and the bytes of a protobuf message."""
    found: dict[int, Any] = {}
    at = 0

    def number() -> int:
        nonlocal at
        value, shift = 0, 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    while at < len(message):
        tag = number()
        value: Any = number()
        if tag & 7 == 2:
            value, at = message[at : at + value], at + value
        found[tag >> 3] = value
    return found


@contextlib.contextmanager
def members(folder: str | None) -> Iterator[Any]:
    """Three members, and a channel to the one that leads."""
    needs("grpc")
    server = program("etcd")
    import grpc

    addresses = ports(6)
    clients, peers = addresses[:3], addresses[3:]
    names = [f"m{number}" for number in range(3)]
    everyone = ",".join(f"{name}=http://{peer}" for name, peer in zip(names, peers, strict=True))
    with contextlib.ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=folder)))
        for name, client, peer in zip(names, clients, peers, strict=True):
            member = etcd(server, name, place, client, peer, everyone)
            stack.callback(member.wait)
            stack.callback(member.terminate)
        # Loopback is no business of a proxy's.
        options = [("grpc.enable_http_proxy", 0)]
        channels = [stack.enter_context(grpc.insecure_channel(each, options=options)) for each in clients]
        leading: list[Any] = []
        wait(lambda: bool(leading.extend(filter(leads, channels)) or leading))
        yield leading[0]


@contextlib.contextmanager
def etcd_members(seconds: float, folder: str | None) -> Iterator[Measures]:
    """Commits a second."""
    with members(folder) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")

        def single() -> float:
            count, began = 0, time.perf_counter()
            while time.perf_counter() - began < seconds:
                put(PUT)
                count += 1
            return count / (time.perf_counter() - began)

        def many() -> float:
            free, done = threading.Semaphore(MANY), 0

            def end(answer: Any) -> None:
                nonlocal done
                answer.result()
                done += 1
                free.release()

            began = time.perf_counter()
            while time.perf_counter() - began < seconds:
                free.acquire()
                put.future(PUT).add_done_callback(end)
            rate = done / (time.perf_counter() - began)
            for _ in range(MANY):
                free.acquire()
            return rate

        yield {"commits 1": single, "commits many": many}
