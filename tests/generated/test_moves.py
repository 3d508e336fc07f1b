"""Generated programs and long maps with `executor="auto"`, and with several executors in one graph."""

import pytest

from agentflow.executors.spawning import has_gil

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

needs_gil = pytest.mark.skipif(not has_gil(), reason='without a GIL, "auto" stays on threads')

TELLS_ITS_PROCESS = """\
import os, re, time
import agentflow as af
import moves, probes

moves.alternate({pattern!r}, waits=True)
cluster = af.Cluster(masters=1, workers=1, max_tasks=1, executor='auto', **probes.PATIENT)
pids = cluster.map(lambda _: time.sleep(0.01) or os.getpid(), range(60)).result()
cluster.shutdown()

moves.require_round_trip()
assert probes.trial.is_oracle or re.search('tp+t', ''.join('t' if pid == os.getpid() else 'p' for pid in pids))
"""


@needs_gil
@pytest.mark.parametrize(
    ("arguments", "mode"),
    [
        ("--on auto --seeds 19", "ipython"),
        ("--on mixed --seeds 6", "script"),
        pytest.param("--maps --on auto --seeds 42", "script", marks=pytest.mark.smoke),
        ("--maps --on mixed --seeds 29", "script"),
    ],
)
def test_calls_that_move_to_processes_and_back_give_the_answers_of_a_plain_loop(
    campaign, tmp_path, arguments, mode
):
    path = tmp_path / "program.py"
    path.write_text(campaign(*arguments.split(), "--print") + "\nmoves.require_round_trip()\n")
    assert campaign(path, "--as", mode, "--shrink", 0) == "1 of 1 programs passed\n"


@needs_gil
def test_the_check_of_round_trips_agrees_with_the_process_ids_of_the_calls(campaign, tmp_path):
    patterns = {tmp_path / "moving.py": "tp", tmp_path / "staying.py": "t"}
    for path, pattern in patterns.items():
        path.write_text(TELLS_ITS_PROCESS.format(pattern=pattern))
    report = campaign(*patterns, "--shrink", 0, status=1)
    assert "staying: no round trip: " in report
    assert "\n1 of 2 programs passed" in report


@pytest.mark.long
@pytest.mark.parametrize(
    "arguments",
    [
        "--on auto --seeds 0,3,9",
        "--on mixed --seeds 0:11",
        "--maps --on auto --seeds 0:6",
        "--maps --on mixed --seeds 0:6",
    ],
)
def test_more_programs_give_the_answers_of_a_plain_loop(campaign, arguments):
    assert campaign(*arguments.split()).endswith(" programs passed\n")
