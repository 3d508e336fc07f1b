"""The main loop of a student process: it receives one event at a time and returns the node's effects.

The process never learns a test, a seed or how the run continues. The grader sends only names, messages
and the time.
"""

from __future__ import annotations

import os
import pickle
import sys
import zlib
from collections.abc import Callable
from pathlib import Path
from types import FunctionType
from typing import Any, BinaryIO

import msgspec

from agentflow.check.shared_state import SharedState
from agentflow.introspection.global_generators import SavedGenerators
from agentflow.labs.exercises.isolation.class_outline import constants_of, fingerprint, outline_of
from agentflow.labs.exercises.isolation.student_limits import Output, limit_memory, limited, set_limits
from agentflow.labs.exercises.isolation.student_node import Solution, StudentNode
from agentflow.labs.exercises.isolation.student_random import SEARCH_SEED, is_generator, seed_generators
from agentflow.runtime.class_warnings import never_called


def _classes_in(make: Any) -> list[type]:
    """Return a class, the classes nested in it, and their bases."""
    return [base for each in (make, *vars(make).values()) if isinstance(each, type) for base in each.__mro__]


def bytecode_of(make: Any, module: str = "") -> list[bytes]:
    """Return the bytecode of the methods in a class, or only of those from `module`. Names and comments do not affect it."""
    classes = [each for each in _classes_in(make) if module in ("", each.__module__)]
    return [
        each.__code__.co_code
        for owner in classes
        for each in vars(owner).values()
        if isinstance(each, FunctionType)
    ]


class Nodes:
    """The student's nodes, indexed by numbers that the grader assigns.

    Parameters
    ----------
    seconds : float
        The CPU time limit of a callback.
    output : int
        How many characters they may print.
    """

    def __init__(self, seconds: float, output: int) -> None:
        self.seconds = seconds
        self.output = Output(output)
        self._load(dict)
        self.common = Solution()
        self._exports, self._objects = self.common.exports, self.common.objects
        self._defined: list[tuple[str, SharedState]] = []

    # --- the class ----------------------------------------------------------------------------------------

    def take(self, pickled: bytes) -> None:
        """Load the class from its pickle."""
        self._load(pickle.loads(pickled))

    def look(self, cells: list[str], name: str, file: str, seconds: float) -> str:
        """Load the class from the cells of a file; return the reason if they do not define it."""
        from agentflow.labs.exercises.isolation.student_notebook import class_in

        found, wrong = class_in(cells, name, Path(file), seconds, self.output)
        if found is not None:
            self._load(found)
        return wrong

    def _load(self, make: Callable[[], Any]) -> None:
        self.make = make
        # A draw changes a shared generator, but tells the other nodes nothing.
        generators = {key for key, each in SharedState(make).objects.items() if is_generator(each)}
        self.shared_state = SharedState(make, without=generators)
        self._class_state = SharedState(make, has_globals=False, without=generators)
        self._of_solution = generators | self.shared_state.objects.keys()
        self._is_isolated = False
        self._reset_generators()

    def _reset_generators(self) -> None:
        seed_generators(SEARCH_SEED)
        self._search_stream: SavedGenerators | None = None
        """Where the next search continues to draw, if a simulation has used the generators since the last."""

    def imported(self) -> list[str]:
        """Return the names of the modules in this process."""
        return list(sys.modules)

    def modules(self) -> list[str]:
        """Return the modules that define the class, the classes nested in it, and their bases."""
        return [each.__module__ for each in _classes_in(self.make)]

    def bytecode(self) -> list[bytes]:
        """Return the bytecode of their methods."""
        return bytecode_of(self.make)

    def isolate(self) -> None:
        """Until the next call of `shared`, undo the changes to shared variables after each step."""
        self._is_isolated = True

    def shared(self) -> tuple[str, bool, str]:
        """Reset the shared state, and report its changes.

        Return a variable that all nodes share and one has changed, whether only globals that can be reset have changed,
        and an object of the test that has.
        """
        self.output.forget()
        self._reset_generators()
        name, borrowed = self.shared_state.changed(), ""
        self._is_isolated, is_global = False, not self._class_state.has_changed()
        self.shared_state.restore()
        for what, state in (*self._defined, *self.common.borrowed):
            if state.has_changed():
                borrowed = what or repr(state.changed())
                state.restore()
        self.common.borrowed.clear()
        return name, is_global and not self.shared_state.has_changed(), borrowed

    def diagnose(self, histories: list[list[bytes]]) -> tuple[list[str], list[str]]:
        """Return the mistakes in the class and in nodes that repeat these steps, and remarks that may be beside the point."""
        from agentflow.labs.exercises.isolation.student_probe import Probe

        roles = [each for each in (self.make, *vars(self.make).values()) if isinstance(each, type)]
        unused = [warning.text for role in roles for warning in never_called(role, roles)]
        probe = Probe(self.common, self.shared_state.restore)
        with limited(self.seconds):
            for steps in histories:
                probe.observe(steps)
        self.shared()
        mistakes, remarks = probe.findings()
        return unused + mistakes, remarks

    # --- mirrors ------------------------------------------------------------------------------------------

    def solution(self) -> bytes:
        """Return the class."""
        return self._exports.dumps((None, self.make))

    def outline(self, number: int) -> bytes:
        """Describe a class, in JSON."""
        return msgspec.json.encode(outline_of(self._exports.objects[number], self._exports.number))

    def constants(self, number: int) -> bytes:
        """Return the constants of a class."""
        return self._exports.dumps((None, constants_of(self._exports.objects[number])))

    def find(self, module: str, name: str, mark: str) -> int | None:
        """Return the number of a class of the teacher's, if the solution has it already."""
        for each in (*self.shared_state.objects.values(), getattr(sys.modules.get(module), name, None)):
            if isinstance(each, type) and each.__name__ == name and fingerprint(each) == mark:
                return self._exports.number(each)
        return None

    def define(self, pickled: bytes, is_watched: bool) -> int:
        """Load a class or function of a test, and return its number."""
        with limited(self.seconds):
            code = self._exports.loads(pickled)
        if is_watched:
            self._defined.append(("", SharedState(code, without=self._of_solution)))
        return self._exports.number(code)

    # --- nodes and searches -------------------------------------------------------------------------------

    def advance(self, number: int, steps: list[bytes]) -> tuple[Any, ...]:
        """Run steps on a node, which the first creates if it is new; return the last result, and the attributes."""
        if number not in self._objects:
            self._objects[number] = StudentNode(self.common)
        node = self._objects[number]
        self._search_stream = self._search_stream or SavedGenerators()
        with limited(self.seconds):
            for step in steps:
                # This is for a method that the test calls; callbacks get their own seeds.
                seed_generators(zlib.crc32(step))
                result = self._attempt(node.run, step)
            return self._exports.dumps(result, node.known), *node.report()

    def begin_search(self, number: int, setting: bytes) -> None:
        """Create a search."""
        from agentflow.labs.exercises.isolation.student_search import StudentSearch

        self._objects[number] = StudentSearch(self.common, *self._exports.loads(setting))

    def search(self, number: int, call: bytes) -> bytes:
        """Call a method of a search."""
        if self._search_stream is not None:
            self._search_stream.restore()
            self._search_stream = None
        with limited(self.seconds):
            name, *args = self._exports.loads(call)
            return self._exports.dumps(self._attempt(getattr(self._objects[number], name), *args))

    def forget(self, numbers: list[int]) -> None:
        """Free the nodes and searches that the grader has no reference to."""
        with limited(self.seconds):
            for number in numbers:
                if isinstance(gone := self._objects.pop(number, None), StudentNode):
                    gone.close()

    def _attempt(self, function: Callable[..., Any], *args: Any) -> tuple[BaseException | None, Any]:
        """Return the exception or the result of a call."""
        try:
            return None, function(*args)
        except BaseException as error:  # the grader raises it again
            return error, None
        finally:
            if self._is_isolated:
                self.shared_state.restore()


# --- the protocol ---------------------------------------------------------------------------


def serve() -> None:
    """Handle the grader's requests until it closes the pipe."""
    # The pipes move to other descriptors, so that a node's input and output cannot corrupt the protocol.
    inlet, outlet = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    with open(os.devnull, "r+b") as nowhere:
        for number in (0, 1, 2):
            os.dup2(nowhere.fileno(), number)
    settings: dict[str, Any] = _read_request(inlet) or {}
    nodes = Nodes(settings["seconds"], settings["output"])
    sys.stdout = sys.stderr = nodes.output
    set_limits()
    limit_memory(settings["megabytes"])
    while (asked := _read_request(inlet)) is not None:
        what, *args = asked
        failure, answer, nodes.common.work_s = "", None, 0.0
        try:
            answer = getattr(nodes, what)(*args)
        except BaseException as error:  # SystemExit too
            failure = f"{type(error).__name__}: {error}"
        data = pickle.dumps((failure, answer, nodes.output.take(), nodes.common.work_s))
        outlet.write(len(data).to_bytes(4, "big") + data)
        outlet.flush()


def _read_request(inlet: BinaryIO) -> Any:
    size = inlet.read(4)
    return pickle.loads(inlet.read(int.from_bytes(size, "big"))) if size else None
