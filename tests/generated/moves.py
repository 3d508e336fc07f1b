"""Makes the calls of `executor="auto"` move between threads and processes, and records where they ran.

The real rule would keep the brief calls of generated programs on threads. No rule may change an answer, so any can replace it.
"""

import collections
import re

import probes
from comparing import require
from thresholds import shrink

from agentflow.execution.admission.pool import ProcessPool
from agentflow.execution.placement.choice import Choice
from agentflow.execution.placement.function_placement import RunsOn

routes = collections.defaultdict(str)
"""For each function of each run, "t" or "p" for every batch that ended on a thread or in a process. The gate's lock guards it."""


def alternate(pattern, *, waits):
    """Send the batches of each function to the executors of a repeating pattern, such as "ttp", until the program ends.

    With `waits`, no thread takes a batch while a process loads its function. Otherwise a short map may end before that.
    """
    steps = collections.Counter()
    real_note_ended, real_thread_limit = ProcessPool.note_ended, ProcessPool._thread_limit

    def next_executor(costs):
        return pattern[steps[costs] % len(pattern)]

    def choose(costs, job, **_):
        return Choice.PROCESSES if next_executor(costs) == "p" else Choice.SHORT

    def note_ended(pool, key, *args):
        offer = pool._offers.get(key)
        if offer and offer.placements[0].runs_on is RunsOn.EITHER:
            where = "t" if key in pool._queue.running else "p"
            routes[offer.placements[0]] += where
            steps[offer.costs] += where == next_executor(offer.costs)
        real_note_ended(pool, key, *args)

    def thread_limit(pool, *args, is_for_process):
        return 0 if is_for_process else real_thread_limit(pool, *args, is_for_process=is_for_process)

    routes.clear()
    # With one core nothing moves, and with many each program would start as many processes.
    shrink("executors.spawning:core_count", lambda: 2)
    shrink("execution.placement.choice:choose", choose)
    shrink("execution.admission.pool:ProcessPool.note_ended", note_ended)
    if waits:
        shrink("execution.admission.pool:ProcessPool._thread_limit", thread_limit)


def require_round_trip():
    """Require that some map has gone from threads to processes and back."""
    found = [(placement.name, route) for placement, route in routes.items()]
    has_returned = any(re.search("tp+t", route) for _, route in found)
    require(probes.trial.is_oracle or has_returned, "no round trip", f"the batches ran in {found}")
