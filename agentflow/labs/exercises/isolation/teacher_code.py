"""The classes and functions of a test that a solution meets: messages, enums, arguments, and subclasses of the solution.

They are sent by value, each with only what it refers to, because importing their module would load the tests.
"""

from __future__ import annotations

import contextlib
import sys
import types
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import cloudpickle
import msgspec

from agentflow.check.properties import Property
from agentflow.check.shared_state import SharedState
from agentflow.errors import Unpicklable
from agentflow.errors.user_code import is_library_module, is_user_source
from agentflow.introspection.lookup import find_named
from agentflow.labs.exercises.isolation.class_outline import fingerprint
from agentflow.labs.exercises.isolation.connection import Connection, Ungradable
from agentflow.serialization.packing import pack

_PRIVATE: Final = ("agentflow.simulation.", "agentflow.check.properties", "agentflow.labs.exercises.")
"""The modules whose objects hold seeds, tests and checkers."""


@contextlib.contextmanager
def by_value(code: Any) -> Iterator[None]:
    """Make cloudpickle copy what the module of a class or function defines, and not import it."""
    name = getattr(code, "__module__", None) or "__main__"
    for each in (code, *SharedState(code).objects.values()):
        is_struct = isinstance(each, type) and issubclass(each, msgspec.Struct)
        if is_struct and each.__module__ in (name, "__main__") and not hasattr(each, "__mirrors__"):
            raise Unpicklable(
                f"{each.__name__} is a msgspec.Struct, which would lose its fields on the way to the solution's "
                "process; make it a dataclass, or import it from a module of its own"
            )
    with contextlib.ExitStack() as stack:
        if name in sys.modules and name not in ("__main__", *cloudpickle.list_registry_pickle_by_value()):
            cloudpickle.register_pickle_by_value(sys.modules[name])
            stack.callback(cloudpickle.unregister_pickle_by_value, sys.modules[name])
        yield


def package_of(code: Any) -> str:
    """Return the top-level package that defines a class or function."""
    return str(getattr(code, "__module__", "")).partition(".")[0]


def _is_teachers(code: Any, package: str) -> bool:
    """Return whether code is not a library's. `package` has the tests, and may be installed like a library."""
    if package_of(code) == "agentflow":
        return False
    is_in_package = package_of(code) == package and package not in sys.stdlib_module_names
    return is_in_package or not is_library_module(str(code.__module__))


def classes_used_by(scenario: Any, properties: Iterable[Any]) -> dict[str, type]:
    """Return the teacher's classes that a test can refer to, by their fingerprints."""
    package, found = package_of(scenario), {}
    left = [scenario, *properties]
    while left:
        for address, each in SharedState(left.pop()).objects.items():
            if address not in found and isinstance(each, Property):
                left.append(each.claim)
            found[address] = each
    # `SharedState` does not look into the functions of an installed package.
    is_installed = is_library_module(package)
    module = getattr(scenario, "__globals__", {}) if is_installed else {}
    classes = (each for each in (*module.values(), *found.values()) if isinstance(each, type))
    return {
        fingerprint(each): each
        for each in classes
        if _is_teachers(each, package) and not hasattr(each, "__mirrors__")
    }


def watch_modules(imported: Iterable[str]) -> list[SharedState]:
    """Watch the modules of this process that a student process has too, unless they are a library's."""
    modules: list[Any] = [
        sys.modules.get(name)
        for name in imported
        if name.partition(".")[0] not in ("agentflow", "__main__", "__mp_main__")
    ]
    return [
        SharedState(each)
        for each in modules
        if is_user_source(getattr(each, "__dict__", {}).get("__file__") or "")
    ]


class TeacherCode:
    """Sends classes and functions to one student process, each once.

    Attributes
    ----------
    classes : dict
        By fingerprint, the classes whose instances return to the grader as they are, and not as mirrors.
    sent : dict
        By number, the classes that were sent.
    originals : dict
        By the `id` of a class or function that was sent, what it referred to at that time.
    """

    def __init__(
        self,
        connection: Connection,
        classes: dict[str, type],
        package: str,
        exported: Callable[[Any], int | None],
    ) -> None:
        self.classes = dict(classes)
        self.sent: dict[int, type] = {}
        self.originals: dict[int, SharedState] = {}
        self.globals_ref: dict[int, dict[str, Any]] = {}
        self._connection, self._package, self._exported = connection, package, exported
        self._numbers: dict[Any, int | None] = {}

    def number(self, code: Any) -> int | None:
        """Return the number of a class or function in the student process; None if it can be imported there."""
        if code not in self._numbers:
            self._numbers[code] = None  # it may refer to itself
            if _is_teachers(code, self._package) or not _is_importable(code):
                try:
                    self._numbers[code] = self._found(code) or self._send(code)
                except BaseException:
                    del self._numbers[code]
                    raise
        return self._numbers[code]

    def _found(self, code: Any) -> int | None:
        """Return the number of the solution's own copy of a class, if it has one."""
        if not isinstance(code, type) or hasattr(code, "__mirrors__"):
            return None
        mark = fingerprint(code)
        number: int | None = self._connection.request("find", code.__module__, code.__name__, mark)
        if number is not None:
            self.classes[mark] = code
        return number

    def _send(self, code: Any) -> int:
        try:
            with by_value(code):
                pickled = pack(code, code.__name__, advice="give the solution only data", links=self)
        except Unpicklable as error:
            raise Ungradable(str(error)) from error
        number: int = self._connection.request("define", pickled, _is_teachers(code, self._package))
        if _is_teachers(code, self._package):
            self.originals[id(code)] = SharedState(code)
        if isinstance(code, type):
            self.sent[number] = code
        return number

    def persistent_id(self, value: Any) -> int | None:
        """Return the number of a class that the code which is being sent refers to."""
        if (number := self._exported(value)) is not None:
            return number
        self.check_may_send(value)
        return self.number(value) if isinstance(value, type) and _is_teachers(value, self._package) else None

    def check_may_send(self, value: Any) -> None:
        """Raise for an object that would show the test to the solution."""
        is_tests = isinstance(value, types.ModuleType) and value.__name__ == self._package != "agentflow"
        if is_tests or (not isinstance(value, type) and str(type(value).__module__).startswith(_PRIVATE)):
            raise Ungradable(
                f"it would send a {type(value).__name__} to the solution's process, which must not see seeds or checks; "
                "let arguments and subclasses refer only to data"
            )


def _is_importable(code: Any) -> bool:
    found = find_named(code.__module__, code.__qualname__)
    return found is code
