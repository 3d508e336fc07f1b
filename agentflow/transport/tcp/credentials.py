"""What a process shows to prove who it is, and what it believes others by.

Law: a connection uses the files as they are when it begins. Files that do not fit together, as in the middle of a
renewal, change nothing.
"""

from __future__ import annotations

import logging
import ssl
from pathlib import Path
from typing import Final

from agentflow._util.paths import path_of
from agentflow.errors import InvalidConfig
from agentflow.transport.certificates import AUTHORITY, CERTIFICATE, KEY, Identity, Role, read_identity
from agentflow.transport.tcp.listener import NO_FILES
from agentflow.user_files.text import wide_encoding

__all__ = ["Credentials"]

_log = logging.getLogger("agentflow")

_FILES: Final = (AUTHORITY, CERTIFICATE, KEY)


class Credentials:
    """The certificate of a process, re-read when its files change.

    Parameters
    ----------
    folder : path
        Has `ca.pem`, `cert.pem` and `key.pem`, as `agentflow.transport.certificates.issue` writes them.

    Raises
    ------
    InvalidConfig
        If a file is missing, or they do not fit together.
    """

    def __init__(self, folder: Path | str) -> None:
        self.folder = path_of(folder, "folder")
        self._stamp = self._stamp_now()
        try:
            self._identity, self._expires, self._server, self._client = self._read()
        except (OSError, ssl.SSLError) as error:
            raise InvalidConfig(
                f"{self.folder} has no usable certificate: {error}; it needs {', '.join(_FILES)}, as `agentflow certs` makes them",
                field="folder",
            ) from None

    @property
    def identity(self) -> Identity:
        """Who the certificate says that this process is."""
        return self._identity

    @property
    def name(self) -> str:
        """The name in the certificate."""
        return self._identity.name

    @property
    def role(self) -> Role:
        """The role in the certificate."""
        return self._identity.role

    @property
    def cluster(self) -> str:
        """The id of the cluster in the certificate."""
        return self._identity.cluster

    @property
    def expires(self) -> float:
        """Unix time at which the certificate expires."""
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
                return  # the files may be in order, so the next connection reads them again
            self._stamp = stamp
            _log.warning("the certificate in %s was changed and cannot be used yet: %s", self.folder, error)
            return
        self._stamp = stamp
        if identity != self._identity:
            _log.warning(
                "the certificate in %s is now for %s; this process stays %s until it is restarted",
                self.folder,
                identity.uri,
                self._identity.uri,
            )
            return
        self._expires, self._server, self._client = expires, server, client

    def _stamp_now(self) -> tuple[tuple[int, int, int] | None, ...]:
        """Return what differs once a file was written."""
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
        # A new one each time: a context that is in use can be given more authorities, but none can be taken from it.
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # The name is compared with the identity in the certificate, not with the host's.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(self.folder / AUTHORITY)
        context.load_cert_chain(self.folder / CERTIFICATE, self.folder / KEY)
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            # Nobody resumes a session: each connection shows its certificate anew.
            context.num_tickets = 0
        return context
