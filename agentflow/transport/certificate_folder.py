"""Manages and validates a cluster's certificate folders: one for the authority, and one for each node.

A cluster keeps its id when its authority changes. The id contains the cluster's creation time, from which all its
processes measure time.

An authority is replaced in three steps: trust both authorities, reissue the certificates, then drop the old
authority. The folders are copied to the nodes after each step, so every node trusts every other's certificate
at all times.

The checks (`authority_of`, `holder_of`) return None if a file is missing or damaged. They raise any other
`OSError`, because a folder that is temporarily unreadable must not be treated as damaged.
"""

from __future__ import annotations

import shutil
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig
from agentflow.transport.certificates import (
    AUTHORITY,
    AUTHORITY_KEY,
    CERTIFICATE,
    CLOCK_SKEW,
    KEY,
    Identity,
    Role,
    issue,
    make_authority,
    read_cluster,
    read_identity,
    read_pem,
    replace_file,
)

if TYPE_CHECKING:
    from cryptography import x509


OWN: Final = "authority"
NEXT: Final = "authority-next"
BEFORE: Final = "authority-before"


def new_cluster(name: str) -> str:
    """Return the id for a cluster that is created now."""
    return f"{name}.{int(time.time())}"


def began_at(cluster: str) -> float:
    """Return the Unix time at which a cluster was created.

    Raises
    ------
    InvalidConfig
        If the id does not contain that time.

    Examples
    --------
    >>> began_at("etl.1766508418")
    1766508418.0
    """
    _, _, seconds = cluster.rpartition(".")
    if not seconds.isdecimal():
        raise InvalidConfig(
            f"the certificates are of cluster {cluster!r}, whose id does not say when it began; make them with "
            "`agentflow certs`",
            field="tls",
        )
    return float(seconds)


class CertificateFolder:
    """Issues and renews the certificates of a cluster.

    Parameters
    ----------
    folder : path
        The parent folder. Anyone who can read it can act as any node, so copy only each node's own
        subfolder to it.
    """

    def __init__(self, folder: Path | str) -> None:
        self.folder = path_of(folder, "folder")
        if self.folder.exists() and not self.folder.is_dir():
            raise InvalidConfig(
                f"{folder} is not a folder; name another one for the certificates", field="folder"
            )

    def begin(self, name: str) -> bool:
        """Create the authority of a new cluster, unless one exists; return whether it was created."""
        if (self.folder / OWN).exists():
            return False
        make_authority(self.folder / OWN, new_cluster(name))
        return True

    def nodes(self) -> dict[str, tuple[Identity, float]]:
        """Return the identity and expiry time of each certificate, by name."""
        found = (read_identity(path) for path in sorted(self.folder.glob(f"*/{CERTIFICATE}")))
        return {identity.name: (identity, expires) for identity, expires in found}

    def certify(self, name: str, role: Role, days: float) -> None:
        """Issue or renew a certificate."""
        if name in (OWN, NEXT, BEFORE):
            raise InvalidConfig(
                f"{name!r} is the name of the authority's folder; choose another name for the node",
                field="name",
            )
        place = self.folder / name
        try:
            had = read_identity(place / CERTIFICATE)[0]
        except (FileNotFoundError, InvalidConfig):  # a damaged one is replaced
            had = None
        if had is not None and had.role != role:
            raise InvalidConfig(
                f"{name} has a certificate as a {had.role} and cannot become a {role}; remove {place}, or choose another name",
                field="name",
            )
        issue(self.folder / OWN, place, name, role, days=days)

    def replace_authority(self, days: float) -> int:
        """Perform the next step of replacing the authority, and return its number, from 1 to 3."""
        own, following, before = (self.folder / each for each in (OWN, NEXT, BEFORE))
        if not own.exists() and not following.exists():
            raise InvalidConfig(
                f"{self.folder} has no authority to replace; make certificates first", field="folder"
            )
        if not following.exists() and before.exists():
            self._trust(own)
            shutil.rmtree(before)
            return 3
        if not following.exists():
            make_authority(following, read_cluster(own / AUTHORITY))
        if own.exists() and not self._is_trusted(following):
            self._trust(own, following)
            return 1
        for identity, _ in self.nodes().values():
            issue(following, self.folder / identity.name, identity.name, identity.role, days=days)
        if own.exists():
            own.rename(before)
        following.rename(own)
        return 2

    def _is_trusted(self, authority: Path) -> bool:
        """Return whether all nodes already trust an authority."""
        own = read_pem(authority / AUTHORITY)
        return all(own in read_pem(self.folder / name / AUTHORITY) for name in self.nodes())

    def _trust(self, *authorities: Path) -> None:
        """Make all nodes trust exactly these authorities."""
        trusted = b"".join(read_pem(each / AUTHORITY) for each in authorities)
        for name in self.nodes():
            replace_file(self.folder / name / AUTHORITY, trusted)


def authority_of(folder: Path) -> str | None:
    """Return the id of the cluster whose authority is in a folder, if its certificate and key are valid."""
    own = _root(folder)
    return read_cluster(folder / AUTHORITY) if own and _has_key(own, folder / AUTHORITY_KEY) else None


def holder_of(folder: Path, authority: Path) -> Identity | None:
    """Return the identity in a folder, or None if its certificate is unusable.

    The certificate must be unexpired, match its key, and be signed by the trusted authority. That authority
    must also be the one in `authority`, unless that one is damaged.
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
    """Return the cluster id and the issue time of the oldest authority that any subfolder trusts."""
    found = [
        (root.not_valid_before_utc + CLOCK_SKEW, path)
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
