"""The folder in which a cluster's certificates are made: one folder for the authority, and one for each node.

Law: a cluster keeps its id whoever signs its certificates. The id says when the cluster began, from which instant all its
processes count their time.

The authority is replaced in three steps, between which every node gets its folder anew. So at any time each node trusts
whoever signed the others.
"""

from __future__ import annotations

import shutil
import time
from pathlib import Path
from typing import Final

from agentflow._util.paths import path_of
from agentflow.errors import InvalidConfig
from agentflow.transport.certificates import (
    AUTHORITY,
    CERTIFICATE,
    Identity,
    Role,
    issue,
    make_authority,
    read_cluster,
    read_identity,
    read_pem,
    replace_file,
)

__all__ = ["CertificateFolder", "began_at", "new_cluster"]

OWN: Final = "authority"
NEXT: Final = "authority-next"
BEFORE: Final = "authority-before"


def new_cluster(name: str) -> str:
    """Give the id of a cluster that begins now."""
    return f"{name}.{int(time.time())}"


def began_at(cluster: str) -> float:
    """Return the Unix time at which a cluster began.

    Raises
    ------
    InvalidConfig
        If its id does not say it.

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
    """Makes and renews the certificates of a cluster.

    Parameters
    ----------
    folder : path
        Where. Whoever can read it can be any node of the cluster: keep it off the nodes, and copy each its own folder.
    """

    def __init__(self, folder: Path | str) -> None:
        self.folder = path_of(folder, "folder")
        if self.folder.exists() and not self.folder.is_dir():
            raise InvalidConfig(
                f"{folder} is not a folder; name another one for the certificates", field="folder"
            )

    def begin(self, name: str) -> bool:
        """Make the authority of a new cluster, unless there is one; return whether it was made."""
        if (self.folder / OWN).exists():
            return False
        make_authority(self.folder / OWN, new_cluster(name))
        return True

    def nodes(self) -> dict[str, tuple[Identity, float]]:
        """Return who has a certificate here and when it expires, by name."""
        found = (read_identity(path) for path in sorted(self.folder.glob(f"*/{CERTIFICATE}")))
        return {identity.name: (identity, expires) for identity, expires in found}

    def certify(self, name: str, role: Role, days: float) -> None:
        """Make a certificate, or a new one in the place of one that expires."""
        if name in (OWN, NEXT, BEFORE):
            raise InvalidConfig(
                f"{name!r} is the name of the authority's folder; name the node otherwise", field="name"
            )
        place = self.folder / name
        try:
            had = read_identity(place / CERTIFICATE)[0]
        except (FileNotFoundError, InvalidConfig):  # a damaged one is replaced
            had = None
        if had is not None and had.role != role:
            raise InvalidConfig(
                f"{name} has a certificate as a {had.role} and cannot become a {role}; remove {place}, or take another name",
                field="name",
            )
        issue(self.folder / OWN, place, name, role, days=days)

    def replace_authority(self, days: float) -> int:
        """Take the next step to another authority; return which of the three it was."""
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
        """Whether all nodes trust an authority already."""
        own = read_pem(authority / AUTHORITY)
        return all(own in read_pem(self.folder / name / AUTHORITY) for name in self.nodes())

    def _trust(self, *authorities: Path) -> None:
        """Have all nodes trust these authorities, and no others."""
        trusted = b"".join(read_pem(each / AUTHORITY) for each in authorities)
        for name in self.nodes():
            replace_file(self.folder / name / AUTHORITY, trusted)
