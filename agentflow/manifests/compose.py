"""The Docker Compose manifest: a cluster on one machine, with one container per node.

The masters' ports are published on loopback only.
"""

from __future__ import annotations

from typing import Final

from agentflow.manifests.plan import DATA, METRICS_PORT, NOTEBOOK, TLS, Plan, master_command, worker_command
from agentflow.manifests.templates import fill
from agentflow.transport.tcp.addresses import PORT

READY: Final = (
    "CMD",
    "python",
    "-c",
    f"from urllib.request import urlopen; urlopen('http://127.0.0.1:{METRICS_PORT}/ready', timeout=4)",
)


def compose_files(plan: Plan, *, user: str) -> dict[str, str]:
    """Return the manifest, and placeholder files for the folders that its containers use, by path.

    Parameters
    ----------
    plan : Plan
        The cluster to run.
    user : str
        The ids of the user and group that own the folder, such as "1000:1000".
    """
    values = ["./values:/values"] if plan.keeps_values_itself else []
    masters = (
        fill(
            "compose/master.yaml",
            name=name,
            command=master_command(plan, name),
            ports=[f"127.0.0.1:{port}:{PORT}"],
            volumes=[_certificate(name), f"{name}:{DATA}"],
        )
        for port, name in enumerate(plan.master_names, PORT)
    )
    workers = (
        fill(
            "compose/worker.yaml",
            name=name,
            command=worker_command(plan, name),
            masters=plan.master_names,
            volumes=[_certificate(name), *values],
        )
        for name in plan.worker_names
    )
    text = [
        fill("compose/head.yaml", name=plan.name, image=plan.image, user=user, ready=READY),
        *masters,
        *workers,
        fill("compose/notebook.yaml", volumes=[_certificate(NOTEBOOK), *values, "./notebooks:/notebooks"]),
        *(f"  {name}:\n" for name in plan.master_names),
    ]
    folders = ["notebooks", "secrets", *(["values"] if values else [])]
    return {"compose.yaml": "".join(text), **{f"{each}/.gitignore": "*\n" for each in folders}}


def compose_steps(plan: Plan) -> list[str]:
    """Return the commands that start the cluster when run in the manifest's folder."""
    return [plan.certificates, f"docker build --tag {plan.image} .", "docker compose up --detach"]


def _certificate(name: str) -> str:
    return f"./certs/{name}:{TLS}:ro"
