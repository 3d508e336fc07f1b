"""The view of a finished run offers a check, which runs only when asked and holds up no other action."""

import decimal
import threading

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail
from agentflow.web.shared_view import ViewRegistry


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1) as cluster:
        yield cluster


def snapshot(scene):
    reading = ClusterReading(scene.cluster, Tail())
    scene.fixed(reading)
    return scene.snapshot(reading)


def press(scene, name):
    return scene.action(name, {}).call()["check"]


def ended(scene):
    until(lambda: not press(scene, "check progress")["running"])
    return press(scene, "check progress")


def test_the_button_repeats_as_many_calls_as_it_says_and_none_before_it_is_pressed(cluster):
    for size, offered in [(3, 3), (100, 20)]:
        calls = []
        note = calls.append
        run = cluster.map(lambda item, note=note: note(item) or item, range(size)).wait()
        scene = RunScene(run)
        assert snapshot(scene)["check"]["calls"] == offered
        assert len(calls) == size
        assert scene.action("check", {}).line == f"cluster.runs[{run.id!r}].check()"
        press(scene, "check")
        assert f"Repeated {offered} of {size} calls; all agree." in ended(scene)["html"]


def test_the_sample_grows_to_cover_every_function(sim):
    flow = af.Workflow()
    for at in range(25):
        flow.add(eval(f"lambda: {at}"))
    run = sim.submit(flow).wait()
    scene = RunScene(run)
    assert snapshot(scene)["check"]["calls"] == 25
    assert scene.action("check", {}).line == f"cluster.runs[{run.id!r}].check(sample=25)"


def test_an_unfinished_an_empty_and_a_released_run_have_no_button(sim):
    runs = [sim.map(abs, [1], duration=600), sim.map(abs, []), sim.map(abs, [1]).wait()]
    runs[-1].release()
    assert not any("check" in snapshot(RunScene(run)) for run in runs)


def test_the_web_page_neither_offers_nor_runs_a_check(cluster):
    run = cluster.map(abs, [1]).wait()
    scene = ViewRegistry(cluster, control=True, values=True).view(f"run/{run.id}").scene
    assert "check" not in snapshot(scene)
    with pytest.raises(af.InvalidConfig, match="no action 'check'"):
        scene.action("check", {})


def test_a_slow_check_can_be_followed_and_stopped_and_a_second_click_starts_no_other(cluster):
    entered, may_return = threading.Semaphore(0), threading.Event()

    def slow(item):
        if item and threading.current_thread().name == "agentflow-check":
            entered.release()
            assert may_return.wait(SOON)
        return item

    run = cluster.map(slow, range(5)).wait()
    scene = RunScene(run)
    snapshot(scene)
    assert press(scene, "check")["running"]
    assert entered.acquire(timeout=SOON)
    press(scene, "check")
    assert press(scene, "stop check")["stopping"]
    may_return.set()
    assert ended(scene)["message"] == "The check was stopped after 2 of 5 calls, without a verdict."
    assert not entered.acquire(blocking=False)


def test_the_calls_of_the_button_have_the_decimal_context_of_the_notebook(cluster):
    with decimal.localcontext(prec=3):
        run = cluster.map(lambda n: decimal.Decimal(1) / n, [3]).wait()
        scene = RunScene(run)
    snapshot(scene)
    press(scene, "check")
    assert "The same results as a loop" in ended(scene)["html"]


def test_a_verdict_escapes_the_values_that_it_shows(cluster):
    run = cluster.map(lambda _: f"<script>{threading.current_thread().name}", ["<img src=x>"])
    html = run.check()._repr_mimebundle_()["text/html"]
    assert "Other results than a loop" in html
    assert "&lt;script&gt;MainThread" in html
    assert "<script>" not in html
    assert "<img" not in html


@pytest.mark.slow
def test_the_cause_of_a_failure_says_if_only_processes_have_raised_it(cluster):
    run = cluster.map(int, list("abc"), executor="processes").wait()
    (cause,) = snapshot(RunScene(run))["causes"]
    assert 'executor="threads"' in cause["note"]
