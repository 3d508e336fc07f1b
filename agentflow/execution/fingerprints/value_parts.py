"""Breaks an object into the parts that its fingerprint is computed from.

Invariant: objects of the same class with equal parts behave alike. For the user's classes, the parts are the
attributes, however the class pickles itself. For a library's classes they are the pickled state, except where
that includes caches or memory layout, as in pandas, or only refers to state that is held elsewhere.
"""

from __future__ import annotations

import copyreg
import enum
import functools
import os
import pickle
import sys
import threading
import types
import typing
import weakref
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.live_handles import USES_CLUSTER, USES_HANDLE, LiveHandle
from agentflow._util.text import a_kind
from agentflow.core.values.value_copies import library_of
from agentflow.execution.fingerprints.cache_key import how_to_ignore
from agentflow.execution.fingerprints.configuration import configuration_of
from agentflow.execution.fingerprints.files import File, stamp_of
from agentflow.execution.fingerprints.package_versions import version_of
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.lookup import find_named, is_a
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.slots import slots_of
from agentflow.objects.copying import NEVER_COPIED
from agentflow.objects.lending import LARGE_BUFFER_BYTES
from agentflow.objects.sizes import size_bytes
from agentflow.serialization.tensors import bytes_of, is_dense

Parts: TypeAlias = tuple[Any, ...]

METHODS: Final = (types.MethodType, types.BuiltinMethodType)

_COLUMN_BYTES: Final = 1 << 11
"""The minimum cost of a DataFrame column. Extracting a column is slow, however short it is."""

_PICKLING_HOOKS: Final = ("__reduce_ex__", "__reduce__", "__getstate__")
_STATELESS_BASES: Final = frozenset({"abc", "collections.abc", "typing"})
_PANDAS_INTERNALS: Final = frozenset(
    {"_mgr", "_attrs", "_flags", "_item_cache", "_is_copy", "_cacher", "_name"}
)


_ADVICE: Final = (
    "pass data as an argument, and make a model or a connection in a function with @af.once_per_process"
)
_IS_GENERATOR: Final = "it is a generator"


class Incomparable(Exception):
    """A call can reach something that is not understood, so it has no fingerprint. The thread that hashes owns it.

    Parameters
    ----------
    cause : str
        The reason, as a clause.
    advice : str
        A remedy for the user.
    """

    def __init__(self, cause: str, advice: str = _ADVICE) -> None:
        super().__init__(cause, advice)
        self._location = self.variable = ""

    def locate(self, variable: str, kind: str, function: str) -> None:
        """Record the variable through which the object was reached. The innermost variable is kept."""
        if not self._location:
            self._location = f"{variable!r} ({kind}), which {function}() reads,"
            self.variable = variable

    def reason(self, subject: str, parameter: str = "") -> str:
        """Return the explanation for the user. It names `subject` and its `parameter` if no variable was recorded."""
        cause, advice = self.args
        if cause in (USES_HANDLE, USES_CLUSTER):  # leaving it out of the key is no remedy
            return str(cause)
        text = f"{self._location or subject} cannot be compared with what it was: {cause}; {advice}"
        if not self._location:
            return f"{text}. {how_to_ignore(parameter)}" if parameter and cause != _IS_GENERATOR else text
        # Other advice is about code, such as `eval`, which no single variable accounts for.
        return f"{text}. {how_to_ignore(self.variable if advice == _ADVICE else '')}"


class TooLarge(Incomparable):
    """The data exceeds the amount that a submission without `reuse=` hashes."""

    def __init__(self) -> None:
        super().__init__(
            "it was too large to hash when the earlier run was submitted",
            "pass large data as an argument, or reuse this run next time",
        )


class ArrayData(NamedTuple):
    """The dtype, shape and elements of a NumPy array, which the fingerprint reads in place."""

    array: Any


class TensorPlace(NamedTuple):
    """Where a tensor begins in its storage. It counts only if another tensor of the value uses that storage too."""

    storage: Any
    offset_bytes: int


def has_identity(value: Any) -> bool:
    """Return whether it matters that two references point to the same object rather than to equal ones."""
    kind = type(value)
    if kind in NEVER_COPIED:
        return kind is object
    library = library_of(kind)
    if library == "pandas":
        is_table = is_a(value, "pandas", "DataFrame", "Series")
        return is_table or is_a(value, "pandas.api.extensions", "ExtensionArray")
    if library == "numpy":
        return not is_a(value, "numpy", "generic", "dtype")
    return library not in ("logging", "pyarrow", "pytz", "zoneinfo") and not issubclass(kind, METHODS)


def least_bytes(value: Any) -> int:
    """Return a lower bound for the cost of hashing a library's object, without breaking it into parts."""
    if is_a(value, "torch", "Tensor"):
        return int(value.nbytes) if is_dense(value) else 0
    if is_local(type(value).__module__) and not is_a(value, "pandas", "DataFrame", "Series"):
        return 0
    shape = getattr(value, "shape", None)
    if type(shape) is not tuple or not shape or type(shape[0]) is not int:
        reports_size = hasattr(type(value), "nbytes") and library_of(type(value)) != "torch"
        return size_bytes(value) if reports_size else 0
    if is_a(value, "pandas", "DataFrame"):
        return int(shape[1]) * max(_COLUMN_BYTES, shape[0])
    return shape[0]


def parts_of(value: Any) -> Parts:
    """Return the parts of an object that is not a built-in container, a function, a class or a module.

    Raises
    ------
    Incomparable
        If not all of its state is visible.
    """
    kind = type(value)
    special = _BY_TYPE.get(kind) or _BY_NAME.get(f"{library_of(kind)}.{kind.__name__}")
    if special is not None:
        return special(value)
    if issubclass(kind, LiveHandle):
        raise Incomparable(USES_HANDLE)
    if is_a(value, "agentflow.cluster.api", "ClusterAPI"):
        raise Incomparable(USES_CLUSTER)
    if kind is types.GeneratorType:
        raise Incomparable(_IS_GENERATOR, "pass a list")
    if issubclass(kind, types.BuiltinFunctionType):
        return _builtin(value)
    if is_a(value, "numpy", "ndarray"):
        return _array(value)
    if is_a(value, "pandas", "DataFrame", "Series"):
        return _table(value)
    if is_a(value, "torch", "Tensor"):
        return _tensor(value)
    if library_of(kind) == "pandas" and (parts := _pandas_part(value)):
        return parts
    if library_of(kind) == "multiprocessing":
        raise Incomparable(f"other processes can change {a_kind(value)}")
    if (configuration := configuration_of(value)) is not None:
        return configuration
    if not is_local(kind.__module__):
        return *_pickled(value), *_files_behind(value)
    own = [base for base in kind.__mro__[:-1] if is_local(base.__module__)]
    if all(base in own or base.__module__ in _STATELESS_BASES for base in kind.__mro__[:-1]):
        return _attributes(value)
    if any(hook in vars(base) for base in own for hook in _PICKLING_HOOKS):
        raise Incomparable(f"{a_kind(value)} pickles itself in its own way, which may leave something out")
    return _pickled(value), _attributes(value)


def _attributes(value: Any) -> Parts:
    """Return the `__dict__` and the slots of an object, without running its code."""
    kind = type(value)
    found = list(object.__getattribute__(value, "__dict__").items()) if kind.__dictoffset__ else []
    for slot in slots_of(kind):
        if "__slots__" in vars(slot.__objclass__) and is_local(slot.__objclass__.__module__):
            found.append((slot.__name__, *_slot(slot, value)))
    return tuple(found)


def _slot(slot: types.MemberDescriptorType, value: Any) -> Parts:
    try:
        return (slot.__get__(value),)
    except AttributeError:  # never assigned
        return ()


def _pickled(value: Any) -> Parts:
    reduce = copyreg.dispatch_table.get(type(value))
    try:
        reduced = value.__reduce_ex__(4) if reduce is None else reduce(value)
    except Exception as error:
        raise Incomparable(f"the state of {a_kind(value)} cannot be read") from error
    if isinstance(reduced, str):
        return (_global_name(value, reduced),)
    make, args, state, items, pairs, setter = (*reduced, None, None, None, None)[:6]
    # Whether the state is the object's own `__dict__` or a copy of it, empty or missing, does not matter.
    if type(state) is dict:
        # A pandas dtype caches the properties that have been read.
        caches = ("_cache",) if library_of(type(value)) == "pandas" else ()
        state = {name: part for name, part in state.items() if name not in caches} or None
    if library_of(type(value)) == "scipy" and type(state) is dict and _is_global(state.get("_random_state")):
        del state["_random_state"]  # a distribution uses it only in `rvs`, which `CodeHash` looks for
    return make, args, state, tuple(items or ()), tuple(pairs or ()), setter


def _is_global(generator: Any) -> bool:
    return "numpy.random" in sys.modules and generator is sys.modules["numpy.random"].random.__self__


def _global_name(value: Any, name: str) -> str:
    """Identify an object that pickles as its name, such as a ufunc or `pd.NA`."""
    module = pickle.whichmodule(value, name)  # type: ignore[attr-defined]
    found = find_named(module, name)
    if found is not value or is_local(module):
        raise Incomparable(f"only the name of {a_kind(value)} is known")
    return f"{version_of(module)}:{name}"


# --- NumPy and pandas -------------------------------------------------------------------------------------------


def is_small_array(value: Any) -> bool:
    """Return whether a value is an ordinary array with a few numbers in C order, such as an embedding."""
    if type(value) is not getattr(sys.modules.get("numpy"), "ndarray", None):
        return False
    dtype = value.dtype
    has_plain_numbers = dtype.kind in "biufc" and dtype.fields is None and not dtype.metadata
    return bool(has_plain_numbers and value.flags.c_contiguous and 0 < value.nbytes < LARGE_BUFFER_BYTES)


def _array(value: Any) -> Parts:
    np = sys.modules["numpy"]
    data = ArrayData(np.ndarray.view(value, np.ndarray))
    if type(value) in (np.ndarray, np.memmap):
        return (data,)
    if is_a(value, "numpy.ma", "MaskedArray") and not is_local(type(value).__module__):
        return data, ArrayData(np.ma.getmaskarray(value)), value.fill_value, value.hardmask, value.baseclass
    return data, _attributes(value)


def _table(table: Any) -> Parts:
    """Return the parts of a DataFrame or a Series, independently of how its columns are grouped in memory."""
    if table.ndim == 1:
        labels, columns = table.name, [table]
    else:
        labels, columns = table.columns, [column for _, column in table.items()]
    kind = type(table)
    # pandas 2 caches accessors such as `.str` in the instance.
    added = tuple(
        (name, value)
        for name, value in vars(table).items()
        if name not in _PANDAS_INTERNALS and (is_local(kind.__module__) or not hasattr(kind, name))
    )
    data = tuple(_column(column.array) for column in columns)
    return labels, table.index, data, dict(table.attrs), table.flags.allows_duplicate_labels, added


def _pandas_part(value: Any) -> Parts:
    """Return the parts of a pandas index, array or categorical dtype, or an empty tuple for other objects."""
    if is_a(value, "pandas", "MultiIndex"):
        return tuple(value.names), tuple(value.levels), tuple(map(ArrayData, value.codes)), value.sortorder
    if is_a(value, "pandas", "RangeIndex"):
        return value.name, value.start, value.stop, value.step
    if is_a(value, "pandas", "Index"):
        return value.name, _column(value.array), getattr(value, "freq", None)
    if is_a(value, "pandas", "CategoricalDtype"):
        return value.categories, value.ordered
    return _column(value) if is_a(value, "pandas.api.extensions", "ExtensionArray") else ()


def _column(array: Any) -> Parts:
    dtype = array.dtype
    if library_of(type(array)) != "pandas":
        return (array,)
    if is_a(array, "pandas", "Categorical"):
        return dtype, ArrayData(array.codes)
    if is_a(dtype, "pandas", "StringDtype"):
        return dtype, ArrayData(array.to_numpy(object, na_value=None))
    if is_a(array, "pandas.arrays", "NumpyExtensionArray"):
        return (ArrayData(sys.modules["numpy"].asarray(array)),)
    if is_a(array, "pandas.arrays", "DatetimeArray", "TimedeltaArray", "PeriodArray"):
        return dtype, ArrayData(array.asi8)
    if is_a(array, "pandas.arrays", "IntegerArray", "FloatingArray", "BooleanArray"):
        return dtype, ArrayData(array.isna()), ArrayData(array.to_numpy(dtype.numpy_dtype, na_value=0))
    if is_a(array, "pandas.arrays", "IntervalArray"):
        return dtype, array.left, array.right
    if is_a(array, "pandas.arrays", "SparseArray"):
        return dtype, array.sp_index, ArrayData(array.sp_values)
    if is_a(array, "pandas.arrays", "ArrowExtensionArray"):
        return dtype, array.__arrow_array__()
    return _pickled(array)


# --- PyTorch ----------------------------------------------------------------------------------------------------


def _tensor(tensor: Any) -> Parts:
    """Return the parts of a tensor. Its pickle has addresses, and all of the storage of which it may be a small view."""
    if tensor.grad_fn is not None:
        raise Incomparable("a tensor holds the graph of the operations that made it", "call its detach()")
    hooks = tuple((tensor._backward_hooks or {}).values())
    state = tensor.requires_grad, tensor.grad, hooks, str(tensor.device), _attributes(tensor)
    plain = sys.modules["torch"].Tensor
    if not is_dense(tensor) or type(tensor).__torch_dispatch__ is not plain.__torch_dispatch__:
        return *state, _pickled(tensor.detach())
    # Strides decide whether `view` works, and how sums are rounded.
    strides = tuple(step for step, length in zip(tensor.stride(), tensor.shape, strict=True) if length > 1)
    layout = str(tensor.dtype), tuple(tensor.shape), strides, tensor.is_conj()
    if not tensor.numel():
        return *state, layout
    packed = tensor.detach().resolve_conj().resolve_neg().cpu().contiguous()
    begin = packed.storage_offset() * packed.element_size()
    elements = bytes_of(packed.untyped_storage())[begin : begin + packed.nbytes]
    place = TensorPlace(tensor.untyped_storage(), tensor.storage_offset() * tensor.element_size())
    return *state, layout, ArrayData(elements), place


def _storage(storage: Any) -> Parts:
    return str(storage.device), ArrayData(bytes_of(storage.cpu())) if storage.nbytes() else None


# --- objects with unsuitable pickles ----------------------------------------------------------------------------


def _builtin(function: Any) -> Parts:
    owner = function.__self__
    if owner is None or isinstance(owner, types.ModuleType):
        return (_global_name(function, function.__qualname__),)
    return owner, function.__name__


def _type_variable(variable: Any) -> Parts:
    return variable.__name__, variable.__bound__, getattr(variable, "__constraints__", ())


def _future(future: Any) -> Parts:
    # Dask's keys and Ray's ids recur, in one session or the next, with other values.
    raise Incomparable(
        "the value of a future is on Dask or Ray",
        "pass the data itself, or let a task of the workflow load it",
    )


_BY_TYPE: Final[dict[type, Callable[[Any], Parts]]] = {
    File: lambda file: (str(file), stamp_of(file)),
    types.MethodType: lambda method: (method.__func__, method.__self__),
    functools.partial: lambda fn: (fn.func, fn.args, dict(fn.keywords), tuple(vars(fn).items())),
    types.MappingProxyType: lambda proxy: tuple(proxy.items()),
    **dict.fromkeys(map(type, ({}.keys(), {}.values(), {}.items())), tuple),
    **dict.fromkeys(map(type, (threading.Lock(), threading.RLock(), ..., NotImplemented)), lambda _: ()),
    memoryview: lambda view: (view.format, view.shape, view.tobytes()),
    weakref.ref: lambda reference: (reference(),),
    property: lambda prop: (prop.fget, prop.fset, prop.fdel),
    enum.property: lambda prop: (tuple(vars(prop).items()),),
    staticmethod: lambda method: (method.__func__,),
    classmethod: lambda method: (method.__func__,),
    functools.cached_property: lambda prop: (prop.func,),
    functools.singledispatchmethod: lambda method: (method.func, method.dispatcher),
    MEMOIZED: lambda fn: (fn.__wrapped__, fn.cache_parameters()),
    type(os.environ): lambda variables: tuple(sorted(variables.items())),
    typing.TypeVar: _type_variable,
    typing.ParamSpec: _type_variable,
    typing.NewType: lambda new_type: (new_type.__name__, new_type.__supertype__),
    typing.ForwardRef: lambda reference: (reference.__forward_arg__,),
}

_BY_NAME: Final[dict[str, Callable[[Any], Parts]]] = {
    "agentflow.DaskCall": lambda _: (),  # its name is only a label
    "agentflow.DaskNode": lambda node: node.parts(),
    "agentflow.FutureArgument": _future,
    "agentflow.JoblibTask": lambda task: task.parts(),
    "agentflow.OncePerProcess": lambda loader: (loader.__wrapped__,),
    "agentflow.WritableMap": lambda mapping: mapping.parts(),
    "distributed.Future": _future,
    "numpy.vectorize": lambda fn: (fn.pyfunc, fn.otypes, fn.excluded, fn.signature),
    "ray.ObjectRef": _future,
    "torch.TypedStorage": lambda storage: (str(storage.dtype), storage._untyped_storage),
    "torch.UntypedStorage": _storage,
    "typing.TypeAliasType": lambda alias: (alias.__name__, alias.__value__),
}
"""Like `_BY_TYPE`, for classes that cannot be imported here. The key is the package and the class name."""


def _files_behind(value: Any) -> tuple[Any, ...]:
    """Return the states of the files that a lazy frame or data set reads on demand."""
    if library_of(type(value)) not in ("polars", "pyarrow", "xarray"):
        return ()
    from agentflow.execution.file_facts.lazy_values import states_behind  # few programs need it

    return states_behind(value)
