"""Batches in the tables: what is done to many tasks at once is what would be done to one after the other."""

import itertools
import random
from collections import Counter

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.core.control.commands import (
    Batch,
    CancelRun,
    ClientOp,
    CompletedRange,
    Completion,
    ErrorReport,
    RegisterWorker,
    Report,
    Reprioritize,
    RetryRun,
    Settlement,
    SubmitRun,
    TaskOptions,
    WorkerLost,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES, Rules
from agentflow.core.control.runs import SETTLED
from agentflow.core.control.snapshot import load, save
from agentflow.core.control.tables import Tables
from agentflow.core.control.task_life import finish_attempt


class OneByOneTables(Tables):
    def make_all_ready(self, run, tasks):
        for task in tasks:
            self.make_ready(run, task)

    def cancel_all(self, run):
        return False

    def reopen_all(self, run, chosen):
        return False


class OneByOne(Plane):
    """The same law without loops over many: each completion and each entry alone."""

    def _report(self, report):
        worker = self.workers[report.worker]
        for completion in report.completions:
            live = self.live.get(completion.attempt)
            if live is None or live.worker is not worker:
                self.tables.refused_completions += 1
            else:
                finish_attempt(self.tables, completion)


plain = st.builds(
    TaskOptions, duration=st.sampled_from([0.0, 1.0, 5.0]), locks=st.sampled_from([(), (), ("a",)])
)
mixed = st.builds(
    TaskOptions,
    priority=st.sampled_from([1, 2, 2, 4]),
    retries=st.integers(0, 1),
    timeout=st.sampled_from([None, None, 0.5]),
    when=st.sampled_from(["all_success", "all_success", "all_done", "one_success", "always"]),
    duration=st.sampled_from([0.0, 2.0]),
    resources=st.sampled_from([(), (), (("cpu", 1.0),)]),
    locks=st.sampled_from([(), (), ("a",), ("a", "b")]),
)


@st.composite
def submissions(draw, is_old_log):
    """A run of up to a dozen tasks; half of all runs have nothing but durations."""
    size = draw(st.integers(0, 12))
    options = draw(st.lists(draw(st.sampled_from([plain, mixed])), min_size=1, max_size=4))
    before = [draw(st.lists(st.integers(0, task - 1), max_size=3)) if task else [] for task in range(size)]
    return SubmitRun(
        key="",
        name="flow",
        ids=tuple(f"t{task}" for task in range(size)),
        dependencies=tuple(map(tuple, before)),
        options=tuple(options),
        option_of=tuple(draw(st.integers(0, len(options) - 1)) for _ in range(size)),
        keep=tuple({draw(st.integers(0, size - 1))}) if size else (),
        budget=(budget := draw(st.sampled_from([-1, 0, 25, 1 << 30]))),
        allowance=draw(st.sampled_from([-1, 15, 60])) if is_old_log and budget > 0 else -1,
        rules=Rules(small_bytes=1, slow_byte_secs=1.0) if is_old_log else RULES,
    )


def completion_of(draw, attempt):
    how = draw(st.sampled_from([Settlement.COMPLETED] * 6 + list(Settlement)))
    error = ErrorReport("ValueError", "no") if how in (Settlement.FAILED, Settlement.DECLINED) else None
    took = draw(st.sampled_from([0.0, 0.001, 0.01]))
    return Completion(attempt, how, 1.0, 1.0 + took, 0.0, draw(st.sampled_from([0, 16])), error)


@pytest.mark.slow
@pytest.mark.parametrize("is_old_log", [False, True], ids=["new", "older log"])
@given(data=st.data())
@settings(max_examples=100)
def test_a_batch_leaves_the_plane_as_one_completion_after_the_other_would(is_old_log, data):
    draw, planes, at = data.draw, (Plane(), OneByOne(OneByOneTables())), 0.0
    ahead = st.sampled_from([0, 4] if is_old_log else [0])
    ops = [
        RegisterWorker(f"w{i}", 1, slots=draw(st.integers(1, 3)), cpu_cores=2.0, ahead=draw(ahead))
        for i in range(draw(st.integers(1, 3)))
    ]
    ops += [
        ClientOp("c", number, 1, draw(submissions(is_old_log)))
        for number in range(1, 2 + draw(st.integers(0, 1)))
    ]
    for _ in range(30):
        at += draw(st.sampled_from([0.0, 0.25, 1.0]))
        for plane in planes:
            plane.apply(Batch(at, tuple(ops)))
            plane.check_invariants()
        assert save(planes[0]) == save(planes[1])
        told = [plane.take_effects() for plane in planes]
        starts = [[(s.worker, s.attempt, s.run.id, s.task) for s in each[0]] for each in told]
        assert (starts[0], told[0][1], list(told[0][2])) == (starts[1], told[1][1], list(told[1][2]))
        if not planes[0].live:
            break
        ops = []
        for worker in planes[0].workers.values():
            ended = [attempt for attempt in worker.running if draw(st.booleans())]
            if ended and draw(st.integers(0, 9)) == 0:
                ended.append(ended[0])  # told twice in one report
            ops.append(Report(worker.id, 1, tuple(completion_of(draw, attempt) for attempt in ended)))


class ReportByReport(OneByOneTables):
    def assign_batch(self, first, tasks, *rest):
        super().assign_batch(first, list(tasks), *rest)

    def complete_range(self, worker, completed, numbers):
        return False

    def return_range(self, returned, start, later):
        return 0


def packed(rng, worker, ends):
    """A report with ranges wherever attempts are consecutive, even across batches."""
    groups, parts, joins = [], [], rng.choice([0.9, 1])
    for each in ends:
        last = (
            groups[-1][-1]
            if groups and rng.random() < joins and not (joins == 1 and each.attempt in worker.batches)
            else None
        )
        if last and each.attempt == last.attempt + 1 and each.has_value and last.has_value:
            groups[-1].append(each)
        else:
            groups.append([each])
    for group in groups:
        if len(group) > 1:
            measures = [(each.started, each.finished, each.cpu, each.bytes) for each in group]
            parts.append(CompletedRange.of(group[0].attempt, *zip(*measures, strict=True)))
        else:
            parts += group
    report = Report.of(worker.id, 1, parts)
    assert Report.of(worker.id, 1, report.ends) == report
    assert list(report.completions) == ends
    return report


def row_by_row(plane):
    image = msgspec.msgpack.decode(save(plane))
    for run in image["runs"]:
        history = plane.runs[run["id"]].history
        run["history"] = (
            list(history),
            list(reversed(history)),
            len(history),
            history[7:-9],
            history and history[-1],
        )
        del run["ranges"]
    return image


@pytest.mark.slow
@pytest.mark.parametrize("range_tasks", [0, 3, 20])
def test_the_items_of_maps_leave_the_plane_as_any_other_tasks_would(range_tasks):
    """The second plane is restored from its snapshot after each entry, and the third handles tasks one by one."""
    in_ranges = 0
    for seed in range(30):
        rng, planes = random.Random(seed), [Plane(), Plane(), Plane(ReportByReport())]
        ops = [RegisterWorker(f"w{i}", 1, slots=2, takes_batches=True) for i in range(3)]
        for number in (1, 2):
            ids = tuple(f"t{task}" for task in range(rng.randrange(200)))
            options = TaskOptions(
                retries=1,
                duration=rng.choice([0.0, 1.0, 2.0]),
                resources=rng.choice([(), (), (("cpu", 0.5),)]),
            )
            run = SubmitRun(
                "",
                "map",
                ids,
                ((),) * len(ids),
                (options,),
                budget=rng.choice([-1, 900, 1 << 30]),
                rules=msgspec.structs.replace(RULES, range_tasks=range_tasks),
            )
            ops.append(ClientOp("c", number, 1, run))
        for at in range(20):
            for plane in planes:
                plane.apply(Batch(float(at), tuple(ops)))
            planes[0].check_invariants()
            assert save(planes[0]) == save(planes[1]), seed
            assert row_by_row(planes[0]) == row_by_row(planes[2]), seed
            planes[1] = load(save(planes[1]))
            ops = [WorkerLost("w0", 1)] if rng.random() < 0.05 else []
            if rng.random() < 0.1:
                ops.append(
                    ClientOp("c", 3 + at, 1, rng.choice([CancelRun("run-2"), RetryRun("run-1", (), True)]))
                )
            elif planes[0].live and rng.random() < 0.15:
                live = rng.choice(list(planes[0].live.values()))
                tasks = rng.choice([None, (f"t{live.task}",), (f"t{live.task}",)])
                ops.append(ClientOp("c", 3 + at, 1, Reprioritize(live.run.id, rng.randint(1, 4), tasks)))
            for worker in planes[0].workers.values():
                ended = list(worker.running)[: rng.randrange(80)]
                if rng.random() < 0.2:  # repeated, ended already, or another worker's
                    ended.append(rng.choice([*ended[:1], 1, planes[0].made[1]]))
                ways = rng.choices(
                    [Settlement.COMPLETED, Settlement.FAILED, Settlement.RETURNED], [250, 1, 1], k=len(ended)
                )
                if ended and rng.random() < 0.2:  # cut short while one call goes on
                    cut = rng.randrange(len(ended))
                    del ended[cut]
                    ways[cut:] = [Settlement.RETURNED] * (len(ended) - cut)
                ends = [
                    Completion(each, how, float(at), at + rng.random() / 1e4, 0.0, 16)
                    for each, how in zip(ended, ways, strict=True)
                ]
                ops += [packed(rng, worker, ends)] * rng.choice([1, 1, 2])
        in_ranges += sum(map(len, planes[0].runs["run-1"].ranges))
    assert in_ranges > 300


def submit_map(rng, number, rules):
    """A map whose items may differ in priority, be freed, take a value from the first run or have a rule."""
    ids = tuple(f"t{task}" for task in range(rng.randrange(40, 150)))
    usual = TaskOptions(retries=rng.choice([0, 1]), duration=rng.choice([0.0, 1.0]))
    other = rng.choice([None, None, None, TaskOptions(priority=3), TaskOptions(when="always")])
    return SubmitRun(
        "",
        "map",
        ids,
        ((),) * (len(ids) - 1) + (rng.choice([(), (), (), (3,)]),),
        (usual, other) if other else (usual,),
        option_of=tuple(rng.choices([0, 1], [9, 1], k=len(ids))) if other else (),
        keep=rng.choice([(), tuple(range(len(ids)))]),
        budget=rng.choice([-1, 100, 1 << 30]),
        sources=((0, "run-1", "t30"),) if number > 1 and rng.random() < 0.3 else (),
        rules=rules,
    )


@pytest.mark.slow
@pytest.mark.parametrize("first_rules", [RULES, Rules()], ids=["new", "after a run of an older log"])
def test_cancelling_and_retrying_ranges_leaves_the_plane_as_one_task_after_the_other_would(first_rules):
    in_bulk = Counter()

    class Counting(Tables):
        def cancel_all(self, run):
            in_bulk["cancel", is_done := super().cancel_all(run)] += 1
            return is_done

        def reopen_all(self, run, chosen):
            in_bulk["retry", is_done := super().reopen_all(run, chosen)] += 1
            return is_done

    for seed in range(30):
        rng, planes = random.Random(seed), [Plane(Counting()), Plane(ReportByReport())]
        ops = [RegisterWorker("w", 1, slots=3, takes_batches=True)]
        commands, numbers = [submit_map(rng, 1, first_rules), submit_map(rng, 2, RULES)], itertools.count(1)
        for at in range(25):
            ops += [ClientOp("c", next(numbers), 1, command) for command in commands]
            before = {run.id: len(run.changes) for run in planes[0].runs.values()}
            batch = Batch(float(at), tuple(ops))
            replies = [plane.apply(batch) for plane in planes]
            planes[0].check_invariants()
            assert replies[0] == replies[1], seed
            assert row_by_row(planes[0]) == row_by_row(planes[1]), seed
            assert [*planes[0].take_effects()[2]] == [*planes[1].take_effects()[2]], seed
            if type(commands[0]) is RetryRun and type(reply := replies[0][0][2]) is list and len(ops) == 1:
                changes = planes[0].runs[commands[0].run].changes[before[commands[0].run] : reply[0]]
                assert [task for bounds in reply[2] for task in range(*bounds)] == changes, seed
            run = planes[0].runs[rng.choice(["run-1", "run-2"])]
            settled = [name for name, state in zip(run.ids, run.state, strict=True) if state in SETTLED]
            named = RetryRun(run.id, tuple(rng.choices(settled, k=len(settled))))
            retries = [RetryRun(run.id), RetryRun(run.id), RetryRun(run.id, everything=True), named]
            commands = [rng.choice([*retries, CancelRun(run.id), CancelRun(run.id), Reprioritize(run.id, 1)])]
            ends = [
                Completion(each, Settlement.COMPLETED, 0.0, 1e-4, 0.0, 16)
                if rng.random() < 0.9
                else Completion(each, Settlement.FAILED, 0.0, 1e-4, error=ErrorReport("ValueError", "no"))
                for each in list(planes[0].live)[: rng.choice([0, 5, 200, 200])]
            ]
            ops = [Report("w", 1, tuple(ends))] if ends else []
    assert len(in_bulk) == 4
    assert min(in_bulk.values()) > 20


def test_a_cancelled_map_is_retried_queued_and_batched_in_ranges():
    plane, size, numbers = Plane(), 5000, itertools.count(1)

    def send(command):
        return plane.apply(Batch(0.0, (ClientOp("c", next(numbers), 1, command),)))[0][2]

    run = plane.runs[send(SubmitRun("", "map", (), ((),) * size, (TaskOptions(),), stem="f", rules=RULES))]
    assert send(CancelRun(run.id)) == size
    assert send(RetryRun(run.id)) == [2 * size, size, [[0, size]]]
    assert [len(lane.tickets) for lane in plane.queue.lanes()] == [len(run.reopened)] == [1]
    plane.apply(Batch(0.0, (RegisterWorker("w", 1, slots=1, takes_batches=True),)))
    while attempts := list(plane.live):
        report = Report.of("w", 1, [CompletedRange.of(attempts[0], *[[0] * len(attempts)] * 4)])
        plane.apply(Batch(0.0, (report,)))
    assert run.done
    assert len(run.rows) < 10


def test_a_snapshot_with_a_record_for_each_reopened_task_is_loaded():
    plane, ids = Plane(), tuple(map(str, range(20)))
    commands = [
        SubmitRun("", "map", ids, ((),) * 20, (TaskOptions(),), rules=RULES),
        CancelRun("run-1"),
        RetryRun("run-1"),
    ]
    plane.apply(Batch(1.0, tuple(ClientOp("c", at, 1, each) for at, each in enumerate(commands, 1))))
    image = msgspec.msgpack.decode(save(plane))
    image["runs"][0]["reopened"] = [[1.0, 0, task] for task in range(20)]
    loaded = load(msgspec.msgpack.encode(image)).runs["run-1"]
    assert [task for each in loaded.reopened for task in each.tasks] == list(range(20))
    assert loaded.reopened_count == plane.runs["run-1"].reopened_count == 20


@pytest.mark.parametrize("has_urgent_item", [False, True])
def test_a_batch_that_is_cut_short_keeps_its_ranges_unless_its_priorities_differ(has_urgent_item):
    plane, ids = Plane(), tuple(map(str, range(3000)))
    run = SubmitRun("", "map", ids, ((),) * len(ids), (TaskOptions(),), rules=RULES)
    plane.apply(Batch(0.0, (RegisterWorker("w", 1, slots=1, takes_batches=True), ClientOp("c", 1, 1, run))))

    def report(*ends):
        plane.apply(Batch(0.0, (Report.of("w", 1, ends),)))

    while len(plane.live) < 100:
        report(*[Completion(each, Settlement.COMPLETED, 0.0, 0.0) for each in plane.live])
    attempts = list(plane.live)
    task = plane.live[attempts[50]].task
    if has_urgent_item:
        plane.apply(Batch(0.0, (ClientOp("c", 2, 1, Reprioritize("run-1", 4, (ids[task],))),)))
    report(
        CompletedRange.of(attempts[0], *[[0] * 20] * 4),
        *[Completion(each, Settlement.RETURNED, 0.0, 0.0) for each in attempts[21:]],
    )
    plane.check_invariants()
    assert list(plane.live) == [attempts[20]]
    if has_urgent_item:
        report(Completion(attempts[20], Settlement.COMPLETED, 0.0, 0.0))
        assert next(iter(plane.live.values())).task == task
    else:
        assert [len(lane.tickets) for lane in plane.queue.lanes()] == [3]


@pytest.mark.parametrize("is_restored", [False, True])
def test_the_long_batches_after_a_cut_are_ranges(is_restored):
    plane, ids = Plane(), tuple(map(str, range(8000)))
    run = SubmitRun("", "map", ids, ((),) * len(ids), (TaskOptions(),), rules=RULES)
    plane.apply(Batch(0.0, (RegisterWorker("w", 1, slots=2, takes_batches=True), ClientOp("c", 1, 1, run))))
    cuts = 0
    while plane.live:
        worker = plane.workers["w"]
        first = min(worker.running)
        count, returned = worker.batches.get(first, 1), []
        if count > 500 and cuts < 2:
            returned = [Completion(first + at, Settlement.RETURNED, 0.0, 0.0) for at in range(400, count)]
            count, cuts = 400, cuts + 1
            if is_restored:
                plane = load(save(plane))
        ends = CompletedRange.of(first, *[[0] * count] * 4), *returned
        plane.apply(Batch(0.0, (Report.of("w", 1, ends),)))
        assert len(plane.take_effects()[0]) < RULES.range_tasks
    assert (cuts, plane.runs["run-1"].done) == (2, True)
