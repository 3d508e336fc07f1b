"""The frames of an animation get no PNG, and every picture that stays in the notebook has one. The kernel is real."""

import nbclient
import nbformat
import pytest
from fresh_process import fresh_process, in_fresh_process
from IPython.core.displaypub import CapturingDisplayPublisher
from IPython.core.interactiveshell import InteractiveShell
from jupyter_core.utils import run_sync
from polling import SOON, until

import agentflow as af

PNG = "image/png"
FRAMES = 8
SETUP = f"""
import agentflow as af, ipywidgets
from agentflow.notebook.pictures import raster
from IPython.display import clear_output, display

sim = af.Simulation(masters=1, workers=1, seed=1)
sim.run_for(5)
drawn, stacked = [], raster.stacked
raster.stacked = lambda pngs: drawn.append(1) or stacked(pngs)

def picture():
    return sim.plot.panel()

def frames():
    for _ in range({FRAMES}):
        sim.run_for(1)
        yield
"""

# jupyter_client warns that a kernel on loopback speaks TCP.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.filterwarnings("ignore")]


@pytest.fixture(autouse=True)
def nothing_left_behind():
    """The kernel serves all tests."""


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    resources = {"metadata": {"path": tmp_path_factory.mktemp("animation")}}
    # While nbclient answers an `Output` widget, it may overlook the cell's reply. It finds that when the timeout ends.
    client = nbclient.NotebookClient(
        nbformat.v4.new_notebook(), kernel_name="python3", resources=resources, timeout=60
    )
    with client.setup_kernel():
        execute(client, SETUP)
        yield client


def execute(client, source):
    """Run a cell as `nbconvert --execute` does, and return its outputs."""
    client.nb.cells.append(nbformat.v4.new_code_cell(source))
    return client.execute_cell(client.nb.cells[-1], len(client.nb.cells) - 1).outputs


def count_drawn(client):
    """Return how many PNGs were drawn since the last call."""
    return int(execute(client, "print(len(drawn)); drawn.clear()")[0].text)


def run(client, source):
    """Return whether each output of a cell has a PNG, and how many were drawn."""
    count_drawn(client)
    outputs = execute(client, source)
    return [PNG in each.get("data", ()) for each in outputs], count_drawn(client)


@pytest.mark.parametrize(
    "frame",
    [
        pytest.param("clear_output(wait=True); display({})", marks=pytest.mark.smoke),
        "clear_output(); display({})",
        "display({}, clear=True)",
        "display({}); clear_output(wait=True)",
        "clear_output(wait=True); display({}, display_id=True)",
    ],
)
@pytest.mark.parametrize("shown", ["sim", "picture()"])
def test_only_the_first_and_the_last_frame_are_drawn_and_the_last_stays(client, frame, shown):
    count_drawn(client)
    (last,) = execute(client, f"for _ in frames(): {frame.format(shown)}")
    assert count_drawn(client) == 2
    (alone,) = execute(client, shown)
    assert last.data == alone.data
    assert PNG in last.data


def test_a_display_that_is_updated_gets_the_png_of_its_last_frame(client):
    count_drawn(client)
    (last,) = execute(
        client, "handle = display('', display_id=True)\nfor _ in frames(): handle.update(picture())"
    )
    assert count_drawn(client) == 2
    assert last.data == execute(client, "picture()")[0].data


def test_an_output_of_another_cell_gets_its_png_although_this_cell_is_cleared(client):
    (earlier,) = execute(client, "handle = display('', display_id=True)")
    assert run(client, "for _ in frames(): handle.update(picture()); clear_output()") == ([], 2)
    assert PNG in earlier.data


def test_a_frame_that_text_has_replaced_does_not_return(client):
    loop = "handle = display('', display_id=True)\nfor _ in frames(): handle.update(picture())\n"
    (last,) = execute(client, loop + "handle.update('done')")
    assert last.data == {"text/plain": "'done'"}
    (last,) = execute(client, "for _ in frames(): display(sim); clear_output(wait=True)\nprint('done')")
    assert last.text == "done\n"


@pytest.mark.parametrize("shown", ["sim", "picture()"])
def test_the_frames_in_an_output_widget_are_not_drawn(client, shown):
    loop = f"for _ in frames():\n with out: clear_output(wait=True); display({shown})"
    assert run(client, "out = ipywidgets.Output()\n" + loop) == ([], 0)


def test_clearing_an_output_widget_takes_no_png_from_the_cell(client):
    start = "out = ipywidgets.Output()\ndisplay(sim); clear_output()\n"
    loop = "for _ in frames(): display(picture()); out.clear_output()"
    assert run(client, start + loop)[0] == [True] * FRAMES


def test_every_frame_is_drawn_if_ipywidgets_does_not_list_its_widgets(client):
    execute(client, "registry = vars(ipywidgets.widgets.widget).pop('_instances')")
    try:
        assert run(client, "for _ in frames(): display(sim, clear=True)") == ([True], FRAMES)
    finally:
        execute(client, "ipywidgets.widgets.widget._instances = registry")


def test_pictures_that_are_not_replaced_all_have_a_png(client):
    assert run(client, "for _ in frames(): display(sim)")[0] == [True] * FRAMES
    loop = "for _ in frames(): clear_output(wait=True); display(sim, picture())\n"
    after = "sim.run_for(1); display(picture(), exclude=['image/png']); display(picture()); picture()"
    assert run(client, loop + after)[0] == [True, True, False, True, True]


def test_an_interrupted_animation_gets_its_last_png(client):
    client.allow_errors = True
    try:
        shown, _ = run(client, "for _ in frames(): display(picture(), clear=True)\nraise KeyboardInterrupt")
    finally:
        client.allow_errors = False
    assert shown == [True, False]


def test_a_captured_picture_has_its_png_during_an_animation(client):
    source = """
from IPython.utils.capture import capture_output
for _ in frames(): display(picture(), clear=True)
with capture_output() as captured: display(picture())
assert "image/png" in captured.outputs[0].data
"""
    assert run(client, source)[0] == [True]


def pictures_sent(client, source, **metadata):
    """Run a cell as an interactive front end does, and return the messages with its pictures."""
    content = {"code": source, "silent": False, "allow_stdin": True}
    request = client.kc.session.msg("execute_request", content, metadata=metadata)
    client.kc.shell_channel.send(request)
    sent = []
    while True:
        message = run_sync(client.kc.get_iopub_msg)(timeout=SOON)
        is_own = message["parent_header"].get("msg_id") == request["msg_id"]
        if is_own and message["content"].get("execution_state") == "idle":
            return sent
        if is_own and message["msg_type"] == "display_data":
            sent.append(message["content"]["data"])


def test_a_console_gets_the_png_of_each_frame_since_it_shows_nothing_else(client):
    sent = pictures_sent(client, "for _ in frames(): display(picture(), clear=True)")
    assert [PNG in each for each in sent] == [True] * FRAMES


@pytest.mark.parametrize("lab", [{}, {"deletedCells": []}], ids=["VS Code", "JupyterLab"])
def test_of_the_live_views_of_a_loop_only_the_first_and_the_last_are_drawn(client, lab):
    count_drawn(client)
    sent = pictures_sent(client, "for _ in frames(): display(sim, clear=True)", cellId="loop", **lab)
    assert not any(PNG in each for each in sent[1:])
    has_png = (
        "from agentflow.notebook.live import outputs; print('image/png' in outputs._outputs[-1]._content)"
    )
    until(lambda: execute(client, has_png)[0].text == "True\n")
    assert count_drawn(client) <= 2


@pytest.fixture
def process():
    with fresh_process(int) as pool:
        yield pool


@in_fresh_process
def test_a_shell_without_a_kernel_draws_an_object_once_in_each_cell():
    shell = InteractiveShell.instance(display_pub_class=CapturingDisplayPublisher, ipython_dir=".")
    shell.user_ns["sim"] = af.Simulation(masters=1, workers=1, seed=1)
    for _ in range(2):
        shell.run_cell("for _ in range(3): display(sim)\ndisplay(sim.plot.panel())").raise_error()
    assert [PNG in each["data"] for each in shell.display_pub.outputs] == [True, False, False, True] * 2
