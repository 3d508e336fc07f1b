"""Repairs the files of a home that hold no runs: its settings and its certificates.

Law: the masters' disks and the values are never touched here, and settings are made up only when the user has deleted
`cluster.json`.
"""

from __future__ import annotations

import logging
import shlex
import shutil
from pathlib import Path
from typing import Final

import msgspec

from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId, in_order
from agentflow.remote.home import FORMAT, SETTINGS, SETTINGS_COPY, Home, HomeSettings
from agentflow.transport.certificate_checks import authority_of, holder_of, oldest_certificate
from agentflow.transport.certificates import AUTHORITY, Identity, Role, issue, make_authority

__all__ = ["certify", "repair_settings"]

_log = logging.getLogger("agentflow")

DAYS: Final = 3650.0
"""How long the certificates of a home are valid: they never leave its folder."""


def repair_settings(home: Home, wanted: HomeSettings) -> None:
    """Restore `cluster.json` from its copy, or the copy from it. If both are gone, describe the disks that are there.

    Parameters
    ----------
    home : Home
        The folder; nothing is done if it has no cluster.
    wanted : HomeSettings
        What a new cluster would be made with.

    Raises
    ------
    InvalidConfig
        If the file is damaged and has no usable copy, or is missing while processes of the home run.
    """
    path = home.folder / SETTINGS
    if not home.exists and not _masters_with_disks(home):
        return
    with home.writing(), home.alone():
        own, copy = _checked(home, path), _checked(home, home.folder / SETTINGS_COPY)
        if isinstance(own, HomeSettings):
            # An older release would change the file and not its copy.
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
    """Return the settings in a file, or why no node could start with them."""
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
    """Return the wanted settings with the masters, the id and the age of the cluster that was there."""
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
    # Masters that were removed count as founders again; the log removes them a second time.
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
    """Give a node or a client of a home a certificate, unless it has one that works.

    If the authority is damaged too, it is replaced, and with it every certificate. Running nodes use the new files from
    their next connection on.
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
    """Return the role of each name that has a certificate's folder; a home names its nodes by their roles."""
    roles = {}
    for folder in (home.folder / "certs").iterdir():
        if folder.is_dir() and folder.name != "authority":
            kind = folder.name.partition("-")[0]
            roles[folder.name] = Role(kind) if kind in (Role.MASTER, Role.WORKER) else Role.CLIENT
    return roles
