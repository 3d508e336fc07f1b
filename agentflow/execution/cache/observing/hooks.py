"""The functions by which a call uses files, and what a call of each means.

Only public names are hooked. pandas, NumPy and most other libraries need no hook, because they call `open`. A hook takes the
observation and then the function's arguments.
"""

from __future__ import annotations

import glob
import os
import re
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from agentflow.execution.cache.observing.patches import Hook, HookTable
from agentflow.execution.cache.reasons import APPENDS
from agentflow.execution.file_facts.facts import DATABASE, EXISTENCE, METADATA, Aspect, display_path
from agentflow.execution.file_facts.folder_watch import WATCH
from agentflow.execution.file_facts.paths import file_names
from agentflow.execution.file_facts.replaced_files import replaced_file_reason
from agentflow.execution.global_state.callers import Caller, caller

if TYPE_CHECKING:
    from agentflow.execution.cache.observing.observation import Observation

_PATH_KEYWORDS: Final = frozenset(
    {
        *("f", "fp", "file", "file_glob", "file_globs", "file_name", "filename", "filename_or_obj"),
        *("base_dir", "path", "path_or_buffer", "path_or_paths", "paths", "root_path"),
        *("input_file", "source", "output_file", "dest", "sink"),
        *("database", "name", "store", "uri", "where"),
    }
)
_PATH_MODULES: Final = frozenset({"genericpath", "ntpath", "os", "pathlib", "posixpath"})
"""These only pass on a question of the user's code."""
_MEASURING: Final = frozenset({"stat", "lstat", "getsize", "getmtime", "getctime"})
_PATH_WORD: Final = re.compile(r"[^\s*-][^\s*]*[./\\][^\s*]+")
_VIRTUAL_PATH: Final = re.compile(r"/vsi|\w\w+:")
"""Matches GDAL's names for a part of a file, such as `NETCDF:a.nc:rain`. Only the watch of folders sees that file."""
_DATE_COMMAND: Final = re.compile(r"(?:^|\$\(|[`;|&])\s*date\b(?![^`;|&)]*\s(?:-d|--date|-r)\b)")
_STARTERS: Final = {"agentflow", "asyncio", "concurrent", "os", "subprocess", "threading"}

_SQL_PATH: Final = re.compile(
    r"""(?:\b(to|attach(?:\s+database)?|from|join)\s*|(read_\w+|\w+_scan|glob)\s*\(\s*\[?\s*)?"""
    r"""(?:'((?:[^']|'')*)'|"([^"]*)"|\b(\w+\.(?:csv|tsv|parquet|json)\b))""",
    re.IGNORECASE,
)
_DATA_FILE: Final = re.compile(r"\.(csv|tsv|txt|parquet|pq|(nd)?jsonl?|xlsx|gz|zst)$|\w/\*", re.IGNORECASE)
_SQL_RANDOM: Final = re.compile(
    r"\b(random|uuid|gen_random_uuid)\s*\(|\busing\s+sample\b|\btablesample\b", re.IGNORECASE
)
_SQL_SEED: Final = re.compile(r"\b(setseed|repeatable)\b|\((system|bernoulli|reservoir)\s*,", re.IGNORECASE)


def _path(observer: Observation, source: Any) -> tuple[str, Caller] | None:
    """Return the absolute path in an argument and the caller, if that use counts."""
    path = observer.files.path_of(source)
    if not path:
        return None
    stack = caller(5)  # this function, a hook, `notice`, and two more of this package
    if stack.is_bookkeeping:
        observer.files.logs.add(path)
        return None
    return path, stack


def _paths(observer: Observation, sources: Any) -> Iterator[tuple[str, Caller]]:
    """Do the same for an argument that may be a list."""
    for source in sources if isinstance(sources, (list, tuple)) else (sources,):
        if found := _path(observer, source):
            yield found


def _argument(at: int, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    if at < len(args):
        return args[at]
    return next((kwargs[key] for key in kwargs if key in _PATH_KEYWORDS), None)


def _mode(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    return args[1] if len(args) > 1 else kwargs.get("mode", "r")


# --- Python's files ---------------------------------------------------------------------------------------------


def _open(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    if kwargs and kwargs.get("opener"):  # it decides which file is meant, and calls `os.open`
        return
    found = _path(observer, _argument(0, args, kwargs))
    if found is None:
        return
    path, stack = found
    mode = _mode(args, kwargs)
    if "w" in mode or "x" in mode:
        observer.files.write(path, stack.memos)
    elif "a" not in mode or "+" in mode:
        observer.files.read(Aspect.CONTENTS, path, stack.memos)
        WATCH.explain(path)
    elif stack.packages - sys.stdlib_module_names - {"IPython"}:
        # A library appends, as in `to_csv(mode="a")`, so the file is no log.
        observer.uncacheable_reason = APPENDS.format(path=display_path(path))
    else:
        observer.files.logs.add(path)
        WATCH.explain(path, is_written=True)


def _open_descriptor(
    observer: Observation, path: Any, flags: int, mode: int = 0, *, dir_fd: Any = None
) -> None:
    if dir_fd is None and not os.path.isdir(path):
        access = "w" if flags & (os.O_WRONLY | os.O_TRUNC | os.O_EXCL) else "r"
        _open(observer, path, "a" if flags & os.O_APPEND else access)


def _stat(observer: Observation, path: Any, *, dir_fd: Any = None, **_: Any) -> None:
    if dir_fd is not None or (found := _path(observer, path)) is None:
        return
    absolute, stack = found
    if stack.packages <= _PATH_MODULES:
        called_by_user = stack.between[-1].f_code.co_name if stack.between else "stat"
        if called_by_user in _MEASURING:
            observer.files.read(METADATA, absolute, stack.memos)
        elif called_by_user in ("resolve", "realpath"):
            observer.files.read(EXISTENCE, absolute, stack.memos)
        else:
            observer.files.test(absolute, stack.memos)
    elif "glob" in stack.packages:  # only a pattern's matches count, not the other files of their folders
        return
    elif stack.packages <= sys.stdlib_module_names:  # it looks for the file for its own purposes
        observer.files.read(EXISTENCE, absolute, stack.memos)
    else:
        observer.files.find_to_open(absolute, stack.memos)


def _exists(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    for path, stack in _paths(observer, _argument(0, args, kwargs)):
        if stack.packages <= _PATH_MODULES:
            observer.files.test(path, stack.memos)
        else:
            _stat(observer, path)


def _follow_link(observer: Observation, path: Any, *, dir_fd: Any = None, **_: Any) -> None:
    for found, stack in _paths(observer, path if dir_fd is None else None):
        observer.files.read(Aspect.LINK, found, stack.memos)


def _list(observer: Observation, path: Any = None) -> None:
    for found, stack in _paths(observer, path or "."):
        if "glob" in stack.packages:  # see `_stat`
            continue
        observer.files.read(Aspect.NAMES, found, stack.memos)
        user_scans = stack.user and not stack.between and "scandir" in stack.user.f_code.co_names
        if user_scans and os.path.isdir(found):
            for name in os.listdir(found):  # `DirEntry.stat` cannot be hooked
                observer.files.read(Aspect.METADATA, os.path.join(found, name), stack.memos)


def _glob(observer: Observation, pathname: Any, *, root_dir: Any = None, **_: Any) -> None:
    pattern = os.fsdecode(pathname)
    root = "" if os.path.isabs(pattern) else observer.files.path_of(root_dir or ".")
    if root or os.path.isabs(pattern):
        for path, stack in _paths(observer, os.path.join(glob.escape(root), pattern)):
            observer.files.read(Aspect.MATCHES, path, stack.memos)


def _change(observer: Observation, path: Any, *_: Any, dir_fd: Any = None, **__: Any) -> None:
    for found, stack in _paths(observer, path if dir_fd is None else None):
        observer.files.write(found, stack.memos)


def _copy(observer: Observation, src: Any, dst: Any, *_: Any, **__: Any) -> None:
    _reads(0)(observer, src)
    is_into_folder = os.path.isdir(dst) and os.path.isfile(src)
    _change(observer, os.path.join(dst, os.path.basename(src)) if is_into_folder else dst)


def _make_folder(observer: Observation, path: Any, *_: Any, dir_fd: Any = None, **__: Any) -> None:
    for found, stack in _paths(observer, path if dir_fd is None else None):
        observer.files.make_folder(found, stack.memos)


def _getcwd(observer: Observation) -> None:
    observer.files.is_relative = True


def _start_program(
    observer: Observation, _process: Any, args: Any, *_: Any, cwd: Any = None, shell: bool = False, **__: Any
) -> None:
    given = list(map(os.fsdecode, args if isinstance(args, list | tuple) else [args]))
    parts = [part for word in given for part in re.findall(r"""[^\s'"<>|;=]+""", word)]
    words = [os.path.join(os.fsdecode(cwd or ""), word) for word in (*given, *parts, os.curdir)]
    places = []
    for path, stack in _paths(observer, words):
        observer.files.name(path)
        places.append(path)
        # No event reports a file that is not found.
        if not os.path.lexists(path) and _PATH_WORD.fullmatch(os.path.relpath(path)):
            observer.files.read(Aspect.EXISTENCE, path, stack.memos)
        if shell and "*" in path and not any(map(str.isspace, os.path.basename(path))):
            observer.files.read(Aspect.MATCHES, re.sub(r"\*+", "*", path), stack.memos)
    if places:
        # A library may only be asking about the machine, as joblib does with `lscpu`.
        is_users = caller().packages <= _STARTERS
        if is_users and _DATE_COMMAND.search(" ".join(given)):
            observer.note_clock("the program date")
        observer.watch(places, os.path.basename(parts[0]) if is_users and parts else "")


def _send_to_process(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    observer.watch()
    _name_files(observer, *args, *kwargs.values())


def _name_files(observer: Observation, *values: Any) -> None:
    for path, _by in _paths(observer, list(file_names(values, depth=5))):
        observer.files.name(path)


def _run_in_parallel(observer: Observation, parallel: Any, /, *_: Any, **__: Any) -> Any:
    """Note the files in the calls of joblib, as it takes them from their generator."""
    if parallel.n_jobs != 1:
        observer.watch()

    def noted(call: Any) -> Any:
        observer.notice(_name_files, (call,), {})
        return call

    return lambda run: lambda _, iterable: run(parallel, map(noted, iterable))


# --- Native readers and writers ---------------------------------------------------------------------------------


def _read_data_set(observer: Observation, source: Any) -> list[str]:
    """Note that the call reads a data set, and return its paths."""
    if isinstance(source, bytes):  # bytes are the data itself
        return []
    paths = []
    for path, stack in _paths(observer, source):
        observer.files.read_all(path, stack.memos)
        paths.append(path)
    return paths


def _reads(at: int) -> Hook:
    """Return the hook of a function that reads the data set in the argument at this position."""

    def hook(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
        _read_data_set(observer, _argument(at, args, kwargs))

    return hook


def _writes(at: int) -> Hook:
    """Return the hook of a function that writes the data set in the argument at this position."""
    return lambda observer, /, *args, **kwargs: _change(observer, _argument(at, args, kwargs))


def _watched(hook: Hook) -> Hook:
    """Extend the hook of a native reader or writer, which may open further files. No event would show a missing one."""

    def extended(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
        source = _argument(0, args, kwargs)
        if not (isinstance(source, str) and _VIRTUAL_PATH.match(source)):
            hook(observer, *args, **kwargs)
            observer.watch([path for path, _ in _paths(observer, source)])

    return extended


def _reads_or_writes(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    hook = _writes(0) if str(_mode(args, kwargs)).startswith("w") else _reads(0)
    hook(observer, *args, **kwargs)


def _xarray_reads(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    paths = _read_data_set(observer, _argument(0, args, kwargs))
    if reason := replaced_file_reason(paths):
        observer.uncacheable_reason = reason


def _declare(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    observer.declares_files = True
    _reads(1)(observer, *args, **kwargs)


def _method(hook: Hook) -> Hook:
    return lambda observer, _self, /, *args, **kwargs: hook(observer, *args, **kwargs)


def _connect(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    database = _argument(0, args, kwargs)
    if not str(database).startswith(":") and (found := _path(observer, database)):
        path, stack = found
        files = observer.files
        for suffix in ("", "-wal", ".wal"):  # the latest commits may be only in the log
            files.read(DATABASE, path + suffix, stack.memos)


def _connect_engine(observer: Observation, engine: Any, *_: Any, **__: Any) -> None:
    """Note the file of a SQLAlchemy engine, whose pool may have connected before the call."""
    if engine.name in ("sqlite", "duckdb"):
        _connect(observer, engine.url.database)


def _query(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    """Note the files that a query of DuckDB names, in its text or in its parameters."""
    pending = [*args, *kwargs.values()]
    sql = next((value for value in pending if isinstance(value, str)), "")
    if _SQL_RANDOM.search(sql) and not _SQL_SEED.search(sql):
        observer.draws.note("DuckDB", caller())
    for keyword, reader, *spellings in _SQL_PATH.findall(sql):
        text, keyword = "".join(spellings).replace("''", "'"), keyword.lower()
        if keyword == "to" and re.search(r"(?i)\bcopy\b", sql):
            _change(observer, text)
        elif keyword.startswith("attach") or reader.lower() == "sqlite_scan":
            _connect(observer, text)
        elif reader or _DATA_FILE.search(text) or os.path.isfile(text):
            _read_data_set(observer, text)
    while pending:
        value = pending.pop()
        if isinstance(value, list | tuple | dict):
            pending += value.values() if isinstance(value, dict) else value
        elif isinstance(value, str | os.PathLike) and value is not sql and _DATA_FILE.search(str(value)):
            _read_data_set(observer, value)


def _duckdb_connect(observer: Observation, /, *args: Any, **kwargs: Any) -> Any:
    if _argument(0, args, kwargs) in (None, "", ":memory:"):
        return lambda connect: lambda *args, **kwargs: observer.catalogs.add_empty(connect(*args, **kwargs))
    _connect(observer, *args, **kwargs)
    return None


def _duckdb_query(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    """Note the files of a query, and those of the views that it uses."""
    _query(observer, *args, **kwargs)
    connection, sql = observer.catalogs.split(*args, *kwargs.values())
    for name, definition in observer.catalogs.behind(connection, sql):
        if definition:
            _query(observer, definition)
        else:
            observer.uncacheable_reason = (
                f"it uses {name!r} of DuckDB, whose source cannot be observed; create it in the task"
            )
    if attaches := re.split(r"(?i)(?:^|;)\s*attach\b[^;]*", sql)[1:]:
        observer.catalogs.outdate(connection)
        if re.search(r"(?i)\bfrom\b", "".join(attaches)):
            observer.uncacheable_reason = (
                "the views of a database that it attaches cannot be observed; execute ATTACH on its own"
            )


def _duckdb_register(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    observer.catalogs.replace(*observer.catalogs.split(*args, *kwargs.values()))


def _duckdb_reads(observer: Observation, /, *args: Any, **kwargs: Any) -> None:
    """Note a source, which may follow a connection."""
    sources = [value for value in args if isinstance(value, str | os.PathLike | list | tuple)]
    _reads(0)(observer, *sources, **kwargs)


def _all(prefixes: str, names: str) -> str:
    return " ".join(prefix + name for prefix in prefixes.split(",") for name in names.split())


_POLARS_FORMATS: Final = "avro csv delta excel ipc ipc_stream json lines ndjson ods parquet"

FILE_HOOKS: Final[HookTable] = {
    "builtins": {"open": _open},
    "io": {"open": _open},
    "os": {
        "open": _open_descriptor,
        "stat lstat": _stat,
        "access": _exists,
        "readlink": _follow_link,
        "listdir scandir": _list,
        "remove unlink rmdir truncate utime": _change,
        "rename replace link": _copy,
        "symlink": _writes(1),
        "mkdir": _make_folder,
        "getcwd": _getcwd,
        "system": lambda observer, command: _start_program(observer, None, command, shell=True),
    },
    # On Windows these do not go through the functions above.
    **(
        {
            "ntpath": {"exists lexists isfile isdir": _exists, "realpath": _follow_link},
            "shutil": {"copy2": _copy},
        }
        if os.name == "nt"
        else {}
    ),
    "glob": {"iglob": _glob},
    "pathlib": {
        "Path.glob": lambda observer, root, pattern, **_: _glob(observer, pattern, root_dir=root),
        "Path.rglob": lambda observer, root, pattern, **_: _glob(observer, f"**/{pattern}", root_dir=root),
    },
    "subprocess": {"Popen.__init__": _start_program},
    "concurrent.futures.process": {"ProcessPoolExecutor.submit": _send_to_process},
    "multiprocessing.pool": {
        _all("Pool.", "apply_async imap imap_unordered map map_async starmap"): _send_to_process
    },
    "joblib": {"Parallel.__call__": _run_in_parallel},
    "sqlite3": {"connect": _connect},
    "sqlalchemy.engine": {"Engine.raw_connection": _connect_engine},
    "pyarrow": {
        "memory_map OSFile": _open,
        "input_stream": _reads(0),
        "output_stream create_memory_map": _writes(0),
    },
    "pyarrow.csv": {"read_csv open_csv": _reads(0), "write_csv": _writes(1), "CSVWriter": _writes(0)},
    "pyarrow.json": {"read_json open_json": _reads(0)},
    "pyarrow.dataset": {"dataset": _reads(0), "write_dataset": _writes(1)},
    "pyarrow.feather": {"read_table read_feather": _reads(0), "write_feather": _writes(1)},
    "pyarrow.ipc": {"open_file open_stream": _reads(0), "new_file new_stream": _writes(0)},
    "pyarrow.orc": {"read_table": _reads(0), "ORCFile.__init__": _reads(1), "ORCWriter.__init__": _writes(1)},
    "pyarrow.parquet": {
        "read_table read_metadata read_schema": _reads(0),
        "ParquetFile.__init__ ParquetDataset.__init__": _reads(1),
        "ParquetWriter.__init__": _writes(1),
    },
    "polars": {
        _all(
            "read_,scan_", f"{_POLARS_FORMATS} csv_batched ipc_schema parquet_metadata parquet_schema"
        ): _reads(0),
        _all("DataFrame.write_,LazyFrame.sink_", _POLARS_FORMATS): _writes(1),
        "SQLContext.execute": _query,
    },
    "duckdb": {
        "connect": _duckdb_connect,
        _all(",DuckDBPyConnection.", "execute sql query from_query table view"): _duckdb_query,
        _all(",DuckDBPyConnection.", "register"): _duckdb_register,
        _all(
            ",DuckDBPyConnection.", "read_csv read_json read_parquet from_csv_auto from_parquet"
        ): _duckdb_reads,
        _all("DuckDBPyRelation.to_,DuckDBPyRelation.write_", "csv parquet"): _writes(1),
    },
    "xarray": {
        _all("open_", "dataset dataarray datatree groups mfdataset"): _xarray_reads,
        "open_zarr": _reads(0),
        _all("Dataset.,DataArray.,DataTree.", "to_netcdf to_zarr"): _writes(1),
    },
    "cv2": {"imread imreadmulti": _watched(_reads(0)), "imwrite": _watched(_writes(0))},
    "geopandas": {"read_file": _watched(_reads(0))},
    "lxml.etree": {"parse": _watched(_reads(0))},
    "rasterio": {"open": _watched(_reads_or_writes)},
    "h5py": {"File.__init__": _method(_open)},
    "agentflow.execution.fingerprints.files": {"File.__new__": _declare},
}
