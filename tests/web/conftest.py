"""A cluster with its page, and browsers of a few lines: what a real one sends and gets."""

import asyncio
import json

import pytest
from polling import SOON
from tornado.httpclient import AsyncHTTPClient, HTTPRequest
from tornado.websocket import websocket_connect

import agentflow as af


class Browser:
    """A browser with one connection. What the views were sent last is in `values`, what was said to them in `said`."""

    def __init__(self, page):
        self.root = page.url.partition("?")[0]
        self.url = page.url
        self.cookie = ""
        self.values, self.said, self.heads, self.sockets = {}, [], [], []

    async def get(self, url, **headers):
        """Ask for a page, and follow to no other."""
        cookie = {"Cookie": self.cookie} if self.cookie else {}
        request = HTTPRequest(url, headers={**cookie, **headers}, follow_redirects=False)
        answer = await AsyncHTTPClient().fetch(request, raise_error=False)
        if given := answer.headers.get("Set-Cookie"):
            self.cookie = given.partition(";")[0]
        return answer

    async def connect(self, **headers):
        """Show the token, then open the connection."""
        if not self.cookie:
            await self.get(self.url)
        place = self.root.replace("http", "ws") + "live"
        self.socket = await websocket_connect(HTTPRequest(place, headers={"Cookie": self.cookie, **headers}))
        self.sockets.append(self.socket)
        await self.until(lambda: any("hello" in head for head in self.heads))
        return self

    async def tell(self, **what):
        await self.socket.write_message(json.dumps(what))

    async def open(self, address):
        """Open a view and wait for its first picture."""
        await self.tell(open=address)
        await self.until(lambda: (address, "snapshot") in self.values)

    async def ask(self, address, what, do, **given):
        """Have a view ask for something; give the answer."""
        before = len(self.said)
        await self.tell(to=address, content={"what": what, "do": do, **given})
        await self.until(lambda: any("line" in each for each in self.said[before:]))
        return next(each for each in self.said[before:] if "line" in each)

    async def until(self, is_so):
        """Take what comes until something is so."""
        async with asyncio.timeout(SOON):
            while not is_so():
                message = await self.socket.read_message()
                assert message is not None, "the connection has ended"
                self._take(message)

    def _take(self, message):
        head, _, rest = message.partition(b"\n")
        head = json.loads(head)
        self.heads.append(head)
        if "set" in head:
            self.values[head["view"], head["set"]] = rest.decode()
        elif "content" in head:
            self.said.append(head["content"])

    def snapshot(self, address):
        return json.loads(self.values[address, "snapshot"])


@pytest.fixture(scope="module")
def cluster():
    """A small cluster that has done something."""
    with af.Cluster(masters=3, workers=1, name="shown") as cluster:
        cluster.submit(abs, -1).wait(SOON)
        yield cluster


@pytest.fixture
def page(cluster):
    """Its page, which changes nothing."""
    page = cluster.serve(0)
    yield page
    page.close()


@pytest.fixture
def play():
    """Play what browsers do, and close them."""

    def played(visit):
        browsers = []

        def browser(page):
            browsers.append(Browser(page))
            return browsers[-1]

        async def play():
            try:
                await visit(browser)
            finally:
                for each in browsers:
                    for opened in each.sockets:
                        opened.close()
                        while await opened.read_message() is not None:
                            pass

        asyncio.run(play())

    return played
