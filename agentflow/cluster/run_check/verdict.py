"""Sums up a check: its outcome, what it has covered, and one example of each kind of finding."""

from __future__ import annotations

import collections
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from agentflow._util.text import plural, shorten
from agentflow.check.verdict import Outcome, Verdict
from agentflow.cluster.run_check.findings import PLACE_CHARS, Cause, Finding, with_cause
from agentflow.cluster.run_check.survey import Function, Gap, Group, GroupKey, Survey

PROMISE: Final = "same results as a loop"

EXAMPLES: Final = 5
LISTED_GROUPS: Final = 10
LISTED_PLACES: Final = 8

CONVINCING_CALLS: Final = 3
"""A function with skipped places may be random in others too. So many calls that differ in one place rule that out."""

_BY_CHANCE: Final = (Cause.UNSTEADY, Cause.DRAWS, Cause.KEEPS_STATE)
"""A function with one of these findings may differ from the run by chance on any input."""

_GAPS: Final = {
    Gap.CANCELLED: "{calls} of {name}() cannot be compared, because of a cancellation. Retry the run, and check it again.",
    Gap.ABORTED: (
        "{calls} of {name}() cannot be repeated, because of a timeout, a lost worker or another error of the "
        "cluster's. The run's frames.errors() lists them."
    ),
    Gap.FREED: (
        "{calls} of {name}() cannot be compared, because the run has freed the inputs or results. Submit it with "
        "keep=True."
    ),
}


class Coverage(NamedTuple):
    """How many of the `total` calls of a function, with one source and one kind of outcome, were `repeated`."""

    function: str
    source: str
    repeated: int
    total: int


@dataclass(frozen=True, repr=False)
class RunVerdict(Verdict):
    """The verdict of `Run.check`. Printing it shows the whole explanation.

    `first_bad` is the id of the first task that differs. `facts` has the number of `calls` in the run, how many were
    `repeated`, and the ids of the tasks that are `different` or `unknown`.
    """

    examples: tuple[Finding, ...] = ()
    remarks: tuple[str, ...] = ()
    coverage: tuple[Coverage, ...] = ()

    _hidden = frozenset({"examples", "remarks", "coverage"})

    def __str__(self) -> str:
        return f"{self.outcome}: {self.promise}: {self.explanation}"


@dataclass
class Tally:
    """What a check has seen so far. The checking thread owns it."""

    calls: int = 0
    """All that it has made, including those that confirm a difference, except for the `lists`."""
    lists: list[int] = field(default_factory=list)
    """With `batch_size=`, the number of items in each call that it has made."""
    rows: int = 0
    """How many of the `repeated` have `batch_size=`."""
    repeated: collections.Counter[GroupKey] = field(default_factory=collections.Counter)
    chosen: set[GroupKey] = field(default_factory=set)
    findings: list[Finding] = field(default_factory=list)
    unsteady: set[Function] = field(default_factory=set)
    skipped: dict[Function, dict[tuple[str, ...], None]] = field(default_factory=dict)
    """The places where a function has disagreed with itself, if the rest of its result could be compared."""
    irregular: set[Function] = field(default_factory=set)
    """The functions that have done so in only some of the repeats of a call."""
    with_values: set[Function] = field(default_factory=set)
    """The functions that have had an outcome other than None."""
    remarks: dict[str, None] = field(default_factory=dict)

    def add(self, group: GroupKey, finding: Finding | None) -> None:
        """Record that a call was examined, and its finding unless it agrees."""
        self.chosen.add(group)
        if finding is not None:
            self.findings.append(finding)
            if finding.cause in _BY_CHANCE:
                self.unsteady.add(group.function)


def verdict_of(survey: Survey, tally: Tally) -> RunVerdict:
    """Return the verdict on a run after its chosen calls were examined."""
    findings = _in_hindsight(tally)
    different = [finding for finding in findings if finding.cause.is_violation]
    unknown = [finding for finding in findings if not finding.cause.is_violation]
    omissions = _omissions(survey, tally)
    repeated = tally.repeated.total()
    if different:
        outcome = Outcome.VIOLATED
        result = f"{len(different):,} {'differs' if len(different) == 1 else 'differ'}"
    elif unknown:
        outcome = Outcome.UNKNOWN
        result = f"{len(unknown):,} cannot be judged"
    elif omissions:
        outcome = Outcome.UNKNOWN
        result = "the check is incomplete"
    else:
        outcome = Outcome.OK
        result = "it agrees" if repeated == 1 else "all agree"
        if tally.skipped:
            result += ", apart from the skipped places"
    summary = f"repeated {repeated:,} of {plural(survey.total, 'call')}; {result}"
    examples = _examples([*different, *unknown])
    remarks = (*omissions[:EXAMPLES], *_on_skipped(tally), *tally.remarks, *_on_method(tally))
    coverage = tuple(_coverage(group, tally) for group in survey.groups)
    paragraphs = ["\n".join(example.lines()) for example in examples]
    paragraphs.append("\n".join([*remarks, *_coverage_lines(coverage)]))
    return RunVerdict(
        PROMISE,
        outcome,
        "\n\n".join([summary, *filter(None, paragraphs)]),
        first_bad=different[0].task if different else None,
        facts={
            "calls": survey.total,
            "repeated": repeated,
            "different": list(dict.fromkeys(finding.task for finding in different)),
            "unknown": list(dict.fromkeys(finding.task for finding in unknown)),
        },
        examples=examples,
        remarks=remarks,
        coverage=coverage,
    )


def _in_hindsight(tally: Tally) -> list[Finding]:
    """Return the findings, without blaming the run for a difference that the other calls show may be chance."""
    places = collections.Counter(
        (each.group, each.place) for each in tally.findings if each.cause.is_violation
    )
    findings = []
    for finding in tally.findings:
        function = finding.group.function
        if finding.cause.is_violation and function in tally.unsteady:
            findings.append(with_cause(finding, Cause.UNSTEADY_ELSEWHERE))
        elif finding.cause.is_violation and _may_be_chance(
            finding, places[finding.group, finding.place], tally
        ):
            findings.append(with_cause(finding, Cause.PARTLY_UNSTEADY))
        else:
            findings.append(finding)
    return findings


def _may_be_chance(finding: Finding, calls: int, tally: Tally) -> bool:
    """Return whether a function's skipped places cast doubt on a difference that this many calls have in one place."""
    function = finding.group.function
    if function not in tally.skipped:
        return False
    if any(finding.place[: len(place)] == place for place in tally.skipped[function]):
        return True  # a rounded timing may be equal in all repeats of one call
    is_majority = 2 * calls > tally.repeated[finding.group]
    is_convincing = calls >= CONVINCING_CALLS or (is_majority and function not in tally.irregular)
    return not is_convincing


def _examples(findings: list[Finding]) -> tuple[Finding, ...]:
    """Return the first finding of each cause and function, and for a violation of each source."""
    first: dict[object, Finding] = {}
    for finding in findings:
        source = finding.group.source if finding.cause is Cause.SOURCE else None
        if finding.cause is not Cause.UNSTEADY_ELSEWHERE:  # the finding that it refers to says more
            first.setdefault((finding.group.function, source, finding.cause), finding)
    return tuple(first.values())[:EXAMPLES]


def _omissions(survey: Survey, tally: Tally) -> list[str]:
    """Say what keeps the check from passing even if every repeated call agrees."""
    if not survey.total:
        return ["The run has no calls to compare."]
    compared = {group.key.function for group in survey.groups}
    found = [
        _GAPS[gap].format(calls=plural(count, "call"), name=function.name)
        for (function, gap), count in survey.gaps.items()
        # Freed results are like any others that are not in the sample.
        if gap is not Gap.FREED or function not in compared
    ]
    if len(tally.chosen) < len(survey.groups):
        found.append(
            f"The sample is too small for all functions and sources of results; write check(sample={len(survey.groups)})."
        )
    if tally.repeated and not tally.with_values and not tally.findings:
        found.append(
            "The calls have returned only None, and their effects, such as files and variables, are not compared. Return "
            "what they compute."
        )
    return found


def _on_skipped(tally: Tally) -> list[str]:
    remarks = []
    for function, places in tally.skipped.items():
        texts = [f"result{shorten(''.join(place), PLACE_CHARS, keep_end=True)}" for place in places]
        listed = ", ".join(texts[:LISTED_PLACES])
        if len(texts) > LISTED_PLACES:
            listed += f" and {len(texts) - LISTED_PLACES:,} more"
        remarks.append(f"Skipped, because {function.name}() disagrees with itself there: {listed}.")
    return remarks


def _on_method(tally: Tally) -> list[str]:
    remarks = []
    if tally.repeated:
        remarks.append(
            "The check repeats calls on copies of their arguments, so it misses what a copy loses."
        )
    if tally.lists:
        calls = plural(len(tally.lists), "call")
        remarks.append(f"For batch_size=, it made {calls} with {plural(sum(tally.lists), 'item')} in all.")
    if extra := tally.calls - (tally.repeated.total() - tally.rows):
        remarks.append(f"It made {plural(extra, 'more call')} to see whether a function agrees with itself.")
    return remarks


def _coverage(group: Group, tally: Tally) -> Coverage:
    function, source, has_failed = group.key
    kind = "errors" if has_failed else "results"
    return Coverage(function.name, f"{kind} {source.value}", tally.repeated[group.key], len(group))


def _coverage_lines(coverage: tuple[Coverage, ...]) -> list[str]:
    lines = [
        f"{row.function}: {row.repeated:,} of {row.total:,} {row.source}" for row in coverage[:LISTED_GROUPS]
    ]
    if len(coverage) > LISTED_GROUPS:
        lines.append(f"and {len(coverage) - LISTED_GROUPS:,} more functions and sources")
    return lines
