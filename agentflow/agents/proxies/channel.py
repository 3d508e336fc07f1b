"""An authenticated socket between two processes of one user on one machine.

Invariant: nothing is unpickled before the peer has presented its token. The tokens are only in a file that no other user can
read, and die with their listener. An `Address` has no secret, so it may be stored, logged and backed up.

`multiprocessing.connection` would not do: its handshake has no timeout, and closing it does not wake a reader.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import pickle
import secrets
import socket
import sys
import threading
import weakref
from pathlib import Path
from typing import Any, Final, NamedTuple

from agentflow._util.system.forks import in_children
from agentflow.objects.scratch import Scratch

SILENCE_SECS: Final = 60.0
"""A peer that is silent for this long counts as gone. A busy one may hold the GIL for many seconds."""

RESTORE_SECS: Final = 0.25
"""How often a listener checks that its files exist."""

TOKEN_BYTES: Final = 32
SOCKET_PATH_BYTES: Final = 100
"""macOS allows 104 bytes for the path of a Unix socket, and Linux 108."""

_LENGTH_BYTES: Final = 8
_LOOPBACK: Final = "127.0.0.1"


class Address(NamedTuple):
    """Where a listener is, and how to authenticate."""

    endpoint: str | tuple[str, int]
    token_file: str
    digest: bytes
    """Of the tokens. Once the listener has gone, another user could create a file of that name."""


class Channel:
    """A connected socket that carries pickles. One thread may send while another receives; any may `interrupt`."""

    def __init__(self, connected: socket.socket) -> None:
        _sockets.add(connected)
        self._socket = connected
        connected.settimeout(SILENCE_SECS)

    def present(self, token: bytes) -> None:
        """Send this side's token."""
        if (
            self._socket.family == socket.AF_INET
        ):  # the second of two replies would wait for an acknowledgement
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.sendall(token)

    def expect(self, token: bytes) -> None:
        """Raise `OSError` unless the peer presents this token."""
        if not secrets.compare_digest(self._read(len(token)), token):
            raise PermissionError("the peer has the wrong token")

    def allow_silence(self) -> None:
        """Wait for the peer without a timeout."""
        self._socket.settimeout(None)

    def send(self, message: Any) -> None:
        """Send a message, or raise `OSError`."""
        data = pickle.dumps(message, protocol=5)
        try:
            self._socket.sendall(len(data).to_bytes(_LENGTH_BYTES) + data)
        except BaseException:
            self.interrupt()  # nothing can follow half a message
            raise

    def receive(self) -> Any:
        """Wait for the next message, or raise `OSError`."""
        return pickle.loads(self._read(int.from_bytes(self._read(_LENGTH_BYTES))))

    def _read(self, size: int) -> bytearray:
        data = bytearray(size)
        rest = memoryview(data)
        while rest:
            if not (count := self._socket.recv_into(rest)):
                raise ConnectionResetError("the connection was closed")
            rest = rest[count:]
        return data

    def interrupt(self) -> None:
        """Make all sending and receiving fail, at both ends."""
        with contextlib.suppress(OSError):  # it is disconnected already
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Release the socket."""
        self._socket.close()


class Listener:
    """Listens on a Unix socket in a private folder or, where that is impossible, on loopback.

    One thread accepts. `_lock` guards the files and the replacement of the socket.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._folder = Scratch()
        self._tokens = secrets.token_bytes(2 * TOKEN_BYTES)
        token_file, path = self._folder.new_path(), self._folder.new_path()
        Path(token_file).write_bytes(self._tokens)
        has_unix_socket = sys.platform != "win32" and len(os.fsencode(path)) <= SOCKET_PATH_BYTES
        self._socket = _listen(path if has_unix_socket else (_LOOPBACK, 0))
        self.address = Address(self._socket.getsockname(), token_file, hashlib.sha256(self._tokens).digest())

    def restore(self) -> None:
        """Replace what a cleaner of temporary files has removed. The address stays, since submitted tasks have it."""
        endpoint, token_file, _ = self.address
        with self._lock:
            self._folder.restore()
            if not os.path.exists(token_file):
                Path(token_file).write_bytes(self._tokens)
            if isinstance(endpoint, str) and not os.path.exists(endpoint):
                unreachable, self._socket = self._socket, _listen(endpoint)
                unreachable.close()

    def accept(self) -> Channel:
        """Wait for a peer, which is not authenticated yet."""
        while True:
            listening = self._socket
            try:
                return Channel(listening.accept()[0])
            except TimeoutError:
                self.restore()
            except OSError:
                if listening is self._socket:  # otherwise `restore` has closed it
                    raise

    def authenticate(self, channel: Channel) -> None:
        """Exchange tokens with an accepted peer, or raise `OSError`."""
        channel.expect(self._tokens[:TOKEN_BYTES])
        channel.present(self._tokens[TOKEN_BYTES:])
        channel.allow_silence()

    def close(self) -> None:
        """Make `accept` fail, and delete the tokens."""
        with self._lock:
            with contextlib.suppress(OSError):  # Linux needs this to wake `accept`; other systems refuse it
                self._socket.shutdown(socket.SHUT_RDWR)
            self._socket.close()
            self._folder.close()


def connect(address: Address) -> Channel:
    """Connect to a listener and exchange tokens, or raise `OSError`."""
    with open(address.token_file, "rb") as file:
        tokens = file.read(2 * TOKEN_BYTES)
    if hashlib.sha256(tokens).digest() != address.digest:
        raise PermissionError("the file of tokens was replaced")
    dialling = _socket_for(address.endpoint)
    channel = Channel(dialling)
    try:
        dialling.connect(address.endpoint)
        channel.present(tokens[:TOKEN_BYTES])
        channel.expect(tokens[TOKEN_BYTES:])
    except BaseException:
        channel.close()
        raise
    return channel


def _listen(endpoint: str | tuple[str, int]) -> socket.socket:
    listening = _socket_for(endpoint)
    _sockets.add(listening)
    listening.bind(endpoint)
    listening.listen(socket.SOMAXCONN)
    listening.settimeout(RESTORE_SECS)
    return listening


def _socket_for(endpoint: str | tuple[str, int]) -> socket.socket:
    if sys.platform != "win32" and isinstance(endpoint, str):
        return socket.socket(socket.AF_UNIX)
    return socket.socket(socket.AF_INET)


def _close_inherited() -> None:
    """Close a forked child's copies, which would hide the death of its parent from the peers."""
    for each in list(_sockets):
        each.close()


_sockets: Final[weakref.WeakSet[socket.socket]] = weakref.WeakSet()
in_children(_close_inherited)
