"""Writes to an argument arrive, or the call is refused. A warning fails a test."""

import asyncio
import dataclasses
import functools
import shelve
import textwrap
import threading
from contextlib import closing, nullcontext
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest

import agentflow as af


def assign(out, at):
    out[at] = 1


def assign_slice(out, at):
    out[at : at + 1] = [1]


def count(out, at):
    out[at] += 1


def append(out, at):
    out.append(at)


def assign_and_return(out, at):
    out[at] = 1
    return out


def read(out, at):
    found = {}
    found[at] = out
    return found[at]


@pytest.mark.parametrize("fn", [assign, assign_slice, count, append])
def test_an_executor_refuses_a_call_that_only_writes_to_its_copy(live, fn):
    with live.as_executor() as pool, pytest.raises(af.InvalidConfig, match="writes to its argument 'out'"):
        pool.submit(fn, [0], 0)


@pytest.mark.parametrize("fn", [assign_and_return, read])
def test_a_call_that_uses_its_copy_is_accepted(live, fn):
    with live.as_executor() as pool:
        assert pool.submit(fn, [1], 0).result() == [1]


def in_workflow(cluster, fn):
    flow = af.Workflow()
    flow.map(fn, flow.add(range, 3), out={})
    return cluster.submit(flow).result()


def in_stream(cluster, fn):
    with closing(cluster.imap(fn, range(6), out={}, buffersize=2)) as results:
        return list(results)


WAYS = {
    "submit": lambda cluster, fn: [cluster.submit(fn, n, {}).result() for n in range(2)],
    "partial": lambda cluster, fn: cluster.map(functools.partial(fn, out={}), [1, 2]).result(),
    "lambda": lambda cluster, fn: cluster.map(lambda row: fn(1, out=row), [{}]).result(),
    "map": lambda cluster, fn: cluster.map(fn, [1, 2], out={}).result(),
    "zipped chunks": lambda cluster, fn: cluster.map(fn, [1, 2], [{}, {}], chunksize=2).result(),
    "columns": lambda cluster, fn: cluster.apply(fn, af.grid(n=[1, 2]), out={}).result(),
    "values": lambda cluster, fn: cluster.apply(fn, pd.Series([1, 2]), args=({},)).result(),
    "imap": in_stream,
    "workflow": in_workflow,
}


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize("way", WAYS)
def test_every_way_to_submit_refuses_before_a_run_exists(live, way):
    def record(n, out):
        out[n] = n * len(out)

    before = set(live.runs)
    with pytest.raises(
        af.InvalidConfig, match=r"record\(\) writes to its argument 'out' in line .*`return out`"
    ):
        WAYS[way](live, record)
    assert set(live.runs) <= before


def test_a_lambda_may_pass_on_a_variable_of_the_program(live):
    out = [0, 0]
    live.map(lambda at: assign(out, at), [0, 1]).result()
    assert out == [1, 1]


def test_a_workflow_that_a_task_returns_is_refused_too(live):
    def plan():
        flow = af.Workflow()
        flow.add(assign, [0], 0)
        return flow

    with pytest.raises(af.TaskFailed, match="writes to its argument 'out'"):
        live.submit(plan).result()


def function_of(body):
    """Return a function with this body, which may call `send` for an effect and add to `kept`."""
    names = {"send": lambda *_: None, "kept": [], "nullcontext": nullcontext, "asyncio": asyncio}
    exec(f"{'async ' * ('await' in body)}def fn(out, other=None):\n{textwrap.indent(body, ' ')}", names)
    return names["fn"]


@pytest.mark.parametrize(
    ("body", "value"),
    [
        ("out += 1", np.zeros(2)),
        ("out[0][1] = 1", np.zeros((2, 2))),
        ("out['a'].append(1)", {"a": []}),
        ("out.loc[0, 'a'] = 1", pd.DataFrame({"a": [0]})),
    ],
)
def test_a_write_through_an_operator_or_an_item_is_refused(live, body, value):
    with pytest.raises(af.InvalidConfig, match="writes to its argument 'out'"):
        live.submit(function_of(body), value).result()


class Client:
    def update(self):
        return "sent"


@pytest.mark.parametrize(
    ("body", "value"),
    [
        ("out.append(1); print(out)", []),
        ("out.append(1); return len(locals())", []),
        ("out.append(1); return [len(out) for _ in 'a']", []),
        ("out['a'] = 1; return out.to_csv()", pd.DataFrame()),
        ("out['a'] = 1; return 'select * from out'", pd.DataFrame()),
        ("return out.add(1)", pd.DataFrame({"a": [0]})),
        ("return out.loc[0, 'a']", pd.DataFrame({"a": [0]})),
        ("out = other = {}; out[0] = 1; return other", {}),
        ("other = [0]; other[out[0]] += 1; return other", [0]),
        ("other = {}; other[0] = out[0]; return other", [0]),
        ("other = [0]; other += out; return other", [0]),
        ("out += 1", 1),
        ("out[0].update()", [Client()]),
    ],
)
def test_a_correct_function_is_accepted(live, body, value):
    live.submit(function_of(body), value).result()


def test_a_write_that_another_argument_shows_is_accepted(live):
    state = {"log": []}
    assert live.submit(function_of("out.append(1); return other"), state["log"], state).result() == {
        "log": [1]
    }


def test_a_write_to_a_mapped_file_is_accepted(live, tmp_path):
    mapped = np.asarray(np.memmap(tmp_path / "numbers", mode="w+", shape=2))
    live.submit(function_of("out[1] = 2"), mapped).result()
    assert mapped.tolist() == [0, 2]


def test_dask_stores_into_an_array_as_with_a_thread_pool(live):
    da, target = pytest.importorskip("dask.array"), np.zeros(4)
    with live.as_executor() as pool:
        da.store(da.ones(4, chunks=2), target, scheduler=pool)
    assert target.all()


def test_a_method_with_inplace_is_refused_unless_the_frame_is_used(live):
    def clean(frame):
        frame.fillna({"a": 0}, inplace=True)

    def cleaned(frame):
        frame.fillna(0, inplace=True)
        return frame

    def returned(frame):
        return frame.fillna(0, inplace=True)

    frame = pd.DataFrame({"a": [1, None]})
    assert all(live.submit(fn, frame).wait().ok for fn in (cleaned, returned))
    with pytest.raises(af.InvalidConfig, match="writes to its argument 'frame'"):
        live.submit(clean, frame).wait()


@dataclasses.dataclass
class Order:
    price: int = 1
    total: int = 0
    lines: list = dataclasses.field(default_factory=lambda: [{"price": 1}])

    def add_total(self):
        self.total = 2 * self.price

    def __call__(self, row):
        row["total"] = self.price * row["price"]


@dataclasses.dataclass(slots=True)
class Point:
    price: int = 1
    total: int = 0


ROW = {"price": 1, "total": 0, "tags": [], "sums": {"net": 0}}
FRAME = pd.DataFrame({"price": [1, 2]})

LOST = [
    ("out['total'] = out['price'] * 2", ROW),
    ("out['total'] += out['price']", ROW),
    ("out['sums']['net'] = round(out['price'])", ROW),
    ("out['total'] = len(out) if out['price'] else 0", ROW),
    ("out['total'] = sum(out['price'] * n for n in range(3))", ROW),
    ("out['total'], out['net'] = divmod(out['price'], 2)", ROW),
    ("out['tags'].append(out['price'])", ROW),
    ("out.update(total=out['price'])", ROW),
    ("return out.update(total=out['price'])", ROW),
    ("sums = out['sums']\nsums['net'] = out['price']", ROW),
    ("if out['price']:\n out['total'] = 1\nelse:\n out['total'] = 2", ROW),
    ("if not out['price']:\n return\nout['total'] = 1", ROW),
    ("send(out)\nout['total'] = out['price']", ROW),
    ("out['total'] = out['price']\nsend(out['price'], other)", ROW),
    ("out['net'] = 1\nnet = abs(out['net'])\nout['total'] = net", ROW),
    ("try:\n out['total'] = 1 / out['price']\nexcept ZeroDivisionError:\n send(out)", ROW),
    ("with nullcontext(out['price']) as price:\n out['total'] = price", ROW),
    ("out['total'] = await asyncio.sleep(0, out['price'])", ROW),
    ("for row in out:\n row['total'] = len(row)", [ROW]),
    ("for row in out:\n price = abs(row['price'])\n row['total'] = price", [ROW]),
    ("for at in range(len(out)):\n if out[at] < 0:\n  out[at] = 0", [-1]),
    ("for name in out.columns:\n out[name] = out[name].fillna(0)", FRAME),
    ("out.total = out.price * 2", Order()),
    ("out.total += out.price", Point()),
    ("out.total = out.price", SimpleNamespace(price=1)),
    ("for line in out.lines:\n line['total'] = line['price']", Order()),
    ("out['total'] = out.price * 2", FRAME),
    ("out.loc[out.price > 1, 'price'] = 0", FRAME),
    ("out.columns = [name.upper() for name in out.columns]", FRAME),
    ("out[:] = out * 2", np.ones(2)),
    ("out[other:other] += out.sum()", np.ones(2)),
    ("out[0][1] = out.sum()", np.ones((2, 2))),
]

READ = [
    ("out['total'] = out.price\nout.to_csv()", FRAME),
    ("out['total'] = out['price']\nsend(out['total'])", ROW),
    ("out['total'] = out['price']\nreturn out['price']", ROW),
    ("out['total'] = out['price']\nreturn out['total'] or None", ROW),
    ("out['total'] = out['price']\nassert out['total']", ROW),
    ("out['total'] = out['price']\nsend(locals())", ROW),
    ("out['total'] = out['price']\nawait asyncio.sleep(0, out)", ROW),
    ("out['total'] = out['price']\nother and super().save()", ROW),
    ("out = out.copy()\nout['total'] = out['price']", ROW),
    ("row = other or out\nrow['total'] = out['price']", ROW),
    ("view = out.values()\nout['total'] = out['price']\nsend(view)", ROW),
    ("def save(): send(out)\nout['total'] = out['price']\nsave()", ROW),
    ("sums = out['sums']\nsums['net'] = 1\nsend(out)", ROW),
    ("kept.append(out)\nout['total'] = out['price']", ROW),
    ("global last\nlast = out\nout['total'] = out['price']", ROW),
    ("with nullcontext(out):\n out['total'] = out['price']", ROW),
    ("try:\n out['total'] = out['price']\nfinally:\n send(out)", ROW),
    ("try:\n out['total'] = out['price']\n send()\nexcept OSError:\n send(out)", ROW),
    ("old = out['price']\nout['price'] = 2\nsend(out)\nout['price'] = old", ROW),
    ("for _ in range(2):\n send(out)\n out['total'] += out['price']", ROW),
    ("while out['total'] < 2:\n reply = send()\n out['total'] += out['price']", ROW),
    ("for row in out:\n row['total'] = row['price']\nsend(out)", [ROW]),
    ("for row in out:\n row['total'] = row['price']\n send(row)", [ROW]),
    ("out.total = out.price\nout.add_total()", Order()),
]


@pytest.mark.ci_cases(9)
@pytest.mark.parametrize(("body", "value"), LOST)
def test_a_function_without_a_result_that_ends_with_a_store_is_refused(live, body, value):
    with pytest.raises(af.InvalidConfig, match="writes to its argument 'out'"):
        live.map(function_of(body), [value])


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize(("body", "value"), READ)
def test_a_store_that_something_may_read_is_accepted(live, body, value):
    live.submit(function_of(body), value).result()


def test_methods_and_callable_objects_are_refused_for_their_arguments_but_not_for_their_object(live):
    order = Order()
    live.submit(order.add_total).result()
    assert order.total == 2
    for fn, item in (Order.add_total, order), (order, ROW), (order.__call__, ROW):
        with pytest.raises(af.InvalidConfig, match="writes to its argument"):
            live.map(fn, [item])


def test_a_store_into_a_model_of_pydantic_is_refused(live):
    model = pytest.importorskip("pydantic").create_model("Model", price=(int, 1), total=(int, 0))
    with pytest.raises(af.InvalidConfig, match="writes to its argument"):
        live.submit(function_of("out.total = out.price"), model())


def test_a_store_that_has_an_effect_elsewhere_arrives(live, tmp_path):
    seen = []

    class Remote(dict):
        registry = {}  # noqa: RUF012
        total = property(fset=lambda _, value: seen.append(value))

        def __setitem__(self, key, value):
            seen.append(value)

    live.submit(function_of("out['total'] = len(out)"), Remote()).result()
    live.submit(function_of("out.total = len(out) + 1"), Remote()).result()
    live.submit(function_of("out.registry['total'] = len(out)"), Remote()).result()
    live.submit(function_of("out['n'] = 2\nout['to']['n'] = out['n']"), {"to": Remote()}).result()
    assert (seen, Remote.registry) == ([0, 1, 2], {"total": 0})

    locked = SimpleNamespace(lock=threading.Lock(), price=3, sums={})
    live.submit(function_of("out.total = out.price"), locked).result()
    live.submit(function_of("out[0].sums['net'] = out[0].price"), [locked]).result()
    assert (locked.total, locked.sums) == (3, {"net": 3})

    mapped = np.memmap(tmp_path / "numbers", mode="w+", shape=2)
    live.submit(function_of("out[1] = len(out)"), mapped).result()
    assert mapped.tolist() == [0, 2]

    shelf = shelve.Shelf({})
    live.submit(function_of("out['total'] = len(out)"), shelf).result()
    assert shelf["total"] == 0


def test_a_store_that_a_later_argument_shows_is_accepted(live):
    row = {"sums": {}}
    live.submit(function_of("out['sums']['net'] = len(out)\nsend(other)"), row, row["sums"]).result()


def test_a_mark_after_an_effect_is_refused_only_if_the_program_reads_it(live):
    upload = function_of("send(out)\nout['is_uploaded'] = True")
    program = "jobs = [{'is_uploaded': False}]\nlive.map(upload, jobs).result()\n"
    names = {"__name__": "__main__", "live": live, "upload": upload}
    exec(program, names)
    with pytest.raises(af.InvalidConfig, match="writes to its argument 'out'"):
        exec(program + "print([job for job in jobs if not job['is_uploaded']])", names)


def test_joblib_and_dask_accept_such_a_function_as_they_do_on_their_own(live):
    joblib, dask = pytest.importorskip("joblib"), pytest.importorskip("dask")
    with live.as_joblib():
        assert joblib.Parallel()(joblib.delayed(assign)([0], 0) for _ in range(2)) == [None, None]
    with live.as_dask():
        assert dask.delayed(assign)([0], 0).compute() is None
