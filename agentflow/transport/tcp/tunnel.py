"""TLS without I/O: converts between bytes on the wire and plaintext.

No plaintext is exchanged until the peer has presented a certificate that a trusted authority has signed.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Iterator
from typing import Any, Final

from agentflow.transport.tcp.refusals import Reason

RECORD: Final = 16384
"""The maximum size of a TLS record's plaintext."""

_DATES: Final = {9: Reason.EARLY, 10: Reason.EXPIRED}
"""OpenSSL's codes for a certificate outside its validity period."""


class Tunnel:
    """One end of a TLS connection.

    Parameters
    ----------
    context : SSLContext
        The TLS settings of this end.
    server_side : bool
        Whether this end accepted the connection.
    """

    __slots__ = ("_incoming", "_outgoing", "_tls", "certificate", "ended", "is_open")

    def __init__(self, context: ssl.SSLContext, *, server_side: bool) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self.is_open = False
        """Whether the handshake is complete on this side."""
        self.certificate: dict[str, Any] = {}
        """The peer's verified certificate, as returned by `getpeercert`."""
        self.ended = False
        """Whether the peer has closed its side."""

    def handshake(self, data: bytes | memoryview = b"") -> bool:
        """Advance the handshake with received bytes; return whether it is complete.

        Raises
        ------
        SSLError
            If it failed. `to_send` then returns the alert for the peer.
        """
        self._incoming.write(data)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        # Saved now, because `ssl` no longer returns it once the peer has rejected our certificate.
        self.certificate = self._tls.getpeercert() or {}
        self.is_open = True
        return True

    def decrypt(self, data: bytes | memoryview) -> Iterator[bytes]:
        """Yield the plaintext of received bytes, in pieces.

        Raises
        ------
        SSLError
            If the data is not authentic, or the peer has rejected our certificate.
        """
        incoming, tls = self._incoming, self._tls
        incoming.write(data)
        while incoming.pending or tls.pending():
            try:
                plaintext = tls.read(RECORD)
            except ssl.SSLWantReadError:
                return
            except ssl.SSLZeroReturnError:
                plaintext = b""
            if not plaintext:
                self.ended = True
                return
            yield plaintext

    def encrypt(self, plaintext: bytes | memoryview) -> bytes:
        """Return the bytes to send for some plaintext."""
        write, at, length = self._tls.write, 0, len(plaintext)
        if 0 < length <= RECORD:
            write(plaintext)
        elif length:
            rest = memoryview(plaintext)
            while at < length:
                at += write(rest[at:])
        return self._outgoing.read()

    def to_send(self) -> bytes:
        """Return pending handshake messages and alerts."""
        return self._outgoing.read()

    def end(self, last: bytes) -> bytes:
        """Return the bytes to send for the last plaintext, followed by the close notification."""
        plaintext = b""
        # Nothing can be sent after a TLS error, and `unwrap` raises because it would wait for the peer's
        # notification.
        with contextlib.suppress(ssl.SSLError):
            plaintext = self.encrypt(last)
            self._tls.unwrap()
        return plaintext + self._outgoing.read()


def reason_of(error: ssl.SSLError) -> Reason:
    """Return the `Reason` for a failed handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _DATES.get(error.verify_code, Reason.STRANGE_AUTHORITY)
    why = error.reason or ""
    if "ALERT" in why:
        return Reason.TURNED_AWAY
    if "DID_NOT_RETURN_A_CERTIFICATE" in why:
        return Reason.NO_CERTIFICATE
    return Reason.NOT_TLS
