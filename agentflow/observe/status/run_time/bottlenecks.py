"""The ways in which a run loses time.

Each rule states what it measured, and estimates what its remedy would save given the other limits: more slots cannot
beat the longest chain, and no schedule can beat the cores. No rule says that some other change would not help, which one
run cannot show.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from statistics import median_low
from typing import Final, NamedTuple

from agentflow._util.text import plural, seconds, short_repr
from agentflow.backends.waiting import Cause, Reason
from agentflow.core.control.commands import INTERRUPTED
from agentflow.core.task_ids import ParsedId
from agentflow.execution.placement.choice import SENT_BYTES_PER_SEC, START_SECS
from agentflow.execution.placement.function_placement import RunsOn, Variables
from agentflow.execution.telemetry.core_waits import WAITING_SHARE
from agentflow.observe.explaining.findings import listed
from agentflow.observe.status.run_time.measures import COMPUTING_SHARE, GIL_CORES, MORE_SLOTS, Measures
from agentflow.observe.status.run_time.timeline import covered_secs, critical_secs
from agentflow.observe.status.statuses import AttemptStatus

TINY_SECS: Final = 3e-4
TINY_UNBATCHED_SECS: Final = 5e-3
"""A shorter call costs about as much to schedule as to make: in a batch, and on an executor that takes none."""

ITEM_SECS: Final = 1.5e-5
"""The least that scheduling costs for an item of a batch."""

MANY_CALLS: Final = 100
CHUNK_SECS: Final = 0.05
"""The duration of a task beside which scheduling does not matter."""

STRAGGLER_FACTOR: Final = 3
"""A straggler takes this many times the median of its function."""

CROWDED: Final = 1.5
"""With this many calls for each GIL, core or slot, they compete for it."""

ERROR_CHARS: Final = 300
"""A longer error is named by its type."""

_ANY_WORKER: Final = Cause(Reason.RESOURCE, "a worker")
"""No worker was up, as while a cluster starts."""

_REMEDIES: Final = {
    Reason.RATE_LIMIT: "A higher rate_limit=, if the service allows it, would start them sooner",
    Reason.MAX_RUNNING: "A higher max_running= would run more of them at once",
    Reason.LOCK: "Holding or reserving it for less time, or separate keys in locks=, would start them sooner",
    Reason.RESOURCE: "One more suitable worker{source} would start them sooner",
    Reason.MEMORY: "More memory, or smaller partitions, would let more of them run at once",
}


class Bottleneck(NamedTuple):
    """A loss of time: its name, the seconds that the remedy would save, and both as sentences without full stops."""

    name: str
    saved_secs: float
    fact: str
    remedy: str
    """Empty if none is known."""
    option: str = ""
    """The remedy as code, if it is one option and lifts no limit of the user's."""
    reason: Reason | None = None
    """The wait that the remedy shortens, if that can stop a whole run."""
    detail: str = ""
    """A further sentence, which keeps the fact short."""


def bottlenecks(run: Measures) -> Iterator[Bottleneck]:
    """Yield every loss that the run shows, however small."""
    yield from _limits(run)
    yield from _retries(run)
    yield from _start(run)
    overheads = [*_tiny_calls(run), *_copying(run), *_turns(run)]
    yield from overheads
    # Overhead fills the slots, holds the GIL and stretches some calls, so the other rules would report its symptoms.
    if not any(each.saved_secs > run.secs / 2 for each in overheads):
        for rule in (gil, _slots, _pool, _executor, _straggler, _chain):
            yield from rule(run)


def _limits(run: Measures) -> Iterator[Bottleneck]:
    # An engine's resources come from its own workers.
    source = "" if run.setting.has_engines else ", from cluster.add_worker(...),"
    for reason in (Reason.OTHER_RUN, Reason.NO_LEADER, Reason.RETRY_AFTER, *_REMEDIES):
        causes = [each for each in run.lost if each.reason is reason]
        if not causes:
            continue
        cause = max(causes, key=run.lost.__getitem__)
        others = f" and {plural(len(causes) - 1, 'other')}" if len(causes) > 1 else ""
        fact = f"Tasks waited {seconds(run.waited_for(reason))} for {cause.text}{others}"
        if reason is Reason.OTHER_RUN:
            remedy = _overtaking(run, cause)
        elif reason is Reason.NO_LEADER or cause == _ANY_WORKER:
            remedy = ""
        elif reason is Reason.RETRY_AFTER:
            remedy = "Fewer calls at once or per second may avoid the refusals"
        else:
            remedy = _REMEDIES[reason].format(source=source) + _on_processes(run)
        yield Bottleneck(reason.value, _saved_by_starting(run, reason), fact, remedy, reason=reason)


def _saved_by_starting(run: Measures, reason: Reason) -> float:
    # The tasks that still wait may be the ones that decide the run's length.
    slack = run.secs if run.has_waiting_tasks else run.secs - run.longest_chain_secs
    return min(run.lost_to(reason), run.spare_secs, slack)


def _overtaking(run: Measures, cause: Cause) -> str:
    # A priority only passes tasks that are still in the queue.
    if run.setting.queued_until.get(cause.run, 0.0) > run.run.submitted + run.waited[cause] / 2:
        return 'With priority="urgent" they would go first'
    return "Submitting this run first, or cancelling that one, would start them sooner"


def _processes(run: Measures) -> str:
    """Return the option that takes the calls to processes."""
    return 'executor="processes"' if run.setting.has_call_option else 'af.Cluster(executor="processes")'


def _on_processes(run: Measures) -> str:
    """Return the condition under which running more of these calls at once helps, if there is one."""
    is_mostly_busy = run.busy_secs > run.secs / 2
    return f"; pure Python also needs {_processes(run)}" if run.fills_gils and is_mostly_busy else ""


def _retries(run: Measures) -> Iterator[Bottleneck]:
    delay_secs, delays = _saved_by_starting(run, Reason.BACKOFF), seconds(run.waited_for(Reason.BACKOFF))
    if not run.repeated:
        if any(each.state == "POSTPONED" for each in run.run.tries):
            fact = f"Tasks raised NotYet and waited {delays} to be called again"
            yield Bottleneck("not_yet", delay_secs, fact, "", reason=Reason.BACKOFF)
        return
    on_path = set(run.run.critical)
    failed_secs = max(
        run.total_secs([each for each in run.repeated if each.task in on_path]),
        run.busy_secs * run.total_secs(run.repeated) / (run.call_secs or math.inf),
    )
    failed = _failures(run)
    if delay_secs > failed_secs:
        fact = f"Retries waited {delays} after {failed}"
        remedy = "Preventing those failures, or a shorter backoff=, would save most of that"
    else:
        fact = f"{failed} cost {seconds(failed_secs + delay_secs)}"
        remedy = (
            f"Preventing those failures would save {'that' if run.setting.batch_sizes else 'the retries'}"
        )
        if all(each.error.startswith(f"{INTERRUPTED}: ") for each in run.repeated):
            remedy = "cluster.drain(worker) lets a worker finish its tasks before it is stopped"
    saved = failed_secs + delay_secs
    yield Bottleneck("retries", saved, fact, remedy, reason=Reason.BACKOFF, detail=_commonest_error(run))


def _failures(run: Measures) -> str:
    """Count what had to be repeated. Which calls of a lost batch had begun is unknown, so it counts as one."""
    batches = {each.batch for each in run.repeated if _is_of_lost_batch(each)}
    counts = [plural(len(batches), "lost batch", "lost batches")] if batches else []
    others = [each for each in run.repeated if not _is_of_lost_batch(each)]
    if joint := sum(each.task in run.setting.batch_sizes for each in others):
        counts.append(
            plural(joint, "failed call")
            + (" that was" if joint == 1 else " that were")
            + " repeated or halved"
        )
    if attempts := [each for each in others if each.task not in run.setting.batch_sizes]:
        tasks = {each.task for each in attempts}
        whose = _name(run, min(tasks)) if len(tasks) == 1 else plural(len(tasks), "task")
        noun = "lost attempt" if all(each.state == "LOST" for each in attempts) else "failed attempt"
        counts.append(f"{plural(len(attempts), noun)} of {whose}")
    return " and ".join(counts)


def _is_of_lost_batch(attempt: AttemptStatus) -> bool:
    return attempt.state == "LOST" and bool(attempt.batch)


def _commonest_error(run: Measures) -> str:
    errors = Counter(each.error.partition("\n")[0] for each in run.repeated if each.error)
    if not errors:
        return ""
    error = max(errors, key=errors.__getitem__)
    if len(error) > ERROR_CHARS:
        error = error.partition(":")[0]
    subject = "The error" if len(errors) == 1 else "The most frequent error"
    return f"{subject} was {error.rstrip('.: ')}"


def _start(run: Measures) -> Iterator[Bottleneck]:
    secs = _start_secs(run)
    if secs and run.setting.is_warm:
        fact = f"Sending the function and its data to the processes, and loading them, took {seconds(secs)}"
        remedy = (
            "An import is needed only once; large data that initializer= loads need not be sent for each run"
        )
        yield Bottleneck("starting", secs, fact, remedy)
    elif secs:
        fact = f"Starting the processes and loading the calls took {seconds(secs)}"
        yield Bottleneck("starting", secs, fact, "Further runs on this cluster reuse the processes")


def _start_secs(run: Measures) -> float:
    if run.setting.executor != "processes" or not run.run.tries:
        return 0.0
    first = min([each.started for each in run.run.tries])
    return max(0.0, min(first - run.run.submitted, run.waited_for(Reason.STARTING)))


def _tiny_calls(run: Measures) -> Iterator[Bottleneck]:
    status, executor = run.run, run.setting.executor
    limit = TINY_UNBATCHED_SECS if executor == "other" else TINY_SECS
    # A map with `batch_size=` cannot have chunks.
    tiny = [secs for task, secs in run.took.items() if secs < limit and task not in run.setting.batch_sizes]
    if executor == "simulated" or len(tiny) < max(MANY_CALLS, 0.9 * len(run.took)):
        return
    others = [each for each in status.tries if run.took[each.task] >= limit]
    # A tiny call that is interrupted looks longer, so the others count by their CPU time unless they are long.
    long = [each for each in others if run.took[each.task] > CHUNK_SECS]
    work_secs = max(sum(each.cpu_s for each in others), covered_secs(long, status.now))
    blocked_secs = run.lost_to(
        Reason.OTHER_RUN, Reason.NO_LEADER, Reason.BACKOFF, Reason.RETRY_AFTER, *_REMEDIES
    )
    typical = median_low(tiny)
    saved = run.secs - blocked_secs - _start_secs(run) - work_secs - typical * len(tiny)
    option = (
        chunksize_for(typical, len(status.ids) / run.setting.slots)
        if is_map(status.ids, status.needs)
        else ""
    )
    remedy = option or "Making more calls in each task, as chunksize= does,"
    fact = f"{len(run.took):,} tiny calls (typically {seconds(typical)} each) spent {seconds(saved)} on scheduling"
    yield Bottleneck("tiny_calls", saved, fact, f"{remedy} would save most of that", option)


def is_map(ids: Sequence[str], needs: Sequence[Sequence[int]]) -> bool:
    """Return whether tasks are the items of a map, which takes `chunksize=`."""
    return not any(needs) and ParsedId(ids[0]).ends_with_bracket


def chunksize_for(call_secs: float, calls_per_slot: float) -> str:
    """Return the option that makes tasks long enough, and still leaves one for each slot."""
    calls = min(CHUNK_SECS / max(call_secs, 1e-6), calls_per_slot)
    return f"chunksize={10 ** max(1, int(math.log10(calls)))}"


def _copying(run: Measures) -> Iterator[Bottleneck]:
    if saved := _saved_by_computing_less(run, run.setting.losses.copy_secs):
        fact = f"Copying the same arguments for each call took {seconds(saved)}"
        remedy = (
            "If the calls only read them, a function that refers to them needs no copies: "
            "cluster.map(lambda item: f(item, data), items)"
        )
        yield Bottleneck("copying", saved, fact, remedy)


def _saved_by_computing_less(run: Measures, cpu_secs: float) -> float:
    if not (secs := min(cpu_secs, run.cpu_secs)):
        return 0.0
    # If the calls mostly waited for the processor, that work has its share of the waiting too.
    is_computing = run.waited_for(Reason.GIL, Reason.CORES) > run.secs / 2 or run.cores_used > 1
    return run.busy_secs * secs / run.cpu_secs if is_computing else secs


def _turns(run: Measures) -> Iterator[Bottleneck]:
    losses = run.setting.losses
    if losses.turn_secs and run.call_secs:
        saved = min(run.busy_secs * losses.turn_secs / run.call_secs, run.spare_secs)
        fact = (
            f"The function {losses.turn_use}, whose state all threads share, so the calls ran one at a time"
        )
        change = _processes(run) if run.fills_gils else f"Writing {losses.turn_remedy}"
        yield Bottleneck("global_state", saved, fact, f"{change} would run them in parallel")


def gil(run: Measures) -> Iterator[Bottleneck]:
    """Yield the loss to the GIL, if the workers saw the calls compete for it."""
    setting, status = run.setting, run.run
    if setting.limit != Reason.GIL or not 0 < setting.gils < setting.cores:
        return
    # The steps of a graph that only wait must not dilute those that compute.
    heavy = [name for name, secs in run.cpu_of.items() if secs >= run.cpu_secs / (2 * len(run.cpu_of))]
    tries = [each for name in heavy for each in run.by_function[name]]
    if not (secs := covered_secs(tries, status.now)):
        return
    # It is their scheduling that holds the GIL, also with processes. CPU time shows that even on a busy machine.
    if len(tries) >= MANY_CALLS and 0 < run.cpu_secs < 3 * ITEM_SECS * len(tries):
        return
    used, at_once = sum(run.cpu_of[name] for name in heavy) / secs, run.total_secs(tries) / secs
    was_held = run.waited_for(Reason.GIL) > secs / 4
    has_competed = was_held or at_once > CROWDED * setting.gils
    # A GIL allows a whole core. Calls that got much less waited for something else, or the machine was busy.
    is_at_limit = COMPUTING_SHARE < used <= GIL_CORES * setting.gils or not run.is_measured
    if not (has_competed and is_at_limit):
        return
    usable = min(setting.cores, len(tries) if status.done else run.calls_needed)
    on_path = set(status.critical)
    serial_secs = sum(each.cpu_s for each in tries if each.task in on_path)
    saved = secs - max(secs * setting.gils / usable, serial_secs) - setting.result_bytes / SENT_BYTES_PER_SEC
    change, start_secs = _processes(run), START_SECS
    # So many calls may also wait for something, and then one process for each core would be too few.
    if not was_held and at_once > CROWDED * setting.cores:
        change = f'af.Cluster(executor="processes", {_slot_options(run, math.ceil(at_once))})'
        start_secs *= at_once / setting.cores
    share = f"used an average of {used:.1f}" if status.done else f"can use {setting.gils}"
    fact = f"The calls hold the GIL, so they {share} of {setting.cores} cores"
    remedy = f"{change} would use {'them all' if usable == setting.cores else usable}"
    placements = [
        each for each in (setting.placements.of_run if setting.placements else ()) if each.name in heavy
    ]
    if any(each.runs_on in (RunsOn.PROCESSES, RunsOn.EITHER) for each in placements):
        return  # they are in processes, or their worker has weighed that
    if any(each.asked == "auto" and each.variables is Variables.SHARED for each in placements):
        remedy, change = "They would use more if the function could be sent to processes", ""
    yield Bottleneck("gil", saved - start_secs, fact, remedy, change)


def _slot_options(run: Measures, slots: int) -> str:
    return f"workers={run.setting.workers}, max_tasks={math.ceil(slots / run.setting.workers)}"


def _slots(run: Measures) -> Iterator[Bottleneck]:
    setting = run.setting
    if setting.executor == "other" or not (run.is_measured and run.call_secs):
        return
    saved, wanted = _saved_by_starting(run, Reason.SLOTS), min(MORE_SLOTS * setting.slots, run.calls_needed)
    # Many calls that share a few cores each compute for only a small part of their time.
    is_waiting = run.is_mostly_waiting and not (run.fills_gils or run.fills_cores)
    if setting.cores and not is_waiting:
        wanted = min(wanted, setting.cores)
    if wanted <= setting.slots or any(gil(run)):
        return
    fact = f"Tasks waited {seconds(run.waited_for(Reason.SLOTS))} for a free slot, of which "
    detail = ""
    if absent := setting.absent_slots:
        fact += f"{max(setting.slots - sum(absent.values()), 0)} of {setting.slots} remained"
        detail = f"{listed(absent)} stopped taking tasks"
    else:
        fact += "there is 1" if setting.slots == 1 else f"there are {setting.slots}"
    # On a busy machine this may be all that the calls can get, which only the user can judge.
    if not absent and setting.cores and run.cores_used > WAITING_SHARE:
        detail = (
            f"The calls computed on an average of {run.cores_used:.1f} of {plural(setting.cores, 'core')}"
        )
    option = f"af.Cluster({_slot_options(run, wanted)})"
    remedy = f"A cluster with {_slot_options(run, wanted)} would run {wanted} at once"
    if setting.group != "default":
        dedicated = ", dedicated=True" if setting.is_dedicated else ""
        option = f"cluster.add_worker({setting.group!r}, max_tasks={wanted - setting.slots}{dedicated})"
        remedy = f"With {option} their group would run {wanted} at once"
    elif is_waiting and setting.executor == "processes":
        # Starting a process for each further slot may take longer than the whole run.
        threads = f'executor="threads", {_slot_options(run, wanted)}'
        remedy = f"The calls mostly wait, so a cluster with {threads} would run {wanted} at once"
    if run.call_secs > CROWDED * setting.slots * run.busy_secs:  # coroutines share the slots
        option = "A higher concurrency="
        remedy = f"{option} would run more of them at once"
    remedy += _if_slots_help(run, is_waiting=is_waiting)
    # Calls that compute may need processes as well.
    yield Bottleneck("slots", saved, fact, remedy, option if is_waiting else "", detail=detail)


def _pool(run: Measures) -> Iterator[Bottleneck]:
    """Yield the wait for the processes that threads share, if the calls only wait in them."""
    secs, is_waiting = run.waited_for(Reason.CORES), run.is_measured and run.is_mostly_waiting
    if secs and is_waiting and run.setting.executor == "processes":
        fact = f"Tasks waited {seconds(secs)} for a free process, although the calls mostly wait"
        remedy = f'executor="threads" would run more of them at once{_if_slots_help(run, is_waiting=True)}'
        yield Bottleneck("slots", secs * (1 - 1 / MORE_SLOTS), fact, remedy, 'executor="threads"')


def _if_slots_help(run: Measures, *, is_waiting: bool) -> str:
    """Return the condition that the measurements cannot settle: they do not show what a call waits for."""
    if run.setting.executor == "simulated":
        return ""
    if not is_waiting:
        return f", which helps if cores are free{_on_processes(run)}"
    if run.cores_used > WAITING_SHARE:
        return ", which helps if cores are free and what the calls wait for can serve that many"
    return ", which helps if what the calls wait for can serve that many"


def _executor(run: Measures) -> Iterator[Bottleneck]:
    """Yield the wait for an executor whose cores are unknown, and which may have a queue of its own."""
    if run.setting.executor != "other" or not run.is_measured or len(run.took) < 2:
        return
    saved = max(_saved_by_starting(run, reason) for reason in (Reason.SLOTS, Reason.STARTING))
    fact = f"Tasks waited {seconds(run.waited_for(Reason.SLOTS, Reason.STARTING))} for the executor"
    more, condition = "More threads or processes there", _if_slots_help(run, is_waiting=True)
    if run.cores_used > WAITING_SHARE:
        fact += f", whose calls computed on an average of {run.cores_used:.1f} cores"
        more, condition = "More processes there, each with a core of its own,", ""
    # An executor that was mostly idle has not been short of capacity.
    if run.busy_secs > run.secs / 2:
        yield Bottleneck("slots", saved, fact, f"{more} would run more of them at once{condition}")


def _straggler(run: Measures) -> Iterator[Bottleneck]:
    status = run.run
    if len(run.took) < 2 or not status.critical or run.has_waiting_tasks:
        return
    slowest = max(status.critical, key=run.took.__getitem__)
    tries = run.by_function[status.functions[slowest]]
    siblings = {each.task for each in tries}
    is_running = any(each.task == slowest and each.state == "RUNNING" for each in tries)
    is_joint = slowest in run.setting.batch_sizes
    subject = f"The batch of {_name(run, slowest)}" if is_joint else _name(run, slowest)
    fact = f"{subject} {'has been running for' if is_running else 'took'} {seconds(run.took[slowest])}"
    slow = siblings
    if len(siblings) > 1:
        typical = median_low([run.took[task] for task in siblings])
        slow = {task for task in siblings if run.took[task] > STRAGGLER_FACTOR * typical}
        fact += f" where a typical call took {seconds(typical)}"
    if slowest not in slow:
        return
    alone_secs = run.busy_secs - covered_secs(
        [each for each in status.tries if each.task not in slow], status.now
    )
    alone_secs = min(alone_secs, run.took[slowest])
    notable = sum(run.took[task] > run.took[slowest] / 2 for task in slow)
    halfway = min(each.started for each in tries) + run.took[slowest] / 2
    is_first_wave = {each.task for each in tries if each.started < halfway} <= slow and all(
        each.started < halfway for each in tries if run.took[each.task] > run.took[slowest] / 2
    )
    if notable > 1 and is_first_wave and run.setting.executor != "simulated":
        fact += f", and only the first {notable:,} calls were that slow"
        remedy = "If they import or load something, further runs on this cluster are spared that"
        yield Bottleneck("starting", alone_secs, fact, remedy)
        return
    if notable > 1:
        fact += f", and the run waited {seconds(alone_secs)} for {notable:,} such stragglers"
    else:
        fact += f", and ran alone for {seconds(alone_secs)}"
    change = "with a smaller batch_size=" if is_joint else "into several tasks"
    remedy = f"Splitting that work {change} would let the idle slots share it{_on_processes(run)}"
    if is_running and run.setting.executor in ("threads", "processes"):
        remedy += f"; run.explain({_name(run, slowest)}) shows where it is"
    saved = min(alone_secs * (1 - notable / run.setting.slots), run.spare_secs)
    yield Bottleneck("straggler", saved, fact, remedy)


def _chain(run: Measures) -> Iterator[Bottleneck]:
    chain = [task for task in run.run.critical if run.run.functions[task]]
    if len(chain) < 2:
        return
    longest = max(run.took[task] for task in chain)
    # Calls that share the processor take longer, which says nothing against their order.
    contended_secs = run.waited_for(Reason.GIL, Reason.CORES)
    saved = run.path_secs - max(longest, run.call_secs / run.setting.slots, contended_secs)
    ends = f"from {_name(run, chain[0])} to {_name(run, chain[-1])}"
    # With the waits between its tasks, as in the caption of the graph.
    took = seconds(critical_secs(run.run))
    fact = f"A chain of {len(chain):,} tasks {ends}, each needing the one before, took {took}"
    remedy = "A shorter chain, or faster steps, would shorten that"
    yield Bottleneck("chain", min(saved, run.spare_secs), fact, remedy)


def _name(run: Measures, task: int) -> str:
    return short_repr(run.run.ids[task])
