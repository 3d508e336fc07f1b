"""Copiers for the weights of PyTorch's models.

A stored model's large weights are in `Pages`, like large arrays. Each reader maps them, and pays only for the pages that it
writes to. Importing this module registers the copiers with `copying`; it does not import PyTorch.
"""

from __future__ import annotations

from typing import Any

from agentflow.objects.copying import Copier, CopyContext, Storage, copy_object, register_resolver
from agentflow.objects.shared_memory import can_map
from agentflow.serialization.tensors import bytes_of, reduce_weights, set_attributes, storage_over


def _resolve(kind: type) -> Copier | None:
    return _COPIERS.get((kind.__module__, kind.__name__))


def _parameter(context: CopyContext, value: Any) -> Any:
    if (reduced := reduce_weights(value)) is None:
        return copy_object(context, value)
    make, args, attributes, *_ = context.keep_alive(reduced)
    made = context.memo[id(value)] = make(*context.copy(args))
    set_attributes(made, context.copy(attributes) or {})
    return made


def _storage(context: CopyContext, value: Any) -> Any:
    is_stored_in_pages = context.hints is not None and context.storage is Storage.PAGES and can_map()
    if is_stored_in_pages and value.device.type == "cpu" and value.nbytes() >= context.large_from:
        array = context.copy(context.keep_alive(bytes_of(value)))
        made = storage_over(array)
        context.add_hint(made, lambda reader, _: storage_over(reader.copy(array)))
    else:
        made = value.clone()
    context.memo[id(value)] = made
    return made


_COPIERS: dict[tuple[str, str], Copier] = {
    ("torch.nn.parameter", "Parameter"): _parameter,
    ("torch.storage", "UntypedStorage"): _storage,
}

register_resolver(_resolve)
