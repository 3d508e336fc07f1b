"""The checks that a generated program calls.

A program runs twice. On the oracle, each probe appends what it sees to `trial.expected`. On the cluster, the same probe
takes that entry and compares. Only the main thread calls probes.
"""

import builtins
import collections
import contextlib
import copy
import dataclasses
import functools
import gc
import io
import pickle
import time

import accounting
import journal
import thresholds
from comparing import TASK_ERRORS, check_draws, compare, require
from sequential import ROWS_SUFFIX, Failure, Results
from toolbox import describe, scribble

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.cluster.run_check.findings import Cause
from agentflow.cluster.runs.run import progress_of

__all__ = [
    "PATIENT",
    "audit",
    "audit_tables",
    "dask_client",
    "drain",
    "get_from_dask",
    "nothing_called",
    "observe",
    "outcome",
    "put_on_dask",
    "refused",
    "rows_of",
    "settle",
    "show",
    "show_intermediate",
    "show_some",
    "unordered",
]

PATIENT = {
    "config": af.RaftConfig.fast(replication_timeout_ms=100_000),
    "health": af.HealthCheckConfig(suspect_after_secs=300, offline_after_secs=600),
}
"""Settings with which a loaded machine causes no fault of its own, apart from elections."""

CHECKED_RUNS = 4


@dataclasses.dataclass
class Trial:
    """The state of the program that is running."""

    is_oracle: bool = True
    expected: collections.deque = dataclasses.field(default_factory=collections.deque)
    warned: list = dataclasses.field(default_factory=list)
    written_copies: set = dataclasses.field(default_factory=set)
    """The variables whose lost writes have been warned of."""
    stderr: io.StringIO = dataclasses.field(default_factory=io.StringIO)
    """What was shown since the last audit."""
    started: float = 0.0
    patience_secs: float = 30
    """How long something that is no longer needed may take to disappear."""


trial = Trial()


def show(read):
    """Require that `read()` returns or raises as in the loop. Then change the value, which is the reader's own copy."""
    run = getattr(read, "__self__", None)
    if isinstance(run, af.Run):  # its tasks are likely to be waiting still
        accounting.check_present(progress_of(run).backend)
        run.explain()
    got = outcome(read)
    if trial.is_oracle:
        trial.expected.append(got)
        return
    compare(trial.expected.popleft(), got)
    check_draws(got)
    scribble(got)


def show_intermediate(read):
    """Like `show`, for results that other tasks have received. A run above its allowance may have freed them."""
    if trial.is_oracle or thresholds.ALLOWANCE not in thresholds.originals:
        show(read)
        return
    try:
        got = outcome(read)
    except af.ObjectLost:
        trial.expected.popleft()
        return
    if isinstance(trial.expected[0], Results) and isinstance(got, dict):
        show_some({task: each for task, each in got.items() if not isinstance(each, af.ObjectLost)})
    else:
        show(lambda: got)


def show_some(results):
    """Require that the results so far are among those of the loop."""
    if trial.is_oracle:
        trial.expected.append(results)
        return
    compare({task: each for task, each in trial.expected.popleft().items() if task in results}, results)
    check_draws(results)


def outcome(read, *args):
    """Return a result, or the error of its task."""
    try:
        return read(*args)
    except (Failure, *TASK_ERRORS) as error:
        return error


def drain(stream):
    """Return all outcomes of an iterator that continues after an error."""
    outcomes, end = [], object()
    while (each := outcome(next, stream, end)) is not end:
        outcomes.append(each)
    return outcomes


def unordered(outcomes):
    return sorted("error" if isinstance(each, Exception) else describe(each) for each in outcomes)


def rows_of(run):
    """Return the outcomes in `run.table()`, for a map that returns integers."""
    if trial.is_oracle:
        return list(run.tasks.values())
    rows = run.wait().table().to_dict("records")
    return [error_of(row["error"]) if isinstance(row["error"], str) else row["result"] for row in rows]


def error_of(text):
    return getattr(builtins, text.partition(":")[0])(text)


@contextlib.contextmanager
def refused(text):
    """Require that the cluster refuses the submission in the block with this text. The loop accepts it."""
    try:
        yield
    except af.InvalidConfig as error:
        require(text in str(error), "wrong refusal", f"{error} does not say {text!r}")
    else:
        require(trial.is_oracle, "missing refusal", f"no error says {text!r}")


@contextlib.contextmanager
def nothing_called(function):
    """Require that the block gets all results of a function from the cache or from an earlier run."""
    started = time.monotonic()
    yield
    calls = [
        call for call in journal.read_calls() if call.function == function.__name__ and call.started > started
    ]
    require(
        trial.is_oracle or not calls, "repeated call", f"{function.__name__} was called for known results"
    )


def observe(cluster):
    """Have a cluster record the files of its calls, as it does from its first `reuse=` on."""
    if not trial.is_oracle:
        cluster._runs.start_caching()


def settle(cluster):
    """Wait for all runs, including those that the program has no reference to."""
    if not trial.is_oracle:
        accounting.check_present(backend_of(cluster))
        for run in list(cluster.runs.values()):
            run.wait().explain()


def may_omit(loop, function):
    """Return whether a cluster may call a function less often than the oracle's cluster `loop` did."""
    is_cached = "cache" in loop.settings or function in loop.reused
    is_exempt = all(each.get("cache") is False for each in loop.options.get(function, [{}]))
    # An attempt that is lost has a number too, so a task that fails its first attempt may need one call less.
    is_cut_short = function in loop.cancelled | loop.may_skip | loop.in_failed_chunks
    return (is_cached and not is_exempt) or loop.lost_worker or is_cut_short


def may_repeat(loop, function):
    """Return whether a cluster may call a function more often than the oracle's cluster `loop` did."""
    has_read_freed = any(each.category.__name__ == "FreedResult" for each in trial.warned)
    may_have_freed = thresholds.ALLOWANCE in thresholds.originals or function in loop.unkept
    is_recomputed = has_read_freed or (may_have_freed and function in loop.retried)
    # After a result from the cache or from `reuse=`, a retry is the first attempt, on which such a function raises.
    starts_late = function in loop.counting & loop.retried and (
        "cache" in loop.settings or function in loop.reused
    )
    return (
        is_recomputed or starts_late or loop.lost_worker or function in loop.cancelled | loop.in_failed_chunks
    )


def may_hide(loop, function):
    """Return whether a cluster may show less than a function has printed."""
    return loop.lost_worker or function in loop.cancelled | loop.unshown


def audit_tables(run):
    """Require that a run's tables and views tell what happened."""
    if trial.is_oracle:
        trial.expected.append((run, run.results(errors="return"), copy.deepcopy(run.printed)))
        return
    twin, outcomes, printed = trial.expected.popleft()
    run.wait()._repr_mimebundle_(exclude=["image/png"])
    deadline = time.monotonic() + trial.patience_secs
    # Tables never wait: without a leader they show an earlier state.
    while True:
        tasks, attempts = run.frames.tasks(), run.frames.attempts()
        counts = collections.Counter(tasks.state)
        if counts == collections.Counter(run.counts):
            break
        require(time.monotonic() < deadline, "tables", f"the table has {counts}, the run {run.counts}")
        time.sleep(0.02)
    states = dict(zip(tasks.task, tasks.state, strict=True))
    for task in outcomes.required | (outcomes.keys() & states.keys()):
        wanted = outcomes[task]
        is_right = states.get(task) in (
            ("FAILED", "SKIPPED") if isinstance(wanted, Failure) else ("COMPLETED",)
        )
        require(is_right, "tables", f"{task} is {states.get(task)}, and the loop has {wanted!r:.100}")
    recorded = collections.defaultdict(list)
    for row in attempts.dropna(subset="function").sort_values("number").fillna({"stdout": ""}).itertuples():
        is_exact = not may_omit(twin.cluster, row.function) and not may_repeat(twin.cluster, row.function)
        if is_exact and not row.function.endswith(ROWS_SUFFIX):  # the first row of a batch has all its output
            recorded[row.task].append(row.stdout)
    for task, texts in recorded.items():
        wanted = printed.get(task, [""] * len(texts))  # a task that only takes a part of a result
        require(texts == wanted, "tables", f"the attempts of {task} printed {texts}, not {wanted}")


def audit(cluster):
    """Wait for a cluster's work, check its calls and its guarantees, and require that it holds nothing afterwards."""
    if trial.is_oracle:
        trial.expected.append((cluster, journal.take_calls()))
        return
    loop, wanted_calls = trial.expected.popleft()
    settle(cluster)
    shown, calls = trial.stderr.getvalue(), journal.take_calls()
    trial.stderr.truncate(trial.stderr.seek(0))
    journal.check_counts(
        wanted_calls,
        calls,
        may_omit=functools.partial(may_omit, loop),
        may_repeat=functools.partial(may_repeat, loop),
    )
    journal.check_output(loop.lines, calls, shown, may_hide=functools.partial(may_hide, loop))
    # The thread of a killed worker or of a cancelled call cannot be stopped.
    if not loop.lost_worker:
        options = {name: each for name, each in loop.options.items() if name not in loop.cancelled}
        journal.check_limits(options, calls, trial.started)
    exact = [
        each for each in calls if not may_omit(loop, each.function) and not may_repeat(loop, each.function)
    ]
    accounting.check_history(backend_of(cluster), exact)
    verdict = cluster.check()
    # A home does not record everything that Raft's properties need.
    is_fine = not verdict.is_violated if "home" in loop.settings else verdict.outcome == "ok"
    require(is_fine, "check()", verdict.explanation)
    # The initializer would run in the program, and change the variables that its next cluster reads.
    if not loop.has_initializer:
        audit_checks(cluster)
    require_gone(lambda: release_all(cluster))


def audit_checks(cluster):
    """Require that `run.check()` finds no fault with the latest runs, whose results the program has compared itself."""
    for run in list(cluster.runs.values())[-CHECKED_RUNS:]:
        with contextlib.suppress(af.ObjectLost):  # its calls were freed
            verdict = run.check(6)
            # A plain loop shares an argument among its calls, but the oracle copies it for each, as a run does.
            causes = {each.cause for each in verdict.examples} - {Cause.SHARED_ARGUMENT}
            require(not any(cause.is_violation for cause in causes), "run.check()", verdict.explanation)
    journal.take_calls()


def require_gone(find):
    """Require that `find()` soon finds nothing."""
    deadline = time.monotonic() + trial.patience_secs
    while left := find():
        require(time.monotonic() < deadline, "leak", f"left behind: {left}")
        gc.collect()
        time.sleep(0.02)


def release_all(cluster):
    """Release every run, and count what the cluster still holds."""
    for run in list(cluster.runs.values()):
        run.wait().release()
    held = {
        "runs": cluster.read(lambda: len(cluster.plane().runs)),
        "queued tasks": cluster.queue_stats().depth,
        "values": int(cluster.memory()["values"].sum()),
    }
    return {name: count for name, count in held.items() if count}


@functools.cache
def dask_client():
    """Return the Dask client that all programs of this interpreter share."""
    from distributed import Client

    return Client(
        n_workers=2,
        threads_per_worker=2,
        host="127.0.0.1",
        dashboard_address=None,
        set_as_default=False,
        scheduler_kwargs={"dashboard_address": "127.0.0.1:0"},
    )


def put_on_dask(value, how):
    """Return a future of a copy of the value; on the oracle, the copy itself."""
    if trial.is_oracle:
        return copy.deepcopy(value)
    if how == "scatter":
        return dask_client().scatter([value], hash=False)[0]
    return dask_client().submit(pickle.loads, pickle.dumps(value), pure=False)


def get_from_dask(futures):
    return futures if trial.is_oracle else dask_client().gather(futures)
