"""Tables as clients of format 1 made and filled them, on each engine: they open whole, and tokens go on."""

import asyncio
from pathlib import Path

import pytest

from agentflow.locks import DistributedLock

FOLDER = Path(__file__).with_name("testdata")
TABLES = ("distributed_locks", "distributed_lock_waiters")


@pytest.fixture
def format_1(engine, sql):
    """The tables of `testdata/format_1_<engine>.sql` in place of those that are there."""
    drop = [f"DROP TABLE IF EXISTS {table}" for table in TABLES]
    text = (FOLDER / f"format_1_{engine}.sql").read_text(encoding="utf-8")
    for statement in (*drop, *text.replace(":", r"\:").rstrip().removesuffix(";").split(";\n")):
        sql(statement)
    yield
    for statement in drop:
        sql(statement)


@pytest.mark.ci_cases(1)
def test_a_table_of_format_1_is_opened_whole(url, format_1):
    async def main():
        async with DistributedLock(url, owner="w2", timeout_secs=60, fair=True) as lock:
            for _ in range(2):  # as it is, and after a new client has looked after the schema
                held = {info.key: (info.owner, info.token, info.metadata) for info in await lock.list_locks()}
                assert held == {
                    "Job": ("Zoë", 2, {"by": "Zoë", "n": [1, 2.5, None]}),
                    "job ": ("w1", 1, None),
                    "nächtlicher Lauf 🔒": ("w1", 1, None),
                }
                assert not any([await lock.acquire(key) for key in held])
                await lock.init_schema()
            tokens = {}
            for key in ("free", "expired", "forced", "job", "new"):
                assert await lock.acquire(key), key
                tokens[key] = lock.token(key)
            assert tokens == {"free": 4, "expired": 3, "forced": 3, "job": 1, "new": 1}
            assert await lock.force_release("Job")
            assert (await lock.acquire_blocking("Job", 60)).token == 4

    asyncio.run(main())
