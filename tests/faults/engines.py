"""Run a job of ten times the notebook's memory on Dask on other "machines", and kill a worker and the leader.

    python tests/faults/engines.py [--cap-mb 300] [--cache FOLDER]

The notebook, a `dask scheduler` and two `dask worker`s each get a network namespace, and an empty folder as their
working, home and temporary folder. Their bridge is in a namespace too, so nothing reaches the real network. The job's
module exists only in the notebook's folder. The notebook is killed if its resident memory exceeds the cap. With `--cache`,
the cluster has a cache in that folder, which all machines see.

The status is 0 if the result is right and less than 5 MB crossed the notebook's link. It needs Linux with user
namespaces, `ip`, `unshare` and `nsenter`. `tests/execution/engines/test_adapters.py` has a small version for Dask and Ray.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import os
import select
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import psutil

MB = 10**6
PART_MB = 30
MOST_TRAFFIC_MB = 5
PATIENCE_SECS = 600
SCHEDULER = "tcp://10.0.0.1:8786"
PROGRAM = [sys.executable, os.path.abspath(__file__), *sys.argv[1:]]

STEPS = f"""
import time
import numpy as np

def load(i): return np.full({PART_MB * MB // 8}, float(i))
def double(part): return 2 * part
def mean(part): return float(part.mean())
def spread(part, means): return abs(mean(part) - sum(means) / len(means))
def hang(): print("hanging"); time.sleep(4)
"""


def notebook(cap_mb: int, cache: str | None) -> None:
    """Run the job. All parts are needed at once, since the second pass starts when the first has ended."""
    from distributed import Client

    import agentflow as af

    Path("steps.py").write_text(STEPS)
    sys.path.insert(0, os.getcwd())
    steps = importlib.import_module("steps")
    count = -(-10 * cap_mb // PART_MB)
    flow = af.Workflow("two passes")
    parts = [flow.add(steps.double, flow.add(steps.load, i)) for i in range(count)]
    means = [flow.add(steps.mean, part) for part in parts]
    flow.add(sum, [flow.add(steps.spread, part, means) for part in parts], id="total")
    with (
        Client(SCHEDULER, timeout=PATIENCE_SECS) as client,
        af.Cluster(executor=client, cache=cache) as cluster,
    ):
        client.wait_for_workers(2)
        run = cluster.submit(flow)
        run.result(means[count // 2])
        print("halfway", flush=True)
        cluster.kill(cluster.leader)
        assert run.result("total") == sum(abs(2 * i - (count - 1)) for i in range(count))
        assert len(client.nthreads()) == 1
        late = cluster.submit(steps.hang, timeout=2).wait()
        assert late.frames.tasks().state.item() != "COMPLETED", "a timeout counts on another machine"
        assert "hanging" in late.frames.attempts().stdout.item(), (
            "the output of a call that never returned has arrived"
        )
    print(f"The result over {count * PART_MB:,} MB is right.", flush=True)


def ip(words: str, *prefix: str) -> None:
    subprocess.run([*prefix, "ip", *words.split()], check=True)


@contextlib.contextmanager
def machine(number: int, folder: str, *command: str) -> Iterator[subprocess.Popen[str]]:
    """Run a command at 10.0.0.`number`, behind the link `link<number>`."""
    script = 'mount -t tmpfs none "$HOME" && cd && echo && read ready && exec "$@"'
    with subprocess.Popen(
        ["unshare", "--net", "--mount", "sh", "-c", script, "sh", *command],
        env={**os.environ, "HOME": folder, "TMPDIR": folder, "DASK_LOGGING__DISTRIBUTED": "error"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            process.stdout.readline()
            ip(f"link add link{number} type veth peer name eth0 netns {process.pid}")
            ip(f"link set link{number} master switch up")
            for words in (f"address add 10.0.0.{number}/24 dev eth0", "link set eth0 up", "link set lo up"):
                ip(words, "nsenter", "--net", f"--target={process.pid}")
            # The open file keeps the namespace, and with it the link's counters, after the process has exited.
            with open(f"/proc/{process.pid}/ns/net"):
                print(file=process.stdin, flush=True)
                yield process
        finally:
            process.kill()


def network(cap_mb: int) -> bool:
    """Start the machines, and watch the notebook. Return whether all went well."""
    ip("link add switch type bridge")
    ip("link set switch up")
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:

        def dask(number: int, words: str) -> subprocess.Popen[str]:
            command = f"-m dask {words} --host 10.0.0.{number} --no-dashboard".split()
            return stack.enter_context(machine(number, folder, sys.executable, *command))

        dask(1, "scheduler")
        workers = [dask(number, f"worker {SCHEDULER} --nthreads 1 --no-nanny") for number in (2, 3)]
        program = stack.enter_context(machine(4, folder, *PROGRAM, "--role", "notebook"))
        peak_mb, deadline = 0.0, time.monotonic() + PATIENCE_SECS
        while program.poll() is None:
            peak_mb = max(peak_mb, psutil.Process(program.pid).memory_info().rss / MB)
            if peak_mb > cap_mb or time.monotonic() > deadline:
                program.kill()
            if select.select([program.stdout], [], [], 0.02)[0]:
                if (line := program.stdout.readline()) == "halfway\n":
                    workers[0].kill()
                    line = "Killed a Dask worker and the leader.\n"
                print(line, end="")
        link = psutil.net_io_counters(pernic=True)["link4"]
    traffic_mb = (link.bytes_sent + link.bytes_recv) / MB
    print(f"The notebook used {peak_mb:.0f} of {cap_mb} MB, and {traffic_mb:.2f} MB crossed its link.")
    return program.returncode == 0 and traffic_mb < MOST_TRAFFIC_MB


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--cap-mb", type=int, default=300)
    parser.add_argument("--cache", help="an absolute path")
    parser.add_argument("--role", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.role == "notebook":
        notebook(options.cap_mb, options.cache)
    elif options.role == "network":
        sys.exit(not network(options.cap_mb))
    else:
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", *PROGRAM, "--role", "network"])


if __name__ == "__main__":
    main()
