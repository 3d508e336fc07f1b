"""Reads the status and the `Retry-After` header of the HTTP response that an exception reports.

No HTTP library is imported. Their errors have these shapes:

* urllib, aiohttp and most SDKs: a status, and perhaps `headers`, on the exception itself.
* requests, httpx and their clients: a `response` with both. Elasticsearch calls it `meta`.
* google-api-python-client: `resp`, a mapping of the headers that has a `status`.
* google-api-core: an `HTTPStatus` as `code`, also for gRPC.
* botocore: `response`, a dict with `ResponseMetadata`.
* urllib3, when its `Retry` is used up: only a text with the status.

An exception also reports the reply of its cause or of the error that it translates, and a group those of its members.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from http import HTTPStatus
from traceback import walk_tb
from typing import Any, Final, NamedTuple

MAX_RETRY_AFTER_SECS: Final = 3600.0
"""A longer `Retry-After` counts as this."""

MAINTENANCE_SECS: Final = 300.0
"""A 503 with a longer `Retry-After` causes no pause. One site is down, and the function may call others, as a crawler does."""

UNAVAILABLE_STATUSES: Final = frozenset({402, 429, 456, 502, 503, 521, 522, 523, 529})
"""These say that a service is down, out of credit or overloaded. 456 is DeepL's, 529 Anthropic's, and 52x are Cloudflare's.

500 and 504 are missing, because the content of one request can cause them.
"""

_AWS_THROTTLING: Final = re.compile(
    r"Throttl|TooManyRequests|RequestLimitExceeded|ThroughputExceeded|SlowDown"
)
"""The error codes by which AWS refuses a caller, mostly with status 400."""

_RETRIES_USED_UP: Final = re.compile(r"too many ([0-9]{3}) error responses")
"""The message of `urllib3.exceptions.ResponseError`."""

_STATUS_NAMES: Final = ("status_code", "status", "http_status", "http_status_code")

_SECONDS: Final = re.compile(r"[0-9]+(\.[0-9]+)?")
"""RFC 9110 has only whole seconds, but some services send fractions."""

_KEPT: Final = "_agentflow_http_reply"
"""The attribute in which `keep_reply` leaves a plain tuple."""


class HttpReply(NamedTuple):
    """What a service has answered. The status is 0 if it is unknown, and the wait None unless it calls for a pause.

    The service `is_unavailable` if the reply says that it is down, out of credit or overloaded, or it refused the connection.
    """

    status: int = 0
    retry_after_secs: float | None = None
    is_unavailable: bool = False


NO_REPLY: Final = HttpReply()


def reply_of(error: BaseException) -> HttpReply:
    """Return the reply that an exception or the nearest of its causes and contexts reports, or `NO_REPLY`.

    Examples
    --------
    >>> from urllib.error import HTTPError
    >>> with HTTPError("https://example.org", 429, "Too Many Requests", {"Retry-After": "3"}, None) as error:
    ...     reply_of(error)
    HttpReply(status=429, retry_after_secs=3.0, is_unavailable=True)
    """
    return _reply_in_chain(error, seen=set())


def _reply_in_chain(error: BaseException | None, seen: set[int]) -> HttpReply:
    found = NO_REPLY
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        reply = _own_reply(error)
        if isinstance(error, BaseExceptionGroup):
            replies = [reply, *(_reply_in_chain(member, seen) for member in error.exceptions)]
            reply = max(replies, key=_gravity)
        if found == NO_REPLY:
            found = reply
        elif reply.status == found.status and found.retry_after_secs is None:
            found = max(found, reply, key=_gravity)  # an SDK may copy the status, but not the headers
        error = _translated(error) if error.__cause__ is None else error.__cause__
    return found


def _translated(error: BaseException) -> BaseException | None:
    """Return the exception that this one has as its argument, or whose handler has raised it without `from None`.

    An exception from a function that the handler has called, such as a fallback or another try, has its own reason.
    """
    args = _attribute(error, "args")
    if isinstance(args, tuple) and args and isinstance(args[0], BaseException):
        return args[0]
    context = error.__context__
    if context is None or context.__traceback__ is None or error.__suppress_context__:
        return None
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    return context if frames and frames[-1] is context.__traceback__.tb_frame else None


def _gravity(reply: HttpReply) -> tuple[float, bool, bool]:
    """Rank replies by how much they say about the service rather than about one request."""
    wait = -1.0 if reply.retry_after_secs is None else reply.retry_after_secs
    return wait, reply.is_unavailable, reply.status != 0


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


def _own_reply(error: BaseException) -> HttpReply:
    """Return the reply that an exception reports, apart from its chain and its members."""
    if type(kept := vars(error).get(_KEPT)) is tuple:
        return HttpReply(*kept)
    if isinstance(error, ConnectionRefusedError):
        return HttpReply(is_unavailable=True)
    if type(error).__module__ == "urllib3.exceptions" and (found := _RETRIES_USED_UP.search(str(error))):
        return _reply(int(found[1]), {})
    response = _attribute(error, "response")
    if isinstance(response, dict) and isinstance(response.get("ResponseMetadata"), dict):
        return _reply_of_aws(response)
    if isinstance(resp := _attribute(error, "resp"), Mapping):
        return _reply(_status_of(resp), resp)
    for owner in (response, _attribute(error, "meta"), error):
        if (reply := _reply(_status_of(owner), _attribute(owner, "headers"))) != NO_REPLY:
            return reply
    return NO_REPLY


def _reply_of_aws(response: dict[str, Any]) -> HttpReply:
    metadata, details = response["ResponseMetadata"], response.get("Error")
    status = metadata.get("HTTPStatusCode")
    reply = _reply(status if isinstance(status, int) else 0, metadata.get("HTTPHeaders"))
    is_throttled = isinstance(details, dict) and _AWS_THROTTLING.search(str(details.get("Code")))
    return reply._replace(is_unavailable=True) if is_throttled else reply


def _status_of(owner: object) -> int:
    """Return the HTTP status of a response or an exception, or 0."""
    has_headers = isinstance(owner, Mapping) or _attribute(owner, "headers") is not None
    # Without headers, a lower number may be the exit status of a command.
    lowest = 100 if has_headers else 400
    for name in _STATUS_NAMES:
        if isinstance(status := _attribute(owner, name), int) and lowest <= status <= 599:
            return int(status)
    # Databases have numeric codes too.
    code = _attribute(owner, "code")
    return int(code) if isinstance(code, HTTPStatus) else 0


def _reply(status: int, headers: object) -> HttpReply:
    by_name = _by_lower_name(headers)
    secs = None
    if "retry-after" in by_name:
        secs = retry_after_secs(by_name["retry-after"], by_name.get("date", ""))
    # With 413, the header is about the size of this request (RFC 9110, section 15.5.14).
    is_asked_to_wait = secs is not None and status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE
    is_maintenance = status == 503 and secs is not None and secs > MAINTENANCE_SECS
    return HttpReply(
        status, None if is_maintenance else secs, is_asked_to_wait or status in UNAVAILABLE_STATUSES
    )


def _by_lower_name(headers: Any) -> dict[str, str]:
    try:
        return {name.lower(): str(value) for name, value in headers.items()}
    except Exception:  # they are None or no mapping, and the task's own error must still be reported
        return {}


def _attribute(owner: object, name: str) -> object:
    try:
        return getattr(owner, name)
    except Exception:  # a property may raise anything, as that of urllib's error without a body does
        return None
