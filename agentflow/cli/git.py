"""`agentflow git serve`: runs workflows when commits are pushed."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

from agentflow.cli.signals import StopSignal
from agentflow.errors import InvalidConfig
from agentflow.git.service import GitService
from agentflow.git.settings import read_settings
from agentflow.git.submitting import ClusterAddress
from agentflow.monitoring.logs import LineHandler


def run_service(
    *,
    config: Path,
    home: Path | None,
    masters: str,
    tls: Path | None,
    listen: str,
    say: Callable[[str], None],
) -> int:
    """Run the service until SIGINT or SIGTERM, and return the exit status."""
    if (home is None) == (not masters):
        raise InvalidConfig(
            "name the cluster with --home DIR, or with --masters HOST:PORT,... and --tls DIR", field="home"
        )
    if masters and tls is None:
        raise InvalidConfig("--masters needs the folder of your certificate: --tls DIR", field="tls")
    settings = read_settings(config)
    place = ClusterAddress(
        home="" if home is None else str(home.expanduser().absolute()), masters=masters, tls=str(tls or "")
    )
    logging.basicConfig(level=logging.WARNING, handlers=[LineHandler(json=False)])
    logging.getLogger("agentflow").setLevel(logging.INFO)
    end = StopSignal()
    service = GitService(settings, place, listen)
    try:
        say(f"listening for webhooks at {service.url} for {', '.join(settings.workflows)}")
        end.wait()
    finally:
        service.close()
    return 0
