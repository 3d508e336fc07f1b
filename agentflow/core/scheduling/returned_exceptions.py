"""Reads `return_exceptions=`.

Such a task still fails, and is retried and shown as any other. Its readers get the exception in place of its result.
"""

from __future__ import annotations

from typing import Any, Final

from agentflow.core.scheduling.signatures import takes_keyword
from agentflow.core.scheduling.tasks import Option

RETURN_EXCEPTIONS: Final = "return_exceptions"


def pop_return_exceptions(fn: Any, words: dict[str, Any]) -> bool:
    """Remove `return_exceptions=` from the keywords and return it, unless it is an argument of the function."""
    word = RETURN_EXCEPTIONS
    if type(words.get(word)) is Option:
        return bool(words.pop(word).value)
    return word in words and not takes_keyword(fn, word) and bool(words.pop(word))
