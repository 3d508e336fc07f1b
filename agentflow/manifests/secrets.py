"""What Kubernetes keeps secret: the certificates of a folder, sorted by role.

Law: the authority's key is never among them.
"""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any

from agentflow.errors import InvalidConfig
from agentflow.transport.certificate_folder import CertificateFolder
from agentflow.transport.certificates import AUTHORITY, CERTIFICATE, KEY, Role, read_pem

__all__ = ["secrets_of"]


def secrets_of(folder: Path) -> str:
    """Return a list of secrets for `kubectl apply`: `masters`, `workers` and `clients`.

    Each has `ca.pem`, and `NAME.cert.pem` and `NAME.key.pem` for each of its nodes.
    """
    certificates = CertificateFolder(folder)
    # A role without nodes has an empty secret, so that the key of its last node is removed too.
    found: dict[Role, dict[str, bytes]] = {role: {} for role in Role}
    for name, (identity, _) in certificates.nodes().items():
        of_role = found[identity.role]
        place = certificates.folder / name
        of_role[AUTHORITY] = read_pem(place / AUTHORITY)
        for file in (CERTIFICATE, KEY):
            of_role[f"{name}.{file}"] = read_pem(place / file)
    if not any(found.values()):
        raise InvalidConfig(f"{folder} has no certificates; make them with `agentflow certs`", field="folder")
    return json.dumps(
        {
            "apiVersion": "v1",
            "kind": "List",
            "items": [_secret(f"{role.value}s", files) for role, files in sorted(found.items())],
        },
        indent=1,
    )


def _secret(name: str, files: dict[str, bytes]) -> dict[str, Any]:
    # Not `stringData`: the server does not track its keys, so `kubectl apply --server-side` would never remove one.
    data = {file: base64.b64encode(content).decode() for file, content in files.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}
