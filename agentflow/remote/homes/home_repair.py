"""Repairs a home's settings and certificates.

The masters' disks and the values are never modified. Settings are rebuilt from the arguments only if the user has
deleted `cluster.json`.
"""

from __future__ import annotations

import logging
import re
import shlex
import shutil
from pathlib import Path
from typing import Final

import msgspec

from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId, in_order
from agentflow.remote.homes.home import FORMAT, SETTINGS, SETTINGS_COPY, Home, HomeSettings
from agentflow.transport.certificate_folder import authority_of, holder_of, oldest_certificate
from agentflow.transport.certificates import AUTHORITY, Identity, Role, issue, make_authority

_log = logging.getLogger("agentflow")

DAYS: Final = 3650.0
"""The lifetime of a home's certificates. It is long because they never leave the folder."""


def repair_settings(home: Home, wanted: HomeSettings) -> None:
    """Restore `cluster.json` from its copy or the reverse. If both are missing, rebuild them from the disks.

    Parameters
    ----------
    home : Home
        The home. Nothing is done if it has no cluster.
    wanted : HomeSettings
        The settings that a new cluster would get.

    Raises
    ------
    InvalidConfig
        If the file is damaged and has no usable copy, or is missing while the home's processes are running.
    """
    path = home.folder / SETTINGS
    if not home.exists and not _masters_with_disks(home):
        return
    with home.writing(), home.alone():
        own, copy = _checked(home, path), _checked(home, home.folder / SETTINGS_COPY)
        if isinstance(own, HomeSettings):
            # A home of an older format may still be used by its release, which would change the file and not its copy.
            if own != copy and own.format == FORMAT:
                home.write_settings(own)
        elif isinstance(copy, HomeSettings):
            if home.exists:
                shutil.copy(path, path.with_name(f"{SETTINGS}.damaged"))
            home.write_settings(copy)
            _log.warning("%s could not be used (%s) and was restored from %s", path, own, SETTINGS_COPY)
        elif home.exists:
            raise home.damaged(own)
        else:
            home.write_settings(_rebuilt(home, wanted))
            _log.warning("%s was missing and was made again from the arguments and the masters' disks", path)


def _checked(home: Home, path: Path) -> HomeSettings | Exception:
    """Return the settings in a file, or the error that makes them unusable."""
    try:
        settings = home.settings_in(path)
    except (FileNotFoundError, msgspec.MsgspecError) as error:
        return error
    try:
        RaftConfig(**settings.raft)
        HealthCheckConfig(**settings.health)
    except (TypeError, InvalidConfig) as error:
        return error
    return settings


def _masters_with_disks(home: Home) -> tuple[NodeId, ...]:
    names = (path.stem for path in (home.folder / "disks").glob("master-*.db"))
    return tuple(sorted((name for name in names if name.partition("-")[2].isdecimal()), key=in_order))


def _rebuilt(home: Home, wanted: HomeSettings) -> HomeSettings:
    """Return `wanted` with the masters, id and creation time of the existing cluster."""
    if living := home.living():
        raise InvalidConfig(
            f"{home.folder / SETTINGS} is missing while {', '.join(living)} still run; end them with "
            f"`agentflow stop {shlex.quote(str(home.folder))}`, then open the home again. Its runs stay",
            field="home",
        )
    masters = _masters_with_disks(home)
    numbers = [path.stem.partition("-")[2] for path in (home.folder / "nodes").glob("worker-*.lock")]
    workers_made = max([wanted.made[1], *(int(each) for each in numbers if each.isdecimal())])
    cluster, began = oldest_certificate(home.folder / "certs") or (wanted.cluster, wanted.began)
    # Removed masters count as initial members again; replaying the log removes them a second time.
    return msgspec.structs.replace(
        wanted,
        cluster=cluster,
        began=min(began, (home.folder / "cluster.lock").stat().st_mtime),
        asked={**wanted.asked, "masters": len(masters)},
        raft={**wanted.raft, "peers": masters},
        masters=masters,
        made=(int(masters[-1].partition("-")[2]), workers_made),
    )


def certify(home: Home, cluster: str, name: str, role: Role) -> None:
    """Issue a certificate to a node or client of a home, unless it has a valid one.

    If the certificate authority is damaged too, it is replaced together with every certificate. Running nodes
    use the new files for their next connection.
    """
    authority, wanted = home.certificate_of("authority"), Identity(cluster, role, name)
    with home.writing():
        if holder_of(home.certificate_of(name), authority) == wanted:
            return
        with home.alone():  # several programs may open a home at once
            if holder_of(home.certificate_of(name), authority) == wanted:
                return
            roles = {name: role}
            if authority_of(authority) != cluster:
                shutil.rmtree(authority, ignore_errors=True)
                make_authority(authority, cluster)
                roles = {**_roles(home), **roles}
            for each in roles:
                own = home.certificate_of(each)
                if own.exists():
                    _log.warning("the certificate in %s could not be used and was made again", own)
                    (own / AUTHORITY).unlink(missing_ok=True)
                issue(authority, own, each, roles[each], days=DAYS)


def _roles(home: Home) -> dict[str, Role]:
    """Return the role of each name that has a certificate folder. A home's nodes are named after their roles."""
    roles = {}
    for folder in (home.folder / "certs").iterdir():
        if folder.is_dir() and re.fullmatch(
            r"user|(master|worker)-\d+", folder.name
        ):  # others are the user's
            kind = folder.name.partition("-")[0]
            roles[folder.name] = Role(kind) if kind in (Role.MASTER, Role.WORKER) else Role.CLIENT
    return roles
