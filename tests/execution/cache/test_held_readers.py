"""`reuse=` sees the files of a native reader that the program took while no hook was in place."""

import builtins
import os

import pytest
from polling import SOON

import agentflow as af
from agentflow._util.diverting import original_of
from agentflow.execution.cache.observing.observation import PATCHES
from agentflow.execution.cache.run_facts import hints_of_flow
from agentflow.execution.cache.unchanged import ComputedAgain
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.submission.marks import marks_of

PRELUDE = """
import functools, os
from agentflow.execution.submission.batches import InBatches
def apply(reader, *_): return reader(at)
def task(): return held(at)
flow = af.Workflow("reading")
"""

WAYS = {
    "task": "flow.add(read, at)",
    "partial task": "flow.add(functools.partial(read, at))",
    "chunk": "flow.add(InBatches(read), [at])",
    "global": "held = read; flow.add(task)",
    "partial": "held = functools.partial(read); flow.add(task)",
    "closure": "flow.add((lambda own: lambda: own(at))(read))",
    "default": "flow.add(lambda own=read: own(at))",
    "keyword default": "flow.add(lambda *, own=read: own(at))",
    "containers": "held = {'a': [(read,)]}; flow.add(lambda: held['a'][0][0](at))",
    "class": "class Source: own = staticmethod(read)\nflow.add(lambda: Source.own(at))",
    "object": "class Source:\n def get(self): return self.own(at)\n(s := Source()).own = read; flow.add(s.get)",
    "argument": "flow.add(apply, read)",
    "beside large data": "flow.add(lambda _, own: own['a'](at), bytes(10**5), {'a': functools.partial(read)})",
    "result": "flow.add(apply, flow.add(lambda: read))",
    "returned workflow": "def make(): (inner := af.Workflow('inner')).add(os.listdir, at); return inner\nflow.add(make)",
    "open": "held = plain_open\ndef task():\n with held(at + '/' + 'first') as f: return f.read(), open.__name__\nflow.add(task)",
}


@pytest.fixture(scope="module", params=["threads", "processes"])
def cluster(request, watched):
    with watched(), af.Cluster(masters=1, workers=1, max_tasks=1, executor=request.param) as made:
        yield made


@pytest.fixture
def nothing_left_behind():
    """The tests share a cluster, which is checked as a whole."""


def flow_of(way, folder):
    originals = {"read": original_of(os.listdir), "plain_open": original_of(builtins.open)}
    exec(PRELUDE + way, names := {"__name__": "__main__", "af": af, "at": str(folder), **originals})
    return names["flow"]


@pytest.mark.parametrize("way", WAYS)
def test_a_result_is_reused_until_the_files_of_a_held_reader_change(cluster, tmp_path, way, recwarn):
    (tmp_path / "first").touch()
    first = cluster.submit(flow := flow_of(WAYS[way], tmp_path)).wait(SOON)
    for same in (flow, flow_of(WAYS[way], tmp_path)):
        again = cluster.submit(same, reuse=first).wait(SOON)
        assert again.ok
        assert again.values_made().items() <= first.values_made().items()
    (tmp_path / "first").write_text("edited")
    (tmp_path / "edited").touch()
    assert "edited" in str(cluster.submit(flow, reuse=first).result(timeout=SOON))
    assert not [each for each in recwarn if "writes to" in str(each.message)], (
        "a hook is no write of the call"
    )


def test_calls_of_the_built_in_open_are_not_searched_after_the_hooks_have_come_and_gone(tmp_path):
    with PATCHES.held():
        plain = {"open": original_of(builtins.open)}
    flow, fingerprinter = af.Workflow("reading"), Fingerprinter()
    flow.add(eval("lambda at: open(at)", {"__name__": "__main__", "__builtins__": plain}), str(tmp_path))
    marks_of(flow, fingerprinter)
    (hints,) = hints_of_flow(flow, fingerprinter).usual
    assert (hints.mentions_files, hints.unhooked) == (True, "")


def test_a_reader_that_cannot_be_replaced_is_called_again(tmp_path):
    flow = flow_of("held = {read: 1}; flow.add(lambda: [each(at) for each in held])", tmp_path)
    with af.Cluster(masters=1, workers=1) as cluster:
        first = cluster.submit(flow).wait(SOON)
        with pytest.warns(ComputedAgain, match=r"call listdir\(\) by its name"):
            cluster.submit(flow, reuse=first).wait(SOON)


def test_a_reader_is_hooked_in_a_process_that_has_imported_only_its_extension_module(cluster, tmp_path):
    read_csv = original_of(pytest.importorskip("pyarrow.csv").read_csv)
    run, path = None, tmp_path / "table"
    task = eval(
        "lambda: read(at)['x'][0].as_py()", {"__name__": "__main__", "read": read_csv, "at": str(path)}
    )
    for x in (1, 22):
        path.write_text(f"x\n{x}\n")
        assert (run := cluster.submit(task, reuse=run)).result(timeout=SOON) == x
