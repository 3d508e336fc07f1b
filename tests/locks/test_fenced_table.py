"""The fence in SQL on every engine: what a transaction has read before must not let a stale holder write."""

import threading

import numpy as np
import pytest
import sqlalchemy as sa

from agentflow.errors import InvalidConfig, StaleToken
from agentflow.locks import FencedTable

LEVELS = {
    "sqlite": ("SERIALIZABLE",),
    "postgresql": ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"),
    "mariadb": ("READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"),
}
FORMAT_1 = "CREATE TABLE IF NOT EXISTS {0} (name VARCHAR(255) PRIMARY KEY, token BIGINT NOT NULL)"
"""The statement that made the table of the first format."""


@pytest.fixture
def database(url):
    made = sa.create_engine(url, poolclass=sa.pool.NullPool)
    yield made
    made.dispose()


@pytest.fixture
def fence(database, key):
    """A fence with a table of its own."""
    made = FencedTable(f"fence_{key.replace('-', '_')}")
    with database.begin() as conn:
        made.create(conn)
    yield made
    with database.begin() as conn:
        conn.exec_driver_sql(f"DROP TABLE {made.table}")


@pytest.fixture
def old_fence(database, key):
    """A fence whose table was made by the first format's statement."""
    made = FencedTable(f"old_{key.replace('-', '_')}")
    with database.begin() as conn:
        conn.exec_driver_sql(FORMAT_1.format(made.table))
    yield made
    with database.begin() as conn:
        conn.exec_driver_sql(f"DROP TABLE {made.table}")


def insist(work):
    """A transaction that the database ended for a conflict is begun again, as its error asks."""
    for _ in range(20):
        try:
            return work()
        except sa.exc.OperationalError:
            continue
    raise AssertionError("the conflict does not end")


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(("engine", "level"), [(name, level) for name in LEVELS for level in LEVELS[name]])
def test_a_stale_holder_is_refused_whatever_its_transaction_has_read(engine, level, database, fence):
    with database.begin() as conn:
        fence.admit(conn, "orders", 7)
    written = []

    def late():
        with database.connect().execution_options(isolation_level=level) as conn:
            if not written:  # the first try reads, and then sleeps while its successor writes
                assert fence.token(conn, "orders") == 7
                if (engine, level) == ("mariadb", "SERIALIZABLE"):
                    conn.rollback()  # there a read keeps others from writing
                with database.begin() as successor:
                    fence.admit(successor, "orders", 8)
                written.append(8)
            fence.admit(conn, "orders", 7)
            conn.commit()

    with pytest.raises(StaleToken) as caught:
        insist(late)
    assert (caught.value.token, caught.value.current) == (7, 8)


def test_the_same_holder_may_write_again_in_one_transaction_and_in_the_next(database, fence):
    for _ in range(2):
        with database.begin() as conn:
            assert fence.token(conn, "orders") in (0, 5)
            fence.admit(conn, "orders", 5)
            fence.admit(conn, "orders", 5)


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(("first", "second"), [(1, 2), (2, 1)])
def test_two_holders_who_are_the_first_to_write_are_put_in_order(engine, database, fence, first, second):
    """The second waits for the first one's transaction; the newer is admitted, the older refused."""
    outcome, begun = [], threading.Event()

    def show():
        def work():
            with database.connect() as conn:
                begun.set()
                fence.admit(conn, "new", second)
                conn.commit()

        try:
            outcome.append(insist(work))
        except StaleToken as error:
            outcome.append(error.current)

    other = threading.Thread(target=show)
    with database.begin() as conn:
        fence.admit(conn, "new", first)
        other.start()
        assert begun.wait(60)
        other.join(0.2)
        assert not outcome, "it was not waited for"
    other.join(60)
    assert outcome == [None if second > first else first]
    with database.connect() as conn:
        assert fence.token(conn, "new") == 2


NAMES = ["resume", "résumé", "re\u0301sume\u0301", "Resume", "resume ", " resume", "straße", "strasse"]
NAMES += [
    "🔒",
    "🔓",
    "任务",
    "任務",
    "",
    "ı",
    "i",
    "İ",
    "a%b",
    "a_b",
    "a:b",
    "a'b",
    "a\\b",
    "k" * 255,
    "é" * 255,
    "🔒" * 255,
]


@pytest.mark.ci_cases(1)
def test_names_are_compared_character_by_character(database, fence):
    with database.begin() as conn:
        for token, name in enumerate(NAMES, start=1):
            fence.admit(conn, name, len(NAMES) + 1 - token)
    with database.connect() as conn:
        assert [fence.token(conn, name) for name in NAMES] == list(range(len(NAMES), 0, -1))


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("name", [None, 7, b"orders", "a\0b", "\ud800"])
def test_what_is_no_name_is_refused_before_anything_is_sent(database, fence, name):
    with database.begin() as conn, pytest.raises(InvalidConfig, match="the name of a fenced resource"):
        fence.admit(conn, name, 1)


def test_a_name_that_does_not_fit_is_refused_with_the_limit(engine, database, fence):
    with database.begin() as conn:
        if engine == "sqlite":  # whose column has no limit
            fence.admit(conn, "k" * 256, 1)
        else:
            with pytest.raises(InvalidConfig, match="has 256 characters; the limit is 255"):
                fence.admit(conn, "k" * 256, 1)


def test_tokens_of_numpy_are_tokens_and_none_outgrows_its_column(database, fence):
    with database.begin() as conn:
        fence.admit(conn, "orders", np.int64(7))
        fence.admit(conn, "orders", 2**63 - 1)
        for wrong in (2**63, np.float64(8.5), np.bool_(True), True):
            with pytest.raises(InvalidConfig):
                fence.admit(conn, "orders", wrong)


def test_a_connection_in_autocommit_mode_gives_a_warning_unless_it_began_a_transaction(database, fence):
    with database.execution_options(isolation_level="AUTOCOMMIT").begin() as conn:
        with pytest.warns(UserWarning, match="a stale holder can still write"):
            fence.admit(conn, "orders", 1)
        conn.exec_driver_sql("BEGIN")
        fence.admit(conn, "orders", 1)
        conn.exec_driver_sql("COMMIT")


# --- the first format -----------------------------------------------------------------------------------


def admit_as_before(conn, table, name, token):
    """What a client of the first format sends; whether it thinks itself admitted."""
    values = {"name": name, "token": token}
    raised = conn.execute(
        sa.text(f"UPDATE {table} SET token = :token WHERE name = :name AND token <= :token"), values
    )
    if raised.rowcount == 0:
        found = conn.execute(sa.text(f"SELECT token FROM {table} WHERE name = :name"), {"name": name})
        current = int(found.scalar() or 0)
        if current > token:
            return False
        if current < token:
            conn.execute(sa.text(f"INSERT INTO {table} (name, token) VALUES (:name, :token)"), values)
    return True


@pytest.mark.ci_cases(1)
def test_a_table_of_the_first_format_is_opened_whole_and_then_compares_exactly(database, old_fence):
    rows = {"orders": 7, "naïve": 3, "x" * 255: 9}
    with database.begin() as conn:
        for name, token in rows.items():
            assert admit_as_before(conn, old_fence.table, name, token)
    with database.begin() as conn:  # before it is migrated it is a fence too
        with pytest.raises(StaleToken):
            old_fence.admit(conn, "orders", 6)
        old_fence.admit(conn, "orders", 7)
    for _ in range(2):
        with database.begin() as conn:
            old_fence.create(conn)
    with database.begin() as conn:
        assert {name: old_fence.token(conn, name) for name in rows} == rows
        for name, token in rows.items():
            with pytest.raises(StaleToken):
                old_fence.admit(conn, name, token - 1)
        for name in ("Orders", "orders ", "naive", "🔒"):
            old_fence.admit(conn, name, 1)


@pytest.mark.ci_cases(1)
def test_clients_of_both_formats_share_a_table(database, old_fence):
    for _ in range(2):  # before and after the migration
        with database.begin() as conn:
            token = old_fence.token(conn, "naïve") + 1
            assert admit_as_before(conn, old_fence.table, "naïve", token)
            old_fence.admit(conn, "naïve", token + 1)
            assert not admit_as_before(conn, old_fence.table, "naïve", token)
            assert admit_as_before(conn, old_fence.table, "naïve", token + 2)
            with pytest.raises(StaleToken):
                old_fence.admit(conn, "naïve", token + 1)
        with database.begin() as conn:
            old_fence.create(conn)


@pytest.mark.parametrize("engine", ["mariadb"])
def test_a_refusal_for_anothers_name_says_how_to_end_it(engine, database, old_fence):
    with database.begin() as conn:
        old_fence.admit(conn, "résumé", 9)
        with pytest.raises(StaleToken) as caught:
            old_fence.admit(conn, "resume", 1)
        assert "call create() once" in caught.value.__notes__[0]


@pytest.mark.parametrize("engine", ["mariadb"])
def test_a_table_of_a_later_format_is_refused(engine, database, fence):
    with database.begin() as conn:
        conn.exec_driver_sql(f"ALTER TABLE {fence.table} COMMENT='agentflow fence, format 3'")
        with pytest.raises(InvalidConfig, match="upgrade agentflow"):
            fence.create(conn)


@pytest.mark.parametrize("engine", ["mariadb", pytest.param("mysql", marks=pytest.mark.slow)])
def test_a_table_without_transactions_is_converted(engine, database, old_fence):
    with database.connect() as conn:
        conn.exec_driver_sql(f"ALTER TABLE {old_fence.table} ENGINE=MEMORY")
        assert admit_as_before(conn, old_fence.table, "orders", 7)
        old_fence.create(conn)
        old_fence.admit(conn, "orders", 8)
        conn.rollback()
        assert old_fence.token(conn, "orders") == 7
