"""The parts of `bench_processes` that run in a separate process.

    python tests/benchmarks/other_process.py agent HOME | nats URL | attach HOME | attach-dask ADDRESS

It prints one line when it is ready, or the seconds that it took, and exits when its standard input is closed.
"""

from __future__ import annotations

import asyncio
import sys
import time
from typing import Any


def answer_as_agent(home: str) -> None:
    """Attach to a cluster, and give back what the agent `answering` is asked."""
    import agentflow as af

    cluster = af.Cluster(home=home)
    with cluster.agent("answering") as agent:

        @agent.on("task_request")
        async def answer(message: af.AgentMessage) -> Any:
            return message.content

        ready("ready")
    cluster.close()


async def answer_on_nats(url: str) -> None:
    """Give back what is asked on a server's subject `answering`."""
    import nats

    connection = await nats.connect(url)

    async def answer(message: Any) -> None:
        await message.respond(message.data)

    await connection.subscribe("answering", cb=answer)
    await connection.flush()
    await asyncio.to_thread(ready, "ready")
    await connection.close()


def attach(home: str) -> None:
    """Have a cluster again, with its first answer."""
    import agentflow as af

    af.Cluster  # noqa: B018 - imported before the time is taken
    began = time.perf_counter()
    cluster = af.Cluster(home=home)
    cluster.client("attached").get("x")
    took = time.perf_counter() - began
    cluster.close()
    ready(took)


def attach_dask(address: str) -> None:
    """The same with Dask's scheduler."""
    from distributed import Client

    began = time.perf_counter()
    with Client(address) as client:
        client.nthreads()
        took = time.perf_counter() - began
    ready(took)


def ready(line: object) -> None:
    """Write a line, and wait for the end of the input."""
    print(line, flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["agent", home]:
            answer_as_agent(home)
        case ["nats", url]:
            asyncio.run(answer_on_nats(url))
        case ["attach", home]:
            attach(home)
        case ["attach-dask", address]:
            attach_dask(address)
        case _:
            raise SystemExit(__doc__)
