"""Writes to an argument of an executor's call arrive, or there is a warning. Any other warning fails a test."""

import functools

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
def test_a_call_that_only_writes_to_its_copy_warns(live, fn):
    with (
        live.as_executor() as pool,
        pytest.warns(UserWarning, match="writes to its argument 'out'") as warned,
    ):
        pool.submit(fn, [0], 0).result()
    assert [each.filename for each in warned] == [__file__]


@pytest.mark.parametrize("fn", [assign_and_return, read])
def test_a_call_that_uses_its_copy_does_not_warn(live, fn):
    with live.as_executor() as pool:
        assert pool.submit(fn, [1], 0).result() == [1]


def in_workflow(cluster, fn):
    flow = af.Workflow()
    flow.map(fn, flow.add(range, 3), out={})
    return cluster.submit(flow).result()


WAYS = {
    "submit": lambda cluster, fn: [cluster.submit(fn, n, {}).result() for n in range(2)],
    "partial": lambda cluster, fn: cluster.map(functools.partial(fn, out={}), [1, 2]).result(),
    "map": lambda cluster, fn: cluster.map(fn, [1, 2], out={}).result(),
    "zipped chunks": lambda cluster, fn: cluster.map(fn, [1, 2], [{}, {}], chunksize=2).result(),
    "columns": lambda cluster, fn: cluster.apply(fn, af.grid(n=[1, 2]), out={}).result(),
    "values": lambda cluster, fn: cluster.apply(fn, pd.Series([1, 2]), args=({},)).result(),
    "imap": lambda cluster, fn: list(cluster.imap(fn, (n for n in range(6)), out={}, buffersize=2)),
    "workflow": in_workflow,
}


@pytest.mark.parametrize("way", WAYS)
def test_every_way_to_submit_warns_once_at_the_users_line(live, way):
    def record(n, out):
        out[n] = n * n

    with pytest.warns(UserWarning, match="record writes to its argument 'out'") as warned:
        WAYS[way](live, record)
    assert [each.filename for each in warned] == [__file__]


def function_of(body):
    names = {}
    exec(f"def fn(out, other=None): {body}", names)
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
def test_a_write_through_an_operator_or_an_item_warns(live, body, value):
    with pytest.warns(UserWarning, match="writes to its argument 'out'"):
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
def test_a_correct_function_does_not_warn(live, body, value):
    live.submit(function_of(body), value).result()


def test_a_write_that_another_argument_shows_does_not_warn(live):
    state = {"log": []}
    assert live.submit(function_of("out.append(1); return other"), state["log"], state).result() == {
        "log": [1]
    }


def test_a_write_to_a_mapped_file_does_not_warn(live, tmp_path):
    mapped = np.asarray(np.memmap(tmp_path / "numbers", mode="w+", shape=2))
    live.submit(function_of("out[1] = 2"), mapped).result()
    assert mapped.tolist() == [0, 2]


def test_dask_stores_into_an_array_as_with_a_thread_pool(live):
    da, target = pytest.importorskip("dask.array"), np.zeros(4)
    with live.as_executor() as pool:
        da.store(da.ones(4, chunks=2), target, scheduler=pool)
    assert target.all()


def test_a_method_with_inplace_warns_unless_the_frame_is_used(live):
    def clean(frame):
        frame.fillna({"a": 0}, inplace=True)

    def cleaned(frame):
        frame.fillna(0, inplace=True)
        return frame

    def returned(frame):
        return frame.fillna(0, inplace=True)

    frame = pd.DataFrame({"a": [1, None]})
    assert all(live.submit(fn, frame).wait().ok for fn in (cleaned, returned))
    with pytest.warns(UserWarning, match="clean writes to its argument 'frame'"):
        live.submit(clean, frame).wait()
