"""The Kubernetes manifests: stateful sets of masters and workers, a notebook, and secrets with their certificates.

Each node is named after its pod, so one template serves all masters and one all workers.
"""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any, Final

from agentflow.errors import InvalidConfig
from agentflow.manifests.plan import Plan, master_command, worker_command
from agentflow.manifests.templates import fill
from agentflow.transport.certificate_folder import CertificateFolder
from agentflow.transport.certificates import AUTHORITY, CERTIFICATE, KEY, Role, read_pem

POD: Final = "$(POD_NAME)"
"""Kubernetes expands this to the pod's name."""

LOG: Final = "--log-json"
"""Log collectors expect JSON."""

DOMAIN: Final = ".masters"
"""The suffix of a master's host name, which is the headless service."""


def kubernetes_files(plan: Plan) -> dict[str, str]:
    """Return the manifests by path. Their folder is the argument for `kubectl apply -k`."""
    files = {
        "namespace.yaml": fill("kubernetes/namespace.yaml", name=plan.name),
        "masters.yaml": fill(
            "kubernetes/masters.yaml",
            replicas=plan.masters,
            command=[*master_command(plan, POD, DOMAIN), LOG],
        ),
        "workers.yaml": fill(
            "kubernetes/workers.yaml",
            replicas=plan.workers,
            command=[*worker_command(plan, POD, DOMAIN), LOG],
        ),
        "notebook.yaml": fill("kubernetes/notebook.yaml"),
        "network.yaml": fill("kubernetes/network.yaml"),
    }
    if plan.keeps_values_itself:
        files["values.yaml"] = fill("kubernetes/values.yaml")
    image, kind, tag = _parts(plan.image)
    listed = fill(
        "kubernetes/kustomization.yaml",
        name=plan.name,
        resources=list(files),
        image=image,
        kind=kind,
        tag=tag,
    )
    if plan.keeps_values_itself:
        listed += fill("kubernetes/values_patch.yaml")
    return {"kustomization.yaml": listed, **files}


def kubernetes_steps(plan: Plan) -> list[str]:
    """Return the commands that start the cluster when run in the manifests' folder."""
    has_registry = "/" in plan.image
    return [
        plan.certificates,
        f"docker build --tag {plan.image} .",
        *([f"docker push {plan.image}"] if has_registry else []),
        "kubectl apply --filename namespace.yaml",
        f"agentflow certs certs --secrets | kubectl apply --namespace {plan.name} --server-side --filename -",
        "kubectl apply --kustomize .",
    ]


def _parts(image: str) -> tuple[str, str, str]:
    """Split an image into its name, the kustomize field for its tag or digest, and that field's value.

    Examples
    --------
    >>> _parts("registry.lab:5000/agentflow:2")
    ('registry.lab:5000/agentflow', 'newTag', '2')
    """
    name, at, digest = image.partition("@")
    if at:
        return name, "digest", digest
    folder, slash, last = name.rpartition("/")
    last, _, tag = last.partition(":")
    return folder + slash + last, "newTag", tag or "latest"


def secrets_of(folder: Path) -> str:
    """Return the secrets `masters`, `workers` and `clients` as a list for `kubectl apply`.

    Each has `ca.pem`, and `NAME.cert.pem` and `NAME.key.pem` for each of its nodes. The authority's key
    is never included.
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
