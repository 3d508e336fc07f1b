"""Checks the calls that tasks have recorded against those of the plain loop, and against their limits.

No check can fail because something was slow: a recorded call lies within the real one, and times have lower bounds only.
"""

import collections
import math
import re
from pathlib import Path
from typing import NamedTuple

from comparing import require

JOURNAL = Path("journal")
RATE_PERIOD_SECS = 0.05


class Call(NamedTuple):
    function: str
    digest: str
    started: float
    ended: float | None


def take_calls():
    calls = read_calls()
    JOURNAL.write_text("")
    return calls


def read_calls():
    JOURNAL.touch()
    *lines, _unfinished = JOURNAL.read_text().split("\n")
    ends = {}
    for *call, ended in map(str.split, lines):
        # An end without a start is that of a call which the previous cluster abandoned.
        if ended == "-" or tuple(call) in ends:
            ends[tuple(call)] = ended
    return [
        Call(function, digest, float(started), None if ended == "-" else float(ended))
        for (function, digest, started), ended in ends.items()
    ]


def check_counts(wanted_calls, calls, *, may_omit, may_repeat):
    """Require the loop's number of each call, except as the two predicates of a function's name allow."""
    wanted, made = (
        collections.Counter((call.function, call.digest) for call in each) for each in (wanted_calls, calls)
    )
    for key in wanted | made:
        function, _ = key
        fact = f"a call of {function} was made {made[key]} times, and {wanted[key]} times by the loop"
        require(wanted[key], "wrong arguments", fact)
        require(made[key] <= wanted[key] or may_repeat(function), "repeated call", fact)
        require(made[key] >= wanted[key] or may_omit(function), "missing call", fact)


def check_output(lines, calls, shown, *, may_hide):
    """Require that each of the loop's `lines` is shown once for each call that printed it, which it names by digest."""
    made = collections.Counter((call.function, call.digest) for call in calls)
    counts = collections.Counter(shown.splitlines())
    is_cut = "further output of the tasks is not shown" in shown
    for line, functions in lines.items():  # digests may collide
        printed = sum(made[function, re.search(r"\d+", line)[0]] for function in functions)
        fact = f"{functions} printed {line!r} {printed} times, and it was shown {counts[line]} times"
        may_lack = is_cut or any(map(may_hide, functions))
        require(counts[line] <= printed, "repeated output", fact)
        require(counts[line] == printed or may_lack, "missing output", fact)


def check_limits(options, calls, opened):
    """Check each limit that all uses of a function have in their `options`, on a cluster that was `opened` then."""
    limited = collections.defaultdict(list)
    for function, (first, *others) in options.items():
        own = [call for call in calls if call.function == function and call.ended]
        shared = {
            name: first[name]
            for name in first.keys() & {"max_running", "locks", "resources", "rate_limit"}
            if all(each.get(name) == first[name] for each in others)
        }
        if "max_running" in shared:
            limited[f"max_running of {function}", shared["max_running"]] += own
        for key in (*shared.get("locks", ()), *shared.get("resources", ())):
            limited[f"the only {key!r}", 1] += own
        if "rate_limit" in shared and own:
            most_rows = max(each.get("batch_size", 1) for each in (first, *others))
            periods = math.ceil(len(own) / most_rows / int(shared["rate_limit"].partition("/")[0])) - 1
            secs = max(call.started for call in own) - opened
            require(
                secs >= periods * RATE_PERIOD_SECS, "limit", f"{len(own)} calls of {function} in {secs} s"
            )
    for (subject, limit), group in limited.items():
        for call in group:
            running = sum(other.started <= call.started < other.ended for other in group)
            require(running <= limit, "limit", f"{running} calls ran at once under {subject}")
