"""Clusters of processes beside the tools people use for each of their jobs, measured in turns in one run.

    python tests/benchmarks/bench_processes.py [--only etcd,dask] [--rounds 3] [--json FILE] [--kind kernel]

Everything runs on loopback, is started here, keeps its data in a temporary folder and is ended here. A ratio above 1
means that agentflow is ahead. What is not installed is left out, and named. All peers:

    pip install pysyncobj==0.3.17 grpcio nats-py distributed ipyparallel ray
    apt-get install etcd-server nats-server

* Commits: the client is in a process of its own, and waits for a leader in another one; PySyncObj is measured in its leader's
  process too, where it costs least. "Many" are keys given to `set_many` by one thread, 1,000 open requests to etcd and 20,000
  open commands of PySyncObj: what suits each. "Without fsync" agentflow's disks are files in memory (/dev/shm); PySyncObj
  keeps nothing.
* The leader busy-polls, unless `AGENTFLOW_BUSY_POLLING=0` is set.
* Tasks: two workers, each a process.
* Start: until the first task is done. Attach: in a process that has imported the package, until the first answer.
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
    from tests.external.nats_server import NatsServer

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
    parser.add_argument("--only", default="", help="words; peers whose names have one of them")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--seconds", type=float, default=1.5, help="how long each rate of commits is measured"
    )
    parser.add_argument("--requests", type=int, default=500)
    parser.add_argument(
        "--folder", help="a folder on the disk to measure; by default that for temporary files"
    )
    parser.add_argument("--kind", choices=["kernel", "processes"], default="processes")
    parser.add_argument("--json", type=Path)
    parser.add_argument("--write", action="store_true", help="put the rows into the manual")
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
