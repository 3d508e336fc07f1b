"""Servers as others have set them up: modes, logs, languages, encodings, rights and proxies."""

import asyncio
import contextlib
import gettext
import ssl
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import quote

import pymysql
import pytest
import sqlalchemy as sa
from polling import until

from agentflow.errors import Disconnected, InvalidConfig, MissingExtra, Unknown
from agentflow.locks import DistributedLock
from agentflow.locks.dialects import dialect_for
from agentflow.locks.dialects.mysql import MySql
from agentflow.locks.dialects.postgres import names_user_or_database
from agentflow.transport.certificates import make_authority

TRICKY = "é'\\%"
ROOTS_SESSION = "SET autocommit = 1, completion_type = 0, sql_select_limit = 1000"


@pytest.fixture
def root(servers, engine):
    """Run a statement as the one who may do everything, on a server of the tests' own."""
    url = sa.make_url(servers.get(engine).url)
    if engine != "postgresql":
        url = url.set(username="root", password="", query={"init_command": ROOTS_SESSION})
    made = sa.create_engine(url, poolclass=sa.pool.NullPool, isolation_level="AUTOCOMMIT")

    def run_sql(*statements):
        with made.connect() as conn:
            for statement in statements:
                result = conn.exec_driver_sql(statement)
            return result.all() if result.returns_rows else None

    yield run_sql
    made.dispose()


@contextlib.contextmanager
def setting(root, name, value):
    """A global variable of MariaDB or MySQL, for as long as the scope lasts."""
    ((before,),) = root(f"SELECT @@GLOBAL.{name}")
    root(f"SET GLOBAL {name} = {value!r}")
    try:
        yield
    finally:
        root(f"SET GLOBAL {name} = {before!r}")


async def three_terms(url, key):
    """Two owners after each other, with everything a term can have."""
    async with (
        DistributedLock(url, owner="w1", timeout_secs=60, fair=True) as first,
        DistributedLock(url, owner="w2", timeout_secs=60) as second,
    ):
        await first.init_schema()
        for lock, other, token in ((first, second, 1), (second, first, 2), (first, second, 3)):
            info = await lock.acquire_blocking(key, 60, {"token": token})
            assert info.token == token
            assert not await other.acquire(key)
            assert await lock.renew(key, 600)
            seen = await other.check_lock(key)
            assert (seen.owner, seen.token, seen.metadata) == (lock.owner, token, {"token": token})
            assert 300 < seen.remaining_s < 600
            assert key in [each.key for each in await other.list_locks()]
            assert await lock.release(key)
        await first.cleanup_expired_locks()  # of other tests, which leave theirs
        assert await first.check_lock(key) is None
        assert await first.acquire(key, TRICKY)
        assert (await second.check_lock(key)).metadata == TRICKY
        assert await second.force_release(key)
        assert not await first.renew(key)


def error_of(url, call="acquire"):
    async def main():
        async with DistributedLock(url, timeout_secs=90) as lock:
            with pytest.raises(Exception) as caught:
                await (lock.init_schema() if call == "init_schema" else lock.acquire("k"))
            return caught.value

    return asyncio.run(main())


# --- MariaDB and MySQL ------------------------------------------------------------------------------------

maria = pytest.mark.parametrize("engine", ["mariadb"])
MODES = (
    "",
    "ORACLE",
    "SIMULTANEOUS_ASSIGNMENT",
    "ANSI,NO_BACKSLASH_ESCAPES",
    "TRADITIONAL",
    "PAD_CHAR_TO_FULL_LENGTH",
)


@pytest.mark.ci_cases(1)
@maria
@pytest.mark.parametrize("mode", MODES)
def test_locks_work_in_every_sql_mode(servers, root, key, mode):
    with setting(root, "sql_mode", mode):
        asyncio.run(three_terms(servers.get("mariadb").url, key))


both_mysqls = pytest.mark.parametrize("engine", ["mariadb", pytest.param("mysql", marks=pytest.mark.slow)])


@pytest.mark.ci_cases(2)
@both_mysqls
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("autocommit", 0),
        ("completion_type", "CHAIN"),
        ("completion_type", "RELEASE"),
        ("sql_mode", "ANSI,NO_BACKSLASH_ESCAPES,TRADITIONAL"),
        ("sql_safe_updates", 1),
        ("sql_select_limit", 0),
        ("max_join_size", 1),
        ("time_zone", "+13:00"),
        ("default_storage_engine", "MEMORY"),
        ("binlog_format", "STATEMENT"),
    ],
)
def test_locks_do_not_depend_on_the_defaults_of_mysql(servers, engine, root, key, name, value):
    root("DROP TABLE IF EXISTS distributed_locks, distributed_lock_waiters")
    with setting(root, name, value):
        asyncio.run(three_terms(servers.get(engine).url, key))


@pytest.mark.ci_cases(1)
@both_mysqls
@pytest.mark.parametrize(
    "statement",
    [
        "SET autocommit = 0",
        "START TRANSACTION",
        "SET timestamp = 1000",
        "SET NAMES ascii",
        "SET unique_checks = 0, foreign_key_checks = 0",
        "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    ],
)
def test_locks_do_not_depend_on_how_a_session_was_initialized(root, limited, key, statement):
    root("GRANT ALL ON agentflow.* TO clerk")
    with setting(root, "init_connect", statement):  # which administrators are exempt from
        asyncio.run(three_terms(limited, key))
    options = f"init_command={quote(statement)}&use_unicode=0&charset=latin1&autocommit=0"
    asyncio.run(three_terms(f"{limited}?{options}", f"{key}-url"))


@both_mysqls
def test_a_servers_own_error_is_reported_without_retries(servers, engine, root, key, hurried):
    url = servers.get(engine).url
    asyncio.run(three_terms(url, key))
    hurried.slept.clear()
    root(
        "CREATE TRIGGER veto BEFORE INSERT ON distributed_locks FOR EACH ROW "
        "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'closed for maintenance'"
    )
    try:
        error = error_of(url)
    finally:
        root("DROP TRIGGER veto")
    assert type(error) is Unknown
    assert "closed for maintenance" in str(error)
    assert not hurried.slept


def test_the_upsert_does_not_depend_on_the_order_of_assignments(servers, key, monkeypatch):
    """A proxy may run it in a session whose mode is not ours."""
    prepare = MySql.prepare

    def prepared(dialect, raw, timeout_s):
        prepare(dialect, raw, timeout_s)
        with raw.cursor() as cursor:
            cursor.execute("SET SESSION sql_mode = 'SIMULTANEOUS_ASSIGNMENT'")

    monkeypatch.setattr(MySql, "prepare", prepared)
    asyncio.run(three_terms(servers.get("mariadb").url, key))


@pytest.mark.ci_cases(1)
@maria
@pytest.mark.parametrize("kind", ["STATEMENT", "MIXED", "ROW"])
def test_locks_work_with_every_kind_of_binary_log(servers, root, key, kind):
    assert root("SELECT @@log_bin") == [(1,)]
    with setting(root, "binlog_format", kind):
        asyncio.run(three_terms(servers.get("mariadb").url, key))


@pytest.mark.ci_cases(1)
@maria
@pytest.mark.parametrize(
    ("flush", "sync", "told"),
    [(1, 1, []), (3, 0, []), (1, 0, ["sync_binlog"]), (2, 1, ["innodb_flush_log_at_trx_commit"])],
)
def test_a_server_that_may_forget_a_commit_is_told_of(servers, root, caplog, flush, sync, told):
    async def made():
        async with DistributedLock(servers.get("mariadb").url, timeout_secs=60) as lock:
            await lock.init_schema()

    with setting(root, "innodb_flush_log_at_trx_commit", flush), setting(root, "sync_binlog", sync):
        asyncio.run(made())
    assert [record.setting for record in caplog.records] == told


class Split:
    """A connection through a proxy that has reads answered by a replica, which has heard nothing yet."""

    def __init__(self, conn):
        self.conn = conn

    def __getattr__(self, name):
        return getattr(self.conn, name)

    def fetch(self, statement, **parameters):
        is_read = str(statement).split()[0] == "SELECT" and "FOR UPDATE" not in str(statement)
        return [] if is_read else self.conn.fetch(statement, **parameters)


def test_a_holders_own_row_is_asked_of_the_server_that_wrote_it(servers, key):
    async def main():
        async with DistributedLock(servers.get("mariadb").url, timeout_secs=60) as lock:
            await lock.init_schema()

            def term(dialect, conn, maybe_applied):
                conn = Split(conn)
                info = dialect.acquire(conn, key, "w1/1/a", 60, None)
                left_s = dialect.renew(conn, key, "w1/1/a", info.token, 90)
                released = dialect.release(conn, key, "w1/1/a", info.token)
                return left_s > 80, released, dialect.was_released(conn, key, info.token)

            assert await lock._calls.submit("a term", term, 60).result() == (True, True, True)

    asyncio.run(main())


@maria
def test_a_login_for_which_the_driver_lacks_a_package_names_it(servers, root):
    root(
        "INSTALL SONAME 'auth_ed25519'", "CREATE USER modern IDENTIFIED VIA ed25519 USING PASSWORD('secret')"
    )
    try:
        error = error_of(servers.get("mariadb").url.replace("agentflow:", "modern:"))
    finally:
        root("DROP USER modern", "UNINSTALL SONAME 'auth_ed25519'")
    assert isinstance(error, MissingExtra)
    assert "pip install 'PyMySQL[ed25519]'" in str(error)


def test_mysqls_default_login_names_its_package(monkeypatch):
    from pymysql import _auth

    monkeypatch.setattr(_auth, "_have_cryptography", False)
    with pytest.raises(RuntimeError) as raised:
        _auth.sha2_rsa_encrypt(b"secret", b"salt", b"key")
    error = MySql().connect_error(raised.value, "mysql://host/db")
    assert isinstance(error, MissingExtra)
    assert "pip install 'PyMySQL[rsa]'" in str(error)


# --- PostgreSQL -------------------------------------------------------------------------------------------

postgres = pytest.mark.parametrize("engine", ["postgresql"])


@pytest.mark.ci_cases(1)
@postgres
@pytest.mark.parametrize("through", ["postgresql", "pgbouncer"])
def test_locks_do_not_depend_on_the_defaults_of_postgresql(servers, root, key, through):
    name = f"unusual_{through}"
    defaults = (
        *("default_transaction_isolation = serializable", "default_transaction_deferrable = on"),
        *("synchronous_commit = local", "timezone = 'Pacific/Chatham'", "datestyle = 'German, DMY'"),
        *("intervalstyle = sql_standard", "extra_float_digits = -15", "standard_conforming_strings = off"),
        *(
            "backslash_quote = off",
            "transform_null_equals = on",
            "client_encoding = SJIS",
            "lock_timeout = 1",
        ),
    )
    root(f"CREATE DATABASE {name}", *(f"ALTER DATABASE {name} SET {each}" for each in defaults))
    url = servers.get(through).url.rpartition("/")[0] + f"/{name}"
    query = "SELECT current_setting('transaction_isolation'), current_setting('synchronous_commit')"

    async def main():
        await three_terms(url, key)
        async with DistributedLock(url) as lock:
            return await lock._calls.submit("a query", lambda dialect, conn, _: conn.run(query), 60).result()

    try:
        assert asyncio.run(main()) == [("read committed", "on")]
    finally:
        root(f"DROP DATABASE {name} (FORCE)")


@postgres
def test_a_server_without_fsync_gives_a_warning(servers, root, key, caplog):
    root("ALTER SYSTEM SET fsync = off", "SELECT pg_reload_conf()")
    try:
        until(lambda: root("SHOW fsync") == [("off",)])
        asyncio.run(three_terms(servers.get("postgresql").url, key))
    finally:
        root("ALTER SYSTEM RESET fsync", "SELECT pg_reload_conf()")
        until(lambda: root("SHOW fsync") == [("on",)])
    assert [record.setting for record in caplog.records] == ["fsync"]


@pytest.fixture
def french(root):
    """A server that answers in French, if its translations are installed."""
    root("ALTER SYSTEM SET lc_messages = 'C.UTF-8'", "SELECT pg_reload_conf()")
    until(lambda: root("SHOW lc_messages") == [("C.UTF-8",)])
    yield
    root("ALTER SYSTEM RESET lc_messages", "SELECT pg_reload_conf()")


@postgres
def test_a_server_that_speaks_french_is_understood(servers, french):
    url = servers.get("postgresql").url
    for wrong in (url.replace("correct", "sesame"), url.replace("postgres:", "nobody:"), f"{url}-nowhere"):
        error = error_of(wrong)
        assert isinstance(error, InvalidConfig), error
        assert "refused user or password" in str(error) or "the database does not exist" in str(error)
        assert "sesame" not in str(error)


TURNED_AWAY = (
    'password authentication failed for user "%s"',
    'role "%s" does not exist',
    'database "%s" does not exist',
    'permission denied for database "%s"',
)
LATER = ("sorry, too many clients already", "the database system is starting up")


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(
    "path", sorted(Path("/usr/share/locale").glob("*/LC_MESSAGES/postgres-*.mo")), ids=str
)
def test_whom_a_server_turns_away_is_understood_in_its_language(path):
    with path.open("rb") as file:
        translated = gettext.GNUTranslations(file).gettext

    def told(answer):
        """As a host of the same name says it."""
        error = Exception(f'connection to server at "data" (10.0.0.7), port 5432 failed: FATAL:  {answer}')
        error.pgconn = SimpleNamespace(user=b"me", db=b"data")
        return names_user_or_database(error)

    assert all(told(translated(said) % ("data" if "database" in said else "me")) for said in TURNED_AWAY)
    assert not any(told(translated(said)) for said in LATER)


@pytest.mark.ci_cases(1)
@postgres
@pytest.mark.parametrize("encoding", ["SQL_ASCII", "LATIN1", "UTF8"])
def test_databases_of_every_encoding_hold_locks(servers, root, key, encoding):
    name = f"in_{encoding.lower()}"
    root(f"CREATE DATABASE {name} ENCODING '{encoding}' LC_COLLATE 'C' LC_CTYPE 'C' TEMPLATE template0")
    url = servers.get("postgresql").url.rpartition("/")[0] + f"/{name}"

    async def main():
        await three_terms(url, "nächtlicher Lauf")
        async with DistributedLock(url, owner="Zoë") as lock:
            if encoding == "LATIN1":
                with pytest.raises(InvalidConfig, match="use a database with the encoding UTF8"):
                    await lock.acquire("🔒")
            else:
                assert await lock.acquire("🔒", {"é": "任"})
                (info,) = await lock.list_locks()
                assert (info.key, info.owner, info.metadata) == ("🔒", "Zoë", {"é": "任"})

    try:
        asyncio.run(main())
    finally:
        root(f"DROP DATABASE {name} (FORCE)")


# --- rights -----------------------------------------------------------------------------------------------


@pytest.fixture
def limited(servers, engine, root):
    """The URL of a user who may do only what is granted."""
    if engine == "postgresql":
        root("DROP ROLE IF EXISTS clerk", "CREATE ROLE clerk LOGIN PASSWORD 'secret'")
        root("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    else:
        root("CREATE USER clerk IDENTIFIED BY 'secret'", "GRANT SELECT ON mysql.help_topic TO clerk")
    url = sa.make_url(servers.get(engine).url).set(username="clerk", password="secret")
    yield url.render_as_string(hide_password=False)
    if engine == "postgresql":
        root("DROP OWNED BY clerk", "DROP ROLE clerk")
    else:
        root("DROP USER clerk")


servers_only = pytest.mark.parametrize("engine", ["postgresql", "mariadb"])
TABLES = ("distributed_locks", "distributed_lock_waiters")


@pytest.mark.ci_cases(1)
@servers_only
def test_who_may_not_create_tables_needs_no_right_to_where_they_are(servers, engine, root, limited, key):
    async def made():
        async with DistributedLock(servers.get(engine).url) as owner:
            await owner.init_schema()

    asyncio.run(made())
    for table in TABLES:
        root(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO clerk")
    if engine == "postgresql":
        root("GRANT USAGE ON SEQUENCE distributed_lock_waiters_id_seq TO clerk")
    asyncio.run(three_terms(limited, key))


@pytest.mark.ci_cases(1)
@servers_only
def test_who_may_neither_create_nor_write_is_told_what_to_ask_for(servers, engine, root, limited):
    """In a schema without the tables, and then with tables that may only be read."""
    if engine == "mariadb":
        root("CREATE DATABASE IF NOT EXISTS bare", "GRANT SELECT ON bare.* TO clerk")
        bare = limited.replace("/agentflow", "/bare")
    else:
        root("DROP TABLE IF EXISTS distributed_locks, distributed_lock_waiters")
        bare = limited
    error = error_of(bare, "init_schema")
    assert isinstance(error, InvalidConfig)
    assert "user who may create it call init_schema() once" in str(error)

    async def made():
        async with DistributedLock(servers.get(engine).url) as owner:
            await owner.init_schema()

    asyncio.run(made())
    root(f"GRANT SELECT ON {TABLES[0]} TO clerk")
    error = error_of(limited)
    assert isinstance(error, InvalidConfig)
    assert "does not let this user write" in str(error)
    assert "grant the missing permissions" in str(error)


@pytest.mark.ci_cases(1)
@servers_only
def test_a_database_in_which_nobody_may_write_says_so(engine, root, limited):
    if engine == "mariadb":
        root(f"GRANT SELECT, INSERT, UPDATE ON {TABLES[0]} TO clerk")
        with setting(root, "read_only", 1):
            error = error_of(limited)
    else:
        root(f"GRANT SELECT, INSERT, UPDATE ON {TABLES[0]} TO clerk")
        root("ALTER ROLE clerk SET default_transaction_read_only = on")
        error = error_of(limited)
    assert isinstance(error, InvalidConfig)
    assert "name the primary server" in str(error)


@servers_only
def test_a_server_that_rejects_connections_is_not_called_silent(engine, root, limited, monkeypatch):
    monkeypatch.setattr("agentflow.locks.database.FIRST_PAUSE_S", 1000)  # no time for a second attempt
    if engine == "mariadb":
        root("GRANT ALL ON agentflow.* TO clerk WITH MAX_USER_CONNECTIONS -1")
    else:
        root("ALTER ROLE clerk CONNECTION LIMIT 0")
    error = error_of(limited)
    assert isinstance(error, Disconnected)
    assert "still reported an error" in str(error)
    assert "connections" in str(error)


# --- tables that others made ------------------------------------------------------------------------------

NEWER = """CREATE TABLE distributed_locks (lock_key VARCHAR(255) PRIMARY KEY, owner VARCHAR(255), fencing_token BIGINT,
  acquired_at TIMESTAMP NULL, expires_at TIMESTAMP NULL, metadata VARCHAR(255), realm VARCHAR(9) NOT NULL)"""
OTHERS = {
    "older": "CREATE TABLE distributed_locks (lock_key VARCHAR(255) PRIMARY KEY, owner VARCHAR(255))",
    "newer": NEWER,
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("table", OTHERS)
def test_a_table_of_another_version_is_told_as_one(url, make, sql, table):
    make()
    sql("DROP TABLE distributed_locks")
    sql(OTHERS[table])
    try:
        error = error_of(url)
        assert isinstance(error, InvalidConfig), error
        assert "upgrade agentflow, or name another database" in str(error)
    finally:
        sql("DROP TABLE distributed_locks")


@servers_only
def test_an_option_that_the_driver_does_not_know_is_refused_at_once(servers, engine):
    error = error_of(f"{servers.get(engine).url}?colour=blue")
    assert isinstance(error, InvalidConfig)
    assert "colour" in str(error)
    assert "correct the URL" in str(error)


@servers_only
def test_a_tls_that_the_server_lacks_is_said_at_once(servers, engine):
    wanted = "sslmode=require" if engine == "postgresql" else "ssl_verify_cert=true"
    error = error_of(f"{servers.get(engine).url}?{wanted}")
    assert isinstance(error, InvalidConfig)
    assert "SSL" in str(error)


@pytest.mark.parametrize(
    ("option", "checks_name"), [("ssl_verify_identity", True), ("ssl_verify_cert", False)]
)
def test_a_mysql_server_is_verified_with_the_ca_of_the_url(tmp_path, option, checks_name):
    make_authority(tmp_path, "databases")
    ca = tmp_path / "ca.pem"
    _, url = dialect_for(f"mysql+pymysql://ann@127.0.0.1/db?ssl_ca={ca}&{option}=true")
    _, options = url.get_dialect()().create_connect_args(url)
    context = pymysql.connect(**options, defer_connect=True).ctx
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, checks_name)
    assert len(context.get_ca_certs()) == 1


def test_a_false_ssl_disabled_does_not_turn_tls_off(servers):
    error = error_of(f"{servers.get('mariadb').url}?ssl_verify_cert=true&ssl_disabled=False")
    assert isinstance(error, InvalidConfig)
    assert "SSL" in str(error)


@pytest.mark.parametrize("version", [(1, 0, 2, None), (1, 0, 3), (1, 1, 0, "final", 1), (1, 1, 3, "final")])
def test_a_pymysql_that_would_ignore_the_tls_options_is_refused_only_with_them(version, monkeypatch):
    monkeypatch.setattr("pymysql.VERSION", version)
    url = "mysql://ann@127.0.0.1/db"
    for option in ("ssl_verify_cert=true", "ssl_verify_identity=1", "ssl_ca=ca.pem", "ssl_cipher=HIGH"):
        with pytest.raises(MissingExtra, match=r"ignores them.*pip install 'PyMySQL\[rsa\]>=1.2'"):
            DistributedLock(f"{url}?{option}")
    for options in ("", "?ssl_disabled=true", "?charset=utf8mb4"):
        assert DistributedLock(url + options).url.endswith(f"/db{options}")


@pytest.mark.parametrize("rest", ["ann:a%00b@db/x", "a%00n@db/x", "db/x\0", "db/x?host=a&host=b%00"])
def test_a_nul_that_would_cut_off_the_port_is_refused(rest):
    with pytest.raises(InvalidConfig, match="NUL character"):
        dialect_for(f"postgresql://{rest}")
