"""Describes what a search without a violation covered: its properties, bounds and assumptions, and the code that it never ran."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from agentflow._util.text import plural
from agentflow.check.decisions import is_about_decisions
from agentflow.check.properties import Property
from agentflow.model_checker.problem import Problem
from agentflow.model_checker.space import Space


def scope_lines(
    space: Space,
    given: Sequence[Property],
    earlier: Sequence[Property],
    never_ran: Sequence[str],
) -> list[str]:
    """Return the lines below a result's first one; `given` and `earlier` are the properties of this and earlier stages."""
    problem = space.problem
    checked = [_named(each) for each in given if each.kind != "sometimes"]
    # The checks that are on by default say nothing about nodes that never decide.
    if problem.observed.has_decision:
        checked += [each.name for each in problem.properties if is_about_decisions(each)]
    checked += ["no deadlock"] if problem.deadlock else []
    unchecked = []
    has_validity = any(is_about_decisions(each) and each.name == "validity" for each in problem.properties)
    if has_validity and "validity" in checked and (why := _why_not_validity(problem)):
        checked = [name for name in checked if name != "validity"]
        unchecked.append(f"validity, because {why}")
    unchecked += [
        f"{name}, while a node that it looks up is down" for name in sorted(problem.observed.skipped)
    ]
    claims = [each.claim for each in given]
    lines = {
        "checked": checked or ["only that no node raises"],
        "not checked": unchecked,
        "checked only in earlier stages": [_named(each) for each in earlier if each.claim not in claims],
        "reached": [each.name for each in problem.sometimes if each not in problem.unreached],
        "not reached": [each.name for each in problem.unreached],
        "bounds": _bounds(space, has_eventually=any(each.kind == "eventually" for each in given)),
        "assumes": _assumptions(problem),
        "never ran": never_ran,
    }
    return [f"  {label}: {'; '.join(dict.fromkeys(items))}" for label, items in lines.items() if items]


def _named(given: Property) -> str:
    return given.name if given.kind == "always" else f"{given.kind} {given.name}"


def _why_not_validity(problem: Problem) -> str:
    """Return why some decision was not compared with a request, or an empty string."""
    if not problem.tells:
        return "no request proposes a value"
    unproposed = problem.observed.unproposed
    return unproposed and f"{unproposed} (decisions=['agreement', 'validity'] makes that a violation)"


def _assumptions(problem: Problem) -> list[str]:
    """Return what the search takes for granted although a simulation can differ."""
    found = []
    waits = {number for user in problem.waiting for number in user}
    counts = Counter(node for number, (node, _) in enumerate(problem.tells) if number not in waits)
    ordered = ", ".join(node for node, count in counts.items() if count > 1)
    if problem.system.rounds and problem.tells:
        found.append("the requests come before the first round and any crash, in the order of do=")
    elif ordered:
        found.append(
            f"the requests to {ordered} keep their order (put each in a list of its own to try all orders)"
        )
    if problem.crash and problem.failure_detector:
        found.append("every node is told of each crash, eventually and never falsely")
    if problem.crash and problem.restart and problem.observed.has_write:
        found.append("a write to self.stable is durable at once")
    return found


def _bounds(space: Space, *, has_eventually: bool) -> list[str]:
    problem, rounds = space.problem, space.problem.system.rounds
    names = ["crash"] if rounds else ["crash", "duplicate"]
    # Elsewhere a lost message is one that is delayed forever, which has no bound.
    names += ["lose", "partition"] if (space.sees_losses or has_eventually) and not rounds else []
    names += [name for name in ("timeouts", "latency") if getattr(problem, name) is not None]
    names += ["fifo"] if problem.fifo else []
    names += ["downtime"] if problem.crash and not problem.downtime else []
    names += ["restart"] if problem.crash and not problem.restart else []
    budgets = [f"{name}={getattr(problem, name)}" for name in names] + (
        [f"rounds={rounds}"] if rounds else []
    )
    return [plural(len(problem.tells), "request"), ", ".join(budgets)]
