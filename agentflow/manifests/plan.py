"""The validated description of a cluster in containers, and the command lines of its nodes.

A node has the same name as its certificate and as its container in the network.
"""

from __future__ import annotations

import dataclasses
import re
from typing import Final

from agentflow import __version__
from agentflow.errors import InvalidConfig
from agentflow.manifests.templates import literal
from agentflow.transport.tcp.addresses import PORT

NOTEBOOK: Final = "notebook"
"""The name of the client certificate in the notebook's container."""

VALUES: Final = "file:///values"
"""The default URL of the values: a volume that all containers share."""

_NAME: Final = re.compile(r"[a-z]([a-z0-9-]{0,38}[a-z0-9])?")
_IMAGE: Final = re.compile(r"[a-z0-9][\w./:@-]*")

DATA: Final = "/var/lib/agentflow"

TLS: Final = "/etc/agentflow/tls"

WORKER_PORT: Final = 6768

METRICS_PORT: Final = 9464

WAIT_SECS: Final = 240
"""All containers start at once, so a worker may have to wait for the masters."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Plan:
    """The size and names of a cluster in containers.

    Parameters
    ----------
    masters, workers : int
        The number of each.
    founders : tuple of str
        The cluster's initial masters, which the others join. By default all.
    name : str
        The cluster's name, which is also the namespace or the Compose project.
    image : str, optional
        The image of all containers; by default `agentflow:VERSION`.
    objects : str
        The URL of the values; by default a shared volume.

    Raises
    ------
    InvalidConfig
        If a setting is invalid.

    Examples
    --------
    >>> Plan(masters=3, workers=2).worker_names
    ('worker-0', 'worker-1')
    """

    masters: int = 3
    workers: int = 4
    founders: tuple[str, ...] = ()
    name: str = "agentflow"
    image: str = f"agentflow:{__version__}"
    objects: str = VALUES

    def __post_init__(self) -> None:
        for field, least in (("masters", 1), ("workers", 0)):
            if getattr(self, field) < least:
                raise InvalidConfig(
                    f"{field}={getattr(self, field)}: it must be at least {least}", field=field
                )
        if unknown := set(self.founders) - set(self.master_names):
            raise InvalidConfig(
                f"founders: {', '.join(sorted(unknown))} is not among the masters {', '.join(self.master_names)}",
                field="founders",
            )
        if not _NAME.fullmatch(self.name):
            raise InvalidConfig(
                f"name={self.name!r} cannot name a cluster in containers; use up to 40 lowercase letters, digits and '-', "
                "beginning with a letter",
                field="name",
            )
        if not _IMAGE.fullmatch(self.image):
            raise InvalidConfig(
                f"image={self.image!r} is not an image; write registry.lab/agentflow:{__version__}",
                field="image",
            )
        if "://" not in self.objects or not self.objects.isprintable():
            raise InvalidConfig(
                f"objects={self.objects!r} is not a URL that all containers can reach; write s3://bucket/values",
                field="objects",
            )

    @property
    def master_names(self) -> tuple[str, ...]:
        """The names of the masters."""
        return tuple(f"master-{number}" for number in range(self.masters))

    @property
    def worker_names(self) -> tuple[str, ...]:
        """The names of the workers."""
        return tuple(f"worker-{number}" for number in range(self.workers))

    @property
    def certificates(self) -> str:
        """The command that creates all certificates when run in the manifests' folder."""
        workers = f" --workers {','.join(self.worker_names)}" if self.workers else ""
        return (
            f"agentflow certs certs --name {self.name} --masters {','.join(self.master_names)}{workers} "
            f"--clients {NOTEBOOK}"
        )

    @property
    def keeps_values_itself(self) -> bool:
        """Whether the values are in a shared volume rather than an external store."""
        return self.objects == VALUES


def master_command(plan: Plan, name: str, domain: str = "") -> list[str]:
    """Return the arguments of `agentflow` for a master. `domain` is appended to the masters' host names."""
    peers = ",".join(f"{each}={each}{domain}:{PORT}" for each in plan.master_names)
    return [
        "master",
        name,
        f"--peers={peers}",
        f"--founders={','.join(plan.founders or plan.master_names)}",
        f"--listen=0.0.0.0:{PORT}",
        f"--data={DATA}",
        f"--tls={TLS}",
        f"--metrics=0.0.0.0:{METRICS_PORT}",
    ]


def worker_command(plan: Plan, name: str, domain: str = "") -> list[str]:
    """Return the arguments of `agentflow` for a worker."""
    masters = ",".join(f"{each}{domain}:{PORT}" for each in plan.master_names)
    return [
        "worker",
        name,
        f"--masters={masters}",
        f"--objects={literal(plan.objects)}",
        f"--listen=0.0.0.0:{WORKER_PORT}",
        "--slots=4",
        f"--wait={WAIT_SECS}",
        f"--tls={TLS}",
        f"--metrics=0.0.0.0:{METRICS_PORT}",
    ]


def founders_in(manifest: str) -> list[str]:
    """Return the initial masters that an existing manifest names.

    When the manifest is regenerated with more masters, these must stay the same, or the new ones would vote
    without having been admitted.
    """
    found = re.search(r"--founders=([\w,-]+)", manifest)
    return found[1].split(",") if found else []
