"""Explains why a ready task has not started: no suitable worker, slot or resource, a held lock, or a limit."""

from __future__ import annotations

import math
import shlex
from typing import Any, Final

import msgspec

from agentflow._util.text import plural
from agentflow.backends.waiting import Account, Cause, Reason
from agentflow.core.control.commands import Cap, Rate, TaskOptions
from agentflow.core.control.joint_batches import pending_row
from agentflow.core.control.limits.pauses import EARLIER_RUNS
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.queue.demand import demand_of
from agentflow.core.control.runs import RunState, StateCode
from agentflow.observe.explaining.failed_attempts import failed_attempts
from agentflow.observe.explaining.findings import Finding, some, with_full_stop
from agentflow.observe.explaining.nested_runs import slot_deadlock, slot_holders
from agentflow.observe.explaining.reservations import reserved_lock_or_permit, reserved_resources
from agentflow.observe.explaining.snapshot import ClusterSnapshot
from agentflow.observe.explaining.tasks_ahead import ahead_at_limits, queued_task, tasks_ahead

LONG_PAUSE_SECS: Final = 60.0
"""The explanation of a longer pause says how to end it."""

_HELD_BACK: Final = {
    Reason.GIL: 'the calls hold the GIL, so they take turns. executor="processes" runs them in parallel',
    Reason.CORES: "the running calls use all cores",
    Reason.MEMORY: "the results of more calls at once would not fit into memory_limit=",
    Reason.STARTING: "its processes are starting, or the call waits for its turn there",
}


def why_ready(snapshot: ClusterSnapshot, run: RunState, task: int, *, placed: bool = True) -> Finding:
    """Explain why a ready task has not started. With `placed`, include its position in the queue.

    Failures that are being retried come first. The fact `failures` has that sentence.
    """
    found = _why_not_started(snapshot, run, task, placed=placed)
    failed = failed_attempts(run)
    if not failed.total:
        return found
    failures = with_full_stop(failed.sentence)
    return Finding(found.cause, f"{failures} {found.said}", {**found.facts, "failures": failures})


def _why_not_started(snapshot: ClusterSnapshot, run: RunState, task: int, *, placed: bool) -> Finding:
    plane = snapshot.plane
    name, options = run.ids[task], run.option(task)
    waited_s = max(0.0, snapshot.now - run.ready_at[task])
    account = snapshot.account()
    cause, waits = account.cause(run, task), f"{name!r} has waited {waited_s:.1f} s"
    facts: dict[str, Any] = {"task": name, "waited_s": waited_s}
    if cause.reason is Reason.RETRY_AFTER:
        return paused(snapshot, options.function, waits, facts)
    if cause.reason is Reason.ROWS:
        return _unfilled(snapshot, run, task, f"{waits} for {cause.text}", facts)
    if limited := _limited(snapshot, run, task, cause, waits, facts):
        rivals = ahead_at_limits(snapshot, queued_task(plane, run, task)).sentences(plane) if placed else ""
        return Finding(limited.cause, limited.said + rivals, limited.facts)
    waited = f"{waits} for {cause.text if cause.run or held_back(account, cause) else 'a worker'}"
    workers = [worker for worker in plane.workers.values() if worker.alive]
    if not workers:
        text = f"{waited}: none is registered and alive. {_add_worker_call(snapshot, options)} adds one."
        return Finding("no_worker", text, facts)
    in_group = [worker for worker in workers if worker.serves(options.group)]
    if not in_group:
        groups = tuple(sorted({worker.group for worker in workers}))
        lack = f"no worker of group {options.group!r} is alive"
        if options.group is None:
            lack = "it has no group, and every worker is dedicated to one"
        return Finding(
            "no_group",
            f"{waited}: {lack} (existing groups: {', '.join(groups)}). "
            f"{_add_worker_call(snapshot, TaskOptions(group=options.group))} adds one.",
            {**facts, "group": options.group, "groups": groups},
        )
    fitting = [worker for worker in in_group if worker.meets(demand_of(options))]
    if not fitting:
        return _lacking(snapshot, waited, facts, in_group, options)
    if all(worker.draining for worker in fitting):
        names = tuple(sorted(worker.id for worker in fitting))
        state = "draining or marked unhealthy" if any(each.error for each in fitting) else "draining"
        remedy = f"{_add_worker_call(snapshot, options)} adds one"
        if drained := [each.id for each in fitting if each.awaits_resume]:
            remedy = f"cluster.resume({drained[0]!r}) gives that one tasks again"
        return Finding(
            "draining",
            f"{waited}: every worker that could run it is {state} ({some(names)}). {remedy}.",
            {**facts, "workers": names},
        )
    able = [each for each in fitting if not each.draining]
    ahead = tasks_ahead(snapshot, queued_task(plane, run, task), able) if placed else None
    found = _occupied(snapshot, run, task, waited, facts, able, ahead.counts.total() if ahead else None)
    text = found.said
    if lack := _outage(snapshot, able):
        text = f"{waits}, and cannot start without {lack}."
    elif why := held_back(account, cause):  # the slots are taken but idle, so more of them would not help
        text = f"{waited}: {why}."
    return Finding(found.cause, text + (ahead.sentences(plane) if ahead else ""), found.facts)


def _unfilled(
    snapshot: ClusterSnapshot, run: RunState, task: int, waited: str, facts: dict[str, Any]
) -> Finding:
    """Report how full the batch of a row is, and name a row that is not ready."""
    joint, pending = run.option(task).joint, pending_row(run, task)
    assert joint is not None, "only such a map has rows"
    assert pending is not None, "rows wait only for pending ones"
    ready, missing = sum(lane.size for lane in snapshot.plane.queue.lanes_of_map(joint)), run.ids[pending]
    return Finding(
        "batch_size",
        f"{waited}: {ready:,} of {joint.size:,} {'is' if ready == 1 else 'are'} ready, and {missing!r} is waiting for "
        f"its input. run.explain({missing!r}) gives details.",
        {**facts, "ready": ready, "batch_size": joint.size, "missing": missing},
    )


def _outage(snapshot: ClusterSnapshot, workers: list[WorkerState]) -> str:
    """Name what is missing before any task can start on these workers, or return ""."""
    if not snapshot.has_quorum():
        return "a leader that has a majority"
    if snapshot.speed == 0:
        return "a running clock"
    return "" if any(snapshot.responds(each.id) for each in workers) else "a worker that responds"


def _limited(
    snapshot: ClusterSnapshot, run: RunState, task: int, cause: Cause, waits: str, facts: dict[str, Any]
) -> Finding | None:
    """Report the lock, cap or rate limit that keeps a task waiting, if there is one."""
    plane, options = snapshot.plane, run.option(task)
    if cause.reason is Reason.LOCK and not plane.gate.is_open(options.locks, plane.at):
        return lock_held(snapshot, run, task, waits)
    if cause.reason is Reason.MAX_RUNNING and options.cap and not plane.caps.is_open(options.cap):
        return capped(snapshot, options.cap, waits, facts)
    if cause.reason is Reason.RATE_LIMIT and options.rate and not plane.rates.is_open(options.rate):
        return rate_limited(snapshot, options.rate, waits, facts)
    if options.locks or options.rate:
        return reserved_lock_or_permit(snapshot, queued_task(plane, run, task), waits, facts)
    return None


def held_back(account: Account, cause: Cause) -> str:
    """Say why workers leave slots idle, or return "" if that is not the cause."""
    return _HELD_BACK.get(account.moment.underlying(cause).reason, "")


def paused(snapshot: ClusterSnapshot, function: str, waits: str, facts: dict[str, Any]) -> Finding:
    """Report that a function obeys a `Retry-After`, and for how much longer."""
    until, http_status = msgspec.structs.astuple(snapshot.plane.pauses.of[function])
    next_s = max(0.0, until - snapshot.now)
    answer = f"HTTP {http_status} and Retry-After" if http_status else "Retry-After"
    asked = snapshot.plane.pauses.asked[function]
    is_worth_ending = next_s >= LONG_PAUSE_SECS and EARLIER_RUNS not in asked
    remedy = (
        f" To end the pause, as after a change of the key, cancel {some(asked)}." if is_worth_ending else ""
    )
    return Finding(
        "retry_after",
        f"{waits}: a service has answered {function} with {answer}, so its next call starts in {next_s:.1f} s or "
        f"later.{remedy}",
        {**facts, "function": function, "next_s": next_s, "http_status": http_status},
    )


def capped(snapshot: ClusterSnapshot, cap: Cap, waits: str, facts: dict[str, Any]) -> Finding:
    """Report that a function's `max_running=` is reached, and how many of its calls were given up."""
    given_up = sum(function == cap.function for function, _ in snapshot.plane.caps.given_up.values())
    text = f"{waits} for a call of {cap.function} to end: max_running={cap.count} is reached."
    if given_up:
        text += (
            f" That includes {plural(given_up, 'call')} still running after a timeout or a cancellation. A thread cannot "
            'be stopped: give the request itself a timeout, or use executor="processes".'
        )
    return Finding(
        "max_running", text, {**facts, "function": cap.function, "limit": cap.count, "given_up": given_up}
    )


def rate_limited(snapshot: ClusterSnapshot, rate: Rate, waits: str, facts: dict[str, Any]) -> Finding:
    """Report a rate limit that is used up, when it allows the next call, and how long its queue will take."""
    plane = snapshot.plane
    meter = plane.rates.meter(rate)
    assert meter is not None, "a limit that is used up has a meter"
    queued = plane.queue.count_limited(rate)
    over = meter.used - rate.count
    if over < len(meter.expiries):
        next_s = max(0.0, meter.expiries[over] - snapshot.now)
        when = f"in {next_s:.1f} s"
    else:
        next_s, when = None, f"{rate.period:g} s after a running one has been made"
    calls = sum(
        math.ceil(lane.size / (demand.joint.size if demand.joint else 1))
        for demand, lane in plane.queue.demand_lanes()
        if demand.rate == rate
    )
    in_calls = f", in {plural(calls, 'call')}" if calls < queued else ""
    rest_s = (calls - 1) // rate.count * rate.period
    rest = f", and the last at least {rest_s:,.0f} s after that" if rest_s >= 1 else ""
    outlook = f"the next can start {when}{rest}"
    if lack := _outage(snapshot, [each for each in plane.workers.values() if each.takes_tasks]):
        outlook = f"none can start without {lack}"
    return Finding(
        "rate_limit",
        f"{waits} for the rate limit of {rate.function}: {plural(rate.count, 'call')} per {rate.period:g} s in the "
        f"whole cluster. {plural(queued, 'task is', 'tasks are')} queued for it{in_calls}; {outlook}.",
        {
            **facts,
            "function": rate.function,
            "limit": rate.count,
            "period_s": rate.period,
            "queued": queued,
            "next_s": next_s,
        },
    )


def lock_held(snapshot: ClusterSnapshot, run: RunState, task: int, waits: str) -> Finding:
    """Report who holds the lock that a task is waiting for, and until when."""
    plane, locks = snapshot.plane, run.option(task).locks
    waits += f" for {'its locks' if len(locks) > 1 else 'the lock'} {some(locks)}"
    facts: dict[str, Any] = {"task": run.ids[task], "locks": locks}
    # A task that is on a worker already has its locks as far as the masters know.
    is_queued = run.state[task] == StateCode.READY
    others = {key: plane.gate.wanted[key] for key in locks if is_queued and key in plane.gate.wanted}
    longest_held = min(others, key=others.__getitem__, default=None)
    # Otherwise the last one, because a worker that waits for a lock already holds those that sort before it.
    keys = reversed(locks) if longest_held is None else [longest_held]
    lease = next((snapshot.leases[key] for key in keys if key in snapshot.leases), None)
    until = ""
    if lease is not None:
        facts |= {"owner": lease.owner, "token": lease.token, "expires_at": lease.expires_at}
        until = (
            f" Its lease expires at {lease.expires_at:%H:%M:%S} UTC, in {max(0.0, lease.remaining_s):.1f} s, unless "
            "it is renewed."
        )
    if snapshot.lock_outage:
        until = f" The lock database cannot be read ({snapshot.lock_outage}); tasks wait until it is back."
    if longest_held is not None:
        live = plane.live[others[longest_held]]
        other = live.run.ids[live.task]
        whose = "" if live.run is run else f" of {live.run.id}"
        facts |= {"holder": other, "worker": live.worker.id}
        text = f"{waits}, which {other!r}{whose} holds on {live.worker.id}."
        if len(locks) > 1:
            text = f"{waits}: {other!r}{whose} holds {longest_held!r} on {live.worker.id}."
        return Finding("lock", text + until + _way_out(snapshot, longest_held), facts)
    held = plane.gate.held_up.get(locks)
    if held is None:
        outage = until if snapshot.lock_outage else ""
        return Finding("lock_asked", f"{waits}: its worker is acquiring it.{outage}", facts)
    text = f"{waits}: {held.reason}, for {max(0.0, snapshot.now - held.since):.1f} s now.{until}"
    if lease is not None:
        text += _way_out(snapshot, lease.key)
    elif held.has_holder:  # a simulation, or a client without the database
        text += _way_out(snapshot, *locks)
    return Finding("lock", text, {**facts, "reason": held.reason})


def _way_out(snapshot: ClusterSnapshot, *keys: str) -> str:
    """Say how to free a stuck lock, which is one of `keys`. That needs the database."""
    if snapshot.lock_outage:
        return ""
    calls = " or ".join(f"cluster.force_release({key!r})" for key in keys)
    return f" A holder that hangs keeps the lock, even after a timeout; {calls} takes it away."


# --- no worker can run it ---------------------------------------------------------------------------------------


def _lacking(
    snapshot: ClusterSnapshot,
    waited: str,
    facts: dict[str, Any],
    workers: list[WorkerState],
    options: TaskOptions,
) -> Finding:
    """Report the requirements that no worker meets, and the closest match."""
    missing: dict[str, Any] = {}
    wants = []
    for resource, amount in options.resources:
        most = max(worker.total.get(resource, 0.0) for worker in workers)
        if most < amount:
            has = f"the most any worker has is {most:g}" if most else "no worker has any"
            wants.append(f"{resource}={amount:g} ({has})")
            missing[resource] = amount
    for attribute, value in options.requires:
        if not any(worker.attributes.get(attribute) == value for worker in workers):
            offered = sorted(
                {repr(worker.attributes[attribute]) for worker in workers if attribute in worker.attributes}
            )
            wants.append(
                f"{attribute}={value!r} ({'workers have ' + ', '.join(offered) if offered else 'no worker has this attribute'})"
            )
            missing[attribute] = value
    closest = min(workers, key=lambda worker: (*_distance(worker, options), worker.id))
    lacks = _unmet(closest, options)
    what = ", ".join(wants) or "no single worker has all of them"
    near = f" {closest.id} comes closest but lacks {' and '.join(lacks)}." if len(lacks) != len(wants) else ""
    remedy = f"{_add_worker_call(snapshot, options)} adds one that fits."
    if all(worker.engine for worker in workers) and not options.requires and "cpu" not in missing:
        remedy = "It starts when a worker of the engine declares them, as with `dask worker --resources` or `ray start --resources`."
    return Finding(
        "lacking",
        f"{waited}: no worker meets its requirements: {what}.{near} {remedy}",
        {**facts, "missing": missing, "closest": closest.id, "closest_lacks": lacks},
    )


def _unmet(worker: WorkerState, options: TaskOptions) -> tuple[str, ...]:
    """Return the task's requirements that a worker does not meet."""
    short = [
        f"{name}={amount:g}" for name, amount in options.resources if worker.total.get(name, 0.0) < amount
    ]
    return (
        *short,
        *(f"{name}={value!r}" for name, value in options.requires if worker.attributes.get(name) != value),
    )


def _distance(worker: WorkerState, options: TaskOptions) -> tuple[int, float]:
    """Rank a worker by its number of unmet requirements, then by the missing fraction of resources."""
    shares = (
        max(0.0, 1 - worker.total.get(name, 0.0) / amount) for name, amount in options.resources if amount
    )
    return len(_unmet(worker, options)), sum(shares)


def _add_worker_call(snapshot: ClusterSnapshot, options: TaskOptions) -> str:
    """Return the call, or for separate machines the command, that adds a worker able to run the task."""
    if not snapshot.deployment.starts_nodes:
        words = ["..."] if options.group is None else ["...", "--group", options.group]
        for option, pairs in (("--resource", options.resources), ("--attribute", options.requires)):
            for name, value in pairs:
                words += [option, f'{name}="{value}"' if isinstance(value, str) else f"{name}={value}"]
        return f"`agentflow worker {shlex.join(words)}` on another machine"
    wanted = dict(options.resources)
    given = [] if options.group is None else [repr(options.group)]
    if "cpu" in wanted:
        given.append(f"cpu_cores={wanted.pop('cpu'):g}")
    if "gpu" in wanted:
        given.append(f"gpu_count={-int(-wanted.pop('gpu') // 1)}")
    if wanted:
        given.append(f"resources={wanted!r}")
    if options.requires:
        given.append(f"attributes={dict(options.requires)!r}")
    return f"cluster.add_worker({', '.join(given)})"


# --- a worker could run it --------------------------------------------------------------------------------------


def _occupied(
    snapshot: ClusterSnapshot,
    run: RunState,
    task: int,
    waited: str,
    facts: dict[str, Any],
    able: list[WorkerState],
    ahead: int | None,
) -> Finding:
    """Explain why none of the suitable workers can start the task now."""
    demand = demand_of(run.option(task), run.level)
    facts |= {"workers": tuple(worker.id for worker in able)}
    place = ""
    if ahead is not None:
        facts |= {"place": ahead + 1, "queue": sum(snapshot.account().depth())}
        tasks = "no task is" if not ahead else "1 task is" if ahead == 1 else f"{ahead} tasks are"
        place = f"; {tasks} ahead of it (position {ahead + 1} of {facts['queue']} in the queue)"
    with_slot = [worker for worker in able if worker.busy < worker.slots and worker.admits(demand.level)]
    probe = snapshot.plane.probe
    reserved = None if probe is None else snapshot.plane.reserved_worker(probe)
    if probe is not None and with_slot == [reserved]:
        suspect = probe.run.ids[probe.task]
        return Finding(
            "kept",
            f"{waited}: {with_slot[0].id} is reserved for {suspect!r}, which is being retried alone because workers died while "
            f"running it{place}. {_add_worker_call(snapshot, run.option(task))} adds slots.",
            {**facts, "kept_for": suspect},
        )
    with_slot = [worker for worker in with_slot if worker is not reserved]
    if not with_slot:
        kept = slot_holders(snapshot, able)
        if kept:
            return slot_deadlock(snapshot, kept, waited)
        # The masters count a dead worker until its heartbeat times out; the user can see that it is down.
        able = [worker for worker in able if snapshot.state(worker.id) == "up"] or able
        slots, lent = sum(worker.slots for worker in able), sum(len(worker.lent) for worker in able)
        waits = f" ({plural(lent, 'task')} there waiting for other runs)" if lent else ""
        is_each_busy = sum(map(snapshot.account().started.busy_slots, able)) == slots
        state = "busy" if is_each_busy else "assigned"
        busy = (
            f"the only slot that could run it is {state}"
            if slots == 1
            else f"all {slots} slots of {able[0].id}, the only worker that could run it, are {state}"
            if len(able) == 1
            else f"all {slots} slots of the {len(able)} workers that could run it are {state}"
        )
        text = f"{waited}: {busy}{waits}{place}."
        if not failed_attempts(run).is_refused:
            text += f" {_add_worker_call(snapshot, run.option(task))} adds slots."
        return Finding("full", text, {**facts, "slots": slots})
    with_room = [worker for worker in with_slot if worker.has_room(demand)]
    if not with_room:
        return _in_use(snapshot, waited, place, facts, with_slot, demand.resources)
    if reservation := reserved_resources(snapshot, with_room, demand, waited, place, facts):
        return reservation
    return Finding("next", f"{waited}: one is free, and the task is about to start there{place}.", facts)


def _in_use(
    snapshot: ClusterSnapshot,
    waited: str,
    place: str,
    facts: dict[str, Any],
    workers: list[WorkerState],
    resources: tuple[tuple[str, float], ...],
) -> Finding:
    closest = min(workers, key=lambda worker: (len(worker.short_of(resources)), worker.id))
    name, amount = closest.short_of(resources)[0]
    holders = []
    for attempt in closest.running:
        live = snapshot.plane.live[attempt]
        if name in dict(live.limits.resources):
            holders.append(live.run.ids[live.task])
    free = round(closest.free[name], 6)
    return Finding(
        "in_use",
        f"{waited}: it needs {name}={amount:g}, and {closest.id}, which comes closest, has {free:g} of "
        f"{closest.total[name]:g} free; {some(holders)} {'is' if len(holders) == 1 else 'are'} using the rest{place}.",
        {**facts, "resource": name, "free": free, "closest": closest.id, "holders": tuple(holders)},
    )
