"""Only a filter that is meant for it hides a warning about wrong results."""

import subprocess
import sys
import warnings

import pytest

from agentflow.errors.suspect_results import SuspectResults, warn_of_results


@pytest.mark.parametrize(
    ("ignored", "count"),
    [
        ([], 1),
        ([{}], 1),
        ([{"category": UserWarning}], 1),
        ([{"message": "other"}, {}], 1),
        ([{"message": "mixed"}, {}], 0),
        ([{}, {"category": SuspectResults}], 0),
    ],
)
def test_the_warning_is_shown_once_at_the_callers_line_unless_a_filter_names_it(ignored, count):
    with warnings.catch_warnings(record=True, action="default") as seen:
        for each in ignored:
            warnings.filterwarnings("ignore", **each)
        for _ in range(2):
            warn_of_results("mixed")
    assert [each.filename for each in seen] == [__file__] * count


PROGRAM = """
import sys, threading, warnings, agentflow as af
warnings.simplefilter(sys.argv[1])
prompt, meeting = "short", threading.Barrier(2)
@af.cache_key(ignore=["meeting"])
def ask(at):
    if at == 0:
        meeting.wait(), meeting.wait()
    return prompt
with af.Cluster(masters=1, workers=1, cache=sys.argv[2]) as cluster:
    run = cluster.map(ask, range(3), max_running=1)
    meeting.wait()
    prompt = "long"
    meeting.wait()
    run.result()
"""


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("action", ["ignore", "always"])
def test_a_script_hears_once_of_mixed_results_whatever_its_blanket_filter(action, tmp_path):
    command = [sys.executable, "-c", PROGRAM, action, tmp_path]
    shown = subprocess.run(command, capture_output=True, text=True, timeout=150).stderr
    assert (shown.count("results are mixed"), shown.count("results may be mixed")) == (1, 1), shown
