"""The version by which the code of an installed package is known. It is the same whether or not the package is imported.

A package from an index is known by its release. One from a repository, a folder or an archive keeps its version number
through many edits, so it is also known by the digest of its files, as its installer has recorded them. Installing the same
files again changes neither.

Up to release 0.9 a package had a *former* version: its number alone, or the stamp of its file if its distribution has another
name, as with `sklearn`. The entries of that time are found under `former_versions`.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib.util
import itertools
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextvars import Context, ContextVar
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import FunctionType
from typing import Final, NamedTuple

from agentflow._util.context_variables import setting
from agentflow._util.stored_names import NAME_IN_KEYS
from agentflow._util.system.packages import version_in_use
from agentflow.execution.fingerprints.files import stamp_of
from agentflow.executors.own_modules import module_attribute
from agentflow.introspection.bytecode import nested_code


class PackageVersion(NamedTuple):
    """The version of a package, and its former one."""

    text: str
    former: str
    built_at: float = 0.0
    """When it was installed, unless it comes from an index. Its former version says nothing about earlier results."""
    record: str = ""
    """The list of its files, unless it comes from an index."""


_UNVERSIONED: Final = PackageVersion("", "")

_imported: Final[dict[str, tuple[object, PackageVersion]]] = {}
"""The version of each imported package, with its spec, which a reload replaces. Any thread sets an entry."""

_gives_former: Final = ContextVar("agentflow_former_versions", default=False)
_renamed: Final[ContextVar[set[PackageVersion] | None]] = ContextVar("agentflow_versions_met", default=None)


def version_of(module: str) -> str:
    """Return the name of an installed module with the version of its package."""
    version = _version(module.partition(".")[0])
    if version.text != version.former and (met := _renamed.get()) is not None:
        met.add(version)
    # A module of ours keeps its name in keys when it moves. Otherwise results that use it would be computed again.
    return f"{NAME_IN_KEYS.get(module, module)} {version.former if _gives_former.get() else version.text}"


def updated_version(recorded: str, created: float) -> str:
    """Return the `version_of` a module if an entry from some time has its former version, and otherwise what it has."""
    module, _, text = recorded.partition(" ")
    version = _version(module.partition(".")[0])
    return f"{module} {version.text}" if text == version.former and created > version.built_at else recorded


@contextlib.contextmanager
def noting_versions() -> Iterator[set[PackageVersion]]:
    """Yield a set that gets the versions that a block reads, if they differ from the former ones."""
    met: set[PackageVersion] = set()
    with setting(_renamed, met):
        yield met


def former_versions(*, are_used: bool = True) -> contextlib.AbstractContextManager[object]:
    """Make `version_of` return the former versions within a block, or the present ones."""
    return setting(_gives_former, are_used)


def file_of(top: str) -> str | None:
    """Return the file of a top-level module, without importing it."""
    if top in sys.modules:
        return getattr(sys.modules[top], "__file__", None)
    spec = importlib.util.find_spec(top) if top else None
    return None if spec is None else spec.origin


def _version(top: str) -> PackageVersion:
    # An upgrade keeps the results of tasks that use agentflow; see `cache.keys.KEY_VERSION`.
    if top in sys.stdlib_module_names or top == "agentflow":
        return _UNVERSIONED
    spec = module_attribute(sys.modules.get(top), "__spec__")
    known_spec, known = _imported.get(top, (None, _UNVERSIONED))
    is_known = spec is not None and known_spec is spec
    if is_known and not known.record:
        return known
    # An empty context keeps the cache from taking these files for those of a task.
    if is_known and Context().run(_installed_at, known.record) == known.built_at:
        return known
    version = Context().run(_read_version, top)
    if spec is None:  # a task would import what is installed by then
        return version
    is_replaced = version.text != known.text if is_known else Context().run(_has_older_code, top, version)
    if is_replaced:
        # This process has the old code and a new one imports the new, so no other program may get the results of either.
        unique = f"replaced-{os.urandom(8).hex()}"
        version = version._replace(text=unique, former=unique)
    _imported[top] = spec, version
    return version


def _read_version(top: str) -> PackageVersion:
    number = version_in_use(top) or _number_in_metadata(top)
    owners = _distributions_of(top)
    former = number or str(stamp_of(file_of(top) or ""))
    text = number or ",".join(owner.stem for owner in owners) or former
    built = [owner / "RECORD" for owner in owners if _is_from_outside_an_index(owner)]
    if not built:
        return PackageVersion(text, former)
    latest = str(max(built, key=_installed_at))
    return PackageVersion(f"{text}+{_digest_of_files(built)}", former, _installed_at(latest), latest)


def _number_in_metadata(top: str) -> str:
    from importlib import metadata  # slow to import, with `email` and `zipfile`

    try:
        return metadata.version(top)
    except (metadata.PackageNotFoundError, ValueError):  # the distribution has another name
        return ""


def _distributions_of(top: str) -> Sequence[Path]:
    """Return the metadata folders of the distributions that have installed a top-level module or a namespace package."""
    spec = module_attribute(sys.modules.get(top), "__spec__")
    if spec is None and top and top not in sys.modules:
        spec = importlib.util.find_spec(top)
    if spec is None:
        return ()
    places = spec.submodule_search_locations or ([spec.origin] if spec.has_location else [])
    folders = [Path(place).parent for place in places if os.path.exists(place)]
    changed = {folder: folder.stat().st_mtime_ns for folder in folders}
    return [each for pair in changed.items() for each in _owners_in(*pair, top, not spec.has_location)]


@functools.lru_cache(256)
def _owners_in(folder: Path, _changed_ns: int, top: str, is_namespace: bool) -> list[Path]:
    """Search the lists of files in a folder. `metadata.packages_distributions` takes seconds for that."""
    names = sorted(name for name in os.listdir(folder) if name.endswith(".dist-info"))
    # Most modules abbreviate their distribution, as `sklearn` does, so the search usually ends with the first list.
    abbreviated = re.compile(".*".join(map(re.escape, top)), re.IGNORECASE)
    names.sort(key=lambda name: (name.lower().partition("-")[0] != top.lower(), not abbreviated.search(name)))
    beginnings = f"\n{top}/".encode(), f"\n{top}.".encode()
    records = ((name, b"\n" + _contents_of(folder / name / "RECORD")) for name in names)
    owners = (folder / name for name, record in records if any(each in record for each in beginnings))
    return list(itertools.islice(owners, None if is_namespace else 1))


def _is_from_outside_an_index(distribution: Path) -> bool:
    """Return whether it has the file of PEP 610. Conda leaves that in the releases that it has built."""
    return (distribution / "direct_url.json").exists() and _contents_of(
        distribution / "INSTALLER"
    ).strip() != b"conda"


def _digest_of_files(records: Sequence[Path]) -> str:
    """Return a digest of the names and hashes in some lists of files, without what each installation writes anew."""
    lines = [line for record in records for line in _contents_of(record).splitlines()]
    own = [
        line for line in lines if not (line.startswith(b"../") or b".dist-info/" in line or b".pyc," in line)
    ]
    return hashlib.sha256(b"\n".join(sorted(own))).hexdigest()[:16]


def _contents_of(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:  # not every installer writes it
        return b""


def _installed_at(record: str | Path) -> float:
    try:
        return os.stat(record).st_mtime
    except FileNotFoundError:  # another version has replaced it
        return 0.0


def _has_older_code(top: str, version: PackageVersion) -> bool:
    """Return whether a package was installed while this process ran, which has other functions than its files."""
    if not version.record or sys.platform == "emscripten":
        return False
    import psutil

    # The start of a process is known only to within a second.
    if version.built_at < psutil.Process().create_time() - 2:
        return False
    return any(_has_other_functions(name) for name in sys.modules.copy() if name.partition(".")[0] == top)


def _has_other_functions(name: str) -> bool:
    module = sys.modules.get(name)
    file = module_attribute(module, "__file__")
    if not (isinstance(file, str) and file.endswith(".py")):
        return False
    try:
        in_file = SourceFileLoader(name, file).get_code(name)
    except (OSError, SyntaxError):  # it is not the file that was imported
        return True
    known = set(nested_code(in_file)) if in_file else set()
    values = list(vars(module).values())
    values += [member for value in values if isinstance(value, type) for member in vars(value).values()]
    codes = (value.__code__ for value in values if type(value) is FunctionType)
    return any(code.co_filename == file and code not in known for code in codes)
