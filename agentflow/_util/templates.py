"""Reads a message back with the template that it was made from.

This is only for a message that is stored or sent as plain text. Anywhere else, its producer passes a kind along with it.
"""

from __future__ import annotations

import functools
import re
import string


def fields_in(template: str, text: str) -> dict[str, str] | None:
    """Undo `template.format`, or return None if the text has another form. Earlier fields are as long as possible.

    Examples
    --------
    >>> fields_in("{task} ran on {worker}.", "a ran on b ran on w1.")
    {'task': 'a ran on b', 'worker': 'w1'}
    >>> fields_in("{task} ran on {worker}.", "a ran on w1!") is None
    True
    """
    found = _pattern_of(template).fullmatch(text)
    return None if found is None else found.groupdict()


@functools.cache
def _pattern_of(template: str) -> re.Pattern[str]:
    pattern = ""
    for literal, field, _, _ in string.Formatter().parse(template):
        pattern += re.escape(literal)
        if field is not None:
            pattern += f"(?P<{field}>.*)"
    return re.compile(pattern, re.DOTALL)
