"""Runs a long map and compares it with `map_model`, through the public API only.

No check can fail because something was slow. Which attempts were lost, cancelled or timed out is read from the run. Each
of those needs a cause, and every other attempt must do what the model does.
"""

import collections
import functools
import itertools
import re
import time
from pathlib import Path

import pandas as pd
import probes
from comparing import Wrong, require
from map_model import model_of
from toolbox import describe, scribble

import agentflow as af

TASK_COLUMNS = "task state attempts error cached submitted_s"
ATTEMPT_COLUMNS = (
    "attempt task number state error stdout function worker assigned_s started_s finished_s run_s cpu_s"
)

CLOCK_SECS = 1e-3
SLEEP_SECS = {"is slow": 0.004, "is very slow": 0.15}

READING = ("reads", "reads in a thread")

MAX_OVERLAP = 16
"""More calls than a worker has slots, even if the times of some batches were converted with an error."""

MAY_MISS = {"returns None", "returns a workflow", "waits", "hangs"}
"""The traits of items that a second run may compute again."""


def on_cluster(action):
    """Skip an action on the oracle."""

    @functools.wraps(action)
    def act(*args, **kwargs):
        if not probes.trial.is_oracle:
            action(*args, **kwargs)

    return act


@on_cluster
def close(cluster, on):
    verdict = cluster.check()
    # A home does not record everything that Raft's properties need.
    require(
        not verdict.is_violated if on == "home" else verdict.outcome == "ok", "check()", verdict.explanation
    )
    probes.require_gone(lambda: probes.release_all(cluster))
    cluster.shutdown()


class LongMap:
    """A map and its latest run. `traits` is by position, and the function may append its positions to `calls`."""

    def __init__(self, cluster, on, method, function, inputs, options, traits, calls=None):
        self.cluster, self.on, self.method, self.function = cluster, on, method, function
        self.inputs, self.options, self.traits, self.calls = inputs, options, traits, calls
        self.given = describe([inputs, options])
        self.run = None
        self.faults = set()
        """What was done to the run."""
        self.known = set()
        """The tasks that have completed in an earlier run, and whose files have not changed since."""
        self.may_be_known = set()
        for position in self.positions(*READING):
            Path(f"input-{position}").write_text("1")

    def positions(self, *traits):
        return sorted(position for position, trait in self.traits.items() if trait in traits)

    def task_of(self, position):
        return f"{self.function.__name__}[{position // self.options.get('chunksize', 1)}]"

    def tasks_with(self, *traits):
        return set(map(self.task_of, self.positions(*traits)))

    @on_cluster
    def submit(self):
        for position in self.positions("waits", "hangs"):
            Path(f"gate-{position}").touch()
        self.start({"gates"})

    def submit_again(self, *, reuse):
        """Change every second file, and submit the map without gates."""
        for position in self.positions(*READING)[::2]:
            Path(f"input-{position}").write_text("200")
            self.known.discard(self.task_of(position))
        self.start(set(), **({"reuse": self.run} if reuse else {}))

    @on_cluster
    def start(self, faults, **options):
        self.faults = faults
        probes.trial.stderr.truncate(probes.trial.stderr.seek(0))
        self.run = getattr(self.cluster, self.method)(self.function, *self.inputs, **self.options, **options)

    @on_cluster
    def reach(self, share):
        """Wait for a share of the tasks before the gate, but not for long: they may be queued behind it."""
        wanted = share * min(self.positions("waits", "hangs"), default=0) // self.options.get("chunksize", 1)
        deadline = time.monotonic() + 3
        while self.run.counts["COMPLETED"] < wanted and time.monotonic() < deadline:
            time.sleep(0.001)

    @on_cluster
    def cancel(self):
        self.faults.add("cancel")
        self.run.cancel()

    @on_cluster
    def kill_leader(self):
        node = self.cluster.leader or "master-1"
        self.cluster.kill(node)
        self.cluster.restart(node)

    @on_cluster
    def kill_worker(self):
        self.faults.add("worker")
        self.cluster.kill("worker-1")
        self.cluster.restart("worker-1")

    def open_gates(self, trait):
        for position in self.positions(trait):
            Path(f"gate-{position}").unlink(missing_ok=True)

    @on_cluster
    def wait(self):
        self.open_gates("waits")
        self.run.wait()
        self.open_gates("hangs")

    def check(self):
        """Wait for the run, and compare all that it tells with the model."""
        if probes.trial.is_oracle:
            probes.trial.expected.append(self.model())
            return
        model = probes.trial.expected.popleft()
        self.wait()
        rows, attempts = tables_of(self.run)
        outcomes = self.check_tasks(model, rows, attempts)
        check_overlap(itertools.chain(*attempts.values()))
        self.check_hits({task: rows[task] for task in model}, attempts)
        # Each reader changes what it has read, which the next one must not see.
        self.check_results(outcomes)
        self.check_table(model, outcomes)
        self.check_results(outcomes)
        require(
            describe([self.inputs, self.options]) == self.given,
            "changed input",
            "the program's data has changed",
        )
        self.check_effects(
            model, [each for task in model if not rows[task].cached for each in attempts[task]]
        )

    def model(self):
        return model_of(self.method, self.function, self.inputs, self.options, stem=self.function.__name__)

    def check_tasks(self, model, rows, attempts):
        return {task: self.check_task(rows[task], attempts[task], items) for task, items in model.items()}

    def ends_at_error(self):
        """An error ends a chunk of `map`, but not one of `apply`."""
        return self.method == "map"

    def secs_of(self, attempt):
        return attempt.run_s

    def items_called(self, model, attempt):
        """Return each item that an attempt has reached, with its call."""
        items = model[attempt.task]
        return list(zip(items, self.calls_in(items, attempt.number), strict=False))

    def calls_in(self, items, number):
        """Return the calls that an attempt makes."""
        calls = []
        for item in items:
            calls.append(item.first if number == 1 else item.later)
            if calls[-1].error and self.ends_at_error():
                break
        return calls

    def check_task(self, row, attempts, items):
        """Check a task's row and attempts. Return its final calls, or the text of the error that has replaced them."""
        traits = {self.traits.get(item.position) for item in items} - {None}
        states = [each.state for each in attempts]
        story = f"{row.task} {sorted(traits)} is {row.state} after {[(each.number, each.state, each.error) for each in attempts]}"
        require([each.number for each in attempts] == list(range(1, row.attempts + 1)), "attempts", story)
        check_times(row, attempts, has_one_clock=self.on == "threads")
        if "returns a workflow" in traits and "COMPLETED" in states:
            # The attempts after the call collect the workflow's result.
            attempts = attempts[: states.index("COMPLETED") + 1]
        outcome, failures = self.calls_in(items, 2), 0
        for attempt in attempts:
            require(failures <= self.options.get("retries", 0), "attempts", story)
            require(attempt.state != "COMPLETED" or attempt is attempts[-1], "attempts", story)
            failures += attempt.state in ("FAILED", "TIMED_OUT")
            if not has_answer(attempt):
                require(self.has_cause(attempt), "attempts", story)
                outcome = "PeerDown" if attempt.state == "FAILED" else "TimedOut"
            elif not row.cached:
                outcome = self.calls_in(items, attempt.number)
                self.check_attempt(attempt, items, outcome, story)
        if row.state == "CANCELLED":
            require("cancel" in self.faults, "attempts", story)
            return "cancelled"
        if row.cached:
            outcome = self.calls_in(items, 2)
        if error := error_in(outcome):
            is_final = row.state == "FAILED" and failures == self.options.get("retries", 0) + 1
            require(is_final, "attempts", story)
            require(error in row.error, "wrong error", f"{story}, but its row has {row.error!r}")
        else:
            require(row.state == "COMPLETED", "attempts", story)
            require("hangs" not in traits or "gates" not in self.faults, "attempts", story)
        return outcome

    def has_cause(self, attempt):
        """Return whether an attempt may have ended without an answer from its function."""
        match attempt.state:
            case "TIMED_OUT":  # on a busy machine, any call may take that long
                return (
                    "timeout" in self.options
                    and self.secs_of(attempt) >= self.options["timeout"] - CLOCK_SECS
                )
            case "CANCELLED":
                return "cancel" in self.faults
            case "FAILED":  # no other task was left in its process, so the crash is known to be its own
                return attempt.number == 1 and attempt.task in self.tasks_with("crashes once")
            case "LOST":
                return "worker" in self.faults or bool(self.positions("crashes once"))
        return False

    def check_attempt(self, attempt, items, calls, story):
        error = error_in(calls)
        is_right = (attempt.state, attempt.error) == ("FAILED" if error else "COMPLETED", error)
        require(is_right, "wrong error", f"{story}; in the loop, attempt {attempt.number} has {error!r}")
        wanted = "".join(each.output for each in calls)
        printed = attempt.stdout
        # That trait writes to a global, which may be noticed after any later call of its process.
        if self.positions("changes an earlier result"):
            printed = re.sub(r"\S+:\d+: ChangedCopy: \w+ writes to `BUFFERS`, but .*\n", "", printed)
        # The text around a warning or a log record depends on the process.
        is_right = printed == wanted
        if "<logged" in wanted or "Warning" in wanted:
            is_right = marks_in(printed) == marks_in(wanted)
        require(is_right, "wrong output", f"{story}, and printed {attempt.stdout!r}, not {wanted!r}")
        slept = sum(SLEEP_SECS.get(self.traits.get(each.position), 0) for each in items[: len(calls)])
        secs = self.secs_of(attempt)
        require(secs >= slept - CLOCK_SECS, "times", f"{story}, and slept {slept} s in {secs} s")

    def check_hits(self, rows, attempts):
        """Require that exactly the known tasks were not computed."""
        completed = {task for task, row in rows.items() if row.state == "COMPLETED"}
        hits = {task for task in completed if rows[task].cached or not rows[task].attempts}
        missed = self.known - hits - self.tasks_with(*MAY_MISS)
        require(not missed, "missed hit", f"{len(missed)} tasks were computed again: {self.named(missed)}")
        # A late result serves the task's retry in this run, or the next run.
        late = self.late_tasks(attempts)
        # A batch that was lost or cancelled may have filled the cache. Its values are compared like any others.
        false = hits - self.known - self.may_be_known - late
        require(not false or "worker" in self.faults, "false hit", f"{self.named(false)} were not computed")
        self.known = completed
        self.may_be_known = {task for task, row in rows.items() if row.state == "CANCELLED"}
        self.may_be_known |= late

    def late_tasks(self, attempts):
        """Return the tasks whose call may have filled the cache after its timeout, which any call can reach under load."""
        if self.cluster.cache is None or self.on == "processes":  # a process is killed at the timeout
            return set()
        return {each.task for each in itertools.chain(*attempts.values()) if each.state == "TIMED_OUT"}

    def named(self, tasks):
        traits = {self.task_of(position): trait for position, trait in self.traits.items()}
        return {task: traits.get(task) for task in sorted(tasks)[:8]}

    def check_results(self, outcomes):
        results = self.run.results(errors="return")
        require(
            list(results) == list(outcomes), "wrong keys", f"the results are those of {list(results)!r:.200}"
        )
        for task, outcome in outcomes.items():
            if error_in(outcome):
                check_error(task, outcome, results[task])
            elif "chunksize" in self.options:
                check_value(task, [each.value for each in outcome], results[task])
            else:
                check_value(task, outcome[0].value, results[task])
        if any(map(error_in, outcomes.values())):
            require(not self.run.ok, "wrong error", "the run is ok, although a task is not")
        else:
            calls = itertools.chain(*outcomes.values())
            for position, (call, got) in enumerate(zip(calls, self.run.result(), strict=True)):
                check_value(f"result()[{position}]", call.value, got)
        # One result is read in another way than all of them.
        for task in {*map(self.task_of, self.traits), *list(outcomes)[::199]}:
            if not error_in(outcomes[task]) and "chunksize" not in self.options:
                check_value(f"result({task!r})", outcomes[task][0].value, self.run.result(task))

    def check_table(self, model, outcomes):
        table = self.run.table()
        index = self.inputs[0].index if self.method == "apply" else range(len(self.inputs[0]))
        require(list(table.index) == list(index), "wrong row", f"the table has the index {table.index}")
        rows = table.fillna({"error": ""}).to_dict("records")
        for task, outcome in outcomes.items():
            for at, item in enumerate(model[task]):
                row = rows[item.position]
                fails_alone = self.method == "apply" and not isinstance(outcome, str)
                error = error_in(outcome[at : at + 1] if fails_alone else outcome)
                is_right = row["i"] == item.position if "i" in row else row["own"] == [item.position]
                if error:
                    is_right &= error.lower() in row["error"].lower()
                else:
                    is_right &= not row["error"] and has_value(row, outcome[at].value)
                if not is_right:
                    raise Wrong(
                        "wrong row", f"row {item.position} is {row!r:.300}, not {error or outcome[at]!r:.300}"
                    )
                scribble(row.get("result"))

    def check_effects(self, model, attempts):
        """Check what the program was shown, and how often the function was called."""
        own = [each for each in attempts if each.function]  # the others collect the results of workflows
        is_exact = "cancel" not in self.faults and "worker" not in self.faults
        is_exact &= all(map(has_answer, own))
        called, output = collections.Counter(), ""
        for attempt in filter(has_answer, own):
            for item, call in self.items_called(model, attempt):
                called[item.position] += 1
                output += call.output
        if self.calls is not None:
            check_counts("call", called, collections.Counter(self.calls), is_exact=is_exact)
        wanted, shown = (
            collections.Counter(re.findall(r"<printed \d+>", each))
            for each in (output, probes.trial.stderr.getvalue())
        )
        check_counts("output", wanted, shown, is_exact=is_exact)
        warned = "".join(str(each.message) for each in probes.trial.warned) + probes.trial.stderr.getvalue()
        for mark in re.findall(r"<warned \d+>", output):
            require(mark in warned, "missing warning", f"{mark} was not shown")


def has_answer(attempt):
    """Return whether an attempt's function returned or raised."""
    return attempt.state in ("COMPLETED", "FAILED") and not attempt.error.startswith("PeerDown:")


def tables_of(run):
    """Return the row and the attempts of each task."""
    deadline = time.monotonic() + probes.trial.patience_secs
    # Tables never wait: without a leader they show an earlier state.
    while True:
        tasks, frame = run.frames.tasks(), run.frames.attempts()
        counts = collections.Counter(tasks.state)
        if counts == collections.Counter(run.counts) and len(frame) == tasks.attempts.sum():
            break
        fact = f"the tables have {counts} and {len(frame)} of {tasks.attempts.sum()} attempts, the run {run.counts}"
        require(time.monotonic() < deadline, "tables", fact)
        time.sleep(0.02)
    require(frame.attempt.is_unique, "attempts", "two attempts have one id")
    attempts = collections.defaultdict(list)
    for row in rows_in(frame.sort_values("number"), ATTEMPT_COLUMNS):
        attempts[row.task].append(row)
    return {row.task: row for row in rows_in(tasks, TASK_COLUMNS)}, attempts


def rows_in(frame, columns):
    texts = dict.fromkeys(["stdout", "error", "function"], "")
    return frame[columns.split()].fillna(texts).astype(object).itertuples()


def check_times(row, attempts, *, has_one_clock):
    times = [row.submitted_s]
    for each in attempts:
        if has_answer(each):
            require(
                each.run_s >= 0 and each.cpu_s >= 0,
                "times",
                f"{row.task} took {each.run_s} s, {each.cpu_s} s of CPU",
            )
            times += [each.assigned_s, each.started_s, each.finished_s]
    # Times from other processes are converted with an error that grows with the load.
    is_ordered = all(early <= late + CLOCK_SECS for early, late in itertools.pairwise(times))
    require(
        is_ordered or not has_one_clock,
        "times",
        f"{row.task} was submitted, assigned, started and finished at {times}",
    )


def check_overlap(attempts):
    """Require that calls have their own times, and not those of their batch."""
    changes = []
    for each in attempts:
        if each.state == "COMPLETED":
            changes += [(each.worker, each.started_s, 1), (each.worker, each.finished_s, -1)]
    most = max(itertools.accumulate(change for _, _, change in sorted(changes)), default=0)
    require(most <= MAX_OVERLAP, "times", f"{most} calls ran at once on one worker")


def check_value(place, wanted, got):
    """Require equal types and contents. Then change the value, which is the reader's own copy."""
    if describe(got) != describe(wanted):
        raise Wrong("wrong value", f"{place} is {got!r:.300}, and the loop has {wanted!r:.300}")
    scribble(got)


def check_error(task, outcome, got):
    if outcome == "cancelled":
        is_right = isinstance(got, af.TaskCancelled)
    else:
        is_right = isinstance(got, af.TaskFailed) and error_in(outcome) in str(got)
        if is_right and not isinstance(outcome, str):
            is_right = repr(got.__cause__) == repr(next(each.error for each in outcome if each.error))
    if not is_right:
        raise Wrong("wrong error", f"{task} is {got!r:.300}, and the loop has {error_in(outcome)}")


def check_counts(subject, wanted, got, *, is_exact):
    require(not wanted - got, f"missing {subject}", f"too few of {list(wanted - got)[:8]}")
    require(not (is_exact and got - wanted), f"repeated {subject}", f"too many of {list(got - wanted)[:8]}")


def error_in(outcome):
    """Return the text of an outcome's first error, or an empty string."""
    if isinstance(outcome, str):
        return outcome
    return next((f"{type(each.error).__name__}: {each.error}" for each in outcome if each.error), "")


def marks_in(text):
    """Return the printed and logged marks. A warning may go to the program instead of the output."""
    return re.findall(r"<(?:printed|logged) \d+>", text)


def has_value(row, value):
    """Return whether a row of a table has a result. A column converts numbers and missing values to its dtype."""
    if isinstance(value, dict) and value.keys() <= row.keys():
        return all(row[key] == each for key, each in value.items())
    got = row.get("result")
    if pd.api.types.is_scalar(value):
        return pd.isna(got) if pd.isna(value) else got == value
    return describe(got) == describe(value)
