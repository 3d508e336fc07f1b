"""What is said to Gitea and Forgejo, and what they say: web hooks in, the status of commits out.

Law: a web hook's signature is checked over the bytes as they came, before anything of them is read.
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

__all__ = ["Push", "is_push", "is_signed", "read_push", "write_status"]

SIGNATURES: Final = ("X-Forgejo-Signature", "X-Gitea-Signature")
"""The headers that have the signature: HMAC-SHA256 of the body, in hexadecimal digits."""

EVENTS: Final = ("X-Forgejo-Event", "X-Gitea-Event")

LONGEST_TEXT: Final = 250

_HASH = re.compile(r"[0-9a-f]{40}(?:[0-9a-f]{24})?")


class Push(NamedTuple):
    """What a branch of a repository became; `commit` is empty where it was deleted."""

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
    """Say whether whoever sent this knows the secret.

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
    """Say whether a web hook is about a push."""
    return "push" in (headers.get(name) for name in EVENTS)


def read_push(body: bytes) -> Push | None:
    """Read the payload of a push; None if it is one of a tag.

    Raises
    ------
    msgspec.MsgspecError
        It is not a payload.
    """
    found = msgspec.json.decode(body, type=_Payload)
    if not _HASH.fullmatch(found.after):
        raise msgspec.ValidationError("`after` is not the hash of a commit")
    if not found.ref.startswith("refs/heads/"):
        return None
    commit = found.after if found.after.strip("0") else ""
    return Push(found.repository.full_name, found.ref.removeprefix("refs/heads/"), commit)


def write_status(url: str, token: str, report: Report, *, timeout_secs: float = 10.0) -> None:
    """Tell the forge the status of a commit; the last one of a workflow is what it shows.

    Raises
    ------
    Refused
        It did not take it; the message has its answer.
    """
    body = json.dumps(
        {
            "state": report.state,
            "context": f"agentflow/{report.workflow}",
            "description": report.text[:LONGEST_TEXT],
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
            # Not any success: a proxy's login page comes with 200.
            if answer.status == HTTPStatus.CREATED:
                return
            said = answer.read(500).decode(errors="replace").strip()
    except (OSError, HTTPException) as error:
        raise Refused(f"{url} cannot be reached: {error}") from None
    if "Location" in answer.headers:
        said = f"it redirects to {answer.headers['Location']}; if the forge has moved, change `url` in the configuration"
    raise Refused(
        f"{url} did not take the status of {report.commit[:12]}: {answer.status} {answer.reason}: {said}"
    )


class _RepeatPost(urllib.request.HTTPRedirectHandler):
    """Follows the redirect of a renamed repository with the same POST; urllib would send a GET.

    The request has the token, so it goes only to the same server, or from its HTTP to its HTTPS.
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
