"""Discovers which node listens at an address, from the certificate that it presents.

Only the TLS handshake is performed. Whether the node accepts this process is known once `Links` connects to it.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig, NoResponders, Refused
from agentflow.ids import NodeId
from agentflow.transport.certificates import CERTIFICATE, Identity, Role
from agentflow.transport.tcp.addresses import format_address, next_address_delay, socket_error_text
from agentflow.transport.tcp.credentials import Credentials
from agentflow.transport.tcp.links import Links
from agentflow.transport.tcp.peer import Address
from agentflow.transport.tcp.refusals import Reason, advice_on
from agentflow.transport.tcp.tunnel import reason_of

_log = logging.getLogger("agentflow")

_UNTRUSTED: Final = {
    Reason.EXPIRED: "renew it with `agentflow certs` and copy it there; the node need not be restarted",
    Reason.EARLY: "this machine's clock is behind that of the machine which made it",
}
"""Advice for each reason why a peer's certificate is not trusted."""


def credentials_for(folder: Path | str, role: Role, name: str | None = None) -> Credentials:
    """Load a process's certificate, and check that it is usable for this role and name.

    Raises
    ------
    InvalidConfig
        If it is missing, has expired, or is for another name or role.
    """
    inside = sorted(path_of(folder, "tls").glob(f"*/{CERTIFICATE}"))
    if inside and not (path_of(folder, "tls") / CERTIFICATE).exists():
        raise InvalidConfig(
            f"{folder} has the certificates of several nodes; name one of its folders: "
            f"{', '.join(str(each.parent) for each in inside)}",
            field="tls",
        )
    credentials = Credentials(folder)
    if credentials.role is not role or name not in (None, credentials.name):
        raise InvalidConfig(
            f"the certificate in {folder} is for {credentials.role} {credentials.name!r}, not for "
            f"{role} {name or '...'!r}; name the folder of the right one",
            field="tls",
        )
    if credentials.expires < time.time():
        day = time.strftime("%Y-%m-%d", time.gmtime(credentials.expires))
        raise InvalidConfig(
            f"the certificate in {folder} expired on {day}; renew it with `agentflow certs`", field="tls"
        )
    return credentials


async def find_masters(
    credentials: Credentials, addresses: Iterable[Address], timeout_s: float
) -> dict[NodeId, Address]:
    """Return the masters that listen at these addresses, leaving out those that do not respond.

    One master is enough. If another one's certificate is rejected, for example because it has expired,
    that is only logged.

    Raises
    ------
    NoResponders
        If no address responds.
    Refused
        If only processes of other clusters or programs respond, or if an address belongs to a worker.
    """
    places = tuple(addresses)
    found = await asyncio.gather(
        *(identify(credentials, each, timeout_s) for each in places), return_exceptions=True
    )
    masters: dict[NodeId, Address] = {}
    silent: list[str] = []
    refused: list[Refused] = []
    for place, who in zip(places, found, strict=True):
        if isinstance(who, NoResponders):
            silent.append(str(who))
        elif isinstance(who, Refused):
            refused.append(who)
        elif isinstance(who, BaseException):
            raise who
        elif who.role is not Role.MASTER:
            raise Refused(
                f"{format_address(place)} is {who.role} {who.name!r}; name the addresses of masters"
            )
        else:
            masters[who.name] = place
    if not masters and refused:
        raise refused[0]
    if not masters:
        raise NoResponders(f"no master answers: {'; '.join(silent)}")
    for each in refused:
        _log.warning("%s", each)
    return masters


async def wait_for_peer(links: Links, timeout_s: float) -> None:
    """Wait until a peer is connected.

    Raises
    ------
    Refused
        If a peer refuses this process; the message says why.
    NoResponders
        If none is connected in time.
    """
    limit = time.monotonic() + timeout_s
    while not links.peers():
        for each in links.refused.newest:
            why = f"{each.reason}: {each.detail}" if each.detail else each.reason
            advice = advice_on(each.reason, each.detail)
            raise Refused(f"{each.peer or 'a master'} and {links.me.id} do not connect: {why}{advice}")
        if time.monotonic() > limit:
            raise NoResponders(
                f"no master let {links.me.id} in within {timeout_s:g} s; see the masters' logs"
            )
        await asyncio.sleep(0.01)


async def identify(credentials: Credentials, address: Address, timeout_s: float) -> Identity:
    """Return the identity in the certificate that is presented at an address.

    Raises
    ------
    NoResponders
        If nothing responds there.
    Refused
        If the process there is not a node of this cluster.
    """
    return (await _contact(credentials, address, timeout_s))[0]


async def local_host_for(credentials: Credentials, address: Address, timeout_s: float) -> str:
    """Return this machine's IP address on the route to a node. It raises the same errors as `identify`.

    It opens a connection, because nothing else shows which of a host name's addresses works.
    """
    return (await _contact(credentials, address, timeout_s))[1]


async def _contact(credentials: Credentials, address: Address, timeout_s: float) -> tuple[Identity, str]:
    place = format_address(address)
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await asyncio.open_connection(
                *address,
                ssl=credentials.context(server_side=False),
                happy_eyeballs_delay=next_address_delay(address[0]),
            )
    except TimeoutError:
        raise NoResponders(f"{place} does not answer within {timeout_s:g} s") from None
    except ssl.SSLCertVerificationError as error:
        advice = _UNTRUSTED.get(
            reason_of(error), "all nodes need certificates from one folder of `agentflow certs`"
        )
        raise Refused(
            f"{place} presents an untrusted certificate ({error.verify_message}); {advice}"
        ) from None
    except ssl.SSLError as error:
        raise Refused(
            f"{place} does not speak TLS 1.3 ({error.reason}); is that a port of agentflow?"
        ) from None
    except OSError as error:
        raise NoResponders(f"{place}: {socket_error_text(error)}") from None
    shown = writer.get_extra_info("peercert") or {}
    here = writer.get_extra_info("sockname")[0]
    writer.close()
    names = [value for kind, value in shown.get("subjectAltName", ()) if kind == "URI"]
    identity = Identity.parse(names[0]) if len(names) == 1 else None
    if identity is None or identity.cluster != credentials.cluster:
        raise Refused(f"{place} is not a node of cluster {credentials.cluster!r}; it shows {names}")
    return identity, here
