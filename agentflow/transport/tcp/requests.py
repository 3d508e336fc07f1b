"""Requests to other processes, and the handling of theirs.

Every request completes: with a reply, with the peer's error, or with an error that says whether it may
have taken effect.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Final, TypeAlias

import msgspec

from agentflow.errors import Disconnected, QueueFull, Refused, RemoteError, RequestTimeout
from agentflow.transport.tcp.frames import Failure, Kind, frame
from agentflow.transport.tcp.link import Link
from agentflow.transport.tcp.peer import Peer
from agentflow.transport.tcp.refusals import Reason

Serve: TypeAlias = Callable[[Peer, bytes], Awaitable[bytes]]
"""A request handler."""

_log = logging.getLogger("agentflow")

_NUMBER: Final = 8
"""The size of a request id, in bytes."""


class Requests:
    """The outstanding requests on all links of a process.

    Parameters
    ----------
    serve : callable, optional
        Handles incoming requests.
    at_once : int
        The maximum number of concurrent requests from one link.
    frame_bytes : int
        The maximum size of a frame from this process.
    """

    def __init__(self, serve: Serve | None, *, at_once: int, frame_bytes: int) -> None:
        self._serve = serve
        self._at_once = at_once
        self._body_bytes = frame_bytes - _NUMBER - 1
        self._numbers = count(1)
        self._pending: dict[Link, dict[bytes, asyncio.Future[bytes]]] = {}
        self._serving: dict[Link, set[asyncio.Task[None]]] = {}

    async def ask(self, link: Link, body: bytes, timeout_s: float) -> bytes:
        """Send a request and wait for its reply. See `Links.request`."""
        assert link.peer is not None
        peer = link.peer.id
        if len(body) > self._body_bytes:
            raise Refused(
                f"a request of {len(body)} bytes to {peer} was not sent: at most {self._body_bytes} are allowed"
            )
        number = next(self._numbers).to_bytes(_NUMBER, "big")
        if not link.send(frame(Kind.REQUEST, number, body)):
            raise QueueFull(f"the request to {peer} was not sent: its send queue is full; retry later")
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._pending.setdefault(link, {})[number] = answer
        try:
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            raise RequestTimeout(
                f"{peer} did not answer within {timeout_s:g} s; the request may have taken effect"
            ) from None
        finally:
            if link in self._pending:
                self._pending[link].pop(number, None)

    def on_frame(self, link: Link, kind: int, body: bytes) -> None:
        """Handle a request, a reply or a failure."""
        if len(body) < _NUMBER:
            link.refuse(Reason.BAD_FRAME, "a request without a number")
            return
        number, rest = body[:_NUMBER], body[_NUMBER:]
        if kind == Kind.REQUEST:
            self._start_serving(link, number, rest)
            return
        answer = self._pending.get(link, {}).get(number)
        if answer is None or answer.done():
            return  # the request has timed out
        if kind == Kind.ANSWER:
            answer.set_result(rest)
            return
        try:
            failure = msgspec.msgpack.decode(rest, type=Failure)
        except (msgspec.DecodeError, RecursionError) as error:
            link.refuse(Reason.UNREADABLE, str(error))
            return
        answer.set_exception(
            Refused(failure.text) if failure.refused else RemoteError(failure.text, report=failure.text)
        )

    def lost(self, link: Link) -> None:
        """Fail the requests that are waiting for a reply on a closed link."""
        peer = link.peer.id if link.peer else "the other side"
        for answer in self._pending.pop(link, {}).values():
            if not answer.done():
                answer.set_exception(
                    Disconnected(f"the connection to {peer} ended before it answered; retry the request")
                )

    def busy(self, link: Link) -> bool:
        """Return whether a request is outstanding on a link, in either direction."""
        return bool(self._pending.get(link) or self._serving.get(link))

    async def close(self) -> None:
        """Cancel the running handlers."""
        tasks = [task for serving in self._serving.values() for task in serving]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _start_serving(self, link: Link, number: bytes, body: bytes) -> None:
        if self._serve is None or len(self._serving.get(link, ())) >= self._at_once:
            why = (
                "the peer does not handle requests"
                if self._serve is None
                else "the peer has too many in progress; retry later"
            )
            _fail(link, number, f"the request was refused: {why}", refused=True)
            return
        task = asyncio.get_running_loop().create_task(self._answer(self._serve, link, number, body))
        self._serving.setdefault(link, set()).add(task)
        task.add_done_callback(lambda done: self._served(link, done))

    def _served(self, link: Link, task: asyncio.Task[None]) -> None:
        serving = self._serving[link]
        serving.discard(task)
        if not serving:
            del self._serving[link]

    async def _answer(self, serve: Serve, link: Link, number: bytes, body: bytes) -> None:
        assert link.peer is not None
        try:
            answer = await serve(link.peer, body)
        except Refused as error:
            _fail(link, number, str(error), refused=True)
        except Exception as error:
            _log.exception("a request of %s failed", link.peer.id)
            _fail(link, number, f"{type(error).__name__}: {error}")
        else:
            if len(answer) > self._body_bytes:
                _fail(link, number, f"it was done, but the answer of {len(answer)} bytes is too long to send")
            elif not link.send(frame(Kind.ANSWER, number, answer)):
                _fail(link, number, "it was done, but the answer was dropped: the send queue is full")


def _fail(link: Link, number: bytes, text: str, *, refused: bool = False) -> None:
    if not link.send(frame(Kind.FAILED, number, msgspec.msgpack.encode(Failure(refused, text[:10_000])))):
        link.abort()  # the peer sends requests without reading the replies
