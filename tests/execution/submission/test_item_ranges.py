"""The items of a map, which are stored as columns and assigned in ranges, behave like tasks that were added one by one."""

import asyncio
import contextvars
import decimal
import io
import pickle
import sys
import threading
import time
import warnings

import pytest
from cached import observing
from polling import until

import agentflow as af
from agentflow.execution.cache.unchanged import ComputedAgain
from agentflow.execution.file_facts import facts
from agentflow.execution.worker.slot_lending import is_in_task

SEEN = contextvars.ContextVar("seen", default=None)
COUNT = 400


async def later():
    await asyncio.sleep(0)
    return af.current_task().task


def probe(item):
    before, task, number = SEEN.get(), af.current_task(), item.pop("number")
    SEEN.set(number)
    match number % 50:
        case 1:
            print("10%\rline", number)
        case 2:
            raise ValueError("it is read-only")
        case 3:
            return later()
        case 4:
            sys.exit(3)
        case 5:
            return [[number]]
        case 6:
            raise af.TaskSkipped("no")
    return task.task, task.number, before, is_in_task(), str(decimal.Decimal(number) / 7)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("precision", [28, 3])
def test_items_have_the_outcomes_of_single_tasks(precision):
    items, found = [{"number": number} for number in range(COUNT)], []
    flows = af.Workflow(), af.Workflow()

    flows[0].map(probe, items, id="p")
    for at, item in enumerate(items):
        flows[1].add(probe, item, id=f"p[{at}]")
    with af.Cluster(workers=1) as cluster, decimal.localcontext(prec=precision):
        for flow in flows:
            run = cluster.submit(flow).wait(60)
            run.retry()  # the failed calls have changed their items
            table = run.wait(60).table()
            rows = cluster.read(lambda run=run: list(cluster.plane().runs[run.id].history))
            assert all(row.assigned <= row.started <= row.finished for row in rows)
            outcomes = {(row.task, row.number): (row.state, row.stdout, row.error) for row in rows}
            found.append((outcomes, table.result.dropna().tolist(), table.item.tolist()))
    assert found[0] == found[1]
    assert found[0][2] == items == [{"number": number} for number in range(COUNT)]


def test_a_slow_item_among_short_ones_has_its_own_duration():
    with af.Cluster(workers=1) as cluster:
        run = cluster.map(lambda at: at == 300 and time.sleep(0.02), range(COUNT)).wait(60)
        (row,) = cluster.read(
            lambda: [row for row in cluster.plane().runs[run.id].history if row.task == 300]
        )
    assert row.finished - row.started >= 0.019 > row.cpu


def test_a_context_that_outlives_its_item_still_names_that_item():
    contexts = {}

    def names(at):
        contexts[at] = contextvars.copy_context()
        if at % 10 == 9:
            return contexts[at - 1].run(af.current_task).task, af.current_task().task

    with af.Cluster(workers=1, max_tasks=1) as cluster:
        found = cluster.map(names, range(COUNT)).result(timeout=60)
    assert found[9::10] == [(f"names[{at - 1}]", f"names[{at}]") for at in range(9, COUNT, 10)]
    assert all(each.run(af.current_task).task == f"names[{at}]" for at, each in contexts.items())


def test_a_map_keeps_its_calls_when_its_workflow_grows_or_is_pickled():
    for change in (lambda flow: None, lambda flow: flow.add(abs, 1), lambda flow: flow.add_task("end")):
        flow = af.Workflow()
        flow.map(pow, [2, 3], 2, mod=5)
        change(flow)
        assert af.Simulation(workers=1, seed=1).submit(flow).result("pow[1]") == 4
        call = pickle.loads(pickle.dumps(flow)).calls["pow[1]"]
        assert (call.fn, call.args, call.kwargs) == (pow, (3, 2), {"mod": 5})


def test_an_item_that_changes_after_submission_reaches_its_call_unchanged():
    items = [[1], {"a": 1}]
    run = af.Simulation(workers=1, seed=1).map(len, items)
    for item in items:
        item.clear()
    assert run.result() == [1, 1]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fault", ["worker", "leader", "cancel"])
def test_each_item_completes_once_if_a_fault_interrupts_the_ranges(fault):
    reached, go, workers = threading.Event(), threading.Event(), []

    def double(at):
        if at == 1500:
            workers.append(af.current_task().worker)
            reached.set()
            go.wait(60)
        return 2 * at

    with af.Cluster() as cluster:
        run = cluster.map(double, range(5000))
        assert reached.wait(60)
        # Item 1500 may be reached before any range is reported, and a retry assigns its tasks one by one.
        until(lambda: cluster.read(lambda: len(cluster.plane().runs[run.id].ranges)))
        if fault == "cancel":
            run.cancel()
            run.wait(60).retry()
        else:
            cluster.kill(workers[0] if fault == "worker" else cluster.leader)
        go.set()
        assert run.result(timeout=60) == list(range(0, 10_000, 2))
        cluster.read(lambda: cluster.plane().check_invariants())
        attempts = run.frames.attempts()
        assert sorted(attempts.task[attempts.state == "COMPLETED"]) == sorted(run.flow)
        assert cluster.plane().runs[run.id].ranges


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_items_that_read_files_are_reported_as_ranges_and_keep_their_own_facts(executor, tmp_path):
    def words(path):
        with open(path) as file:
            return file.read().split()

    paths = [tmp_path / f"{number}.txt" for number in range(COUNT)]
    for path in paths:
        path.write_text("word " * 100)
    with af.Cluster(workers=1, max_tasks=1, executor=executor) as cluster:
        first = observing(cluster).map(words, paths).wait(60)
        # In a process, a call that is interrupted for 2 ms reports its memory, which ends a range.
        assert executor == "processes" or cluster.read(lambda: cluster.plane().runs[first.id].ranges)
        paths[200].write_text("edited")
        again = cluster.map(words, paths, reuse=first)
        assert again.result(timeout=60) == list(map(words, paths))
        assert cluster.read(lambda: [row.task for row in cluster.plane().runs[again.id].history]) == [200]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("how", ["edited during the call", "read without a hook"])
def test_reuse_sees_the_change_of_a_file_that_an_item_names(how, tmp_path, monkeypatch):
    def read_then_edit(path):
        with open(path, "rb") as file:
            data = file.read()
        with io.FileIO(path, "w") as file:  # as another program would
            file.write(b"edited")
        return data

    def read_unseen(path):
        with io.FileIO(path) as file:
            return file.read()

    monkeypatch.setattr(facts, "SETTLED_SECS", 0.0)  # the stamp of a new file would not be trusted
    (path := tmp_path / "a.txt").write_bytes(b"old")
    read = read_unseen if how == "read without a hook" else read_then_edit
    with af.Cluster(workers=1) as cluster:
        first = observing(cluster).map(read, [path])
        assert first.result(timeout=60) == [b"old"]
        if read is read_unseen:
            path.write_bytes(b"edited")
        with warnings.catch_warnings(
            action="ignore", category=ComputedAgain
        ):  # it says that the file was edited
            again = cluster.map(read, [path], reuse=first)
        assert again.result(timeout=60) == [b"edited"]


def test_a_bad_option_of_a_map_names_its_first_item():
    with pytest.raises(af.InvalidConfig, match=r"task 'abs\[0\]'"):
        af.Simulation(masters=1, workers=1).map(abs, range(3), locks=["a" * 5000])
