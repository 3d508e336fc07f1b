"""The film of one election, for the panel. The browser plays it, so the cluster is not slowed down."""

from __future__ import annotations

import math
import sys
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from agentflow.notebook.live.scene import number
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.film import stage_svg
from agentflow.observe.status.captions import Caption
from agentflow.observe.status.election_log import Election, ElectionLog
from agentflow.observe.status.film_script import course
from agentflow.observe.status.spacetime import spacetime

MARGIN_SECS: Final = 1e-5
"""The time after an election's last record, in which the film shows the outcome."""

NO_WINNER: Final = "no leader is elected: that takes the votes of a majority of all masters"
GONE: Final = "The trace has dropped the records of this election. af.Cluster(trace_limit=...) keeps more."


def replay(log: ElectionLog, given: Mapping[str, Any]) -> dict[str, Any]:
    """Encode the election with the given `term` or `number`, and the list of all elections."""
    if "term" in given:
        election = log.of_term(number(given, "term", 0, math.inf))
    else:
        wanted = number(given, "number", 0, math.inf)
        election = next((each for each in log.ended if each.number == wanted), None)
    found = {"gone": GONE} if election is None else _film(election)
    choices = [[each.number, each.title] for each in log.ended]
    return {"replay": {**found, "choices": choices, "asker": given.get("asker")}}


def _film(election: Election) -> dict[str, Any]:
    records = election.records
    last = records[-1].time
    end = last + 2 * MARGIN_SECS
    chart = spacetime(records, end, election.title, start=election.start, end=end, most=sys.maxsize)
    script = course(records, chart)
    masters = tuple(sorted({each.master.id for each in script.phases}, key=lambda name: (len(name), name)))
    if not election.winner:
        script = msgspec.structs.replace(
            script, lines=(*script.lines, Caption(last + MARGIN_SECS, -1, NO_WINNER))
        )
    return {
        "number": election.number,
        "took": svg.seconds(last - election.start),
        "svg": stage_svg(msgspec.structs.replace(chart, nodes=masters), script),
    }
