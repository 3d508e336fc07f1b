"""Where a browser finds a port of this machine when the kernel runs on a JupyterHub.

The browser is on another machine then, and gets here through jupyter-server-proxy.
"""

from __future__ import annotations

import os
from urllib.parse import urlsplit

__all__ = ["hub_origin", "proxied_url"]


def hub_origin() -> str:
    """Return the scheme and host of the user's Jupyter server; empty if this is no hub, or it does not tell them."""
    parts = urlsplit(os.environ.get("JUPYTERHUB_PUBLIC_URL", ""))
    return f"{parts.scheme}://{parts.netloc}" if parts.netloc else ""


def proxied_url(url: str) -> str:
    """Return the URL by which a browser reaches a local server: on a hub that of the proxy, which may be only a path."""
    prefix, parts = os.environ.get("JUPYTERHUB_SERVICE_PREFIX"), urlsplit(url)
    if not prefix or parts.hostname not in ("127.0.0.1", "localhost"):  # the proxy leads only there
        return url
    return f"{hub_origin()}{prefix.rstrip('/')}/proxy/{parts.port}"
