"""The resource that the lock protects: a table that checks fencing tokens and logs the accepted writes.

It is in the lock's database server, or in a separate SQLite file. Each update is one transaction that
reads and then writes, as in a typical application.
"""

from __future__ import annotations

import time

import sqlalchemy as sa
from lock_evidence import Write
from sqlalchemy.exc import InterfaceError, OperationalError
from sqlalchemy.pool import NullPool

from agentflow.errors import Unknown
from agentflow.locks import FencedTable

PATIENCE_S = 5.0
WRITES = sa.Table(
    "accepted_writes",
    sa.MetaData(),
    # Drawn while the fence keeps the name's row, so that its order is that of the writes.
    sa.Column("seq", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), primary_key=True),
    sa.Column("lock_key", sa.String(255)),
    sa.Column("token", sa.BigInteger()),
    sa.Column("holder", sa.String(255)),
)


class Resource:
    """The table, as one worker or the judges reach it."""

    def __init__(self, url, *, fenced=True):
        waits = {"connect_args": {"timeout": 20}} if url.startswith("sqlite") else {}
        self.engine = sa.create_engine(url, poolclass=NullPool, **waits)
        self.fence = FencedTable()
        self.fenced = fenced

    def create(self):
        with self.engine.begin() as conn:
            if conn.dialect.name == "sqlite":
                conn.exec_driver_sql("PRAGMA journal_mode = WAL")
            self.fence.create(conn)
            WRITES.create(conn)

    def write(self, key, token, holder, between):
        """Look, let happen what happens between look and write, and write.

        A transaction that the database ended is begun again, as its error asks: whoever was paused is then refused by the
        fence. Raises `Unknown` if the database stays away.
        """
        ends = time.monotonic() + PATIENCE_S
        while True:
            try:
                with self.engine.begin() as conn:
                    self.fence.token(conn, key)
                    between()
                    if self.fenced:
                        self.fence.admit(conn, key, token)
                    conn.execute(WRITES.insert().values(lock_key=key, token=token, holder=holder))
                return
            except (OperationalError, InterfaceError) as error:
                if time.monotonic() > ends:
                    raise Unknown(f"the resource did not answer: {error.orig}") from error
                time.sleep(0.02)

    def accepted(self):
        """Every write that was accepted, in order."""
        with self.engine.connect() as conn:
            return [Write(*row) for row in conn.execute(WRITES.select().order_by(WRITES.c.seq))]

    def newest(self, key):
        """The largest token with which it was written."""
        with self.engine.connect() as conn:
            return conn.scalar(sa.select(sa.func.max(WRITES.c.token)).where(WRITES.c.lock_key == key)) or 0
