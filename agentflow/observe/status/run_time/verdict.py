"""Says where a run's time went and what would help, and labels the stretches in which nothing ran.

Law: a change is recommended only if it is estimated to save `WORTH_SHARE` of the run and at least `WORTH_SECS`,
and never while something else stops the run. A run that is being refused is never advised to make more calls at once.
"""

from __future__ import annotations

import itertools
from typing import Final

from msgspec.structs import replace

from agentflow._util.text import plural, seconds, shorten, visible
from agentflow.backends.waiting import Reason, Stretch
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.execution.telemetry.core_waits import WAITING_SHARE
from agentflow.observe.status.run_time.bottlenecks import Bottleneck, bottlenecks, gil
from agentflow.observe.status.run_time.call_places import CallPlaces
from agentflow.observe.status.run_time.measures import COMPUTING_SHARE, Measures, Setting
from agentflow.observe.status.run_time.timeline import critical_of, path_to_end, run_clock
from agentflow.observe.status.statuses import Idle, RunStatus, Verdict

WORTH_SHARE: Final = 0.2
WORTH_SECS: Final = 0.1

HEADLINE_SECS: Final = 3.0
"""The view of a shorter run has no sentence on where its time went."""

IDLE_CALLS: Final = 0.25
"""A stretch looks empty if fewer calls were running on average."""

LABELLED_SHARE: Final = 0.05
"""Shorter idle stretches, as a share of the run, get no label."""

_MORE_AT_ONCE: Final = ("rate_limit", "max_running", "slots", "resource", "memory", "gil", "global_state")
"""The bottlenecks whose remedies make more calls at once, or more in a second."""


def explained(run: RunStatus, setting: Setting) -> RunStatus:
    """Return the status with its critical path, its verdict, its idle stretches and the places of its calls."""
    # Advice is about what decided the run's end, which need not be the task that ran longest.
    measures = Measures(replace(run, critical=path_to_end(run)), setting)
    places = CallPlaces(measures)
    verdict = _verdict(measures, places.sentence())
    return replace(
        run, critical=critical_of(run), verdict=verdict, idle=_idle(run, setting), places=places.by_function()
    )


def _verdict(run: Measures, where: str) -> Verdict:
    if not run.run.ids:
        return Verdict("none", "The run has no tasks.")
    if run.setting.is_closed and (left := sum(state not in SETTLED for state in run.run.states)):
        return _worded(
            run, "none", [f"The cluster was closed, which dropped {plural(left, 'unfinished task')}"]
        )
    best = _largest_loss(run)
    if (stop := run.setting.standstill) and not run.run.done:
        is_about_the_wait = best is not None and best.reason is stop.reason
        if not (stop.is_passing and is_about_the_wait):
            name = "none" if stop.reason is None or stop.is_passing else stop.reason.value
            return replace(_worded(run, name, [stop.fact]), is_stopped=True)
    if best is None:
        return _worded(run, "none", [*_without_remedy(run), where])
    option = best.option if best.saved_secs >= run.secs / 2 else ""
    return replace(
        _worded(run, best.name, [best.fact, best.detail, best.remedy, where]), halving_option=option
    )


def _largest_loss(run: Measures) -> Bottleneck | None:
    least_secs = max(WORTH_SECS, WORTH_SHARE * run.secs)
    notable = (each for each in bottlenecks(run) if each.saved_secs >= least_secs)
    if run.setting.failed.is_refused:
        notable = (each for each in notable if each.name not in _MORE_AT_ONCE)
    return max(notable, key=lambda each: each.saved_secs, default=None)


def _worded(run: Measures, bottleneck: str, sentences: list[str]) -> Verdict:
    """Join the sentences that are not empty. The first is the main fact, and failures precede it."""
    failed = run.setting.failed
    failures = "" if bottleneck == "retries" else failed.sentence  # that one names them itself
    main_fact = f"{failures}. {sentences[0]}" if failures and failed.is_refused else sentences[0]
    text = " ".join(f"{each}." for each in [*_outcome(run.run), _unhalved(run), failures, *sentences] if each)
    has_headline = run.secs >= HEADLINE_SECS and StateCode.FAILED not in run.run.states
    return Verdict(bottleneck, visible(text), headline=visible(f"{main_fact}.") if has_headline else "")


def _unhalved(run: Measures) -> str:
    count = run.setting.failed_in_company
    if not count:
        return ""
    return (
        f"Halving did not reach {plural(count, 'failed row')}, which may be good; run.retry() halves further"
    )


def _outcome(run: RunStatus) -> list[str]:
    """Count the tasks that did not take their usual time."""
    counts = {
        "failed": run.states.count(StateCode.FAILED),
        "got cancelled": run.states.count(StateCode.CANCELLED),
        "came from the cache": run.cached.count(1),
    }
    if len(run.ids) == 1:
        return [f"The task {what}" for what, count in counts.items() if count]
    return [f"{count:,} of {len(run.ids):,} tasks {what}" for what, count in counts.items() if count]


def _without_remedy(run: Measures) -> list[str]:
    status = run.run
    if not status.tries:
        return ["No call was made" if status.done else "No call has started"]
    is_brief = run.secs < 2 * WORTH_SECS
    if is_brief and not status.done:
        return ["The run has just begun"]
    if run.busy_secs < run.secs / 2:
        cause = max(run.waited, key=run.waited.__getitem__, default=None)
        rest = "scheduling and passing values"
        if cause is not None and run.waited[cause] > run.secs / 4:
            rest = f"waiting for {cause.text}"
        return [f"The calls took {seconds(run.busy_secs)}, and most of the rest went into {rest}"]
    if is_brief:
        return [_main_calls(run)]
    for each in gil(run):
        return [each.fact]
    if not run.is_measured:
        may_be_starting = run.setting.executor == "processes"
        return [_main_calls(run) + (", and may include starting the processes" if may_be_starting else "")]
    cores = run.setting.cores
    is_short_of_cores = run.waited_for(Reason.CORES) > run.secs / 2
    fact = f"{_main_calls(run)}, computing on an average of {min(run.cores_used, cores):.1f} of {plural(cores, 'core')}"
    if cores and run.lacks_cores and not run.fills_cores:
        return [
            fact,
            "For much of their time the calls had no core, because other work kept the machine busy",
        ]
    # The workers hold back only calls that compute, so these would have used more if they could.
    if cores and run.waited_for(Reason.GIL) > run.secs / 2 and run.cores_used <= COMPUTING_SHARE:
        return [fact, "Other work may have kept the machine busy"]
    if cores and (is_short_of_cores or run.fills_cores):
        return [fact]
    return [_main_calls(run) + _activity(run)]


def _main_calls(run: Measures) -> str:
    name = max(run.secs_of, key=run.secs_of.__getitem__)
    count = run.call_count(name)
    calls = f"{plural(count, 'call')} of {shorten(name, 60)}" if name else "listing and collecting items"
    each = f" ({seconds(run.secs_of[name] / count)} on average)" if count > 1 and run.run.done else ""
    share = "The time" if len(run.secs_of) == 1 else "The most time"
    return f"{share} went into {calls}{each}"


def _activity(run: Measures) -> str:
    if run.setting.executor == "simulated":
        return ""
    if run.is_mostly_waiting and run.cpu_secs < WAITING_SHARE * min(run.call_secs, run.busy_secs):
        return ", mostly waiting"
    return f", computing on an average of {run.cores_used:.1f} cores"


def _idle(run: RunStatus, setting: Setting) -> tuple[Idle, ...]:
    def label(stretch: Stretch) -> str:
        cause = stretch.cause
        # The timeline marks the time without a leader anyway.
        if cause is None or cause.reason is Reason.NO_LEADER or stretch.running >= IDLE_CALLS:
            return ""
        return visible(f"waiting for {cause.text}")

    least_secs = max(WORTH_SECS, LABELLED_SHARE * run.elapsed)
    found: list[Idle] = []
    for text, group in itertools.groupby(setting.stretches, label):
        same = list(group)
        start, end = run_clock(same[0].start, run.pauses), run_clock(same[-1].end, run.pauses)
        if not text or end - start < least_secs / 50:
            continue
        # Brief calls, as at a rate limit, do not end a stretch.
        if found and found[-1].label == text and start - found[-1].end < least_secs / 2:
            start = found.pop().start
        found.append(Idle(start, end, text))
    folds = [
        Idle(at := run_clock(start, run.pauses), at, f"retried {seconds(end - start)} later")
        for start, end in run.pauses
    ]
    return (*folds, *(each for each in found if each.end - each.start >= least_secs))
