"""Which calls are found to use an object that belongs to an event loop."""

import asyncio
import functools

import pytest
from polling import SOON

import agentflow as af
from agentflow.execution.worker.async_objects import uses_async_objects

CELL = """
import asyncio, collections, dataclasses, functools, logging, time, types
import agentflow as af

gate, later, kept, log = asyncio.Semaphore(3), None, {}, logging.getLogger("etl")
gates, by_host = {"api": [gate]}, collections.defaultdict(lambda: asyncio.Semaphore(2))
settings = types.SimpleNamespace(gate=gate, pause=1)

@dataclasses.dataclass(slots=True)
class Api:
    limit: object
    async def get(self): await self.send()
    async def send(self): await self.limit.acquire()
    async def again(self): await self.again()
    async def rest(self): time.sleep(1)

api = Api(gate)
def helper(): return gate
def with_default(limit=gate): return limit
@functools.cache
def cached(): return asyncio.Lock()
def lazy():
    global later
    later = later or asyncio.Lock()
class Made:
    def __init__(self): self.limit = asyncio.Lock()
made = af.once_per_process(lambda: Made())
def find(): return api
crowd, far = [*range(99), gate], [*([] for _ in range(999)), [gate]]
words = list(map(str, range(999)))
def endless(): return endless()
"""

FOUND = [
    "await gate.acquire()",
    "helper()",
    "crowd[-1]",
    "far[-1]",
    "with_default()",
    "gates['api']",
    "by_host['a']",
    "settings.gate",
    "await api.get()",
    "await given.get()",
    "cached()",
    "lazy()",
    "made()",
    "await find().get()",
    "kept['a'] = asyncio.Lock()",
    "own = kept.setdefault('a', asyncio.Lock())",
]
NOT_FOUND = [
    "await asyncio.sleep(settings.pause); log.info('done')",
    "own = asyncio.Semaphore(2); kept['at'] = time.time()",
    "await api.rest()",
    "words[0]",
    "await api.again()",
    "af.current_task(); endless()",
]


@pytest.mark.ci_cases(7)
@pytest.mark.parametrize("body", FOUND + NOT_FOUND)
def test_only_objects_that_the_call_reaches_and_that_outlive_it_are_found(body):
    cell = {"__name__": "__main__"}
    exec(f"{CELL}\nasync def task(given): {body}", cell)
    assert uses_async_objects(functools.partial(cell["task"], cell["api"])) == (body in FOUND)


def test_the_callers_aiohttp_session_gets_advice_that_works():
    aiohttp = pytest.importorskip("aiohttp")
    from aiohttp import test_utils, web

    shared = af.once_per_process(lambda: aiohttp.ClientSession())

    async def get(url, session=None):
        async with (session or shared()).get(url) as response:
            return response.status

    async def close():
        await shared().close()

    async def cell(cluster):
        async with test_utils.TestServer(web.Application()) as server, aiohttp.ClientSession() as session:
            urls = [str(server.make_url("/"))] * 2
            with pytest.raises(RuntimeError, match=r"af\.once_per_process\(lambda: aiohttp"):
                await asyncio.to_thread(lambda: cluster.submit(get, urls[0], session).result(timeout=SOON))
            assert await asyncio.to_thread(cluster.map(get, urls).result, timeout=SOON) == [404, 404]
            await cluster.submit(close)

    with af.Cluster(masters=1, workers=1) as cluster:
        asyncio.run(cell(cluster))
