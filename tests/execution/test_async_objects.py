"""Which calls are found to use an object that belongs to an event loop."""

import functools

import pytest

from agentflow.execution.async_objects import uses_async_objects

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


@pytest.mark.parametrize("body", FOUND + NOT_FOUND)
def test_only_objects_that_the_call_reaches_and_that_outlive_it_are_found(body):
    cell = {"__name__": "__main__"}
    exec(f"{CELL}\nasync def task(given): {body}", cell)
    assert uses_async_objects(functools.partial(cell["task"], cell["api"])) == (body in FOUND)
