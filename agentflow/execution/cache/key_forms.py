"""The formula of a key. It takes the digests of a call's values, whether they are given or come from other tasks.

A key is the digest of a *head*, which covers the function and the settings; of the name and digest of each argument that
differs from its default; and of the call's number among equal calls.

These calls have separate keys, although they may look equal:

- Two spellings of a call to a class or a native function, or of a call whose arguments share a mutable object.
- Calls with and without `batch_size=`, or with different streams of `task_seed=`.
- One that gets a row or a group from `apply`, and one that is passed an equal Series or DataFrame.
- `Model.fit(model)` as a task, and `model.fit()`.
- One that gets the results of tasks inside a list or a dict, and one that is passed an equal container.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from agentflow.execution.cache.parameters import Name
from agentflow.execution.fingerprints.value_hash import combine_digests, digest_of

ITEM: Final = -1
"""Stands for the item of a dynamic map among the positions of a call's inputs."""

ONE_RESULT: Final = b"result"
LIST_OF_RESULTS: Final = b"results"
"""The `Slot.around` of an argument that is a handle, and of one that is a list of handles."""

_DIGEST_BYTES: Final = 32
_COUNT_BYTES: Final = 4


# Pickled into homes: its module, its name and the order of its fields must stay.
class Slot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An argument that holds the results of other tasks, given as positions among the call's inputs.

    `around` is the digest of the argument with its handles. `default` is that of its parameter's default, or empty.
    """

    around: bytes
    inputs: tuple[int, ...]
    default: bytes = b""

    def digest(self, inputs: Sequence[bytes]) -> bytes:
        """Return the digest of the argument."""
        taken = [inputs[at] for at in self.inputs]
        if self.around == ONE_RESULT:
            return taken[0]
        # The list of a static map's results has the same digest as that of a dynamic map's.
        return combine_digests(taken) if self.around == LIST_OF_RESULTS else digest_of(self.around, taken)


# Pickled into homes: its module, its name and the order of its fields must stay.
class KeyForm(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """All of a key but the call's inputs. `arguments` lack the given values that equal their defaults."""

    head: bytes
    arguments: list[tuple[Name, bytes | Slot]]
    number: int = 1

    @property
    def digest(self) -> bytes:
        """Identifies the call apart from its inputs. For one that has none, this is the key."""
        return digest_of(self.head, self.arguments, self.number)

    def key(self, inputs: Sequence[bytes], item: bytes | None, position: int | None) -> bytes:
        """Return the key. The `position` of an item is given if it counts."""
        number: object = self.number
        if item is not None:
            item, count = split_item(item)
            inputs = [*inputs, item]
            # The items of a first map are numbered as those of a map over a list are.
            number = count if self.number == 1 and position is None else (self.number, count, position)
        unused = dict(enumerate(inputs))
        arguments: list[tuple[Name | None, bytes]] = []
        for name, argument in self.arguments:
            if isinstance(argument, bytes):
                arguments.append((name, argument))
                continue
            for at in argument.inputs:
                unused.pop(at % len(inputs), None)
            if (digest := argument.digest(inputs)) != argument.default:
                arguments.append((name, digest))
        # These are the tasks that it only waits for, and the results that `cache_key` would leave out.
        arguments += [(None, digest) for digest in unused.values()]
        return digest_of(self.head, arguments, number)


def counted_item(digest: bytes, count: int) -> bytes:
    """Return what `Receipt.items` has for an item that is the `count`th of its value in a list."""
    return digest + count.to_bytes(_COUNT_BYTES)


def is_counted(item: bytes) -> bool:
    """Return whether `counted_item` has made an item. The results of a map are not counted."""
    return len(item) > _DIGEST_BYTES


def split_item(item: bytes) -> tuple[bytes, int]:
    """Return the digest and the count of an item.

    Examples
    --------
    >>> split_item(counted_item(bytes(32), 3))[1], split_item(bytes(32))[1]
    (3, 1)
    """
    return item[:_DIGEST_BYTES], int.from_bytes(item[_DIGEST_BYTES:]) or 1
