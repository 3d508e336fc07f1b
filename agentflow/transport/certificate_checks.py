"""Checks whether the files of a certificate's folder are whole and fit together.

Law: a file that is missing or damaged makes the answer None. Any other `OSError` is raised: a folder that cannot be read
at the moment is not known to be damaged.
"""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from agentflow.errors import InvalidConfig
from agentflow.transport.certificates import (
    AUTHORITY,
    AUTHORITY_KEY,
    CERTIFICATE,
    CLOCKS_DIFFER,
    KEY,
    Identity,
    read_cluster,
    read_identity,
    read_pem,
)

if TYPE_CHECKING:
    from cryptography import x509

__all__ = ["authority_of", "holder_of", "oldest_certificate"]


def authority_of(folder: Path) -> str | None:
    """Return the id of the cluster for which an authority can sign."""
    own = _root(folder)
    return read_cluster(folder / AUTHORITY) if own and _has_key(own, folder / AUTHORITY_KEY) else None


def holder_of(folder: Path, authority: Path) -> Identity | None:
    """Return whose certificate a folder holds, if it is unexpired, has its key, and is signed by the trusted authority.

    The authority's own certificate is compared as well, unless that one is damaged.
    """
    own, trusted = _certificate(folder / CERTIFICATE), _root(folder)
    if own is None or trusted is None or _root(authority) not in (None, trusted):
        return None
    if (
        not _is_signed(own, trusted)
        or not _has_key(own, folder / KEY)
        or own.not_valid_after_utc < datetime.now(UTC)
    ):
        return None
    return read_identity(folder / CERTIFICATE)[0]


def oldest_certificate(folder: Path) -> tuple[str, float] | None:
    """Return the cluster and the Unix time of issue of the oldest authority that the folders in a folder trust."""
    found = [
        (root.not_valid_before_utc + CLOCKS_DIFFER, path)
        for path in folder.glob(f"*/{AUTHORITY}")
        if (root := _root(path.parent))
    ]
    if not found:
        return None
    issued, path = min(found)
    return read_cluster(path), issued.timestamp()


def _root(folder: Path) -> x509.Certificate | None:
    own = _certificate(folder / AUTHORITY)
    return own if own and _is_signed(own, own) else None


def _certificate(path: Path) -> x509.Certificate | None:
    from cryptography import x509

    try:
        return x509.load_pem_x509_certificate(read_pem(path))
    except (FileNotFoundError, InvalidConfig, ValueError, x509.InvalidVersion):
        return None


def _is_signed(certificate: x509.Certificate, signer: x509.Certificate) -> bool:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    try:
        certificate.verify_directly_issued_by(signer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def _has_key(certificate: x509.Certificate, path: Path) -> bool:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        return load_pem_private_key(read_pem(path), password=None).public_key() == certificate.public_key()
    except (FileNotFoundError, InvalidConfig, ValueError, TypeError, UnsupportedAlgorithm):
        return False
