"""Words what a check has found about one call: its input, the two values where they differ, and the next step.

A finding holds only text, so a verdict keeps no result alive. The text is masked like a task's arguments.
"""

from __future__ import annotations

import enum
import re
from typing import Any, Final, NamedTuple

from agentflow._util.text import shorten
from agentflow.cluster.run_check.changes import Change
from agentflow.cluster.run_check.comparison import Absent, Mismatch, Step
from agentflow.cluster.run_check.outcomes import Raised
from agentflow.cluster.run_check.survey import GroupKey, Source, Survey, Target
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.errors.url_secrets import hide_secrets
from agentflow.execution.reach.definitions import superseded
from agentflow.objects.value_text import is_secret, value_text
from agentflow.observe.status.descriptions import Descriptions

PLACE_CHARS: Final = 200
EXCERPT_CHARS: Final = 60
CONTEXT_CHARS: Final = 1000
"""How far around an excerpt of a text the name of a secret is looked for."""


class Cause(enum.Enum):
    """Why a call has not been found to agree with the run. See `is_violation`."""

    SOURCE = enum.auto()
    SHARED_ARGUMENT = enum.auto()
    """It agrees only if it gets its own copy of an argument that earlier calls have had."""
    BATCH = enum.auto()
    """With `batch_size=`, two lists here give a row different outcomes, and each gives the same one again."""
    LIST_OF_ONE = enum.auto()
    """The same, if the row is alone in one of them and then has the run's outcome."""
    UNSTEADY = enum.auto()
    """Two calls here have differed."""
    UNSTEADY_ELSEWHERE = enum.auto()
    """They have for another input of the function."""
    PARTLY_UNSTEADY = enum.auto()
    """The function has skipped places, and the difference is in one of those or is too rare to rule out chance."""
    DRAWS = enum.auto()
    KEEPS_STATE = enum.auto()
    CHANGED = enum.auto()
    MAY_HAVE_CHANGED = enum.auto()
    """The submission has not recorded all that the function reads."""
    RAISES_HERE = enum.auto()
    UNCLEAR = enum.auto()
    UNAVAILABLE = enum.auto()

    @property
    def is_violation(self) -> bool:
        """Whether it shows that a loop has another result. The other causes leave that open."""
        return self in (Cause.SOURCE, Cause.SHARED_ARGUMENT, Cause.BATCH, Cause.LIST_OF_ONE)


class Names(NamedTuple):
    """What the lines of code in the advice call the run and its cluster."""

    run: str
    cluster: str


class Finding(NamedTuple):
    """One call that has not been found to agree. `values` has two pairs of a label and a value, or none."""

    group: GroupKey
    cause: Cause
    task: str
    headline: str
    values: tuple[tuple[str, str], ...]
    advice: str
    place: tuple[str, ...] = ()
    """The steps from the result to the difference."""

    def lines(self) -> list[str]:
        """Format it as text."""
        width = max((len(label) for label, _ in self.values), default=0) + 1
        values = [f"  {label + ':':<{width}} {value}" for label, value in self.values]
        return [self.headline, *values, self.advice]


_HIDDEN: Final = "*** (it may contain a secret)"
_UNRECORDED: Final = (
    "It reads a large variable or a connection, so the check cannot tell whether that has changed since the submission. "
    "If it has not, the run's result is wrong."
)
_UNOBSERVED: Final = (
    "It may use files, which were not recorded, so the check cannot tell whether one has changed since the call. "
    "If none has, the run's result is wrong. To find out, submit the work to a cluster with cache=, and check that run."
)
_OTHER_ITEM: Final = "With batch_size=, the cause may also be another item of the list, or its length."
_EARLIER_BATCH: Final = "The batch that it was computed in is not recorded, so check the new run too."
_OWN_STATE: Final = 'Create that object inside the function, or keep the order of a loop with executor="threads" and max_running=1.'
_SEED: Final = (
    "If it draws from random or np.random, submit it with task_seed=1; give any other generator a seed that depends "
    "on the input. If it reads a clock, a service or a variable that the calls change, pass that value as an "
    "argument."
)
_SETUP: Final = (
    "lacks what this program has set up after its imports, such as a library's setting, and orders a set of strings "
    "differently."
)
_SOURCE_ADVICE: Final = {
    Source.CACHE: (
        "The cache does not see settings inside libraries, databases or services, nor where a result was computed. "
        "Delete the stored results with {cluster}.cache.clear({function!r}), and submit the work again."
    ),
    Source.REUSE: (
        "reuse= does not see settings inside libraries, databases or services, nor where a result was computed. Submit "
        "the work without reuse=."
    ),
    Source.PROCESS: (
        f'A process {_SETUP} Write executor="threads", repeat the setup with af.Cluster(initializer=...), or sort the set.'
    ),
    Source.ELSEWHERE: (
        f"Another worker may have other files and versions. It also {_SETUP} Repeat the setup with "
        "af.Cluster(initializer=...), or sort the set."
    ),
    Source.THREAD: (
        "Concurrent calls may have disturbed each other, which max_running=1 prevents. Or it reads something that threads "
        "lack or that has changed since, such as a context variable, a library's setting or a service."
    ),
}
_ADVICE: Final = {
    Cause.SHARED_ARGUMENT: (
        "The calls change an argument that they share, such as a set or a counter. In a loop each call sees the earlier "
        "changes, but in a run each has its own copy. Pass each call its own number, or combine the results afterwards. "
        "The copies of a random generator draw independent numbers, which are not those of a loop."
    ),
    Cause.BATCH: (
        "The answer depends on the other items of its batch: here it is the same each time in one list, and differs in "
        "another. Common causes are padding without a mask, a statistic of the whole list, results in another order than "
        "the items, and a quantized model. Compute each result from its own item, or write batch_size=af.Option(1)."
    ),
    Cause.LIST_OF_ONE: (
        "The answer depends on the other items of its batch: here the function gives the run's answer if the item is "
        "alone, as it may be in a last batch or a half. Make it treat a list of one like any other; squeeze() without "
        "an axis is a common cause."
    ),
    Cause.UNSTEADY: f"So the run cannot be compared with a loop. {_SEED}",
    Cause.UNSTEADY_ELSEWHERE: f"That may be chance, since the function disagrees with itself on another input. {_SEED}",
    Cause.PARTLY_UNSTEADY: f"That may be chance, since the function disagrees with itself in some places. {_SEED}",
    Cause.DRAWS: "That may be chance, since it draws random numbers without a seed. Submit it with task_seed=1.",
    Cause.KEEPS_STATE: (
        f"That may depend on the calls before it, since each one changes a variable. {_OWN_STATE}"
    ),
    Cause.RAISES_HERE: (
        "It may be a call that cannot be made twice, or one that needs its worker. If not, a loop would raise too."
    ),
}


class Wording:
    """Makes the findings of one run."""

    def __init__(self, run: RunProgress, survey: Survey, names: Names) -> None:
        self._names = names
        self._run = run
        self._survey = survey
        self._descriptions = Descriptions(run)

    def finding(
        self, target: Target, group: GroupKey, cause: Cause, mismatch: Mismatch, change: Change | None = None
    ) -> Finding:
        """Word a mismatch between the run and a call here, or for `Cause.UNSTEADY` between two calls here."""
        first, second, excerpt = _texts(mismatch)
        steps = step_texts(mismatch.path)
        place = shorten("".join(steps) + excerpt, PLACE_CHARS, keep_end=True)
        where = f" at result{place}" if place else ""
        call = self._call_text(target)
        if cause is Cause.UNSTEADY:
            headline = f"{call} disagrees with itself{where}."
            labels = "one call here", "the next call"
        else:
            verb = "cannot be compared" if cause is Cause.UNCLEAR else "differs"
            headline = f"{call} {verb}{where}."
            labels = f"the run, {self._origin(target, group)}", "repeated here"
        advice = self._advice(target, group, cause, mismatch, change or Change())
        values = tuple(zip(labels, (first, second), strict=True))
        return Finding(group, cause, self._run.ids[target.task], headline, values, advice, steps)

    def on_batch(self, finding: Finding, target: Target, cause: Cause) -> Finding:
        """Return the finding of a difference that the other items of a call have made."""
        # The key of a row does not depend on its batch, so another size alone would get the same results.
        advice = [_ADVICE[cause], *self._on_stored_results(target, finding.group)]
        return finding._replace(cause=cause, advice=" ".join(advice))

    def unavailable(self, target: Target, group: GroupKey, error: Exception) -> Finding:
        """Word the reason why a result or an input could not be read."""
        headline = f"{self._call_text(target)} could not be checked: {error}."
        advice = "Submit the work again, and check that run."
        return Finding(group, Cause.UNAVAILABLE, self._run.ids[target.task], headline, (), advice)

    def reused_workflow(self, target: Target, group: GroupKey) -> Finding:
        """Word why a call that returns a workflow cannot be compared with a result that the run has reused."""
        headline = (
            f"{self._call_text(target)} could not be checked: it returns a workflow, and the run has only that "
            "workflow's result, from an earlier run."
        )
        advice = "Check the earlier run, or submit the work without reuse= and check that run."
        return Finding(group, Cause.UNAVAILABLE, self._run.ids[target.task], headline, (), advice)

    def on_edits(self, target: Target) -> list[str]:
        """Say so if the function of a call is not the one that its name refers to."""
        edited = superseded([self._survey.call_of(target.task).fn])
        return [
            f"{name}() has another definition than in the run. The check has called the run's."
            for name in edited
        ]

    def _advice(
        self, target: Target, group: GroupKey, cause: Cause, mismatch: Mismatch, change: Change
    ) -> str:
        if cause is Cause.CHANGED:
            advice = (
                f"That may be no fault of the run: {change.what}. Submit the work again, and check that run."
            )
            if change.may_be_by_calls:
                advice += f" If the calls change it, they may have disturbed each other. {_OWN_STATE}"
            return advice
        if cause is Cause.UNCLEAR:
            rerun = f"{self._names.run}.rerun({self._run.ids[target.task]!r})"
            return f"{mismatch.why[:1].upper()}{mismatch.why[1:]}. To judge it yourself, look at {rerun}."
        joint = self._survey.state.option(target.task).joint
        shares_call = joint is not None and joint.size > 1
        if cause is Cause.RAISES_HERE and shares_call:
            return f"{_ADVICE[cause]} {_OTHER_ITEM}"
        if cause in _ADVICE:
            return _ADVICE[cause]
        cluster = self._names.cluster
        sentences = [_SOURCE_ADVICE[group.source].format(cluster=cluster, function=group.function.name)]
        if type(mismatch.first) is Raised:
            sentences.append("If the error was temporary, retry the run.")
        is_computed = group.source not in (Source.CACHE, Source.REUSE)
        if is_computed:
            sentences += self._on_stored_results(target, group)
        elif joint is not None:
            sentences.append(_EARLIER_BATCH)
        if cause is Cause.MAY_HAVE_CHANGED:
            sentences.insert(0, _UNOBSERVED if change.has_unknown_files else _UNRECORDED)
        return " ".join(sentences)

    def _on_stored_results(self, target: Target, group: GroupKey) -> list[str]:
        if self._survey.table_of(target.task).cache is None or group.has_failed:
            return []
        return [
            f"Then delete the stored results with {self._names.cluster}.cache.clear({group.function.name!r})."
        ]

    def _origin(self, target: Target, group: GroupKey) -> str:
        if group.source is Source.ELSEWHERE:
            return f"from {self._survey.worker_of(target.task)}"
        words: str = group.source.value
        return words

    def _call_text(self, target: Target) -> str:
        task = self._run.ids[target.task]
        if target.item is None:
            call = self._descriptions.of(target.task)
            return f"{task}: {call}" if call else task
        return f"{task}, item {target.item}: {self._descriptions.of_item(target.task, target.item)}"


def with_cause(finding: Finding, cause: Cause) -> Finding:
    """Return the finding of a difference, with a cause other than its source."""
    return finding._replace(cause=cause, advice=_ADVICE[cause])


def step_texts(path: tuple[Step, ...]) -> tuple[str, ...]:
    """Format each step of a path."""
    return tuple(map(_step_text, path))


def _step_text(step: Step) -> str:
    return step.template.format(*(step.keys if step.is_attribute else map(value_text, step.keys)))


def _texts(mismatch: Mismatch) -> tuple[str, str, str]:
    """Format the two values. For long texts, show the part where they begin to differ, and return its slice too."""
    first, second = mismatch.first, mismatch.second
    if any(is_secret(key) for step in mismatch.path for key in step.keys):
        return _hidden(first), _hidden(second), ""
    are_texts = type(first) is type(second) and type(first) in (str, bytes)
    if are_texts and max(len(first), len(second)) > EXCERPT_CHARS:
        start = max(0, _common_length(first, second) - EXCERPT_CHARS // 3)
        part = slice(start, start + EXCERPT_CHARS)
        excerpt = f"[{part.start}:{part.stop}]"
        if any(_may_have_secret(text, part) for text in (first, second)):
            return _HIDDEN, _HIDDEN, excerpt
        return value_text(first[part]), value_text(second[part]), excerpt
    texts = _text(first), _text(second)
    if type(first) is not type(second) and texts[0] == texts[1]:
        return f"{texts[0]} ({type(first).__name__})", f"{texts[1]} ({type(second).__name__})", ""
    return *texts, ""


def _common_length(first: str | bytes, second: str | bytes) -> int:
    """Return the length of the prefix that two texts share."""
    for index, (one, other) in enumerate(zip(first, second, strict=False)):
        if one != other:
            return index
    return min(len(first), len(second))


def _text(value: Any) -> str:
    if value is Absent.ABSENT:
        return "(absent)"
    if type(value) is Raised:
        return f"raised {value.type}({value_text(value.message)})"
    return value_text(value)


def _hidden(value: Any) -> str:
    return _text(value) if value is Absent.ABSENT else _HIDDEN


def _may_have_secret(text: str | bytes, part: slice) -> bool:
    """Return whether an excerpt may have lost the name or the URL by which a secret in it would be masked."""
    around = text[max(0, part.start - CONTEXT_CHARS) : part.stop + CONTEXT_CHARS]
    context = around.decode("latin-1") if isinstance(around, bytes) else around
    return hide_secrets(context) != context or any(map(is_secret, re.findall(r"\w+", context)))
