"""Behind PgBouncer, which lends a connection for one transaction: nothing may stay on it, nothing be expected there."""

import asyncio

import psycopg
import pytest

from agentflow.locks import AutoRenewLock, DistributedLock


@pytest.fixture
def pool(servers):
    return servers.get("pgbouncer")


def test_many_locks_share_a_pool_of_two_connections(pool, run, key):
    """Each statement often enough that a driver which prepares would have prepared it."""

    async def turns(lock, n):
        for _ in range(8):
            await lock.acquire_blocking(key, 60, {"by": n})
            assert await lock.renew(key)
            assert (await lock.check_lock(key)).metadata == {"by": n}
            assert await lock.release(key)
        async with await AutoRenewLock.acquire(lock, f"{key}-{n}") as held:
            held.ensure_held()

    async def main():
        locks = [DistributedLock(pool.url, owner=f"w{n}", timeout_secs=60) for n in range(6)]
        await locks[0].init_schema()
        await asyncio.gather(*(turns(lock, n) for n, lock in enumerate(locks)))
        info = await locks[0].acquire_blocking(key)
        assert info.token == 6 * 8 + 1
        for lock in locks:
            await lock.close()

    run(main())


def test_nothing_is_left_on_a_connection_that_others_use_next(pool, run, key):
    with psycopg.connect(pool.url.replace("+psycopg", ""), autocommit=True) as conn:
        ask = "SELECT name, setting FROM pg_settings ORDER BY name"
        before = conn.execute(ask).fetchall()

        async def main():
            async with DistributedLock(pool.url, timeout_secs=7) as lock:
                await lock.init_schema()
                assert await lock.acquire(key)
                assert await lock.release(key)

        run(main())
        for _ in range(4):
            changed = {name for name, _ in set(conn.execute(ask).fetchall()) ^ set(before)}
            assert changed <= {"application_name"}, "PgBouncer itself carries that one from client to client"
            assert conn.execute("SELECT count(*) FROM pg_prepared_statements").fetchone() == (0,)
