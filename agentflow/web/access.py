"""Access control for the web page: a token, a session cookie, and checks of the `Host` and `Origin` headers.

Every request is checked, for files and WebSockets alike. Unknown host names are rejected to prevent DNS
rebinding, in which another site points its own name at this server.
"""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import ipaddress
import re
import secrets
import socket
from collections.abc import Iterable
from typing import Final
from urllib.parse import urlsplit

from agentflow.errors import InvalidConfig

MIN_TOKEN_CHARS: Final = 16
"""The minimum length of a user-supplied token, which is the only credential."""

DEFAULT_PORTS: Final = {"http": 80, "https": 443}


class Access:
    """Decides which requests are allowed.

    Parameters
    ----------
    token : str, optional
        The token that the first URL must carry. Random by default.
    names : iterable of str
        The server's host names, in addition to `localhost` and IP addresses.
    public_host : str, optional
        The host name (with an optional port) or URL of a reverse proxy.

    Examples
    --------
    >>> access = Access("correct horse battery", public_host="af.lab")
    >>> access.is_token("correct horse battery"), access.is_token("guess")
    (True, False)
    >>> access.is_known_host("localhost:6768"), access.is_known_host("af.lab"), access.is_known_host("elsewhere.example")
    (True, True, False)
    """

    def __init__(
        self, token: str | None = None, names: Iterable[str] = (), public_host: str | None = None
    ) -> None:
        if token is not None and (
            not isinstance(token, str) or len(token) < MIN_TOKEN_CHARS or not token.isprintable()
        ):
            raise InvalidConfig(
                f"a token must be a string of at least {MIN_TOKEN_CHARS} printable characters; leave it out to get a random one",
                field="token",
            )
        self.is_random = token is None
        self.token = secrets.token_urlsafe(24) if token is None else token
        self._public_name, self._public_port = _read_public_host(public_host) if public_host else ("", None)
        self._names = {each.lower() for each in names} | {self._public_name}
        # The cookie is derived from the token, so an open page can reconnect to a restarted server.
        self.cookie = hmac.new(self.token.encode(), b"cookie", hashlib.sha256).hexdigest()
        self.cookie_name = f"agentflow-{hashlib.sha256(self.cookie.encode()).hexdigest()[:12]}"
        """Browsers share cookies across the ports of a host, so each server uses a different name."""

    def is_token(self, given: str) -> bool:
        """Whether the token is correct."""
        return hmac.compare_digest(given.encode(), self.token.encode())

    def is_cookie(self, given: str | None) -> bool:
        """Whether the session cookie is valid."""
        return given is not None and hmac.compare_digest(given.encode(), self.cookie.encode())

    def is_known_host(self, host: str) -> bool:
        """Whether the `Host` of a request is a name of this server."""
        name = _name_of(host)
        return (
            (bool(name) and name in self._names)
            or name == "localhost"
            or name.endswith(".localhost")
            or _is_numeric(name)
        )

    def is_same_origin(self, origin: str, host: str) -> bool:
        """Whether the `Origin` of a request is a page of this server.

        Examples
        --------
        >>> access = Access(public_host="af.lab")
        >>> access.is_same_origin("http://127.0.0.1:6768", "127.0.0.1:6768")
        True
        >>> access.is_same_origin("http://127.0.0.1:8888", "127.0.0.1:6768"), access.is_same_origin("null", "af.lab")
        (False, False)
        """
        try:
            page = urlsplit(origin)
            port = page.port or DEFAULT_PORTS.get(page.scheme)
        except ValueError:
            return False
        # A proxy may rewrite the Host header to its own name for this server.
        is_public = page.hostname == self._public_name and self._public_port in (None, port)
        return bool(page.netloc) and (page.netloc.lower() == host.lower() or is_public)


def local_names(listen_host: str) -> set[str]:
    """Return the host names by which a server that listens on `listen_host` can be reached."""
    return {listen_host} if _is_loopback(listen_host) else {listen_host, socket.gethostname()}


def _read_public_host(given: object) -> tuple[str, int | None]:
    """Parse "af.lab", "af.lab:8443" or "https://af.lab:8443/etl/" into a name and an optional port."""
    if isinstance(given, str):
        if _is_numeric(given):
            return given.lower(), None
        with contextlib.suppress(ValueError):  # reported below
            parts = urlsplit(given if "://" in given else f"//{given}")
            name = parts.hostname or ""
            if _is_numeric(name) or re.fullmatch(r"[\w.-]+", name):
                return name.encode("idna").decode(), parts.port
    raise InvalidConfig(
        f"public_host={given!r} is not a host name; write it as in the browser's address bar, such as "
        '"af.lab" or "af.lab:8443"',
        field="public_host",
    )


def _name_of(host: str) -> str:
    try:
        return urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return ""


def _is_numeric(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def _is_loopback(host: str) -> bool:
    return host == "localhost" or (_is_numeric(host) and ipaddress.ip_address(host).is_loopback)
