"""Reads a bounded number of items of an iterable ahead of their use.

A source that may block, such as a generator, is read on a thread, so that results can be delivered while it blocks. It is
always the same thread, because a generator may own a connection that is bound to one.
"""

from __future__ import annotations

import contextvars
import itertools
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

POLL_SECS: Final = 0.25
"""How often a thread with a full buffer checks whether it is still needed."""


class ReadAhead:
    """Reads as many items as it has been allowed to.

    With a reading thread, `changed` guards every change. Otherwise the consumer owns it, and others only stop it.

    Parameters
    ----------
    source : iterator
        The items.
    changed : Condition
        Guards the attributes. It is notified when `least` items are waiting, when all allowed items have been read, and
        when the source ends.
    is_abandoned : callable, optional
        If given, the source is read on a thread, which exits once this returns true. Otherwise `allow` reads it.
    least : int
        The fewest items that are of use to the consumer.

    Attributes
    ----------
    items : list
        The items that were read and not yet taken. The owner removes them.
    room : int
        How many more items may be read.
    has_ended : bool
        Whether no more items will be read.
    error : BaseException or None
        What the source raised.
    """

    def __init__(
        self,
        source: Iterator[Any],
        changed: threading.Condition,
        is_abandoned: Callable[[], bool] | None,
        least: int = 1,
    ) -> None:
        self.items: list[Any] = []
        self.room = 0
        self.has_ended = False
        self.error: BaseException | None = None
        self._changed = changed
        self._least = least
        self._source = source if is_abandoned is None else None
        if is_abandoned is not None:
            read = contextvars.copy_context().run
            threading.Thread(
                target=read, args=(self._read, source, is_abandoned), name="agentflow imap", daemon=True
            ).start()

    def allow(self, count: int) -> None:
        """Allow `count` more items to be read."""
        if self._source is None:
            with self._changed:
                self.room += count
                self._changed.notify_all()
        elif not self.has_ended:
            wanted = len(self.items) + count
            try:
                self.items.extend(itertools.islice(self._source, count))
            except Exception as error:
                self.error = error
            self.has_ended = len(self.items) < wanted

    def stop(self) -> None:
        """Read no further items. A thread that is waiting for the source exits when the source returns."""
        with self._changed:
            self.has_ended, self._source, self.error = True, None, None
            self.items.clear()
            self._changed.notify_all()

    def _read(self, source: Iterator[Any], is_abandoned: Callable[[], bool]) -> None:
        try:
            while self._wait_for_room(is_abandoned):
                self._add(next(source))
        except StopIteration:
            self._end(None)
        except BaseException as error:
            self._end(error)

    def _wait_for_room(self, is_abandoned: Callable[[], bool]) -> bool:
        with self._changed:
            while not (self.has_ended or is_abandoned()):
                if self.room:
                    return True
                self._changed.wait(POLL_SECS)
            self._changed.notify_all()
            return False

    def _add(self, item: Any) -> None:
        with self._changed:
            if not self.has_ended:
                self.items.append(item)
                self.room -= 1
                if len(self.items) == self._least or not self.room:
                    self._changed.notify_all()

    def _end(self, error: BaseException | None) -> None:
        with self._changed:
            if not self.has_ended:
                self.error = error  # first: the consumer reads both without the lock
                self.has_ended = True
                self._changed.notify_all()
