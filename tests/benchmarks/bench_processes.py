"""Compare a cluster of processes with the usual tool for each of its jobs, in alternating rounds.

    python tests/benchmarks/bench_processes.py [--only etcd,dask] [--rounds 3] [--json FILE] [--kind kernel]

This program starts and stops all servers, which listen on loopback and keep their data in a temporary
folder. A ratio above 1 means that agentflow is faster. Tools that are not installed are skipped and
listed. To install all of them:

    pip install pysyncobj==0.3.17 grpcio nats-py distributed ipyparallel ray
    apt-get install etcd-server nats-server

* Commits: the client and the leader are in different processes. PySyncObj is also measured in its
  leader's process, where it is fastest. "Many" is the best case of each system: keys passed to `set_many`
  by one thread, 1,000 requests in flight to etcd, and 20,000 commands in flight to PySyncObj. "Without
  fsync" means that agentflow's disks are files in memory (/dev/shm); PySyncObj stores nothing.
* The leader busy-polls, unless `AGENTFLOW_BUSY_POLLING=0` is set.
* Tasks: two worker processes.
* Start: the time until the first task is done. Attach: the time until the first reply, in a process that
  has already imported the package.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import platform
import time
from collections.abc import Iterator
from pathlib import Path

import own_clusters as own
import task_engines as engines
from etcd_members import etcd_members
from figures_page import write_table
from paired_rounds import Measures, Pair, Quantity, Row, Side, compare, needs, program
from pysyncobj_members import pysyncobj

MEMORY = "/dev/shm"

AT_LEADER = "PySyncObj at its leader"

QUANTITIES = {
    "commits 1": Quantity("commits/s, one at a time", aims={"PySyncObj": 1.0, AT_LEADER: 1.0, "etcd": 0.5}),
    "commits many": Quantity("commits/s, many at a time", aims={"PySyncObj": 1.0, AT_LEADER: 1.0}),
    "tasks": Quantity("small tasks/s", aims={"Dask": 10.0}),
    "trip": Quantity("round trip of a task, ms", more=False),
    "work": Quantity("pure Python on two cores, calls/s"),
    "ask": Quantity("request and answer, ms", more=False),
    "start": Quantity("start until the first task is done, s", more=False),
    "attach": Quantity("attach from a new process, s", more=False, limit=0.5),
}


@contextlib.contextmanager
def nats(requests: int) -> Iterator[Measures]:
    """Request and answer through a server."""
    needs("nats")
    server_path = program("nats-server")
    import nats as client

    from tests.support.nats_server import NatsServer

    async def ask(url: str) -> list[float]:
        connection = await client.connect(url)
        times = await own.timed(
            lambda: connection.request("answering", b'{"action":"get_status","n":7}', timeout=5), requests
        )
        await connection.close()
        return times

    with NatsServer(server_path) as server, own.in_other_process("nats", server.url):
        yield {"ask": lambda: own.median_ms(ask(server.url))}


@contextlib.contextmanager
def starting_dask() -> Iterator[Measures]:
    """Start and attach with Dask."""
    needs("distributed")
    from distributed import Client, LocalCluster

    settings = {"n_workers": 4, "threads_per_worker": 1, "dashboard_address": ":0", "silence_logs": 50}

    def start() -> float:
        began = time.perf_counter()
        with LocalCluster(**settings) as cluster, Client(cluster) as client:
            assert client.submit(engines.square, 3).result() == 9
            return time.perf_counter() - began

    def attach(address: str) -> float:
        with own.in_other_process("attach-dask", address) as seconds:
            return float(seconds)

    with LocalCluster(**settings) as cluster:
        yield {"start": start, "attach": lambda: attach(cluster.scheduler_address)}


def pairs(kind: str, folder: str | None, seconds: float, requests: int) -> list[Pair]:
    """What is measured beside what."""

    def tasks() -> contextlib.AbstractContextManager[Measures]:
        return own.tasks(kind, folder)

    def commits(where: str | None) -> Side:
        return lambda: own.commits(kind, where, seconds)

    return [
        Pair(commits(MEMORY), "PySyncObj", lambda: pysyncobj(seconds, at_leader=False), ", no fsync"),
        Pair(commits(MEMORY), AT_LEADER, lambda: pysyncobj(seconds, at_leader=True), ", no fsync"),
        Pair(commits(folder), "etcd", lambda: etcd_members(seconds, folder), ", fsync"),
        Pair(tasks, "one core", engines.one_core),
        Pair(tasks, "Dask", engines.dask),
        Pair(tasks, "ipyparallel", engines.ipyparallel),
        Pair(tasks, "Ray", engines.ray),
        Pair(lambda: own.agents(kind, folder, requests), "nats-py", lambda: nats(requests)),
        Pair(lambda: own.starting(kind, folder), "Dask", starting_dask),
    ]


def main() -> None:
    """Print a row as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--only", default="", help="comma-separated parts of tool names")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5, help="how long to measure each commit rate")
    parser.add_argument("--requests", type=int, default=500)
    parser.add_argument("--folder", help="a folder on the disk to measure; by default the temporary folder")
    parser.add_argument("--kind", choices=["kernel", "processes"], default="processes")
    parser.add_argument("--json", type=Path)
    parser.add_argument("--write", action="store_true", help="write the results to the pages of figures")
    given = parser.parse_args()
    # Workers and engines import the benchmark's functions.
    here = Path(__file__).parent
    os.environ["PYTHONPATH"] = os.pathsep.join(
        [str(here), str(here.parents[1]), os.environ.get("PYTHONPATH", "")]
    )
    os.environ.setdefault("AGENTFLOW_BUSY_POLLING", "1")
    words = given.only.lower().split(",")
    rows: list[Row] = []
    began = time.perf_counter()
    print(
        f"{os.cpu_count()} cores, Python {platform.python_version()}, medians of up to {given.rounds} rounds"
    )
    for pair in pairs(given.kind, given.folder, given.seconds, given.requests):
        if any(word in pair.peer.lower() for word in words):
            found, why = compare(QUANTITIES, pair, given.rounds)
            rows += found
            for row in found:
                print(row.line(), flush=True)
            if why:
                print(f"  left out: {why}", flush=True)
    print(f"took {time.perf_counter() - began:.0f} s")
    if given.json:
        given.json.write_text(json.dumps([row.as_json() for row in rows], indent=2))
    if given.write:
        write_table("Clusters of processes", rows)


if __name__ == "__main__":
    main()
