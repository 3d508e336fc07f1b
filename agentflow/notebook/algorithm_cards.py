"""How a textbook algorithm is shown: what it is, its code, and what each rule is for."""

from __future__ import annotations

from agentflow._util.views import view
from agentflow.labs.algorithms.algorithm import Algorithm, Experiment, Lesson
from agentflow.notebook.html import card, escape, folded, table

__all__ = ["algorithm_html", "lesson_html"]


@view("html", Algorithm)
def algorithm_html(algorithm: Algorithm) -> str:
    """The class, and its rules and assumptions in a fold."""
    assumed = [(each.name, each.meaning) for each in algorithm.assumes]
    tables = [table("rules", ("rule", "what it is for"), algorithm.rules.items())]
    if assumed:
        tables.append(table("assumptions", ("it assumes", "that is"), assumed))
    return card(
        algorithm.name,
        str(algorithm.source),
        _code(algorithm),
        folded("its rules, and what it assumes", *tables),
    )


@view("html", Lesson)
def lesson_html(lesson: Lesson) -> str:
    """What was taken away, what that was for, and the code without it."""
    return card(lesson.name, lesson.why, _code(lesson))


def _code(shown: Experiment) -> str:
    # Within a card JupyterLab gives letters of equal width to `code`, and not to `pre`.
    return f"<pre><code>{escape(shown.code)}</code></pre>"
