"""Finds what the names in a query of DuckDB stand for, since a view reads files that the query does not mention."""

from __future__ import annotations

import re
import sys
import weakref
from collections.abc import Iterator
from typing import Any, Final

_DEFINITIONS: Final = """
    select view_name, if(regexp_matches(sql, '__duckdb_source|(python_[a-z]+|pandas|arrow)_scan'), '', sql)
    from duckdb_views() where not internal
    union all select '', 'attach ''' || replace(path, '''', '''''') || '''' from duckdb_databases() where path is not null
"""
_TABLES_IN_MEMORY: Final = """
    union all select table_name, '' from duckdb_tables() where database_name in ('memory', 'temp')
"""
_REPLACED: Final = re.compile(
    r'(?i)\b(?:replace|drop)\s+(?:temp\w*\s+)?(?:table|view)\s+(?:if\s+exists\s+)?"?(\w+)'
)


class Catalogs:
    """The definitions that one call found in its connections. Those that it makes itself are observed as queries.

    Each connection's entry belongs to the thread that is using the connection.
    """

    def __init__(self) -> None:
        self._unused: weakref.WeakKeyDictionary[Any, set[tuple[str, str]]] = weakref.WeakKeyDictionary()
        self._outdated: weakref.WeakSet[Any] = weakref.WeakSet()

    def add_empty(self, connection: Any) -> Any:
        """Note and return a connection to a new database in memory, whose catalog need not be read."""
        self._unused[connection] = set()
        return connection

    def outdate(self, connection: Any) -> None:
        """Have a catalog read again, because a database is being attached."""
        self._outdated.add(connection)

    def replace(self, connection: Any, name: str) -> None:
        """Note that the call defines a name anew."""
        unused = self._of(connection)
        unused -= {(other, sql) for other, sql in unused if other.lower() == name.lower()}

    def behind(self, connection: Any, sql: str) -> Iterator[tuple[str, str]]:
        """Yield the name and SQL of each definition that a query is the first to use. Data in memory has no SQL."""
        for name in _REPLACED.findall(sql):
            if len(_mentions(name, sql)) == 1:  # otherwise the new one may be made from the old one
                self.replace(connection, name)
        unused = self._of(connection)
        used = {(name, definition) for name, definition in unused if not name or _mentions(name, sql)}
        unused -= used
        for name, definition in used:
            yield name, definition
            yield from self.behind(connection, definition or "")

    @staticmethod
    def split(*arguments: Any) -> tuple[Any, str]:
        """Return the connection among some arguments, or else the default one, and the first string."""
        duckdb = sys.modules["duckdb"]
        given = (value for value in arguments if isinstance(value, duckdb.DuckDBPyConnection))
        text = next((value for value in arguments if isinstance(value, str)), "")
        return next(given, None) or duckdb.connect(":default:"), text

    def _of(self, connection: Any) -> set[tuple[str, str]]:
        if connection not in self._unused:
            # Any code may have filled the default connection. A cursor would not see temporary views.
            query = _DEFINITIONS + _TABLES_IN_MEMORY * (connection is self.split()[0])
            self._unused[connection] = set(connection.sql(query).fetchall())
        elif connection in self._outdated:
            self._outdated.discard(connection)
            # What has no SQL and was not there before is the call's own.
            definitions = connection.sql(_DEFINITIONS).fetchall()
            self._unused[connection].update((name, sql) for name, sql in definitions if sql)
        return self._unused[connection]


def _mentions(name: str, sql: str) -> list[str]:
    """Find a name, except as a part of a path or as the prefix of another."""
    return re.findall(rf"(?i)(?<![\w/]){re.escape(name)}(?![\w/.])", sql)
