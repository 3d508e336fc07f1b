"""`agentflow certs`: makes, renews and replaces the certificates of a cluster on several machines."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from agentflow.cli.output import TextConsole
from agentflow.errors import InvalidConfig
from agentflow.manifests.kubernetes import secrets_of
from agentflow.transport.certificate_folder import CertificateFolder
from agentflow.transport.certificates import Role

ROLE_BY_INITIAL: Final = {"m": Role.MASTER, "w": Role.WORKER}
"""The role of a node in `--nodes`, by the first letter of its name."""

STEPS: Final = {
    1: "All nodes now trust a second authority.",
    2: "All certificates are now signed by the new authority.",
    3: "The old authority is gone.",
}
AGAIN: Final = " Copy the folders to their machines, then run this command again."


def run_certs(
    folder: Path,
    *,
    nodes: str,
    masters: str,
    workers: str,
    clients: str,
    name: str,
    days: float,
    replace_authority: bool,
) -> int:
    """Create or renew certificates, and return the exit status."""
    certificates = CertificateFolder(folder)
    screen = TextConsole(highlight=False, soft_wrap=True, markup=False)
    if replace_authority:
        if named := names_in(",".join((nodes, masters, workers, clients))):
            raise InvalidConfig(
                f"--replace-authority applies to all existing certificates; create those of {', '.join(named)} before or after it",
                field="replace_authority",
            )
        step = certificates.replace_authority(days)
        screen.print(
            f"Step {step} of 3. {STEPS[step]}{AGAIN if step < 3 else ' Copy the folders to their machines.'}"
        )
        return 0
    wanted = {each: _role_of(each) for each in names_in(nodes)}
    for names, role in ((masters, Role.MASTER), (workers, Role.WORKER), (clients, Role.CLIENT)):
        wanted.update(dict.fromkeys(names_in(names), role))
    if not wanted:
        raise InvalidConfig("no node was given; pass --nodes m1,m2,m3,w1 --clients me", field="nodes")
    is_new = certificates.begin(name)
    for each, role in wanted.items():
        certificates.certify(each, role, days)
    for identity, expires in certificates.nodes().values():
        if identity.name in wanted:
            day = time.strftime("%Y-%m-%d", time.gmtime(expires))
            screen.print(f"{folder / identity.name}: {identity.role} {identity.name}, valid until {day}")
    if is_new:
        screen.print(
            f"{folder / 'authority'} can sign any certificate: keep it off the nodes. Copy each node's folder to that node."
        )
    return 0


def show_secrets(folder: Path) -> int:
    """Print the certificates as Kubernetes secrets for `kubectl apply`."""
    print(secrets_of(folder))
    return 0


def names_in(text: str) -> list[str]:
    """Split a comma-separated list of names."""
    return [each.strip() for each in text.split(",") if each.strip()]


def _role_of(name: str) -> Role:
    role = ROLE_BY_INITIAL.get(name[0])
    if role is None:
        raise InvalidConfig(
            f"--nodes cannot infer the role of {name!r}: masters start with m and workers with w. Pass it "
            "with --masters or --workers",
            field="nodes",
        )
    return role
