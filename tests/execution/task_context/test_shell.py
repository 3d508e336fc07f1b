"""Commands of the shell as tasks."""

import pytest
from polling import SOON

import agentflow as af


@pytest.mark.slow
def test_a_command_is_a_task_and_what_it_writes_is_kept(at_home, tmp_path):
    flow = af.Workflow("files")
    made = flow.add(
        af.shell, "printf 'b\\na\\n' > words; echo made >&2; wc -l < words", cwd=tmp_path, id="made"
    )
    flow.add(af.shell, ["sort", "words"], cwd=tmp_path, id="sorted", after=made)
    run = at_home.submit(flow)
    assert (run.result("made", SOON).strip(), run.result("sorted", SOON)) == ("2", "a\nb")
    assert sorted(run.frames.attempts().stdout[0].split()) == ["2", "made"]  # two pipes have no common order


@pytest.mark.ci_cases(1)
def test_a_command_that_fails_says_why(anywhere):
    run = anywhere.submit(af.shell, "echo half; echo 'no space left' >&2; exit 3")
    with pytest.raises(af.TaskFailed, match=r"CommandFailed: .* ended with status 3: no space left") as told:
        run.result(timeout=SOON)
    cause = told.value.__cause__
    assert (cause.status, cause.output) == (3, "half\n")


def test_it_reads_what_it_is_given_and_nothing_else():
    assert af.shell("cat; echo $SIZE", env={"SIZE": "3"}, text="x") == "x3"
    assert af.shell("cat") == ""
    with pytest.raises(af.CommandFailed, match="by signal 9 and wrote nothing"):
        af.shell("kill -9 $$")
    with pytest.raises(af.InvalidConfig, match="a command is a line"):
        af.shell("")


def test_much_input_and_output_do_not_block_each_other():
    text = "größe\n" * 100_000
    assert af.shell("cat", text=text) + "\n" == text
    assert af.shell("printf 'a\\r\\nb\\377'", text=text) == "a\nb\\xff"
