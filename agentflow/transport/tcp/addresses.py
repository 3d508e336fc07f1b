"""Parses and formats network addresses."""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Iterable
from typing import Final

from agentflow.errors import InvalidConfig
from agentflow.transport.tcp.peer import Address

PORT: Final = 6767
"""The default port of a master."""


def next_address_delay(host: str) -> float | None:
    """Return asyncio's `happy_eyeballs_delay`: the time after which a host name's next address is tried too.

    Without it, a silent IPv6 address would use up the timeout and hide a working IPv4 one (RFC 8305).

    Examples
    --------
    >>> next_address_delay("m1.lab"), next_address_delay("::1")
    (0.25, None)
    """
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return 0.25
    return None


def format_address(address: Address) -> str:
    """Format an address as `host:port`.

    Examples
    --------
    >>> format_address(("m1.lab", 6767)), format_address(("::1", 6767))
    ('m1.lab:6767', '[::1]:6767')
    """
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def read_address(text: str, *, free: bool = False, usual: int = PORT) -> Address:
    """Parse `host:port`, or `host` with the port `usual`. Port 0 is allowed only if `free` is true.

    Examples
    --------
    >>> read_address("m1.lab:7000"), read_address("m1.lab"), read_address("[::1]:7000")
    (('m1.lab', 7000), ('m1.lab', 6767), ('::1', 7000))
    """
    text = text.strip()
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        colon, port = rest[:1], rest[1:]
        is_valid = bool(bracket) and colon in ("", ":")
    else:
        host, colon, port = text.partition(":")
        is_valid = True
    number = int(port) if port.isascii() and port.isdecimal() else usual if not colon else -1
    if not host or not is_valid or not (0 if free else 1) <= number <= 65535:
        raise InvalidConfig(
            f"{text!r} is not an address; write host:port, such as m1.lab:{usual}, or [address]:port for IPv6",
            field="address",
        )
    return host, number


def read_addresses(text: str | Iterable[str]) -> tuple[Address, ...]:
    """Parse several addresses, from a list or separated by commas.

    Examples
    --------
    >>> read_addresses("m1.lab:7000, m2.lab")
    (('m1.lab', 7000), ('m2.lab', 6767))
    """
    parts = text.split(",") if isinstance(text, str) else text
    return tuple(dict.fromkeys(read_address(each) for each in parts))


def named_addresses(text: str) -> dict[str, Address]:
    """Parse `name=host:port,...`.

    Examples
    --------
    >>> named_addresses("m1=m1.lab:7000,m2=m2.lab")
    {'m1': ('m1.lab', 7000), 'm2': ('m2.lab', 6767)}
    """
    found: dict[str, Address] = {}
    for each in text.split(","):
        name, mark, address = each.strip().partition("=")
        if not mark or not name or name in found:
            raise InvalidConfig(
                f"{each.strip()!r} does not name a master once; write all masters as m1=host:port,m2=host:port",
                field="peers",
            )
        found[name] = read_address(address)
    return found


def socket_error_text(error: OSError) -> str:
    """Return the system's message for a socket error, without the address that Python adds to it."""
    return os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error)
