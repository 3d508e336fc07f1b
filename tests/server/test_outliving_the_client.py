"""A run belongs to the cluster: the script that submitted it may be killed, and another one gets the results."""

import signal
import subprocess
import sys

import psutil
import pytest
from own_program import running

SUBMITS = """
import pathlib, sys, time
import agentflow as af

def gated(gate, value):
    while not pathlib.Path(gate).exists():
        time.sleep(0.01)
    return value

def squares(*values):
    return [value * value for value in values]

cluster = af.Cluster(masters=3, workers=2, home=sys.argv[1])
flow = af.Workflow("outliving")
flow.add(squares, 2, flow.add(gated, sys.argv[2], 3, id="gated"), id="squares")
run = cluster.submit(flow)
print(run.id, flush=True)
run.result()
print("the script was not killed in time")
"""

TAKES_OVER = """
import sys
import agentflow as af

with af.Cluster(home=sys.argv[1]) as cluster:
    run = cluster.attach(sys.argv[2])
    print(run.result(timeout=60), run.results(), list(cluster.runs) == [run.id])
"""

ENDS = "import sys, agentflow as af; af.Cluster(home=sys.argv[1]).shutdown()"


def script(code, *arguments):
    return subprocess.run(
        [sys.executable, "-c", code, *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def processes_of(home):
    return [each for each in psutil.process_iter(["cmdline"]) if str(home) in (each.info["cmdline"] or ())]


@pytest.mark.slow
@pytest.mark.smoke
def test_a_run_outlives_the_script_that_submitted_it(tmp_path):
    home, gate = tmp_path / "home", tmp_path / "gate"
    try:
        with running([sys.executable, "-c", SUBMITS, home, gate], stdout=subprocess.PIPE, text=True) as first:
            run = first.stdout.readline().strip()
            first.send_signal(signal.SIGKILL)
        assert first.returncode == -signal.SIGKILL
        assert run, "the script ended before it had submitted anything"
        gate.touch()
        second = script(TAKES_OVER, home, run)
        assert second.stdout == "[4, 9] {'gated': 3, 'squares': [4, 9]} True\n", second.stderr
        # Three masters, two workers, and the guard of these.
        assert len(processes_of(home)) == 6, "a client that closes the cluster leaves it running"
    finally:
        ended = script(ENDS, home)
    assert ended.returncode == 0, ended.stderr
    _, alive = psutil.wait_procs(processes_of(home), timeout=10)
    assert alive == []
