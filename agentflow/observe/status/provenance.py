"""Says where a run's results come from: how many from the cache and how old they are, and with which code it was retried."""

from __future__ import annotations

import itertools
import time
from collections.abc import Sequence
from typing import Final

from agentflow._util.text import plural
from agentflow.errors import AgentflowError
from agentflow.ids import AttemptId
from agentflow.observe.status.run_facts import RunFacts
from agentflow.observe.status.stale_results import retry_notes, stale_note
from agentflow.runtime.wait import PATIENCE_SECS, within

READ_SECS: Final = 0.1
"""How long one call of `read_cache_hits` reads receipts. The next one continues."""

_UNITS: Final = ((86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second"))


def provenance(run: RunFacts, stale: str = "") -> str:
    """Return the remark for a run's repr and view, from what this process knows; "" if there is nothing to say.

    `stale` is what to say of stale results.
    """
    hits = run.cache_hits
    parts = ["a variable changed under its calls, so result() raises"] if run.why_mixed() else []
    if hits and (times := [hits[each] for each in run.attempts if each in hits]):
        ages = [time.time() - each for each in times if each]
        parts.append(f"{len(times):,} from the cache" + (f", {_oldest(ages)} old" if ages else ""))
    return "; ".join(filter(None, [*parts, stale, *retry_notes(run), run.revision.inputs]))


def published_provenance(run: RunFacts) -> str:
    """Return the run's `provenance`, without the hits of workers if the loop does not respond in time."""
    if run.cache_hits is not None and not all(map(run.cache_hits.get, run.attempts)):
        within(PATIENCE_SECS, lambda: read_cache_hits(run))
    return provenance(run, stale_note(run))


def read_cache_hits(run: RunFacts) -> None:
    """Add the results that workers found in the cache to `run.cache_hits`. This waits for the loop and the store."""
    backend, hits = run.backend, run.cache_hits
    if hits is None:
        return

    def read() -> list[AttemptId]:
        state = backend.plane().runs.get(run.id)
        return [] if state is None else list(itertools.compress(state.value, state.cached()))

    try:
        unread = [each for each in backend.read(read) if hits.setdefault(each, None) is None]
        limit = time.monotonic() + READ_SECS
        for attempt in itertools.takewhile(lambda _: time.monotonic() < limit, unread):
            from agentflow.execution.cache.values import receipt_of

            receipt = receipt_of(backend.calls.objects, attempt)
            hits[attempt] = 0.0 if receipt is None else receipt.created
    except AgentflowError:  # the cluster or its store is unavailable, and a repr shows what is known
        return


def _oldest(ages: Sequence[float]) -> str:
    """Format the greatest age, as a bound if some are younger.

    Examples
    --------
    >>> _oldest([9.5, 10.5]), _oldest([61, 110])
    ('up to 10 seconds', '1 minute')
    """
    oldest = _age(max(ages))
    return oldest if _age(min(ages)) == oldest else f"up to {oldest}"


def _age(secs: float) -> str:
    """Round an age down to its largest unit.

    Examples
    --------
    >>> _age(0.2), _age(90), _age(200_000)
    ('0 seconds', '1 minute', '2 days')
    """
    size, unit = next((each for each in _UNITS if secs >= each[0]), _UNITS[-1])
    return plural(max(0, int(secs // size)), unit)
