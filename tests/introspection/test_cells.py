"""Code from cells, in a real kernel. `.ci/versions oldest` repeats these tests with Colab's IPython and ipykernel."""

import re

import pytest
from jupyter_client.manager import run_kernel

# jupyter_client warns that a kernel on loopback speaks TCP.
pytestmark = pytest.mark.filterwarnings("ignore")


@pytest.fixture(autouse=True)
def nothing_left_behind():
    """The kernel and its clusters serve all tests; `cell` checks for leaks after the last one."""


@pytest.fixture(scope="module")
def cell(tmp_path_factory, watched):
    """Run a cell, and return what it printed and its traceback."""

    def run(code, **metadata):
        request = client.session.msg(
            "execute_request", {"code": code, "silent": False, "stop_on_error": False}, metadata=metadata
        )
        client.shell_channel.send(request)
        text = ""
        while True:
            message = client.get_iopub_msg()
            if message["parent_header"].get("msg_id") != request["msg_id"]:
                continue
            content = message["content"]
            if content.get("execution_state") == "idle":
                return re.sub(r"\x1b\[[\d;]*m", "", text).strip()
            text += content.get("text", "") + "\n".join(content.get("traceback", ()))

    folder = tmp_path_factory.mktemp("kernel")
    with watched(), run_kernel(cwd=str(folder), extra_arguments=[f"--ipython-dir={folder}"]) as client:
        run("import agentflow as af, inspect, warnings")
        yield run


@pytest.fixture(scope="module", params=["threads", "processes"])
def cluster(cell, request):
    """Give the kernel a variable `cluster`."""
    cell(f"cluster = af.Cluster(masters=1, workers=1, executor={request.param!r}, cache={request.param!r})")
    yield
    cell("cluster.close()")


@pytest.mark.ci_cases(1)
def test_a_failure_names_its_cell_and_quotes_its_line(cell, cluster):
    number = cell("def price(row):\n    return row['pirce']\nprint(len(In) - 1)\n\n")
    shown = cell("print(cluster.submit(price, {}).wait()._repr_mimebundle_())")
    assert f"Cell In[{number}], line 2, in price" in shown
    assert "return row[" in shown


@pytest.mark.ci_cases(1)
def test_a_traceback_shows_the_users_line_and_each_note_once(cell, cluster):
    cell("def load():\n    error = KeyError(7)\n    error.add_note('in file'.upper())\n    raise error")
    shown = cell("cluster.submit(load).result()")
    assert "----> 4     raise error" in shown
    assert shown.count("IN FILE") == 1
    assert "agentflow/" not in shown


def test_a_task_can_read_the_source_of_a_function_from_a_cell(cell, cluster):
    cell(source := "def double(x):\n    return 2 * x")
    assert cell("print(cluster.submit(inspect.getsource, double, cache=False).result())") == source


def test_what_a_task_prints_and_its_warning_are_shown_once_in_the_cell(cell, cluster):
    cell("def noisy():\n    print('row', 7)\n    warnings.warn('a guess')")
    shown = cell("run = cluster.submit(noisy).wait()")
    assert shown.count("UserWarning: a guess") == 1
    assert shown.count("row 7") == 1
    assert cell("print(run.frames.attempts().stdout[0])").startswith("row 7")


def test_the_cache_finds_a_function_in_another_cell_but_not_after_an_edit(cell, cluster):
    call = "run = cluster.submit(tax, 10)\nprint(run.result(), run.frames.tasks().cached[0])"
    assert cell(f"def tax(x): return 2 * x\n{call}") == "20 False"
    assert cell(f"# moved\ndef tax(x): return 2 * x\n{call}") == "20 True"
    assert cell(f"def tax(x): return 3 * x\n{call}") == "30 False"


def test_a_written_test_contains_a_class_without_methods_from_its_latest_cell(cell):
    cell("class Limits:\n    most = 1")
    cell("class Limits:\n    most = 0")
    cell("class Node:\n    def on_start(self, ctx):\n        assert Limits.most")
    assert "class Limits:\n    most = 0" in cell("print(af.explore({'a': Node}).to_test())")


@pytest.mark.parametrize("metadata", [{"cellId": "a"}, {"colab": {"cell_id": "b"}}], ids=["jupyter", "colab"])
def test_a_cell_that_runs_again_gets_its_cluster_back(cell, metadata):
    cell("first = af.Cluster(masters=1, workers=1)", **metadata)
    cell("second = af.Cluster(masters=1, workers=1)", **metadata)
    assert cell("print(first is second)\nfirst.close()") == "True"
