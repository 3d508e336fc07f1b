"""Locks in MySQL and MariaDB, through PyMySQL.

The upsert assigns `expires_at` last, so its conditions hold whether SET is evaluated from left to right
(the default) or all at once (MariaDB's SIMULTANEOUS_ASSIGNMENT).

The winner is read back by holder name, because the meaning of the row count depends on CLIENT.FOUND_ROWS.
That read uses FOR UPDATE so that a proxy does not route it to a replica.
"""

from __future__ import annotations

from typing import Any, ClassVar, Final

from sqlalchemy import URL, text

from agentflow.errors import AgentflowError, InvalidConfig, MissingExtra
from agentflow.locks.dialects.base import (
    LONGEST_WAIT_S,
    Connection,
    Dialect,
    ErrorKind,
    disk_full,
    granted_info,
    make_statements,
    no_permission,
    no_table,
    read_only,
    unknown_table,
    warn_not_durable,
)
from agentflow.locks.info import LockInfo

NOW: Final = "UTC_TIMESTAMP(6)"  # NOW() and TIMESTAMP columns follow the session's time zone
RETURNED: Final = f"""fencing_token,
    TIMESTAMPDIFF(MICROSECOND, '1970-01-01', acquired_at),
    TIMESTAMPDIFF(MICROSECOND, '1970-01-01', expires_at),
    TIMESTAMPDIFF(MICROSECOND, {NOW}, expires_at)"""
# Lock wait timeout, deadlock, MariaDB's snapshot conflict, and XA deadlock.
CONFLICTS: Final = frozenset({1205, 1213, 1020, 1614})
# A column is missing, required, too short or of another type.
UNKNOWN_TABLE: Final = frozenset({1054, 1364, 1366, 1406, 1292})
# A blocked host, a locked account, an expired password, missing TLS, or an unsupported authentication method.
CONNECT_ERRORS: Final = frozenset({1129, 1130, 1251, 1524, 1820, 1862, 3118, 3159, 4151, 2026, 2059, 2061})
# A server that is stopping or not ready, a network error, a killed or idle session, a statement that timed out, or a
# commit that the server's replication group rejected.
TRANSIENT: Final = frozenset(
    {1047, 1053, *range(1152, 1162), 1184, 1317, 1927, 3169, 4031, 1969, 3024, 1180, 3100, 3101}
)
CLIENT_ERRORS: Final = range(2000, 3000)
PROXY_ERRORS: Final = range(9000, 10_000)
# The server's defaults, its `init_connect` and the URL's `init_command` can each change these.
SETTINGS: Final = (
    "NAMES utf8mb4",
    "autocommit = 1",  # PyMySQL trusts the server's greeting, which may be wrong (MySQL bug 66884)
    "completion_type = 'NO_CHAIN'",  # or SQLAlchemy's ROLLBACK would begin a transaction, or disconnect
    "sql_mode = 'STRICT_TRANS_TABLES,NO_ENGINE_SUBSTITUTION'",
    "sql_safe_updates = 0",
    "sql_big_selects = 1",
    f"sql_select_limit = {2**64 - 1}",
    "unique_checks = 1",
    "timestamp = DEFAULT",  # any other value stops the session's clock
)
DURABLE: Final = ("innodb_flush_log_at_trx_commit", "log_bin", "sync_binlog")
OWN: Final = text(f"""
    SELECT {RETURNED} FROM distributed_locks
    WHERE lock_key = :key AND owner = :holder AND expires_at > {NOW} FOR UPDATE""")
LEFT: Final = text(f"""
    SELECT TIMESTAMPDIFF(MICROSECOND, {NOW}, expires_at) FROM distributed_locks
    WHERE lock_key = :key AND owner = :holder AND fencing_token = :token AND expires_at > {NOW} FOR UPDATE""")
MINE: Final = f"expires_at <= {NOW} OR owner <=> VALUES(owner)"


class MySql(Dialect):
    """MySQL 5.7 or MariaDB 10.3, or newer, with InnoDB."""

    name = "mysql"
    prepares_first = True
    units_per_second: ClassVar[int] = 1_000_000
    schema: ClassVar[tuple[str, ...]] = (
        """CREATE TABLE IF NOT EXISTS distributed_locks (
             lock_key VARBINARY(255) PRIMARY KEY,
             owner VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
             fencing_token BIGINT NOT NULL, acquired_at DATETIME(6), expires_at DATETIME(6) NOT NULL, metadata JSON,
             INDEX idx_distributed_locks_owner (owner(191)),
             INDEX idx_distributed_locks_expires_at (expires_at)) ENGINE=InnoDB""",
        """CREATE TABLE IF NOT EXISTS distributed_lock_waiters (
             id BIGINT AUTO_INCREMENT PRIMARY KEY, lock_key VARBINARY(255) NOT NULL,
             owner VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
             expires_at DATETIME(6) NOT NULL,
             INDEX idx_distributed_lock_waiters_key (lock_key, id),
             INDEX idx_distributed_lock_waiters_owner (owner(191))) ENGINE=InnoDB""",
    )
    statements = make_statements(
        acquire=text(f"""
            INSERT INTO distributed_locks (lock_key, owner, fencing_token, acquired_at, expires_at, metadata)
            VALUES (:key, :holder, 1, {NOW}, {NOW} + INTERVAL :ttl MICROSECOND, :metadata)
            ON DUPLICATE KEY UPDATE
              fencing_token = IF(expires_at <= {NOW} AND NOT (owner <=> VALUES(owner)),
                                 fencing_token + 1, fencing_token),
              owner = IF(expires_at <= {NOW}, VALUES(owner), owner),
              acquired_at = IF({MINE}, VALUES(acquired_at), acquired_at),
              metadata = IF({MINE}, VALUES(metadata), metadata),
              expires_at = IF({MINE}, VALUES(expires_at), expires_at)"""),
        renew=text(f"""
            UPDATE distributed_locks SET expires_at = GREATEST(expires_at, {NOW} + INTERVAL :ttl MICROSECOND)
            WHERE lock_key = :key AND owner = :holder AND fencing_token = :token AND expires_at > {NOW}"""),
        now=NOW,
        ttl="INTERVAL :ttl MICROSECOND",
        epoch="'1970-01-01'",
        columns=f"{RETURNED}, metadata",
        for_update=" FOR UPDATE",
    )

    def checked_url(self, url: URL) -> URL:
        """Refuse a password that PyMySQL cannot encode, and TLS options that it would not enforce."""
        # PyMySQL's own error would contain the password.
        passwords = f"{url.password}{url.query.get('password')}{url.query.get('passwd')}"
        if max(passwords) > "\xff":
            raise InvalidConfig("PyMySQL can send only a password in Latin-1; choose another", field="url")
        if any(name.startswith("ssl") and name != "ssl_disabled" for name in url.query):
            _check_enforces_tls()
        # PyMySQL gets the option as a string, and any string turns TLS off.
        if _is_false(url.query.get("ssl_disabled")):
            url = url.difference_update_query(["ssl_disabled"])
        return _keeping_ca(url)

    def connect_args(self, timeout_s: float) -> dict[str, Any]:
        """Set socket timeouts, which bound every wait for the server."""
        wait_s = min(timeout_s, LONGEST_WAIT_S)
        return {
            "connect_timeout": wait_s,
            "read_timeout": wait_s,
            "write_timeout": wait_s,
            "charset": "utf8mb4",
            "use_unicode": True,
        }

    def prepare(self, raw: Any, timeout_s: float) -> None:
        """Set up the session. By default InnoDB waits 50 s for a row lock."""
        wait_s = max(1, int(min(timeout_s, LONGEST_WAIT_S) / 2))
        with raw.cursor() as cursor:
            cursor.execute(f"SET {', '.join(SETTINGS)}, innodb_lock_wait_timeout = {wait_s}")
            cursor.execute("COMMIT")  # a transaction that is already open would suspend autocommit
            # READ COMMITTED locks fewer rows, but InnoDB does not support it with a statement-based binary
            # log.
            logs_statements = cursor.execute(
                "SHOW VARIABLES WHERE Variable_name = 'binlog_format' AND Value = 'STATEMENT'"
            )
            level = "REPEATABLE READ" if logs_statements else "READ COMMITTED"
            cursor.execute(f"SET SESSION TRANSACTION ISOLATION LEVEL {level}")

    def create(self, conn: Connection) -> None:
        """Create the tables, and warn if the server may lose a commit in a crash."""
        super().create(conn)
        found = dict(conn.run(f"SHOW GLOBAL VARIABLES WHERE Variable_name IN {DURABLE}"))
        flush, has_log, sync = (found[name] for name in DURABLE)
        risks = {} if flush in ("1", "3") else {DURABLE[0]: flush}
        # With a binary log, InnoDB's crash recovery depends on it unless the flush setting is 3.
        if has_log == "ON" and flush != "3" and sync != "1":
            risks["sync_binlog"] = sync
        for name, value in risks.items():
            warn_not_durable(name, value)

    def existing(self, conn: Connection) -> frozenset[str]:
        """Return the names of the tables; their indexes are created with them."""
        found = conn.run("SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()")
        return frozenset(row[0] for row in found)

    def acquire(
        self, conn: Connection, key: str, holder: str, ttl_s: float, metadata: str | None
    ) -> LockInfo | None:
        """Upsert, then read the row back, because MySQL has no RETURNING."""
        stored = self.encode_key(key)
        conn.change(
            self.statements.acquire, key=stored, holder=holder, ttl=self.units(ttl_s), metadata=metadata
        )
        found = conn.fetch(OWN, key=stored, holder=holder)
        return granted_info(key, holder, found, metadata)

    def renew(self, conn: Connection, key: str, holder: str, token: int, ttl_s: float) -> float | None:
        """Update, then read the row back: an update that leaves a longer lease unchanged counts no rows."""
        named = {"key": self.encode_key(key), "holder": holder, "token": token}
        conn.change(self.statements.renew, **named, ttl=self.units(ttl_s))
        found = conn.fetch(LEFT, **named)
        return found[0][0] / 1e6 if found else None

    def encode_key(self, key: str) -> Any:
        """Encode a key as bytes, because text comparison would ignore case and trailing spaces."""
        return key.encode()

    def decode_key(self, stored: Any) -> str:
        """Decode a key that is stored as bytes."""
        return bytes(stored).decode()

    def fileno(self, raw: Any) -> int:
        """Return the descriptor of PyMySQL's socket, for which it has no public method."""
        return int(raw._sock.fileno())

    def classify(self, error: BaseException, where: str) -> ErrorKind | AgentflowError:
        """Classify an error by its server or client error number."""
        code = _code_of(error)
        detail = str(error.args[1]) if len(error.args) > 1 else str(error)
        if code in CONFLICTS:
            return ErrorKind.CONFLICT
        if code in (1045, 1698):
            return InvalidConfig(f"{where} refused user or password: {detail}", field="url")
        if code in CONNECT_ERRORS or "CERTIFICATE_VERIFY_FAILED" in detail:
            return self.connect_error(error, where)
        if code == 1044:
            return InvalidConfig(
                f"{where}: the database does not exist, or this user may not use it: {detail}", field="url"
            )
        if code in (1049, 1046):
            return InvalidConfig(f"{where}: the database does not exist; create it first", field="url")
        if code == 1146:
            return no_table(where)
        if code in UNKNOWN_TABLE:
            return unknown_table(where, detail)
        if code in (1290, 1792, 1836):
            return read_only(where, detail)
        if code in (1142, 1143):
            return no_permission(where, detail)
        if code in (1021, 1114) or (code == 1030 and "28" in detail):
            return disk_full(where, detail)
        return ErrorKind.DISCONNECTED

    def is_answer(self, error: BaseException) -> bool:
        """Tell the server's errors from the driver's by their number."""
        code = _code_of(error)
        return code > 0 and code not in CLIENT_ERRORS

    def is_permanent(self, error: BaseException) -> bool:
        """Decide by the number, because PyMySQL raises `OperationalError` for every one that it does not know."""
        code = _code_of(error)
        return self.is_answer(error) and code not in TRANSIENT and code not in PROXY_ERRORS

    def connect_error(self, error: BaseException, where: str) -> AgentflowError:
        """Report a missing package that the user's authentication method needs, or else the general error."""
        for package, extra in (("cryptography", "rsa"), ("pynacl", "ed25519")):
            if isinstance(error, RuntimeError) and f"'{package}'" in str(error):
                return MissingExtra(
                    f"{where}: this user's authentication method needs the package {package!r}: pip install 'PyMySQL[{extra}]'",
                    package=package,
                    extra="mysql",
                )
        return super().connect_error(error, where)


def _is_false(value: object) -> bool:
    return str(value).lower() in ("false", "no", "off", "0")


def _keeping_ca(url: URL) -> URL:
    """Replace PyMySQL's options for verification with SQLAlchemy's, if the URL names a CA.

    With its own, PyMySQL discards the CA and the client certificate that SQLAlchemy passes, and checks no host name.
    """
    given = url.query.keys() & {"ssl_verify_cert", "ssl_verify_identity"}
    wanted = {name for name in given if not _is_false(url.query[name])}
    if not wanted or url.query.keys().isdisjoint({"ssl_ca", "ssl_capath"}):
        return url
    url = url.difference_update_query(given)
    if "ssl_verify_identity" in wanted:
        return url.update_query_dict({"ssl_check_hostname": "true"})
    return url.update_query_dict({"ssl_check_hostname": url.query.get("ssl_check_hostname", "false")})


def _check_enforces_tls() -> None:
    """Refuse a PyMySQL before 1.2, which logs in without TLS if the server's greeting does not offer it."""
    import pymysql

    version = pymysql.VERSION[:3]  # `__version__` is that of mysqlclient, which PyMySQL imitates
    if version < (1, 2):
        raise MissingExtra(
            f"the URL has TLS options, but PyMySQL {'.'.join(map(str, version))} ignores them if the server offers "
            "no TLS, and connects unencrypted; upgrade it: pip install 'PyMySQL[rsa]>=1.2'",
            package="pymysql",
            extra="mysql",
        )


def _code_of(error: BaseException) -> int:
    return error.args[0] if error.args and isinstance(error.args[0], int) else 0
