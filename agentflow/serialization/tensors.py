"""Takes the parameters of PyTorch's models apart, so that their memory is copied and sent as NumPy's arrays are.

PyTorch copies a model's weights for each copy of it, and writes them into its pickle. An array can be mapped instead.
Mapped memory cannot be resized, so ordinary tensors, unlike parameters, are left to PyTorch.

This module does not import PyTorch until it gets one of its objects. Stored pickles refer to `parameter_over`,
`set_attributes` and `storage_over` by name, so these must not be renamed or moved.
"""

from __future__ import annotations

import ctypes
import sys
from typing import Any, Final, TypeAlias

_ALIGNMENT: Final = 64
"""That of PyTorch's own memory. With another, its kernels may round differently."""

_ARRAY: Final = "_agentflow_array"

_View: TypeAlias = tuple[Any, Any, int, tuple[int, ...], tuple[int, ...]]
"""The storage, dtype, offset, shape and strides of a tensor."""


def is_dense(tensor: Any) -> bool:
    """Return whether a tensor is an ordinary block of numbers, on any device."""
    is_special = tensor.is_quantized or tensor.is_nested or tensor.is_meta
    return tensor.layout is sys.modules["torch"].strided and not is_special


def reduce_weights(value: Any) -> tuple[Any, ...] | None:
    """Return the reduction of an ordinary parameter in main memory, or of a storage there; None for anything else."""
    kind = type(value)
    if kind.__module__ == "torch.storage" and kind.__name__ == "UntypedStorage":
        return (storage_over, (bytes_of(value),)) if value.device.type == "cpu" and value.nbytes() else None
    if kind.__module__ != "torch.nn.parameter" or kind.__name__ != "Parameter":
        return None
    tensors = [value] if value.grad is None else [value, value.grad]
    if not all(is_dense(each) and each.is_cpu and not (each.is_conj() or each.is_neg()) for each in tensors):
        return None
    arguments = (value.requires_grad, *map(_view_of, tensors))
    return parameter_over, arguments, vars(value) or None, None, None, set_attributes


def _view_of(tensor: Any) -> _View:
    return tensor.untyped_storage(), tensor.dtype, tensor.storage_offset(), (*tensor.shape,), tensor.stride()


def parameter_over(requires_grad: bool, data: _View, grad: _View | None = None) -> Any:
    """Return a parameter that uses the given memory."""
    import torch

    tensors = [
        torch.empty(0, dtype=dtype, device="cpu").set_(storage, *place)
        for storage, dtype, *place in filter(None, (data, grad))
    ]
    parameter = torch.nn.Parameter(tensors[0], requires_grad)
    if grad:
        parameter.grad = tensors[1]
    return parameter


def set_attributes(parameter: Any, attributes: dict[str, Any]) -> None:
    """Give a parameter the attributes that were added to its original. Its own `__setstate__` takes another format."""
    vars(parameter).update(attributes)


def bytes_of(storage: Any) -> Any:
    """Return the memory of a storage that is not empty, as an array. `Tensor.numpy` would forbid resizing it for good."""
    import numpy as np

    array = getattr(storage, _ARRAY, None)
    if array is not None and array.ctypes.data == storage.data_ptr():
        return array  # it knows which file it maps
    memory: Any = (ctypes.c_ubyte * storage.nbytes()).from_address(storage.data_ptr())
    memory.owner = storage
    return np.frombuffer(memory, np.uint8)


def storage_over(array: Any) -> Any:
    """Return a storage that uses the memory of an array of bytes, or a copy if PyTorch cannot use that as its own."""
    import torch

    if array.ctypes.data % _ALIGNMENT or not array.flags.writeable:
        storage = torch.UntypedStorage(array.nbytes, device="cpu")
        bytes_of(storage)[:] = array
    else:
        storage = torch.from_numpy(array).untyped_storage()
        setattr(storage, _ARRAY, array)
    return storage
