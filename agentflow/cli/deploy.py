"""`agentflow deploy` and `agentflow monitoring`: write configuration files for other tools."""

from __future__ import annotations

import dataclasses
import os
import sys
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Final

import typer

from agentflow import __version__
from agentflow.cli.exit_status import exits_with_status
from agentflow.user_files.text import read_text


class Target(StrEnum):
    """The container platform."""

    COMPOSE = "compose"
    KUBERNETES = "kubernetes"


MASTERS_FILE: Final = {Target.COMPOSE: "compose.yaml", Target.KUBERNETES: "masters.yaml"}
"""The file that contains the command lines of the masters."""


@exits_with_status
def deploy(
    target: Annotated[Target, typer.Argument(help="Docker Compose on one machine, or Kubernetes.")],
    masters: Annotated[int, typer.Option(help="Number of masters, preferably odd.")] = 3,
    workers: Annotated[int, typer.Option(help="Number of workers.")] = 4,
    out: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Folder for the files; by default ./compose or ./kubernetes."),
    ] = None,
    name: Annotated[
        str, typer.Option(help="Name of the cluster and of its project or namespace.")
    ] = "agentflow",
    image: Annotated[str, typer.Option(help="The image of all containers.")] = f"agentflow:{__version__}",
    objects: Annotated[
        str | None,
        typer.Option(help="Object store, such as s3://bucket/values; by default a shared volume."),
    ] = None,
    founders: Annotated[
        str,
        typer.Option(help="The initial masters; by default those in the existing files, or all."),
    ] = "",
    wheel: Annotated[
        Path | None,
        typer.Option(help="Wheel of agentflow for the image. Without it, add one before you build."),
    ] = None,
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace files that differ.")] = False,
) -> int:
    """Write a Dockerfile and manifests for Docker Compose or Kubernetes."""
    from agentflow.cli.certs import names_in
    from agentflow.manifests.compose import compose_files, compose_steps
    from agentflow.manifests.folder import write_files
    from agentflow.manifests.image import DEFAULT_WHEEL, OWN_PACKAGES, PACKAGES, image_files
    from agentflow.manifests.kubernetes import kubernetes_files, kubernetes_steps
    from agentflow.manifests.plan import VALUES, Plan, founders_in

    folder = out or Path(target.value)
    plan = Plan(
        masters=masters,
        workers=workers,
        founders=tuple(names_in(founders)),
        name=name,
        image=image,
        objects=objects or VALUES,
    )
    before = folder / MASTERS_FILE[target]
    if not plan.founders and before.is_file():
        # Masters that have left the cluster are ignored.
        manifest = read_text(before, field="out")
        known = [each for each in founders_in(manifest) if each in plan.master_names]
        plan = dataclasses.replace(plan, founders=tuple(known))
    files = image_files(plan, python=sys.version_info[:2], wheel=wheel.name if wheel else None)
    if target is Target.COMPOSE:
        files, steps = files | compose_files(plan, user=_owner()), compose_steps(plan)
    else:
        files, steps = files | kubernetes_files(plan), kubernetes_steps(plan)
    copies = {f"{PACKAGES}/{wheel.name}": wheel} if wheel else {}
    write_files(folder, files, copies=copies, kept=[OWN_PACKAGES], overwrite=overwrite)
    if wheel is None and not (folder / PACKAGES / DEFAULT_WHEEL).exists():
        print(
            f"To build the image, first put {DEFAULT_WHEEL} into {folder / PACKAGES}. "
            "`pip wheel --no-deps .` in a checkout of agentflow makes it."
        )
    print(f"{len(files)} files are in {folder}. These commands start the cluster, in that folder:")
    print("", *steps, sep="\n")
    return 0


@exits_with_status
def monitoring(
    nodes: Annotated[
        str,
        typer.Option(
            metavar="HOST[:PORT],...",
            help="Metrics addresses of the nodes; the port is 9464 by default.",
        ),
    ] = "127.0.0.1",
    name: Annotated[str, typer.Option(help="Name of the cluster in Prometheus.")] = "agentflow",
    out: Annotated[Path, typer.Option(metavar="DIR", help="Folder for the files.")] = Path("monitoring"),
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace files that differ.")] = False,
) -> int:
    """Write a Prometheus configuration, alert rules and a Grafana dashboard."""
    from agentflow.manifests.folder import write_files
    from agentflow.monitoring.metrics_files import monitoring_files

    files = monitoring_files(nodes.split(","), name)
    write_files(out, files, copies={}, overwrite=overwrite)
    print(f"{', '.join(files)} are in {out}")
    return 0


def _owner() -> str:
    """Return the `uid:gid` of the written files. A container that runs as another user could not read the keys."""
    if sys.platform == "win32":
        return "1000:1000"
    return f"{os.getuid()}:{os.getgid()}"
