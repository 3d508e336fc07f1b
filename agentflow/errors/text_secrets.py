"""Masks the secrets in messages, tracebacks and logs, and leaves the surrounding text as it is.

Text is masked before it is shortened, which could separate a secret from its name.

Law: masking takes linear time, and only replaces parts of a line with `***`.
"""

from __future__ import annotations

import re
import string
from typing import Final

from agentflow.errors.url_secrets import MASK, SECRET_NAME, hide_secrets, may_have_secrets

_NAME_CHARS: Final = 60
"""How much is read of a scheme, or of the name of a setting."""

_WORD: Final = string.ascii_letters + string.digits + "_"
_PUNCTUATION: Final = ".,:;)]}>\\"
"""At the end of a URL or a value, these belong to the sentence."""

# urllib3 and http.client quote only the path and the query, so a URL need not have a scheme.
_IN_URL: Final = re.compile(r":/|\?|&")
_URL_END: Final = re.compile(
    r"""[\s\x00-\x1f"`]
    |'(?![\w@%])        # a closing quote, unlike an apostrophe
    |\\[nrt]            # white space in a repr
    |</                 # a closing tag
    |(?<=[=:/])(?:[{<]|%s)  # a placeholder, as in a line of source code
    """,
    re.VERBOSE,
)

_SEPARATOR: Final = re.compile(r"""=|['"]: ?""")
_LINE_WITH_SETTING: Final = re.compile(r"""^.*(?:=|['"]:).*""", re.MULTILINE)
_COLOR: Final = re.compile(r"\x1b\[[\d;]*m")
_SOURCE_LINE: Final = re.compile(r"-+> \d| {2,}\d+ | +\| {5}| {4}(?! *\|)")
"""Matches the beginning of a line of code in a traceback of IPython, of an exception group, or of Python."""

# A quote before a space, a comma, a bracket or an operator ends a string, as in `"token=" + token`.
_STRING: Final = re.compile(
    r"""b?(?=['"][^\s,)\]+%'"])
    (?:'[^'\\]*(?:\\.[^'\\]*)*'?
    |"[^"\\]*(?:\\.[^"\\]*)*"?)""",
    re.VERBOSE,
)
_GROUP: Final = re.compile(r"\([^)]*\)?|\[[^]]*]?|\{[^}]*}?")
_WORD_VALUE: Final = re.compile(r"""[^\s\x00-\x1f&;,()'"`=<][^\s\x00-\x1f&;,()'"`]*""")
_HARMLESS_VALUE: Final = re.compile(r"True|False|None|\d{0,3}")
"""Advice such as `use_auth_token=True`, and counters such as a lock's `token=7`."""


def mask_secrets(text: str) -> str:
    r"""Mask the secrets in URLs, and the values of settings whose names suggest a secret.

    Examples
    --------
    >>> mask_secrets("401 for /me?key=tiger, with {'user': 'ann', 'password': 'lily'}")
    "401 for /me?key=***, with {'user': 'ann', 'password': ***}"
    >>> mask_secrets("    connect(password=password)\nValueError: password=lily is wrong")
    '    connect(password=password)\nValueError: password=*** is wrong'
    """
    return _LINE_WITH_SETTING.sub(_mask_settings, mask_urls(text))


def mask_urls(text: str) -> str:
    """Apply `hide_secrets` to each URL in a text.

    Examples
    --------
    >>> mask_urls("Max retries exceeded with url: /oslo?key=tiger&days=2 (Caused by ...)")
    'Max retries exceeded with url: /oslo?key=***&days=2 (Caused by ...)'
    """
    if not may_have_secrets(text):
        return text
    parts = []
    done = 0
    while inside := _IN_URL.search(text, done):
        start = _start_of_name(text, done, inside.start(), _WORD + "+")
        found_end = _URL_END.search(text, inside.end())
        end = found_end.start() if found_end else len(text)
        url = text[start:end].rstrip(_PUNCTUATION)
        parts += [text[done:start], hide_secrets(url), text[start + len(url) : end]]
        done = end
    return "".join([*parts, text[done:]])


def _mask_settings(found: re.Match[str]) -> str:
    line = found[0]
    is_source = _SOURCE_LINE.match(_COLOR.sub("", line)) is not None
    parts = []
    done = 0
    for separator in _SEPARATOR.finditer(line):
        if separator.start() < done or not _follows_secret_name(line, done, separator.start()):
            continue
        if length := _value_length(line, separator, is_source=is_source):
            parts += [line[done : separator.end()], MASK]
            done = separator.end() + length
    return "".join([*parts, line[done:]])


def _follows_secret_name(line: str, earliest: int, at: int) -> bool:
    start = _start_of_name(line, earliest, at, _WORD + "-")
    is_option_of_url = line.endswith(("?", "&", "&amp;"), 0, start)
    return not is_option_of_url and SECRET_NAME.search(line[start:at]) is not None


def _value_length(line: str, separator: re.Match[str], *, is_source: bool) -> int:
    """Return the length of the value after a separator, or 0 if it is no secret."""
    at = separator.end()
    if literal := _STRING.match(line, at):
        return len(literal[0])
    if is_source:  # anything else is an expression, as in `auth=auth`
        return 0
    if group := _GROUP.match(line, at):
        return len(group[0])
    # A word after a colon is prose, as in "invalid value for 'password': too short".
    word = _WORD_VALUE.match(line, at) if separator[0] == "=" else None
    value = word[0].rstrip(_PUNCTUATION) if word else ""
    return 0 if _HARMLESS_VALUE.fullmatch(value) else len(value)


def _start_of_name(text: str, earliest: int, end: int, chars: str) -> int:
    """Return where the run of these characters begins that ends at a position."""
    start = max(earliest, end - _NAME_CHARS)
    return start + len(text[start:end].rstrip(chars))


MAX_ERROR_CHARS: Final = 20_000
"""The number of characters that are kept of an exception's message and of its traceback."""


def shorten(text: str, limit: int = MAX_ERROR_CHARS) -> str:
    r"""Mask the secrets in an error's text. If it is long, remove its middle and say how much was removed.

    A traceback is most informative at its ends.

    Examples
    --------
    >>> shorten("abcdefgh", limit=4)
    'ab\n... 4 characters left out ...\ngh'
    """
    text = mask_secrets(text)  # first, since the cut may separate a secret from its name
    if len(text) <= limit:
        return text
    half = limit // 2
    return f"{text[:half]}\n... {len(text) - 2 * half} characters left out ...\n{text[-half:]}"
