"""A task's error can be caught, understood and debugged like that of a plain call."""

import asyncio
import dataclasses
import gc
import io
import json
import pickle
import subprocess
import traceback
import urllib.error
import weakref

import pandas as pd
import pytest

import agentflow as af


@pytest.fixture(params=["threads", pytest.param("processes", marks=pytest.mark.slow)])
def cluster(request):
    with af.Cluster(masters=1, workers=1, executor=request.param) as made:
        yield made


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=1)


def error_of(run):
    with pytest.raises(af.TaskFailed) as caught:
        run.result(timeout=60)
    return caught.value


def throw(make):
    raise make()


def invert(number):
    doubled = 2 * int(number)
    return 2 // doubled


def variables(error):
    return list(traceback.walk_tb(error.__traceback__))[-1][0].f_locals


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    code: int


class Final(LookupError):
    def __init__(self, *, code):
        self.code, self.task = code, "mine"

    def __init_subclass__(cls):
        raise TypeError("it is final")


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize(
    ("make", "attribute"),
    [
        (lambda: KeyError("price"), "args"),
        (lambda: OSError(2, "missing", "a.csv"), "filename"),
        (lambda: UnicodeDecodeError("utf-8", b"a\xff", 1, 2, "bad"), "start"),
        (lambda: subprocess.CalledProcessError(3, "ls"), "returncode"),
        (lambda: json.JSONDecodeError("bad", "{x", 1), "colno"),
        (lambda: SyntaxError("bad", ("a.py", 1, 1, "x y")), "lineno"),
        (lambda: ExceptionGroup("several", [ValueError(1)]), "message"),
        (lambda: ModuleNotFoundError("no", name="x"), "name"),
        (lambda: AttributeError("no", name="x"), "name"),
        (lambda: MemoryError("full"), "args"),
        (lambda: af.CommandFailed("no", status=3), "status"),
        (lambda: Frozen(7), "code"),
        (lambda: Final(code=7), "code"),
    ],
)
def test_the_error_has_the_class_and_attributes_that_the_function_raised(sim, make, attribute):
    direct, chunked = error_of(sim.submit(throw, make)), error_of(sim.map(throw, [make], chunksize=2))
    assert direct.task == "throw"
    for error in (direct, chunked, pickle.loads(pickle.dumps(chunked))):
        assert isinstance(error, type(make()))
        assert getattr(error, attribute) == getattr(make(), attribute)
        assert "'throw' of run-" in "".join(traceback.format_exception_only(error))


def test_the_body_of_an_http_error_can_be_read(sim):
    run = sim.submit(throw, lambda: urllib.error.HTTPError("url", 404, "no", {}, io.BytesIO(b"body")))
    error = error_of(run)
    assert isinstance(error, urllib.error.HTTPError)
    assert (error.code, error.read()) == (404, b"body")
    error.close()


def test_an_error_of_pydantic_keeps_its_details(sim):
    pydantic = pytest.importorskip("pydantic", minversion="2.10")
    run = sim.apply(
        lambda text: pydantic.TypeAdapter(int).validate_python(text), pd.Series(["x"]), chunksize=2
    )
    with pytest.raises(pydantic.ValidationError) as caught:
        run.result()
    assert caught.value.errors()[0]["input"] == "x"


@pytest.mark.parametrize("kind", [StopIteration, SystemExit, asyncio.CancelledError, af.Closed])
def test_a_class_that_the_caller_would_mistake_for_its_own_is_left_out(sim, kind):
    assert type(error_of(sim.submit(throw, kind))) is af.TaskFailed
    assert not isinstance(error_of(sim.map(throw, [kind], chunksize=2)), kind)


@pytest.mark.parametrize("chunksize", [None, 2])
def test_the_timeout_of_a_socket_is_an_os_error_but_not_the_timeout_of_the_wait(sim, chunksize):
    error = error_of(sim.map(throw, [TimeoutError], chunksize=chunksize))
    assert isinstance(error, OSError)
    assert not isinstance(error, TimeoutError)


def test_the_class_survives_earlier_runs_that_no_variable_holds(cluster):
    last = cluster.submit(str, cluster.submit(abs, cluster.submit(invert, 0))).wait()
    assert isinstance(error_of(last), ZeroDivisionError)
    assert isinstance(error_of(last), af.UpstreamFailed)


def test_the_class_survives_a_nested_run(sim):
    run = sim.submit(lambda: af.Simulation(masters=1, workers=1).submit(invert, 0).result())
    assert isinstance(error_of(run), ZeroDivisionError)


@pytest.mark.parametrize("chunksize", [None, 1, 3])
def test_the_error_of_apply_names_the_label_of_the_row(sim, chunksize):
    rows = pd.DataFrame({"number": [1, 1, 1, 1, 0]}, index=list("abcde"))
    assert "at row 'e': ZeroDivisionError" in str(error_of(sim.apply(invert, rows, chunksize=chunksize)))


def test_items_are_counted_across_chunks_and_batches(sim):
    message = r"^'invert' of run-\d+ failed on worker-1 at item 37: "
    with pytest.raises(ZeroDivisionError, match=message):
        sim.map(invert, range(-37, 3), chunksize=5).result()
    with pytest.raises(ZeroDivisionError, match=message):
        list(sim.imap(invert, range(-37, 3), buffersize=4))


def test_a_later_run_names_the_item_that_failed_in_an_earlier_one(sim):
    with pytest.raises(ZeroDivisionError, match=r"^'sum' .* because 'invert' .* at item 37: "):
        sim.submit(sum, sim.map(invert, range(-37, 3), chunksize=5)).result()


@pytest.fixture
def late(sim):
    """Return a function like `invert` whose failure for 0 comes after all others."""

    def late(number):
        if number == 0 and sim.now < 30:
            raise af.NotYet(wait_secs=30)
        return invert(number)

    return late


@pytest.mark.slow
@pytest.mark.parametrize("way", ["run", "run in chunks", "run of a run", "map", "computed map", "later step"])
def test_a_task_that_takes_a_whole_map_raises_the_error_that_a_loop_would(sim, late, way):
    items, flow = [1, 0, "x"], af.Workflow()
    if way == "run":
        flow.add(sum, sim.map(late, items))
    elif way == "run in chunks":
        flow.add(sum, sim.map(late, items, chunksize=2))
    elif way == "run of a run":
        flow.add(str, sim.submit(sum, sim.map(abs, sim.map(late, items))))
    elif way == "map":
        flow.add(sum, flow.map(late, items))
    elif way == "computed map":
        flow.add(sum, flow.map(late, flow.add(list, items)))
    else:
        flow.add(str, flow.add(sum, flow.map(abs, flow.map(late, items))))
    assert isinstance(error_of(sim.submit(flow)), ZeroDivisionError)


@pytest.mark.slow
def test_a_task_waits_for_no_earlier_item_that_it_does_not_take_and_for_no_other_input(sim, late):
    flow = af.Workflow()
    items = flow.map(late, [1, 0, "x"])
    last = flow.add(max, flow.add(late, 0, id="other"), items[0], items[2])
    with pytest.raises(ValueError, match="invalid literal"):
        sim.submit(flow).result(last)
    assert sim.now < 30


@pytest.mark.slow
@pytest.mark.parametrize("way", ["chunks", "computed items", "returned workflows"])
def test_a_map_raises_the_error_that_a_loop_would(sim, late, way):
    def in_workflow(number):
        flow = af.Workflow()
        flow.add(late, number)
        return flow

    items = [1, 0, "x"]
    if way == "chunks":
        run = sim.map(late, items, chunksize=2)
    else:
        run = sim.map(late if way == "computed items" else in_workflow, sim.submit(list, items))
    assert isinstance(error_of(run), ZeroDivisionError)
    assert type(run.exception()) is ZeroDivisionError


def test_the_error_has_the_variables_or_a_line_that_finds_them(cluster, request):
    error = error_of(cluster.map(invert, [1, "0", 0, 0.0]).wait())
    if request.node.callspec.params["cluster"] == "processes":
        line = error.__notes__[0].partition(": ")[2].replace("True", "False")
        with pytest.raises(ZeroDivisionError) as caught:
            eval(line)
        error = caught.value
    assert variables(error) == {"number": "0", "doubled": 0}


def test_only_the_latest_failure_keeps_its_variables(sim):
    made = []

    def fail():
        data = io.StringIO()
        made.append(weakref.ref(data))
        raise ValueError

    runs = [sim.submit(fail).wait() for _ in range(3)]
    gc.collect()
    assert [each() is not None for each in made] == [False, False, True]
    assert "rerun('fail', debug=True)" in error_of(runs[0]).__notes__[0]


def test_exception_returns_that_of_an_earlier_run(sim):
    assert type(sim.submit(abs, sim.submit(invert, 0)).exception()) is ZeroDivisionError
