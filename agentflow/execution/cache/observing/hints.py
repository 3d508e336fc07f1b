"""What reading a call's code shows about how to observe it.

The lists of packages err on the safe side: one that is missing has its folders watched, which only costs time.
"""

from __future__ import annotations

import itertools
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator
from pathlib import PurePath
from types import FunctionType
from typing import Any, Final

import msgspec

from agentflow.execution.cache.observing.computing import parts_of_installed
from agentflow.execution.cache.observing.memos import Memo
from agentflow.execution.cache.observing.patches import bypasses_hook
from agentflow.execution.file_facts.paths import file_names, leaves
from agentflow.execution.fingerprints.cache_key import ignored_by
from agentflow.execution.fingerprints.code_hash import CodeHash
from agentflow.execution.global_state.callers import memo_name
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.bytecode import nested_code
from agentflow.introspection.call_sites import only_pauses
from agentflow.introspection.clock import ClockUse, clock_in, parses_dates
from agentflow.introspection.code_reading import reading_of

_TRANSPARENT: Final = frozenset(
    {
        *("agentflow", "IPython", "joblib", "loguru", "tenacity", "tqdm"),
        *("networkx", "numpy", "scipy", "sklearn", "statsmodels"),
        *("duckdb", "h5py", "openpyxl", "pandas", "polars", "pyarrow", "sqlalchemy", "xarray"),
        *("PIL", "matplotlib", "seaborn"),
        *("aiohttp", "httpx", "requests"),
        *("dateutil", "msgspec", "pytz", "yaml"),
        *(sys.stdlib_module_names - {"ctypes", "_ctypes", "dbm", "shelve"}),
    }
)
"""The packages whose files the hooks see, because they are opened by Python or by a hooked reader."""

_PATH_PIECE: Final = re.compile(r"(?!.*://)(?:\S*[/\\]\S*|[^\n]*\.[A-Za-z]\w{0,9})")

_NATIVE_READERS: Final = {
    "io": "FileIO",
    "cv2": "VideoCapture VideoWriter",
    "fiona": "open",
    "fitz": "open Document",
    "geopandas": "read_file to_file",
    "netCDF4": "Dataset MFDataset",
    "osgeo": "Open OpenEx",
    "pymupdf": "open Document",
    "pyogrio": "read_dataframe write_dataframe",
    "rasterio": "open",
    "safetensors": "load_file safe_open save_file",
    "soundfile": "read write SoundFile",
}
"""Functions that are known to open files in native code. If a call names one and no file is seen, one was missed."""

_FILE_SYSTEM_USES: Final = frozenset(
    {"SubTreeFileSystem", "get_file_info", "open_input_file", "open_input_stream", "open_output_stream"}
)
"""Names by which code uses the file systems of Arrow, whose methods cannot be patched."""

_REMOTE: Final = frozenset({"AzureFileSystem", "GcsFileSystem", "HadoopFileSystem", "S3FileSystem"})


# Pickled into homes: its module, its name and the order of its fields must stay.
class Hints(msgspec.Struct, frozen=True, array_like=True):
    """What reading a piece of code has shown.

    Attributes
    ----------
    uses_random : bool
        Whether it may draw from the module `random`, other than for a pause.
    names : tuple of str
        Its constants and variables that look like the names of files.
    memos : tuple of str
        The `memo_name` of each function that it reaches and that remembers its results.
    unhooked : str
        The name of a function that it reaches and that `bypasses_hook`.
    uncacheable_reason : str
        Its `_why_reads_are_hidden`.
    reading_memos : tuple of Memo
        The memoized helpers that it reaches and that may be out of date.
    has_path : bool
        Whether it has a piece of a path, or a `reader`. Only then does a file that native code writes count as its output.
    is_opaque : bool
        Whether it reaches a package that may open files in native code.
    reader : str
        A function that it names, and that is known to do so.
    places : tuple of str
        Its `places_in`.
    clocks : tuple of ClockUse
        Its `clock_in`.
    parses_dates : bool
        Whether an argument such as "today" may ask for the date.
    ignored : tuple of str
        The names that `cache_key` leaves out for any of its functions.
    """

    uses_random: bool = False
    names: tuple[str, ...] = ()
    memos: tuple[str, ...] = ()
    unhooked: str = ""
    uncacheable_reason: str = ""
    reading_memos: tuple[Memo, ...] = ()
    has_path: bool = False
    is_opaque: bool = False
    reader: str = ""
    places: tuple[str, ...] = ()
    clocks: tuple[ClockUse, ...] = ()
    parses_dates: bool = False
    ignored: tuple[str, ...] = ()


def combined(hints: Iterable[Hints]) -> Hints:
    """Return the hints about several pieces of code together.

    Examples
    --------
    >>> both = combined([Hints(names=("a.csv",)), Hints(names=("b.csv",), is_opaque=True)])
    >>> both.names, both.is_opaque
    (('a.csv', 'b.csv'), True)
    """
    fields: list[Any] = []
    for default, *values in zip(*map(msgspec.structs.astuple, (Hints(), *hints)), strict=True):
        # Tuples are joined. Of flags and texts, the first one that is set counts.
        fields.append(
            tuple(itertools.chain(*values)) if default == () else next(filter(None, values), default)
        )
    return Hints(*fields)


def hints_of(hashed: CodeHash, memos: tuple[Memo, ...] = ()) -> Hints:
    """Return the hints about the code that has been hashed, given its memoized helpers."""
    functions = hashed.functions
    own = _own_functions(hashed)
    defaults = [group for fn in own for group in (fn.__defaults__, fn.__kwdefaults__)]
    variables = list(leaves([*hashed.variables, *defaults]))
    values = [*(text for fn in own for text in reading_of(fn.__code__).strings), *variables]
    texts = [value for value in values if type(value) is str and len(value) < 10_000]
    installed = hints_of_names(hashed.installed, names_in(hashed))
    return Hints(
        uses_random=hashed.reaches_random and not only_pauses(functions),
        # Code often names a log that only some of its calls write.
        names=tuple(name for name in dict.fromkeys(file_names(values)) if not name.endswith(".log")),
        memos=tuple(filter(None, (memo_name(fn.__code__, fn.__globals__) for fn in functions))),
        unhooked=next((native.__name__ for native in hashed.natives if bypasses_hook(native)), ""),
        uncacheable_reason=_why_reads_are_hidden(functions),
        reading_memos=memos,
        has_path=installed.has_path or any(map(_is_path_piece, texts)),
        is_opaque=installed.is_opaque or hashed.is_partial,
        reader=installed.reader,
        places=tuple(dict.fromkeys(places_in(values))),
        clocks=clock_in(own, texts, variables),
        parses_dates=parses_dates(own),
        ignored=tuple(name for fn in own for name in ignored_by(fn)),
    )


def _why_reads_are_hidden(functions: Iterable[FunctionType]) -> str:
    """Return the reason not to store a result if some code uses a local file system of Arrow and declares no file."""
    names = {(name, fn) for fn in functions for code in nested_code(fn.__code__) for name in code.co_names}
    if not (uses := _FILE_SYSTEM_USES.intersection(name for name, _ in names)):
        return ""
    if any(name == "File" or _REMOTE & {name, type(fn.__globals__.get(name)).__name__} for name, fn in names):
        return ""
    return (
        f"the files of {min(uses)}() cannot be observed; use `open`, or write af.File(path) in the function"
    )


def names_in(hashed: CodeHash) -> set[str]:
    """Return the global, attribute and module names in the user's code that has been hashed."""
    return set[str]().union(*(reading_of(fn.__code__).names for fn in _own_functions(hashed)))


def _own_functions(hashed: CodeHash) -> list[FunctionType]:
    return [fn for fn in hashed.functions if is_local(fn.__globals__.get("__name__"))]


def hints_of_names(installed: Iterable[bytes], words: Collection[str] = ()) -> Hints:
    """Return the hints about some `ValueHash.installed`, given the other names in the code that uses them."""
    parts = list(map(parts_of_installed, installed))
    packages = {module.partition(".")[0] for module, _ in parts}
    names = {*words, *(name for _, name in parts)}  # the code may have imported one under another name
    readers = (
        f"{package}.{name}"
        for package, of_package in _NATIVE_READERS.items()
        if package in packages or f"_{package}" in packages
        for name in of_package.split()
        if name in names
    )
    reader = next(readers, "")
    return Hints(has_path=bool(reader), is_opaque=bool(reader) or not packages <= _TRANSPARENT, reader=reader)


def is_opaque(value: Any) -> bool:
    """Return whether a function or an object belongs to a package that may open files in native code."""
    module = getattr(value, "__module__", None) if callable(value) else type(value).__module__
    return not isinstance(module, str) or not (module.partition(".")[0] in _TRANSPARENT or is_local(module))


def places_in(values: Iterable[Any]) -> Iterator[str]:
    """Yield the paths, or their beginnings, that may lead out of the working directory.

    Examples
    --------
    >>> list(places_in(["data/", "../sales/", 5, ["/tiles/"]]))
    ['../sales/', '/tiles/']
    """
    for value in leaves(values):
        text = str(value) if isinstance(value, str | PurePath) else ""
        if text.startswith(("/", "~/", "..")) and len(text) < 1000 and text.isprintable():
            yield os.path.expanduser(text)


def _is_path_piece(text: str) -> bool:
    return len(text) < 500 and _PATH_PIECE.fullmatch(text) is not None
