"""Plays the workers of maps with `batch_size=`, for a `Bench` of the control plane."""

from itertools import groupby

from msgspec.structs import replace

import agentflow as af
from agentflow.core.control.commands import FIRST_CACHED, Completion, ErrorReport, Report, Settlement
from agentflow.core.control.runs import StateCode
from agentflow.execution.submission.compile import compile_flow

BAD_ROW = ErrorReport("ValueError", "a bad row")


def embed(rows):
    return rows


def submit(bench, flow, *, hits=(), **changes):
    """Submit a workflow as a client would that has found the tasks `hits` in its cache, and return its run."""
    taken = {task: FIRST_CACHED + number for number, task in enumerate(hits)}
    submission, _ = compile_flow(flow, key="", payload="", taken=taken)
    return bench.plane.runs[bench.client(replace(submission, **changes))]


def submit_map(bench, count, size, function=embed, **options):
    flow = af.Workflow("rows")
    flow.map(function, range(count), id="row", batch_size=size, **options)
    return submit(bench, flow)


def take_calls(bench):
    """Return the starts of each call that was assigned since the last time."""
    live = bench.plane.live
    running = [start for start in bench.take() if start.attempt in live]
    return [list(starts) for _, starts in groupby(running, lambda start: live.carrier_of(start.attempt))]


def items_of(call):
    """Return the positions in their map of a call's rows."""
    return [int(start.run.ids[start.task].rpartition("[")[2][:-1]) for start in call]


def report_of(bench, call, settlement=Settlement.COMPLETED, **more):
    worker, at = call[0].worker, bench.plane.at
    ends = tuple(Completion(start.attempt, settlement, at, at, **more) for start in call)
    return Report(worker, bench.plane.workers[worker].epoch, ends)


def complete(bench, call, **more):
    bench.apply(report_of(bench, call, **more))


def fail(bench, call, error=BAD_ROW):
    bench.apply(report_of(bench, call, Settlement.FAILED, error=error))


def play(bench, *, bad=(), error=BAD_ROW):
    """End calls in order until all runs are done, and return the items of each. A call with a `bad` item fails."""
    made, waiting = [], []
    while not all(run.done for run in bench.plane.runs.values()):
        waiting += take_calls(bench)
        if not waiting:
            assert bench.plane.deadline < float("inf"), "deadlock"
            bench.apply(at=bench.plane.deadline)
            continue
        call = waiting.pop(0)
        made.append(items_of(call))
        if any(item in bad for item in made[-1]):
            fail(bench, call, error)
        else:
            complete(bench, call)
    return made


def failed(run):
    return [task for task, state in enumerate(run.state) if state == StateCode.FAILED]
