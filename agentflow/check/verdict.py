"""The result of a check: `ok`, `violated` or `unknown`, with its evidence.

A `violated` verdict names the first violation and carries the evidence for it. A checker that cannot
decide returns `unknown`, which does not count as `ok`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from agentflow._util.short_tracebacks import ends_at_caller
from agentflow._util.text import shorten
from agentflow._util.views import Viewable
from agentflow.check.shrink import ddmin
from agentflow.errors import InvariantViolated, Refused


class Outcome(StrEnum):
    """The three possible results of a check."""

    OK = "ok"
    VIOLATED = "violated"
    UNKNOWN = "unknown"


@dataclass(frozen=True)
class Reproduction:
    """The means to repeat the run behind a verdict, and to retry it with fewer faults.

    Parameters
    ----------
    seed : int
        The seed of the run.
    line : str
        A line of Python or shell that repeats it.
    faults : sequence
        The fault schedule of the run.
    fails : callable
        Runs the same seed with another schedule and returns whether it still fails.
    write : callable
        `write(promise, explanation)` returns the source of a test that repeats the run.
    draw : callable
        `draw(verdict, **options)` returns a diagram of the run.
    """

    seed: int | None = None
    line: str = ""
    faults: Sequence[Any] = ()
    fails: Callable[[Sequence[Any]], bool] | None = None
    write: Callable[[str, str], str] | None = None
    draw: Callable[..., Any] | None = None


@dataclass(frozen=True, repr=False)
class Verdict(Viewable):
    """The result of checking one property, or several together. It is true only if the outcome is `ok`.

    Parameters
    ----------
    promise : str
        The name of the property: `election safety`, `linearizable`, ...
    outcome : Outcome
        `ok`, `violated` or `unknown`.
    explanation : str
        What is wrong, or why the outcome is unknown.
    first_bad : Record or Operation or None
        The first event or operation that violates the property.
    evidence : tuple
        The records or operations that show the violation, in order.
    facts : dict
        Machine-readable details, such as terms, nodes and search steps.
    parts : tuple of Verdict
        The verdicts that this one combines.
    reproduction : Reproduction or None
        How to repeat the run; set by a simulation.

    Examples
    --------
    >>> Verdict("election safety")
    <Verdict ok: election safety>
    >>> bool(Verdict("liveness", Outcome.UNKNOWN, "the trace ends too early"))
    False
    """

    promise: str
    outcome: Outcome = Outcome.OK
    explanation: str = ""
    first_bad: Any = None
    evidence: tuple[Any, ...] = ()
    facts: dict[str, Any] = field(default_factory=dict)
    parts: tuple[Verdict, ...] = ()
    reproduction: Reproduction | None = None

    @classmethod
    def combine(cls, verdicts: Iterable[Verdict], promise: str = "") -> Verdict:
        """Combine verdicts: the result is violated if any part is, otherwise unknown if any part is, otherwise ok.

        It takes its explanation from the worst part; among violations, from the earliest.

        Parameters
        ----------
        verdicts : iterable of Verdict
            The parts.
        promise : str
            The name of the result; by default the names of the parts.

        Examples
        --------
        >>> bad = Verdict("log matching", Outcome.VIOLATED, "index 3 differs")
        >>> Verdict.combine([Verdict("election safety"), bad], "raft")
        <Verdict violated: raft: log matching: index 3 differs>
        """
        parts = tuple(verdicts)
        name = promise or ", ".join(dict.fromkeys(part.promise for part in parts)) or "nothing"
        worst = min(parts, key=_severity, default=None)
        if worst is None or worst.outcome is Outcome.OK:
            return cls(name, parts=parts)
        text = f"{worst.promise}: {worst.explanation}" if name != worst.promise else worst.explanation
        return replace(worst, promise=name, explanation=text, parts=parts)

    def __bool__(self) -> bool:
        return self.outcome is Outcome.OK

    def __repr__(self) -> str:
        text = shorten(self.explanation.split("\n", 1)[0], 160, placeholder="...")
        return f"<Verdict {self.outcome}: {self.promise}{': ' if text else ''}{text}>"

    @property
    def is_violated(self) -> bool:
        """Whether the property was violated."""
        return self.outcome is Outcome.VIOLATED

    @property
    def worst(self) -> Verdict:
        """The part with the earliest violation, or this verdict if there is none."""
        return min(self.violations(), key=_severity, default=self)

    def violations(self) -> list[Verdict]:
        """Return the verdicts of the individual properties that were violated.

        Examples
        --------
        >>> bad = Verdict("a", Outcome.VIOLATED, "no")
        >>> [part.promise for part in Verdict.combine([bad, Verdict("b")]).violations()]
        ['a']
        """
        return [each for each in self.promises() if each.is_violated]

    def promises(self) -> list[Verdict]:
        """Return the verdicts of the individual properties, flattening combined ones.

        Examples
        --------
        >>> both = Verdict.combine([Verdict("a"), Verdict("b")], "both")
        >>> Verdict.combine([both, Verdict("c")]).promises()
        [<Verdict ok: a>, <Verdict ok: b>, <Verdict ok: c>]
        """
        return [each for part in self.parts for each in part.promises()] if self.parts else [self]

    @ends_at_caller
    def raise_if_violated(self, *, seed: int | None = None, trace: Any = None, line: str = "") -> Verdict:
        """Raise if the property was violated; otherwise return this verdict.

        Parameters
        ----------
        seed : int, optional
            The seed that reproduces the run.
        trace : optional
            The whole trace; the evidence if not given.
        line : str
            The command that reproduces the run.

        Raises
        ------
        InvariantViolated
            With `seed`, `trace` and `verdict`.

        Examples
        --------
        >>> bad = Verdict("election safety", Outcome.VIOLATED, "two leaders in term 2")
        >>> bad.raise_if_violated(seed=7)
        Traceback (most recent call last):
        agentflow.errors.InvariantViolated: election safety: two leaders in term 2 (seed 7)
        """
        if not self.is_violated:
            return self
        known = self.reproduction or Reproduction()
        seed = known.seed if seed is None else seed
        line = line or known.line
        message = f"{self.promise}: {self.explanation}"
        if seed is not None:
            message += f" (seed {seed})"
        if line:
            message += f"\nreproduce with: {line}"
        raise InvariantViolated(
            message,
            seed=seed,
            trace=list(self.evidence) if trace is None else trace,
            verdict=self,
            promise=self.promise,
            first_bad=self.first_bad,
        )

    def reproducible(self, reproduction: Reproduction) -> Verdict:
        """Return a copy of this verdict with a `reproduction`."""
        return replace(self, reproduction=reproduction)

    def shrink(self, *, limit: int = 1000) -> list[Any]:
        """Find a smaller fault schedule with which the same seed still fails.

        Parameters
        ----------
        limit : int
            The maximum number of runs.

        Returns
        -------
        list
            The remaining faults. Unless the limit was reached, removing any one of them makes the run pass.

        Raises
        ------
        Refused
            If the verdict is not a violation, or did not come from a simulation.
        """
        if not self.is_violated:
            raise Refused(f"{self.promise} is {self.outcome}; only a violation can be shrunk")
        known = self.reproduction
        if known is None or known.fails is None:
            raise Refused(f"{self._cannot_repeat()}, or call agentflow.check.ddmin yourself")
        return ddmin(known.faults, known.fails, limit=limit)

    def diagram(self, **look: Any) -> Any:
        """Return a space-time diagram of the run around the violation, for display in a notebook.

        Parameters
        ----------
        **look
            Options of `Simulation.diagram`, such as `start` and `end`.

        Raises
        ------
        Refused
            If the verdict did not come from a simulation.
        """
        if self.reproduction is None or self.reproduction.draw is None:
            raise Refused(
                f"the verdict on {self.promise} has no run to draw; get it from a simulation's check()"
            )
        return self.reproduction.draw(self, **look)

    def to_test(self) -> str:
        """Return the source of a pytest test that repeats the run, and fails until the violation is fixed.

        Classes and functions from notebook cells are copied into the test; those from modules are imported.

        Raises
        ------
        Refused
            If the verdict is not a violation or did not come from a simulation, or if the run uses code
            whose source is unavailable.
        """
        if not self.is_violated:
            raise Refused(f"{self.promise} is {self.outcome}; only a violation can be turned into a test")
        known = self.reproduction
        if known is None or known.write is None:
            raise Refused(self._cannot_repeat())
        return known.write(self.worst.promise, self.worst.explanation.split("\n", 1)[0])

    def _cannot_repeat(self) -> str:
        if self.reproduction is not None and self.reproduction.line:
            return f"the verdict on {self.worst.promise} needs the code that checked the run; use {self.reproduction.line}"
        return f"the verdict on {self.promise} does not know how to repeat its run; get it from a simulation's check()"


def violated(
    promise: str,
    explanation: str,
    first_bad: Any = None,
    evidence: Iterable[Any] = (),
    **facts: Any,
) -> Verdict:
    """Build a violated verdict. `first_bad` is appended to the evidence unless it is already there.

    Examples
    --------
    >>> violated("commit monotone", "went from 4 to 2", node="master-1").facts
    {'node': 'master-1'}
    """
    shown = tuple(evidence)
    if first_bad is not None and not any(each is first_bad for each in shown):
        shown = (*shown, first_bad)
    return Verdict(promise, Outcome.VIOLATED, explanation, first_bad, shown, dict(facts))


def kept(promise: str, *, whole: bool = True) -> Verdict:
    """Build the verdict for a property without a violation: ok, or unknown if the records are incomplete.

    Examples
    --------
    >>> kept("fifo per pair", whole=False).outcome
    <Outcome.UNKNOWN: 'unknown'>
    """
    if whole:
        return Verdict(promise)
    text = "no violation was found, but the oldest records are missing"
    return Verdict(promise, Outcome.UNKNOWN, text)


def _severity(verdict: Verdict) -> tuple[int, float]:
    """Return a sort key that puts the worst outcome first, and then the earliest."""
    rank = {Outcome.VIOLATED: 0, Outcome.UNKNOWN: 1, Outcome.OK: 2}[verdict.outcome]
    return rank, getattr(verdict.first_bad, "seq", 0)
