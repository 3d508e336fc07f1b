"""Frames: how bytes that arrive in any pieces become whole messages again.

Law: the frames do not depend on how the bytes were cut on their way, and no memory is taken for bytes that have not come.

A frame is four bytes of length, a byte that says what kind it is, and its body; the length counts the kind and the body.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from typing import Final

from agentflow.errors import Refused

__all__ = ["HEAD", "BadFrame", "FrameReader", "Kind", "frame"]

HEAD: Final = 4
"""Bytes of the length."""


class Kind(IntEnum):
    """What a frame holds."""

    HELLO = 1
    WELCOME = 2
    GOODBYE = 3
    MESSAGE = 4
    REQUEST = 5
    ANSWER = 6
    FAILED = 7
    PING = 8
    ROSTER = 9
    STANDING = 10


class BadFrame(Refused):
    """The bytes are no frame that may come now; the connection cannot be read on."""


def frame(kind: int, *parts: bytes) -> bytes:
    r"""Make a frame.

    Examples
    --------
    >>> frame(Kind.PING, b"ab", b"c")
    b'\x00\x00\x00\x04\x08abc'
    """
    return b"".join(((1 + sum(map(len, parts))).to_bytes(HEAD, "big"), bytes((kind,)), *parts))


class FrameReader:
    """Cuts a stream of bytes into frames.

    Parameters
    ----------
    limit : int
        The greatest length of a frame; it may be changed between two frames.

    Examples
    --------
    >>> reader = FrameReader(limit=100)
    >>> list(reader.feed(frame(Kind.PING, b"one") + frame(Kind.PING, b"two")[:6]))
    [(8, b'one')]
    >>> reader.inside, list(reader.feed(b"wo"))
    (True, [(8, b'two')])
    """

    __slots__ = ("_held", "_wanted", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._held = bytearray()
        self._wanted = HEAD

    @property
    def inside(self) -> bool:
        """Whether a frame has begun and not ended."""
        return bool(self._held)

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Give the kind and the body of each frame that these bytes complete.

        Raises
        ------
        BadFrame
            At a frame that is too long or has no kind, after those before it were given.
        """
        held = self._held
        if held:
            held += data
            if len(held) < self._wanted:
                return
            data = bytes(held)
            held.clear()
        at, end = 0, len(data)
        while end - at >= HEAD:
            length = int.from_bytes(data[at : at + HEAD], "big")
            if not 0 < length <= self.limit:
                raise BadFrame(f"a frame of {length} bytes came, and 1 to {self.limit} are allowed")
            after = at + HEAD + length
            if after > end:
                self._wanted = HEAD + length
                held += memoryview(data)[at:]
                return
            at, start = after, at + HEAD
            yield data[start], data[start + 1 : after]
        self._wanted = HEAD
        held += memoryview(data)[at:]
