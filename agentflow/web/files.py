"""HTTP handlers for the page, the notebook's JavaScript modules, and their CSS.

Nothing is served without the token or its cookie, and the content security policy allows no other scripts.
"""

from __future__ import annotations

import functools
from importlib import resources
from typing import Final, cast

from tornado.web import RequestHandler

from agentflow.notebook.live.frontend import style, text_of
from agentflow.notebook.pictures.theme import themed
from agentflow.web.access import Access

HEADERS: Final = {
    # Views use style attributes for bar widths and colours; these cannot execute code.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; style-src-attr 'unsafe-inline'; "
    "img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
}

TYPES: Final = {
    "css": "text/css; charset=utf-8",
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
}


class GuardedHandler(RequestHandler):
    """The base handler that rejects unauthorized requests with a plain-text reason."""

    def initialize(self, access: Access) -> None:
        """Store the access policy."""
        self._access = access

    def set_default_headers(self) -> None:
        """Set the security headers."""
        for name, value in HEADERS.items():
            self.set_header(name, value)

    def prepare(self) -> None:
        """Reject the request unless its host, origin and credentials are valid."""
        host, origin = self.request.headers.get("Host", ""), self.request.headers.get("Origin")
        if not self._access.is_known_host(host):
            self._refuse(
                f"Unknown host name {host!r}. If it is the name of this server or of its proxy, allow it with "
                "--public-host or public_host=."
            )
        elif origin is not None and not self._access.is_same_origin(origin, host):
            self._refuse(f"Requests from the origin {origin!r} are not allowed.")
        elif not self._is_authorized():
            self._refuse(
                "This page requires a token on the first visit. Open the URL that was printed when the server "
                "started: it ends in ?token=..."
            )

    def _is_authorized(self) -> bool:
        return self._access.is_cookie(self.get_cookie(self._access.cookie_name))

    def _refuse(self, why: str, status: int = 403) -> None:
        """Send an error as plain text, so that echoed headers cannot inject markup."""
        self.set_status(status)
        self.set_header("Content-Type", "text/plain; charset=utf-8")
        self.finish(f"{why}\n")


class PageHandler(GuardedHandler):
    """Serves the page. A token in the URL is exchanged for a cookie, to keep it out of the browser's history."""

    def _is_authorized(self) -> bool:
        return self._access.is_token(self.get_query_argument("token", "")) or super()._is_authorized()

    def get(self) -> None:
        """Send the page, or set the cookie and redirect to it."""
        if self.get_query_argument("token", None) is None:
            self.set_header("Content-Type", TYPES["html"])
            self.finish(file_of_page("page.html"))
            return
        is_tls = "https" in (self.request.protocol, self.request.headers.get("X-Forwarded-Proto"))
        # Without a path, the cookie applies to the URL's directory, which also works behind a proxy prefix.
        self.set_cookie(
            self._access.cookie_name,
            self._access.cookie,
            path=cast("str", None),
            httponly=True,
            secure=is_tls,
            samesite="Lax",
        )
        self.redirect("./")


class StaticHandler(GuardedHandler):
    """Serves scripts and style sheets."""

    def get(self, name: str) -> None:
        """Send a static file."""
        try:
            text = _text(name)
        except FileNotFoundError:
            self._refuse(f"File not found: {name}", 404)
            return
        self.set_header("Content-Type", TYPES[name.rpartition(".")[2]])
        self.finish(text)


@functools.cache
def _text(name: str) -> str:
    if name == "views/views.css":
        return style()
    if name == "page.css":
        return f"{themed('.page')}\n{file_of_page(name)}"
    return text_of(name.removeprefix("views/")) if name.startswith("views/") else file_of_page(name)


def file_of_page(name: str) -> str:
    """Return the text of a file of `static`."""
    return (resources.files("agentflow.web") / "static" / name).read_text("utf-8")
