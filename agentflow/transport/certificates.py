"""Creates a cluster's certificate authority, and issues the certificates that identify its nodes.

Anyone who can read a key can act as its node, so keys are readable by their owner only and are never transmitted.

A node's folder has three files: `ca.pem` (the authorities that it trusts), `cert.pem` and `key.pem`. The
certificate states the identity as `agentflow://CLUSTER/ROLE/NAME`.
"""

from __future__ import annotations

import os
import re
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from agentflow._util.system.git_ignore import ignore_in_git
from agentflow._util.system.paths import path_of
from agentflow._util.system.portable_files import make_folder, sync_file, sync_folder
from agentflow.errors import InvalidConfig
from agentflow.user_files.text import read_ascii

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey


AUTHORITY: Final = "ca.pem"
"""The certificates of the trusted authorities. In the authority's folder, this is its own certificate."""

AUTHORITY_KEY: Final = "ca-key.pem"
CERTIFICATE: Final = "cert.pem"
KEY: Final = "key.pem"

AUTHORITY_DAYS: Final = 3650.0
CLOCK_SKEW: Final = timedelta(days=1)
"""How far certificates are backdated, since another machine's clock may be behind or in the wrong time zone."""

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
_CLUSTER: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_SCHEME: Final = "agentflow://"


class Role(StrEnum):
    """A process's role in its cluster, which determines the messages that it may send."""

    MASTER = "master"
    WORKER = "worker"
    CLIENT = "client"


class Identity(msgspec.Struct, frozen=True):
    """The cluster, role and name that a certificate states.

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
        """The identity as it is written in the certificate."""
        return f"{_SCHEME}{self.cluster}/{self.role.value}/{self.name}"

    @classmethod
    def parse(cls, uri: str) -> Identity | None:
        """Parse an identity's URI; return None if it is not one."""
        cluster, _, rest = uri.removeprefix(_SCHEME).partition("/")
        role, _, name = rest.partition("/")
        if not uri.startswith(_SCHEME) or role not in tuple(Role):
            return None
        if not _CLUSTER.fullmatch(cluster) or not _NAME.fullmatch(name):
            return None
        return cls(cluster, Role(role), name)


def check_name(name: str) -> None:
    """Raise `InvalidConfig` unless this is a valid name for a node."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidConfig(
            f"name={name!r} cannot be a node's name in a certificate; use up to 63 letters, digits, '-' and '_'",
            field="name",
        )


def make_authority(folder: Path | str, cluster: str) -> None:
    """Create the certificate authority of a cluster.

    Parameters
    ----------
    folder : path
        Receives `ca.pem` and `ca-key.pem`. The key can certify a node of any role, so do not copy it to
        the nodes.
    cluster : str
        The cluster's id: letters, digits, `-`, `_` and `.`.

    Raises
    ------
    InvalidConfig
        If the id is invalid, or the folder already has an authority.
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
            f"{place} already has an authority, and its certificates would become invalid; use another folder",
            field="folder",
        )
    key = ec.generate_private_key(ec.SECP256R1())
    # The serial number in the name distinguishes a cluster's old and new authorities.
    serial = x509.random_serial_number()
    name = _x509_name(f"{cluster} {serial:x}"[:64])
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
        _builder(name, name, key, serial, AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(_SCHEME + cluster)]), critical=False
        )
    )
    make_folder(place)
    _ignore_keys(place)
    replace_file(place / AUTHORITY_KEY, _key_pem(key))
    replace_file(place / AUTHORITY, _signed(made, key))


def issue(
    authority_folder: Path | str, folder: Path | str, name: str, role: Role | str, days: float = 365.0
) -> None:
    """Create or renew a node's key and certificate. A running node picks them up without a restart.

    Parameters
    ----------
    authority_folder : path
        The folder that `make_authority` wrote.
    folder : path
        Receives `ca.pem`, `cert.pem` and `key.pem`. A valid `ca.pem` is kept, since it may list
        additional authorities.
    name : str
        The node's name: letters, digits, `-` and `_`.
    role : Role or str
        `master`, `worker` or `client`.
    days : float
        How long the certificate is valid.

    Raises
    ------
    InvalidConfig
        If an argument is invalid, or `authority_folder` has no authority.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import ExtendedKeyUsageOID

    source, place = path_of(authority_folder, "authority_folder"), path_of(folder, "folder")
    check_name(name)
    if role not in tuple(Role):
        raise InvalidConfig(f"there is no role {role!r}; use one of {', '.join(Role)}", field="role")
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
        _builder(_x509_name(name), authority.subject, key, x509.random_serial_number(), days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(identity.uri)]), critical=False
        )
        # TLS is mutual, and a node acts both as a server and as a client.
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
            critical=False,
        )
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    make_folder(place)
    _ignore_keys(place)
    _ignore_keys(source)  # an earlier release may have made it
    if not _holds_certificates(place / AUTHORITY):
        replace_file(place / AUTHORITY, own)
    # A node that reads between these two writes finds a mismatched key, and keeps its previous certificate.
    replace_file(place / KEY, _key_pem(key))
    replace_file(place / CERTIFICATE, _signed(made, signer))


def _ignore_keys(folder: Path) -> None:
    ignore_in_git(folder, AUTHORITY, AUTHORITY_KEY, CERTIFICATE, KEY, ".*.pem.[0-9]*")


def read_identity(certificate: Path) -> tuple[Identity, float]:
    """Return a certificate's identity, and the Unix time at which it expires.

    Raises
    ------
    InvalidConfig
        If the file is not a node's certificate.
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
    """Return the cluster id in an authority's certificate."""
    from cryptography import x509

    return _uri_in(x509.load_pem_x509_certificate(read_pem(authority))).removeprefix(_SCHEME)


def read_pem(path: Path) -> bytes:
    """Return a PEM file as ASCII with one final line break, whatever encoding an editor or shell has saved it in."""
    # Only comments outside the blocks can have other characters, and OpenSSL accepts them in any code page.
    return read_ascii(path).encode().strip() + b"\n"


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


def _x509_name(name: str) -> x509.Name:
    from cryptography import x509

    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def _builder(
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
        .not_valid_before(now - CLOCK_SKEW)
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
    """Write a file atomically and durably. It is never readable by other users."""
    fresh = path.with_name(f".{path.name}.{os.getpid()}")
    fresh.unlink(missing_ok=True)
    with open(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(text)
        file.flush()
        sync_file(file.fileno())  # otherwise a power cut can leave an empty file
    fresh.replace(path)
    sync_folder(path.parent)
