"""Runs a long map with `batch_size=`, and compares it with `map_model`.

Which rows shared a call is read from the run's history. That call must do what its rows do one after another.
"""

import collections
import itertools

from comparing import require
from map_model import model_of
from map_probes import MAY_MISS, READING, LongMap, check_times, error_in, has_answer, on_cluster


class BatchedMap(LongMap):
    """A map whose function calls `of_row` on each of its rows."""

    def __init__(self, *args, of_row):
        super().__init__(*args)
        self.of_row = of_row
        self.items = {}
        self.company = {}
        """For each attempt, the attempts that shared its call."""
        self.last_company = {}
        """For each task, those that shared its latest call in any run."""

    def model(self):
        return model_of(self.method, self.of_row, self.inputs, self.options, stem=self.function.__name__)

    @on_cluster
    def start(self, faults, **options):
        # A call has one observation, so the rows of a batch share what may outdate them.
        for task in self.tasks_with(*MAY_MISS - {"returns None"}) | self.changed_tasks():
            unsure = self.known.intersection(self.last_company.get(task, ()))
            self.known -= unsure
            self.may_be_known |= unsure
        super().start(faults, **options)

    def changed_tasks(self):
        return set(map(self.task_of, self.positions(*READING)[::2]))

    def check_tasks(self, model, rows, attempts):
        self.items = {task: item for task, (item,) in model.items()}
        history = self.cluster.read(lambda: list(self.cluster.plane().runs[self.run.id].history))
        batch_of = {row.attempt: row.batch or row.attempt for row in history}
        calls = collections.defaultdict(list)
        for each in sorted(itertools.chain(*attempts.values()), key=lambda each: each.attempt):
            if not (rows[each.task].cached and each.state == "COMPLETED"):
                calls[batch_of[each.attempt]].append(each)
        self.company = {each.attempt: call for call in calls.values() for each in call}
        self.last_company |= {
            each.task: [row.task for row in call] for call in calls.values() for each in call
        }
        self.check_sizes(list(calls.values()))
        for call in calls.values():
            self.check_call(call)
        return {task: self.check_row(rows[task], attempts[task]) for task in model}

    def check_sizes(self, calls):
        """Require that no batch is too large, and that those of an undisturbed run are full and in order."""
        size, sizes = self.options["batch_size"], list(map(len, calls))
        require(max(sizes, default=0) <= size, "batches", f"a batch has {max(sizes, default=0)} rows")
        attempts = list(itertools.chain(*calls))
        if all(each.state == "COMPLETED" for each in attempts):
            positions = [self.items[each.task].position for each in attempts]
            is_right = positions == sorted(positions) and set(sizes[:-1]) <= {size}
            require(is_right, "batches", f"the batches have {sizes} rows: {positions}")

    def calls_of(self, attempts):
        """Return the calls of `of_row` that these attempts share. All see the number of the first."""
        return self.calls_in([self.items[each.task] for each in attempts], attempts[0].number)

    def ends_at_error(self):
        return True

    def check_call(self, attempts):
        first, *others = attempts
        story = f"the call of {[(each.task, each.number) for each in attempts]!r:.300} is {first.state} {first.error}"
        ends = {(each.state, each.error) for each in attempts}
        # A cancellation or a loss may come between the reports of its rows.
        require(len(ends) == 1 or not all(map(has_answer, attempts)), "attempts", f"{story}, and also {ends}")
        require(not any(each.stdout for each in others), "wrong output", f"{story}, and later rows printed")
        if has_answer(first):
            self.check_attempt(
                first, [self.items[each.task] for each in attempts], self.calls_of(attempts), story
            )

    def check_row(self, row, attempts):
        """Check a task's row and attempts. Return its final call, or the text of the error that has replaced it."""
        story = (
            f"{row.task} is {row.state} after {[(each.number, each.state, each.error) for each in attempts]}"
        )
        require([each.number for each in attempts] == list(range(1, row.attempts + 1)), "attempts", story)
        require(all(each.state != "COMPLETED" for each in attempts[:-1]), "attempts", story)
        require(all(has_answer(each) or self.has_cause(each) for each in attempts), "attempts", story)
        check_times(row, attempts, has_one_clock=self.on == "threads")
        if row.state == "CANCELLED":
            require("cancel" in self.faults, "attempts", story)
            return "cancelled"
        if row.state == "COMPLETED":
            is_hanging = row.task in self.tasks_with("hangs") and "gates" in self.faults
            require(not is_hanging and not self.items[row.task].later.error, "attempts", story)
            return [self.items[row.task].later]
        # A row fails only after it has used all its retries alone.
        ends = [each for each in attempts if each.state != "LOST"][-1 - self.options.get("retries", 0) :]
        is_alone = len(self.company[ends[-1].attempt]) == 1
        require(is_alone and len(ends) == 1 + self.options.get("retries", 0), "attempts", story)
        if not has_answer(ends[-1]):
            return "PeerDown" if ends[-1].state == "FAILED" else "TimedOut"
        outcome = self.calls_of(ends[-1:])
        require(error_in(outcome) in row.error, "wrong error", f"{story}, but its row has {row.error!r}")
        return outcome

    def has_cause(self, attempt):
        if attempt.state == "FAILED":
            return any(each.task in self.tasks_with("crashes once") for each in self.company[attempt.attempt])
        return super().has_cause(attempt)

    def secs_of(self, attempt):
        return sum(each.run_s for each in self.company[attempt.attempt])

    def items_called(self, model, attempt):
        call = self.company[attempt.attempt]
        items = [self.items[each.task] for each in call] if attempt is call[0] else []
        return list(zip(items, self.calls_in(items, attempt.number), strict=False))
