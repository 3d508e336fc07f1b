"""One module per database, with its schema, statements and error codes.

All dialects return the same rows for the same calls, with times in integer microseconds by the database's clock.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from itertools import chain
from typing import TYPE_CHECKING, Final

from agentflow.errors import InvalidConfig, MissingExtra
from agentflow.errors.url_secrets import PASSWORD_OPTION, hide_secrets

if TYPE_CHECKING:
    from sqlalchemy.engine import URL

    from agentflow.locks.dialects.base import Dialect


# backend of the URL -> (our module, class, SQLAlchemy's name with driver, package to import, our extra)
BACKENDS: Final = {
    "sqlite": ("sqlite", "Sqlite", "sqlite+pysqlite", "sqlite3", ""),
    "postgresql": ("postgres", "Postgres", "postgresql+psycopg", "psycopg", "postgres"),
    "postgres": ("postgres", "Postgres", "postgresql+psycopg", "psycopg", "postgres"),
    "mysql": ("mysql", "MySql", "mysql+pymysql", "pymysql", "mysql"),
    "mariadb": ("mysql", "MySql", "mysql+pymysql", "pymysql", "mysql"),
}
EXAMPLES: Final = (
    "'sqlite:///locks.db', 'postgresql+psycopg://user@host/db' or 'mysql+pymysql://user@host/db'"
)
# SQLAlchemy ends a password at its first '@', and reads the rest as the host or the database.
SPLIT_PASSWORD: Final = re.compile(r"[\w+]+://[^:/]*:[^@]*@([^/?]*@|[^=]*@[^?]*[/:])")


def dialect_for(url: str | URL) -> tuple[Dialect, URL]:
    """Return the dialect for a URL, and the URL with its driver filled in.

    Raises
    ------
    InvalidConfig
        The URL cannot be read, or names a database or driver that is not supported.
    MissingExtra
        The driver's package is not installed.
    """
    parsed = _parse(url)
    _check_has_no_nul(parsed)
    backend, _, driver = parsed.drivername.partition("+")
    options = url.partition("?")[2] if backend == "sqlite" and isinstance(url, str) else ""
    if any("=" not in option for option in options.split("&") if option):
        options = hide_secrets(f"sqlite:?{options}").partition("?")[2]
        raise InvalidConfig(
            f"in a URL a '?' begins options such as timeout=5, and {options!r} is not one; if it belongs to the file's "
            "name, write %3F for '?' as in 'sqlite:///file:/data/locks%3F.db?uri=true'",
            field="url",
        )
    if backend == "sqlite" and isinstance(url, str):
        parsed = parsed.set(database=_sqlite_file(url, parsed.database))
    if backend not in BACKENDS:
        raise InvalidConfig(
            f"locks do not support the database {backend!r}; use {EXAMPLES}", field="url", value=backend
        )
    module, name, full, package, extra = BACKENDS[backend]
    ours = full.partition("+")[2]
    if driver and driver != ours:
        raise InvalidConfig(
            f"locks connect to {backend} through {ours}, not {driver}; write '{full}://...'",
            field="url",
            value=driver,
        )
    if not _installed(package):
        raise MissingExtra.of(package, extra, f"a lock on '{full}://...'")
    dialect: Dialect = getattr(import_module(f"{__name__}.{module}"), name)()
    return dialect, dialect.checked_url(parsed.set(drivername=full))


def _parse(url: str | URL) -> URL:
    """Parse a URL. Refuse one that has a password where drivers and servers would quote it in their errors."""
    from sqlalchemy.engine import make_url
    from sqlalchemy.exc import ArgumentError

    with suppress(ArgumentError, ValueError):  # not chained, because they quote the URL or a part of it
        parsed = make_url(url)
        options = parsed.difference_update_query(("conninfo", "options", "init_command")).query
        parts = (parsed.username, parsed.password, parsed.host, parsed.database, *options.values())
        has_stray_option = any(PASSWORD_OPTION.search(str(part)) for part in parts)
        if not has_stray_option and not SPLIT_PASSWORD.match(str(url)):
            return parsed
    raise InvalidConfig(
        f"a lock's database is given by a URL such as {EXAMPLES}; this is not one. Write options as '?a=1&b=2', and "
        "in a password '@' as %40 and '&' as %26",
        field="url",
    )


def _check_has_no_nul(url: URL) -> None:
    """Refuse a NUL character. libpq would ignore the settings after it, and connect to its default port."""
    parts = chain((url.username, url.password, url.host, url.database), *url.normalized_query.values())
    if any("\0" in part for part in parts if part):
        raise InvalidConfig("a lock's URL must not contain a NUL character; remove the %00", field="url")


def _sqlite_file(url: str, parsed: str | None) -> str | None:
    """Return the file of a SQLite URL. SQLAlchemy decodes percent escapes only from version 2.1 on."""
    written = url.partition("?")[0].partition(":///")[2]
    if not parsed or not written:
        return parsed
    if written.startswith("file:"):  # SQLite's own URI, which must be decoded only once
        return written
    # URLs are usually written as f"sqlite:///{path}" without escaping, so a '%' may be part of the folder's
    # name.
    decoded_folder, written_folder = (os.path.dirname(os.path.expanduser(each)) for each in (parsed, written))
    return written if os.path.isdir(written_folder) and not os.path.isdir(decoded_folder) else parsed


def _installed(package: str) -> bool:
    try:
        return find_spec(package) is not None
    except (ImportError, ValueError):  # a half-removed package, or one a test has hidden
        return False
