"""The protocol of Gitea and Forgejo: incoming webhooks, and outgoing commit statuses.

A webhook's signature is verified over the raw body, before any of it is parsed.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import re
import urllib.error
import urllib.request
from collections.abc import Mapping
from email.message import Message
from http import HTTPStatus
from http.client import HTTPException
from typing import IO, Final, NamedTuple
from urllib.parse import urlsplit

import msgspec

from agentflow.errors import Refused
from agentflow.git.ledger import Report

SIGNATURES: Final = ("X-Forgejo-Signature", "X-Gitea-Signature")
"""The headers that can hold the signature, a hexadecimal HMAC-SHA256 of the body."""

EVENTS: Final = ("X-Forgejo-Event", "X-Gitea-Event")

MAX_TEXT: Final = 250

_HASH = re.compile(r"[0-9a-f]{40}(?:[0-9a-f]{24})?")


class Push(NamedTuple):
    """A branch's new commit. `commit` is empty if the branch was deleted."""

    repository: str
    branch: str
    commit: str


class _Repository(msgspec.Struct):
    full_name: str


class _Payload(msgspec.Struct):
    ref: str
    after: str
    repository: _Repository


def is_signed(body: bytes, headers: Mapping[str, str], secret: bytes) -> bool:
    """Return whether a webhook is signed with the secret.

    Examples
    --------
    >>> signature = hmac.new(b"secret", b"{}", "sha256").hexdigest()
    >>> is_signed(b"{}", {"X-Gitea-Signature": signature}, b"secret")
    True
    >>> is_signed(b"{ }", {"X-Gitea-Signature": signature}, b"secret"), is_signed(b"{}", {}, b"secret")
    (False, False)
    """
    given = next((headers[name] for name in SIGNATURES if headers.get(name)), "")
    wanted = hmac.new(secret, body, hashlib.sha256).hexdigest()
    return bool(secret) and hmac.compare_digest(given.encode(), wanted.encode())


def is_push(headers: Mapping[str, str]) -> bool:
    """Return whether a webhook reports a push."""
    return "push" in (headers.get(name) for name in EVENTS)


def read_push(body: bytes) -> Push | None:
    """Parse the payload of a push; return None for a tag.

    Raises
    ------
    msgspec.MsgspecError
        If the payload is invalid.
    """
    found = msgspec.json.decode(body, type=_Payload)
    if not _HASH.fullmatch(found.after):
        raise msgspec.ValidationError("`after` is not the hash of a commit")
    if not found.ref.startswith("refs/heads/"):
        return None
    commit = found.after if found.after.strip("0") else ""
    return Push(found.repository.full_name, found.ref.removeprefix("refs/heads/"), commit)


def write_status(url: str, token: str, report: Report, *, timeout_secs: float = 10.0) -> None:
    """Set a commit's status on the forge, which shows the latest one for each workflow.

    Raises
    ------
    Refused
        If the forge is unreachable or rejects it. The message includes the reply.
    """
    body = json.dumps(
        {
            "state": report.state,
            "context": f"agentflow/{report.workflow}",
            "description": report.text[:MAX_TEXT],
        }
    ).encode()
    headers = {"Authorization": f"token {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(
        f"{url}/api/v1/repos/{report.repository}/statuses/{report.commit}", body, headers
    )
    try:
        try:
            answer = urllib.request.build_opener(_RepeatPost).open(request, timeout=timeout_secs)
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            # Only 201 counts, because a proxy's login page comes with 200.
            if answer.status == HTTPStatus.CREATED:
                return
            detail = answer.read(500).decode(errors="replace").strip()
    except (OSError, HTTPException) as error:
        raise Refused(f"{url} cannot be reached: {error}") from None
    if "Location" in answer.headers:
        detail = f"it redirects to {answer.headers['Location']}; if the forge has moved, change `url` in the configuration"
    raise Refused(
        f"{url} did not accept the status of {report.commit[:12]}: {answer.status} {answer.reason}: {detail}"
    )


class _RepeatPost(urllib.request.HTTPRedirectHandler):
    """Follows a renamed repository's redirect with the same POST, where urllib would send a GET.

    The request contains the token, so it is only sent to the same server, or from its HTTP to its HTTPS address.
    """

    def redirect_request(
        self, req: urllib.request.Request, fp: IO[bytes], code: int, msg: str, headers: Message, newurl: str
    ) -> urllib.request.Request | None:
        old, new = urlsplit(req.full_url), urlsplit(newurl)
        is_same_server = new.netloc.lower() == old.netloc.lower() and new.scheme in (old.scheme, "https")
        is_same_status = new.path.split("/")[-2:] == old.path.split("/")[-2:]
        if code == HTTPStatus.SEE_OTHER or not (is_same_server and is_same_status):
            return None
        return urllib.request.Request(newurl, req.data, req.headers)
