"""Makes the files of a commit importable, in this process and in those of workers.

Each tree is a separate package, named `git_` plus a hash, so the modules of two commits never mix. Imports in
its code search the tree first. Nothing is written to disk.

A pickle of a function or class from such a module includes its tree, so any process with agentflow can load
it. Stored pickles refer to `tree_of`, `_found` and `_function_of` by name.
"""

from __future__ import annotations

import builtins
import hashlib
import importlib.abc
import importlib.util
import io
import sys
import threading
import types
import zipfile
from collections.abc import Callable, Mapping, Sequence
from importlib.machinery import ModuleSpec
from importlib.resources.abc import TraversableResources
from typing import Any, Final

from agentflow.errors import InvalidConfig
from agentflow.serialization.pickling import add_reducer
from agentflow.user_files.text import wide_encoding

DOT: Final = "\u2024"
"""Replaces a dot in a folder's name, which would otherwise separate modules."""

SOURCES: Final = "src"
"""The folder in which many repositories keep their packages."""

_trees: dict[str, SourceTree] = {}
_lock = threading.Lock()


class SourceTree:
    """The files of a commit, as seen by a program in one of its folders.

    Parameters
    ----------
    commit : str
        The commit's hash.
    folder : str
        The program's folder. Imports search it first, then the root, then `src`.
    packed : bytes
        The files, as a zip archive.

    Attributes
    ----------
    package : str
        The name of the package that contains its modules.
    """

    def __init__(self, commit: str, folder: str, packed: bytes) -> None:
        self.commit, self.folder, self.packed = commit, folder, packed
        self.package = package_of(commit, folder)
        self._archive = zipfile.ZipFile(io.BytesIO(packed))
        self._files = frozenset(self._archive.namelist())
        self._folders = frozenset(
            name[:at] for name in self._files for at, letter in enumerate(name) if letter == "/"
        )
        self._roots = tuple(dict.fromkeys((folder, "", SOURCES)))
        self.builtins = {**vars(builtins), "__import__": self._import}

    def __reduce__(self) -> tuple[Any, ...]:
        return tree_of, (self.commit, self.folder, self.packed)

    def read(self, path: str) -> bytes:
        """Return a file's contents."""
        return self._archive.read(path)

    def files_in(self, folder: str) -> Any:
        """Return a folder for `importlib.resources`."""
        return zipfile.Path(self._archive, f"{folder}/" if folder else "")

    def module(self, path: str) -> types.ModuleType:
        """Import the module at a path."""
        stem = path.removesuffix(".py").removesuffix("/__init__")
        return importlib.import_module(self._name_of(stem))

    def find(self, name: str) -> ModuleSpec | None:
        """Return the spec of one of the tree's modules, given its full name."""
        stem = "/".join(part.replace(DOT, ".") for part in name.split(".")[1:])
        inside = f"{stem}/__init__.py" if stem else "__init__.py"
        if stem and inside in self._files:
            loader, is_package = TreeLoader(self, stem, inside), True
        elif f"{stem}.py" in self._files:
            loader, is_package = TreeLoader(self, stem.rpartition("/")[0], f"{stem}.py"), False
        elif not stem or stem in self._folders:  # a folder is a package, with or without an __init__.py
            loader, is_package = TreeLoader(self, stem, ""), True
        else:
            return None
        origin = loader.get_filename(name)
        return importlib.util.spec_from_loader(name, loader, origin=origin, is_package=is_package)

    def _name_of(self, stem: str) -> str:
        return ".".join([self.package, *(part.replace(".", DOT) for part in stem.split("/") if part)])

    def _import(
        self,
        name: str,
        globals: Mapping[str, Any] | None = None,  # noqa: A002
        locals: Mapping[str, Any] | None = None,  # noqa: A002
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> types.ModuleType:
        """Implement `__import__` for the tree's modules."""
        top = name.partition(".")[0]
        root = None if level or top in sys.stdlib_module_names else self._root_of(top)
        if root is None:
            return __import__(name, globals, locals, fromlist or (), level)
        within = self._name_of(root)
        found = __import__(f"{within}.{name}", globals, locals, fromlist or (), 0)
        return found if fromlist else sys.modules[f"{within}.{top}"]

    def _root_of(self, top: str) -> str | None:
        """Return the root folder that contains a top-level module, or None if it is not in the tree."""
        for root in self._roots:
            stem = f"{root}/{top}" if root else top
            if f"{stem}.py" in self._files or f"{stem}/__init__.py" in self._files:
                return root
        for root in self._roots:
            # As with namespace packages, a folder without an __init__.py counts only if no other module has
            # the name.
            if f"{root}/{top}".strip("/") in self._folders:
                is_elsewhere = top in sys.modules or importlib.util.find_spec(top) is not None
                return None if is_elsewhere else root
        return None


class TreeLoader(importlib.abc.SourceLoader):
    """Loads one module of a tree, and provides its source to tracebacks and debuggers.

    Parameters
    ----------
    tree : SourceTree
        The tree that contains the module.
    folder : str
        The folder in which `importlib.resources` finds its data files.
    file : str
        The path of its source; empty for a folder without an `__init__.py`.
    """

    def __init__(self, tree: SourceTree, folder: str, file: str) -> None:
        self._tree = tree
        self._folder = folder
        self._file = file

    def exec_module(self, module: types.ModuleType) -> None:
        """Run the module's code, with imports that search the tree."""
        # Python's own error for such a file only says that it has null bytes.
        if self._file and (encoding := wide_encoding(self._tree.read(self._file))):
            raise InvalidConfig(
                f"{self._file} is in {encoding}, which Python cannot run; save it as UTF-8", field="path"
            )
        vars(module)["__builtins__"] = self._tree.builtins
        super().exec_module(module)

    def get_filename(self, name: str) -> str:
        """Return the file's name in the form that `git show` accepts."""
        return f"{self._tree.commit[:12]}:{self._file}"

    def get_data(self, path: str) -> bytes:
        """Return a file of the commit."""
        file = path.partition(":")[2]
        try:
            return self._tree.read(file) if file else b""
        except KeyError:
            raise FileNotFoundError(f"commit {self._tree.commit[:12]} has no file {file!r}") from None

    def get_resource_reader(self, name: str) -> Any:
        """Let `importlib.resources.files(__package__)` find the files beside a module."""
        return _Resources(self._tree, self._folder)


class _Resources(TraversableResources):
    def __init__(self, tree: SourceTree, folder: str) -> None:
        self._tree = tree
        self._folder = folder

    def files(self) -> Any:
        """Return the folder."""
        return self._tree.files_in(self._folder)


def tree_of(commit: str, folder: str, packed: bytes) -> SourceTree:
    """Return this process's tree for a commit and folder, creating it if necessary."""
    package = package_of(commit, folder)
    with _lock:
        if TreeFinder not in sys.meta_path:
            sys.meta_path.append(TreeFinder)
        if package not in _trees:
            _trees[package] = SourceTree(commit, folder, packed)
        return _trees[package]


def package_of(commit: str, folder: str) -> str:
    """Return the name of a tree's package, which is the same in every process."""
    return "git_" + hashlib.sha256(f"{commit}/{folder}".encode()).hexdigest()[:16]


# --- importing and pickling ------------------------------------------------------------------------------------


class TreeFinder:
    """Finds the modules of all trees. It stays in `sys.meta_path`, since their functions may import at any time."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: types.ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module whose name begins with a tree's package."""
        tree = _trees.get(name.partition(".")[0])
        return None if tree is None else tree.find(name)


def _reduce(thing: Any, usual: Callable[[Any], Any]) -> Any:
    """Pickle a tree's function, class or module as the tree and a qualified name."""
    is_module = isinstance(thing, types.ModuleType)
    module = thing.__name__ if is_module else getattr(thing, "__module__", None)
    tree = _trees.get(module.partition(".")[0]) if isinstance(module, str) else None
    if tree is None or not isinstance(module, str):
        return usual(thing)
    if is_module:
        return _found, (tree, module, "")
    try:
        if _found(tree, module, thing.__qualname__) is thing:
            return _found, (tree, module, thing.__qualname__)
    except AttributeError:
        pass
    reduced = usual(thing)
    if isinstance(thing, types.FunctionType) and isinstance(reduced, tuple):
        # It cannot be found by name, like a lambda or a function that a decorator has replaced, so pickle its
        # code.
        return _function_of, (tree, *reduced[:2]), *reduced[2:]
    return reduced


def _found(tree: SourceTree, module: str, name: str) -> Any:
    found: Any = importlib.import_module(module)
    for part in name.split(".") if name else ():
        found = getattr(found, part)
    return found


def _function_of(tree: SourceTree, make: Callable[..., types.FunctionType], given: tuple[Any, ...]) -> Any:
    """Rebuild a function so that its imports search the tree."""
    made = make(*given)
    made.__globals__["__builtins__"] = tree.builtins
    return types.FunctionType(
        made.__code__, made.__globals__, made.__name__, made.__defaults__, made.__closure__
    )


add_reducer(_reduce)
