"""Finds the state that calls use beyond their function's own variables: that of classes and of imported modules.

Under `executor="auto"`, each thread and each process has a copy of the function's globals. That copy leaves out two things:

- Classes. A process has its own copy of a notebook's class, but a thread normally uses the program's class. It would see
  the program's class attributes, and through the methods the program's globals.
- Modules. A thread shares them with the program, and a process imports its own.

A call must give the same answer on both, so `placer` asks what the calls use of either, on the submitting thread. The
answers come from reading bytecode, in which an `Access` is one use of a variable. Code is *sent by value* if a process
cannot import it, and `is_local` if it is the user's own and not installed.
"""

from __future__ import annotations

import enum
import inspect
import logging
from collections.abc import Iterator, Sequence
from types import FunctionType, ModuleType
from typing import Any, Final

from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.search import Access, Reached, Search
from agentflow.execution.task_context.copied_variables import is_sent_by_value
from agentflow.introspection.parameter_writes import WRITES
from agentflow.introspection.reach import ABSENT, CONTAINERS, imported_name
from agentflow.objects.sizes import is_pandas

_MODULES_WITHOUT_REGISTRY: Final = ("abc", "builtins", "enum", "typing")
"""Their metaclasses and base classes keep no registry of classes by name."""

_PICKLERS: Final = ("joblib.dump", "pickle.dump", "pickle.dumps", "torch.save")


class ClassAndModuleState:
    """Answers questions about the functions and classes of some calls. The submitting thread owns it.

    An answer that describes something is a phrase for `run.explain()`. It is "" if there is nothing of the kind.

    Examples
    --------
    >>> __name__ = "__main__"  # as in a notebook
    >>> class Client:
    ...     pause = 0.5
    >>> ClassAndModuleState(Search(), [Client]).describe_class_data()
    '`pause` of the class Client'
    """

    def __init__(self, search: Search, code: Sequence[Any]) -> None:
        self._search = search
        self._users_code = [
            obj for obj in code if isinstance(obj, FunctionType | type) and is_local(obj.__module__)
        ]
        sent_by_value = list(filter(is_sent_by_value, self._users_code))
        self._sent_classes = [obj for obj in sent_by_value if isinstance(obj, type)]
        self._sent_functions = [obj for obj in sent_by_value if type(obj) is FunctionType]
        reached = search.reached(code)
        self._accesses = reached.accesses
        self._mentioned_names = reached.names

    # --- Classes --------------------------------------------------------------------------------------------

    def describe_class_data(self) -> str:
        """Describe a class attribute, or a global of a method, that the calls may read.

        If there is one, each thread needs its own copies of the classes.
        """
        for cls in self._sent_classes:
            names = [*self._attributes_read(cls), *_variables_of_methods(self._search.reached([cls]))]
            if names:
                return f"`{names[0]}` of the class {cls.__name__}"
        return ""

    def _attributes_read(self, cls: type) -> Iterator[str]:
        """Yield the data attributes of a class that the calls may read.

        Copies of classes slow down every call, so the attributes that are not the program's state are left out::

            class Color(enum.Enum):
                RED = 1             # no: it cannot change

            @dataclass
            class Point:
                x: int = 0          # no: each instance has its own, unless the code says `Point.x`

            class Shape(abc.ABC):
                sides = 3           # only if the code mentions `sides`: a base adds attributes too, here `_abc_impl`

            class Client:
                pause = 0.5         # yes: without a base class, every attribute is the user's
        """
        if issubclass(cls, enum.Enum):
            return
        read_on_class = {each.use.path[0] for each in self._accesses if each.value is cls and each.use.path}
        fields = getattr(cls, "__dataclass_fields__", ())
        has_base = cls.__bases__ != (object,)
        for name, value in vars(cls).items():
            is_users = not has_base or name in self._mentioned_names
            may_be_read = name in read_on_class or (is_users and name not in fields)
            if may_be_read and not _is_special(name) and _is_data(value):
                yield name

    def uncopyable_for_threads(self, class_data: str) -> str:
        """Describe something of which a thread cannot have a copy, so that the calls need processes.

        `class_data` is the phrase from `describe_class_data`. If it is not empty, each thread would need copies of the
        classes. There are two cases. Copying a class may change the program::

            class Reader(plugins.Plugin):  # `Plugin.__init_subclass__` would register the copy as "Reader"
                encoding = "utf-8"

        And `pickle` refuses a thread's copy of a function or a class, because `__main__` has another under that name::

            def train(rows):
                pickle.dumps(Model(rows, key=by_date))  # `by_date` is a function of the notebook
        """
        copies_classes = bool(class_data)
        if copies_classes and not all(map(_can_be_defined_again, self._sent_classes)):
            return class_data
        copies_helpers = len(self._sent_functions) > 1  # one is the called function itself
        if copies_classes or copies_helpers:
            for access in self._accesses:
                if _is_pickler(access):
                    return f"the code that {access.value.__name__} saves"
        return ""

    # --- Modules --------------------------------------------------------------------------------------------

    def module_variables(self) -> list[tuple[str, str]]:
        """List what the calls use of the user's imported modules, as the names of a module and of its variable.

        `loading` checks that a new process has the same values. After `from helpers import clean`, the code
        `clean(helpers.RATE)` gives `("helpers", "clean")` and `("helpers", "RATE")`.
        """
        found = []
        for code in self._users_code:
            if not is_sent_by_value(code):
                outermost_name = code.__qualname__.partition(".")[0]  # for a method, its class
                found.append((code.__module__, outermost_name))
        for access in self._accesses:
            found += [(module.__name__, name) for module, name in access.members if is_local(module.__name__)]
        return list(dict.fromkeys(found))

    def imports(self) -> list[str]:
        """List the modules of the `import` statements inside the functions, if the program has imported them too."""
        found = []
        for access in self._accesses:
            is_import_statement = access.use.path is None  # any other use has a tuple, which may be empty
            if is_import_statement and access.value is not ABSENT:
                found.append(imported_name(access.use, access.fn))
        return found

    def write_only_module_variable(self) -> str:
        """Name a *log*: a container, a counter or an array of an imported module that the calls write but never read.

        Only the program can be its reader, and writes in a process would not reach it. So the calls stay on threads::

            # In the module `helpers`:
            seen.append(x)              # a log
            count += 1                  # a log
            grid[x] = 1                 # a log
            if x not in memo:           # no log: the calls read it, and each process can fill its own
                memo[x] = f(x)

            # In a notebook:
            helpers.seen.append(x)      # a log
            rows.append(x)              # no log: threads have copies of a notebook's globals too
        """
        written = []
        read = set()
        for access in self._accesses:
            is_in_imported_module = bool(access.members) or not is_sent_by_value(access.fn)
            if not _writes_data(access):
                read.add(access.name)
            elif is_in_imported_module:
                written.append(access.name)
        return next((name for name in written if name not in read), "")


def namespaces_in(reached: Reached) -> set[type]:
    """Return the *namespaces*: classes that only hold settings, and that some code uses only as in `Config.rate`.

    The snapshot copies such a class like any other global, so threads need no copies of the other classes for it.

    Examples
    --------
    >>> __name__ = "__main__"  # as in a notebook
    >>> class Config:
    ...     rate = 2
    >>> namespaces_in(Search().reached([lambda x: Config.rate * x])) == {Config}
    True

    Any other use may depend on the identity of the class:

    >>> namespaces_in(Search().reached([lambda x: isinstance(x, Config) and Config.rate]))
    set()
    """
    used_for_attribute = set()
    used_itself = set()
    for access in reached.accesses:
        if type(access.value) is not type:
            continue
        if access.use.path:
            used_for_attribute.add(access.value)
        else:
            used_itself.add(access.value)
    return set(filter(_holds_only_settings, used_for_attribute - used_itself))


# --- Helpers for classes ----------------------------------------------------------------------------------------


def _variables_of_methods(of_class: Reached) -> Iterator[str]:
    """Yield the program's variables that the methods of a class use, also through the functions that they call.

    ::

        def get(self, page):
            log.info(page)                  # no: a logger, like a function or a module, is not data
            return fetch(BASE_URL + page,   # yes: `BASE_URL`
                         Config.timeout)    # yes: `Config`, which only holds settings
    """
    for access in of_class.accesses:
        fn, use, value = access.fn, access.use, access.value
        # For `tags: list = field(default_factory=list)`, a dataclass generates an `__init__` with variables of its own.
        is_generated = fn.__code__.co_qualname.startswith("__create_fn__")
        is_variable = use.scope == "closure" or use.name in fn.__globals__  # not a built-in
        is_users_variable = is_variable and not is_generated and not _is_special(use.name)
        if is_users_variable and is_sent_by_value(fn) and (_is_data(value) or _holds_only_settings(value)):
            yield use.name


def _can_be_defined_again(cls: type) -> bool:
    """Return whether copying a class leaves the program as it is. An imported base or metaclass may register the copy."""

    def may_have_registry(owner: type) -> bool:
        # A class that is sent by value is copied together with its registry.
        return not is_sent_by_value(owner) and owner.__module__ not in _MODULES_WITHOUT_REGISTRY

    bases_with_hook = [base for base in cls.__mro__ if "__init_subclass__" in vars(base)]
    metaclass = type(cls)
    return not any(map(may_have_registry, [*bases_with_hook, metaclass]))


def _is_pickler(access: Access) -> bool:
    """Return whether an access names one of the `_PICKLERS`."""
    return bool(access.members) and ".".join([access.value.__name__, *(access.use.path or ())]) in _PICKLERS


def _holds_only_settings(value: Any) -> bool:
    """Return whether a value is a class that is sent by value, and has data but no methods, bases or subclasses."""
    if type(value) is not type:
        return False
    has_relatives = value.__bases__ != (object,) or bool(value.__subclasses__())
    if has_relatives or "__init__" in vars(value):
        return False
    members = [member for name, member in vars(value).items() if not _is_special(name)]
    return bool(members) and all(map(_is_data, members)) and is_sent_by_value(value)


def _is_special(name: str) -> bool:
    """Return whether a name is one of Python's own, such as `__doc__`."""
    return name.endswith("__")


def _is_data(value: Any) -> bool:
    """Return whether a value is state of the program, as opposed to code, a property or a logger."""
    is_code = (
        inspect.isroutine(value) or hasattr(type(value), "__get__") or isinstance(value, ModuleType | type)
    )
    return not (is_code or value is ABSENT or isinstance(value, logging.Logger))


# --- Helpers for modules ----------------------------------------------------------------------------------------


def _writes_data(access: Access) -> bool:
    """Return whether an access writes to a container, a number or an array. Every other counts as a read."""
    target = access.target
    if isinstance(target, (*CONTAINERS, int, float)):
        # `is_store` covers `count += 1` as well as `seen[key] = 1`.
        return access.use.is_store or not WRITES.isdisjoint(access.attributes[:1])
    # The methods of arrays do not count: `frame.add(1)` returns a new DataFrame.
    return access.use.is_store and (is_pandas(target) or type(target).__name__ == "ndarray")
