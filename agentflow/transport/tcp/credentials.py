"""A process's certificate, key and trusted authorities.

Each new connection uses the current files. If they are inconsistent, as in the middle of a renewal, the
previous ones stay in use.
"""

from __future__ import annotations

import logging
import ssl
from pathlib import Path
from typing import Final

from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig
from agentflow.transport.certificates import AUTHORITY, CERTIFICATE, KEY, Identity, Role, read_identity
from agentflow.transport.tcp.listener import NO_FILES
from agentflow.user_files.text import wide_encoding

_log = logging.getLogger("agentflow")

_FILES: Final = (AUTHORITY, CERTIFICATE, KEY)


class Credentials:
    """A process's certificate, which is reloaded when its files change.

    Parameters
    ----------
    folder : path
        Contains `ca.pem`, `cert.pem` and `key.pem`, as written by `agentflow.transport.certificates.issue`.

    Raises
    ------
    InvalidConfig
        If a file is missing, or the files do not match.
    """

    def __init__(self, folder: Path | str) -> None:
        self.folder = path_of(folder, "folder")
        self._stamp = self._stamp_now()
        try:
            self.identity, self._expires, self._server, self._client = self._read()
        except (OSError, ssl.SSLError) as error:
            raise InvalidConfig(
                f"{self.folder} has no usable certificate: {error}; it needs {', '.join(_FILES)}, as `agentflow certs` makes them",
                field="folder",
            ) from None

    @property
    def name(self) -> str:
        """The name in the certificate."""
        return self.identity.name

    @property
    def role(self) -> Role:
        """The role in the certificate."""
        return self.identity.role

    @property
    def cluster(self) -> str:
        """The id of the cluster in the certificate."""
        return self.identity.cluster

    @property
    def expires(self) -> float:
        """The Unix time at which the certificate expires."""
        self._refresh()
        return self._expires

    def context(self, *, server_side: bool) -> ssl.SSLContext:
        """Return the TLS settings for a new connection."""
        self._refresh()
        return self._server if server_side else self._client

    def _refresh(self) -> None:
        stamp = self._stamp_now()
        if stamp == self._stamp:
            return
        try:
            identity, expires, server, client = self._read()
        except (OSError, InvalidConfig) as error:
            if isinstance(error, OSError) and not isinstance(error, ssl.SSLError) and error.errno in NO_FILES:
                return  # the files may be fine, so try again for the next connection
            self._stamp = stamp
            _log.warning("the certificate in %s was changed and cannot be used yet: %s", self.folder, error)
            return
        self._stamp = stamp
        if identity != self.identity:
            _log.warning(
                "the certificate in %s is now for %s; this process stays %s until it is restarted",
                self.folder,
                identity.uri,
                self.identity.uri,
            )
            return
        self._expires, self._server, self._client = expires, server, client

    def _stamp_now(self) -> tuple[tuple[int, int, int] | None, ...]:
        """Return a value that changes whenever one of the files is written."""
        stamps: list[tuple[int, int, int] | None] = []
        for name in _FILES:
            try:
                found = (self.folder / name).stat()
            except OSError:
                stamps.append(None)
            else:
                stamps.append((found.st_mtime_ns, found.st_size, found.st_ino))
        return tuple(stamps)

    def _read(self) -> tuple[Identity, float, ssl.SSLContext, ssl.SSLContext]:
        for path in (self.folder / name for name in _FILES):
            if encoding := wide_encoding(path.read_bytes()):
                raise InvalidConfig(
                    f"{path} is in {encoding}, which OpenSSL cannot read; save it as UTF-8", field="folder"
                )
        identity, expires = read_identity(self.folder / CERTIFICATE)
        return (
            identity,
            expires,
            self._context(ssl.PROTOCOL_TLS_SERVER),
            self._context(ssl.PROTOCOL_TLS_CLIENT),
        )

    def _context(self, protocol: ssl._SSLMethod) -> ssl.SSLContext:
        # Always a new context, because authorities cannot be removed from an existing one.
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # The peer is checked against the identity in its certificate, not against a host name.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(self.folder / AUTHORITY)
        context.load_cert_chain(self.folder / CERTIFICATE, self.folder / KEY)
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            # No session resumption, so every connection presents its certificate.
            context.num_tickets = 0
        return context
