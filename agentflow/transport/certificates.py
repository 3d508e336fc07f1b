"""Certificates of a cluster: an authority of its own, and for each node a certificate that says who it is.

Law: whoever can read a key can be its node. Keys are written readable by their owner only, and they are never sent.

A node's folder has three files: `ca.pem` (the authorities it trusts), `cert.pem` and `key.pem`. Its identity stands in the
certificate as `agentflow://CLUSTER/ROLE/NAME`. To change the authority, let `ca.pem` of every node hold the old and the new
one, then issue the certificates anew, then take the old one out.
"""

from __future__ import annotations

import os
import re
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from agentflow._util.paths import path_of
from agentflow._util.portable_files import make_folder, sync_file, sync_folder
from agentflow.errors import InvalidConfig
from agentflow.user_files.text import read_text

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey

__all__ = [
    "AUTHORITY",
    "AUTHORITY_KEY",
    "CERTIFICATE",
    "CLOCKS_DIFFER",
    "KEY",
    "Identity",
    "Role",
    "issue",
    "make_authority",
    "read_cluster",
    "read_identity",
    "read_pem",
    "replace_file",
]

AUTHORITY: Final = "ca.pem"
"""The certificates of the authorities that a node trusts; in the authority's own folder, its own one."""

AUTHORITY_KEY: Final = "ca-key.pem"
CERTIFICATE: Final = "cert.pem"
KEY: Final = "key.pem"

AUTHORITY_DAYS: Final = 3650.0
CLOCKS_DIFFER: Final = timedelta(days=1)
"""A certificate is valid from so long ago: another machine's clock may be behind, or this one's be set back by a time zone."""

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
_CLUSTER: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_SCHEME: Final = "agentflow://"


class Role(StrEnum):
    """What a process is in its cluster, which settles what it may say."""

    MASTER = "master"
    WORKER = "worker"
    CLIENT = "client"


class Identity(msgspec.Struct, frozen=True):
    """Who a certificate says that somebody is.

    Examples
    --------
    >>> Identity.parse("agentflow://etl/worker/w1")
    Identity(cluster='etl', role=<Role.WORKER: 'worker'>, name='w1')
    >>> Identity.parse("https://example.org") is None
    True
    """

    cluster: str
    role: Role
    name: str

    @property
    def uri(self) -> str:
        """The same as it stands in the certificate."""
        return f"{_SCHEME}{self.cluster}/{self.role.value}/{self.name}"

    @classmethod
    def parse(cls, uri: str) -> Identity | None:
        """Read an identity; None if the text is none."""
        cluster, _, rest = uri.removeprefix(_SCHEME).partition("/")
        role, _, name = rest.partition("/")
        if not uri.startswith(_SCHEME) or role not in tuple(Role):
            return None
        if not _CLUSTER.fullmatch(cluster) or not _NAME.fullmatch(name):
            return None
        return cls(cluster, Role(role), name)


def check_name(name: str) -> None:
    """Raise `InvalidConfig` unless a node can have this name."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidConfig(
            f"name={name!r} cannot be a node's name in a certificate; use up to 63 letters, digits, '-' and '_'",
            field="name",
        )


def make_authority(folder: Path | str, cluster: str) -> None:
    """Make the authority that vouches for the nodes of a cluster.

    Parameters
    ----------
    folder : path
        Gets `ca.pem` and `ca-key.pem`. Who has the key can make a node of any role, so keep it off the nodes.
    cluster : str
        The cluster's id: letters, digits, `-`, `_` and `.`.

    Raises
    ------
    InvalidConfig
        If the id cannot be one, or the folder already has an authority.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

    place = path_of(folder, "folder")
    if not isinstance(cluster, str) or not _CLUSTER.fullmatch(cluster):
        raise InvalidConfig(
            f"cluster={cluster!r} cannot be a cluster's id; use up to 63 letters, digits, '-', '_' and '.'",
            field="cluster",
        )
    if (place / AUTHORITY_KEY).exists():
        raise InvalidConfig(
            f"{place} already has an authority, and its certificates would become worthless; use another folder",
            field="folder",
        )
    key = ec.generate_private_key(ec.SECP256R1())
    # Its own serial number in the name: the old and the new authority of a cluster are told apart by it.
    serial = x509.random_serial_number()
    name = _named(f"{cluster} {serial:x}"[:64])
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    made = (
        _begun(name, name, key, serial, AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(_SCHEME + cluster)]), critical=False
        )
    )
    make_folder(place)
    replace_file(place / AUTHORITY_KEY, _key_pem(key))
    replace_file(place / AUTHORITY, _signed(made, key))


def issue(
    authority_folder: Path | str, folder: Path | str, name: str, role: Role | str, days: float = 365.0
) -> None:
    """Make a key and a certificate for a node, or new ones: a node that runs uses them without a restart.

    Parameters
    ----------
    authority_folder : path
        What `make_authority` wrote.
    folder : path
        Gets `ca.pem`, `cert.pem` and `key.pem`. A `ca.pem` that is there and whole stays: it may name more authorities.
    name : str
        The node's name: letters, digits, `-` and `_`.
    role : Role or str
        `master`, `worker` or `client`.
    days : float
        How long the certificate is valid.

    Raises
    ------
    InvalidConfig
        If an argument cannot work, or `authority_folder` has no authority.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import ExtendedKeyUsageOID

    source, place = path_of(authority_folder, "authority_folder"), path_of(folder, "folder")
    check_name(name)
    if role not in tuple(Role):
        raise InvalidConfig(f"there is no role {role!r}; take one of {', '.join(Role)}", field="role")
    if not isinstance(days, (int, float)) or not 0 < days <= AUTHORITY_DAYS:
        raise InvalidConfig(f"days={days!r} must be above 0 and at most {AUTHORITY_DAYS:.0f}", field="days")
    try:
        own = read_pem(source / AUTHORITY)
        signer = serialization.load_pem_private_key(read_pem(source / AUTHORITY_KEY), password=None)
        authority = x509.load_pem_x509_certificate(own)
    except ValueError:
        raise InvalidConfig(
            f"{AUTHORITY} or {AUTHORITY_KEY} in {source} is damaged; restore it from a backup. Nodes keep working with "
            f"the certificates that they have, and each has a copy of {AUTHORITY}",
            field="authority_folder",
        ) from None
    except FileNotFoundError as error:
        raise InvalidConfig(
            f"{source} has no authority: {error.filename} is missing; make_authority makes one",
            field="authority_folder",
        ) from None
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    identity = Identity(_uri_in(authority).removeprefix(_SCHEME), Role(role), name)
    key = ec.generate_private_key(ec.SECP256R1())
    made = (
        _begun(_named(name), authority.subject, key, x509.random_serial_number(), days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(identity.uri)]), critical=False
        )
        # Both ends of a connection show a certificate, and a node is now one end and now the other.
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
            critical=False,
        )
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    make_folder(place)
    if not _holds_certificates(place / AUTHORITY):
        replace_file(place / AUTHORITY, own)
    # Whoever reads between the two finds a key that does not fit, and goes on with what it had.
    replace_file(place / KEY, _key_pem(key))
    replace_file(place / CERTIFICATE, _signed(made, signer))


def read_identity(certificate: Path) -> tuple[Identity, float]:
    """Return who a certificate is for, and the Unix time at which it expires.

    Raises
    ------
    InvalidConfig
        If the file is no certificate of a node.
    """
    from cryptography import x509

    try:
        read = x509.load_pem_x509_certificate(read_pem(certificate))
        identity = Identity.parse(_uri_in(read))
    except (ValueError, x509.ExtensionNotFound) as error:
        raise InvalidConfig(
            f"{certificate} is not a node's certificate: {error}; if it is damaged, make it again with `agentflow certs`",
            field="folder",
        ) from None
    if identity is None:
        raise InvalidConfig(
            f"{certificate} names no node of agentflow; `agentflow certs` makes certificates that do",
            field="folder",
        )
    return identity, read.not_valid_after_utc.timestamp()


def read_cluster(authority: Path) -> str:
    """Return the id of the cluster that an authority vouches for."""
    from cryptography import x509

    return _uri_in(x509.load_pem_x509_certificate(read_pem(authority))).removeprefix(_SCHEME)


def read_pem(path: Path) -> bytes:
    """Return a PEM file as ASCII that ends in one line break, however an editor or a shell has saved it."""
    # Only comments outside the blocks can have other characters.
    return read_text(path, field="folder", fallback="latin-1").encode("ascii", "ignore").strip() + b"\n"


def _holds_certificates(path: Path) -> bool:
    from cryptography import x509

    try:
        return bool(x509.load_pem_x509_certificates(read_pem(path)))
    except (FileNotFoundError, ValueError):
        return False


def _uri_in(certificate: x509.Certificate) -> str:
    from cryptography import x509

    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return next(iter(names.get_values_for_type(x509.UniformResourceIdentifier)), "")


def _named(name: str) -> x509.Name:
    from cryptography import x509

    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def _begun(
    subject: x509.Name, issuer: x509.Name, key: EllipticCurvePrivateKey, serial: int, days: float
) -> x509.CertificateBuilder:
    from cryptography import x509

    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(serial)
        .not_valid_before(now - CLOCKS_DIFFER)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _signed(certificate: x509.CertificateBuilder, signer: EllipticCurvePrivateKey) -> bytes:
    from cryptography.hazmat.primitives import hashes, serialization

    return certificate.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def _key_pem(key: EllipticCurvePrivateKey) -> bytes:
    from cryptography.hazmat.primitives import serialization

    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def replace_file(path: Path, text: bytes) -> None:
    """Write a file whole or not at all, readable by its owner only from its first byte on."""
    fresh = path.with_name(f".{path.name}.{os.getpid()}")
    fresh.unlink(missing_ok=True)
    with open(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(text)
        file.flush()
        sync_file(file.fileno())  # else a power cut can leave the new name with an empty file
    fresh.replace(path)
    sync_folder(path.parent)
