"""Lets workers take the results of a dynamic map from an earlier run, since its items are unknown at submission.

Stored payloads refer to `ReusedItems` and its attributes by name.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from agentflow.core.control.commands import TaskKind
from agentflow.core.nodes.messages import Order
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.fingerprints.files import File
from agentflow.execution.fingerprints.value_hash import combine_digests, digest_of
from agentflow.execution.submission.repeats import Repeats
from agentflow.ids import AttemptId
from agentflow.objects.base import ObjectStore


class ReusedItems:
    """The attempts that produced the earlier results, by the position of a map's call and by the key of the item.

    Task threads share it without a lock; at worst two compute the same keys.
    """

    def __init__(self, attempts: dict[int, dict[bytes, AttemptId]]) -> None:
        self._attempts = attempts
        self._keys: dict[AttemptId, list[bytes]] = {}
        """By the attempt that listed the items."""

    def find(self, objects: ObjectStore, order: Order) -> AttemptId | None:
        """Return the attempt that has an order's result. Only a first attempt looks: a retry is meant to run."""
        is_first = order.number == 1 and order.attempt >= 0 and not order.missing
        if not is_first or order.kind is not TaskKind.ITEM or order.call not in self._attempts:
            return None
        listed = order.inputs[0][1]
        if listed not in self._keys:
            self._keys[listed] = item_keys(objects.kept(("value", listed)).value)
        return self._attempts[order.call].get(self._keys[listed][order.item])


def item_keys(items: Iterable[Any]) -> list[bytes]:
    """Return a key for each item, empty if it is incomparable. Equal items are numbered, as in the cache."""
    fingerprinter, repeats, keys = Fingerprinter(is_thorough=True), Repeats(), []
    for item in items:
        data, code, _ = fingerprinter.of_value(item)
        # What the code in an item read during the earlier run was not recorded. A `File` has its stamp of that time.
        files = [ascii((file, file.stamp)).encode() if type(file) is File else b"" for file in code]
        digest = combine_digests([data, *files])
        keys.append(digest and digest_of(digest, repeats.number(digest)))
    return keys
