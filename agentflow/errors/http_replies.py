"""Reads the status and the `Retry-After` header of the HTTP response that an exception reports.

No HTTP library is imported. The errors of urllib and aiohttp have `headers` themselves, and those of requests, httpx and
many clients have a `response` with them. An exception that was raised `from` such an error counts too.
"""

from __future__ import annotations

import re
import time
from typing import Any, Final, NamedTuple

MAX_RETRY_AFTER_SECS: Final = 3600.0
"""A longer `Retry-After` counts as this."""

MAINTENANCE_SECS: Final = 300.0
"""A 503 with a longer `Retry-After` causes no pause. One site is down, and the function may call others, as a crawler does."""

_SECONDS: Final = re.compile(r"[0-9]+(\.[0-9]+)?")
"""RFC 9110 has only whole seconds, but some services send fractions."""

_KEPT: Final = "_agentflow_http_reply"
"""The attribute in which `keep_reply` leaves a plain tuple."""


class HttpReply(NamedTuple):
    """What a service has answered. The status is 0 if it is unknown, and the wait None unless it calls for a pause."""

    status: int = 0
    retry_after_secs: float | None = None


NO_REPLY: Final = HttpReply()


def reply_of(error: BaseException) -> HttpReply:
    """Return the reply that an exception or the nearest of its causes reports, or `NO_REPLY`.

    Examples
    --------
    >>> from urllib.error import HTTPError
    >>> with HTTPError("https://example.org", 429, "Too Many Requests", {"Retry-After": "3"}, None) as error:
    ...     reply_of(error)
    HttpReply(status=429, retry_after_secs=3.0)
    """
    seen: set[int] = set()
    cause: BaseException | None = error
    while cause is not None and id(cause) not in seen:
        seen.add(id(cause))
        if type(kept := vars(cause).get(_KEPT)) is tuple:
            return HttpReply(*kept)
        for response in (_attribute(cause, "response"), cause):
            if (reply := _reply_in(response)) != NO_REPLY:
                return reply
        cause = cause.__cause__
    return NO_REPLY


def keep_reply(error: BaseException) -> None:
    """Record the reply in an exception that is about to be pickled. The headers of aiohttp, for one, cannot be."""
    if (reply := reply_of(error)) != NO_REPLY:
        vars(error)[_KEPT] = tuple(reply)


def retry_after_secs(value: str, sent_at: str = "") -> float | None:
    """Return the wait that a `Retry-After` header asks for, or None if it is invalid (RFC 9110, section 10.2.3).

    A date is compared with `sent_at`, the response's `Date` header, since the clock of this machine may differ.

    Examples
    --------
    >>> retry_after_secs("120"), retry_after_secs("86400"), retry_after_secs("soon")
    (120.0, 3600.0, None)
    >>> retry_after_secs("Sun, 06 Nov 1994 08:49:37 GMT", sent_at="Sun, 06 Nov 1994 08:49:30 GMT")
    7.0
    """
    if _SECONDS.fullmatch(value.strip()):
        return min(float(value), MAX_RETRY_AFTER_SECS)
    until = _unix_time(value)
    if until is None:
        return None
    now = _unix_time(sent_at) or time.time()
    return min(max(0.0, until - now), MAX_RETRY_AFTER_SECS)


def _unix_time(date: str) -> float | None:
    """Parse a date in any of the three formats of HTTP. One without a zone is in GMT."""
    from email.utils import mktime_tz, parsedate_tz  # it is slow to import

    try:
        fields = parsedate_tz(date)
        return None if fields is None else float(mktime_tz(fields))
    except (ValueError, OverflowError, IndexError):
        return None


def _reply_in(response: object) -> HttpReply:
    if _attribute(response, "headers", missing=NO_REPLY) is NO_REPLY:
        return NO_REPLY  # its `status` may be that of a command or a job
    code = _attribute(response, "status_code") or _attribute(response, "status")
    status = int(code) if isinstance(code, int) and 100 <= code <= 599 else 0
    headers = _headers_of(response)
    if "retry-after" not in headers:
        return HttpReply(status)
    secs = retry_after_secs(headers["retry-after"], headers.get("date", ""))
    is_maintenance = status == 503 and secs is not None and secs > MAINTENANCE_SECS
    return HttpReply(status, None if is_maintenance else secs)


def _headers_of(response: Any) -> dict[str, str]:
    try:
        return {name.lower(): str(value) for name, value in response.headers.items()}
    except Exception:  # they are None or no mapping, and the task's own error must still be reported
        return {}


def _attribute(owner: object, name: str, missing: object = None) -> object:
    try:
        return getattr(owner, name)
    except Exception:  # a property may raise anything, as that of urllib's error without a body does
        return missing
