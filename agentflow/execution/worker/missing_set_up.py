"""Warns if calls of `executor="auto"` that have fallen back to threads lack what the initializer has set up.

On a cluster with an initializer such calls begin in processes, whose copies of the variables it sets. If a value cannot be
sent there or back, they move to threads and keep having copies, but there the initializer sets the program's own variables.

The calls still see a change to an imported module or to the environment, and whatever was already set when their snapshot
was taken. So the variables that both they and the initializer use are compared, each before the first call that can reach it.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Iterator
from types import FunctionType
from typing import Any

from agentflow.execution.fingerprints.code_hash import CodeHash
from agentflow.execution.fingerprints.copy_hash import digest_of_copy
from agentflow.execution.fingerprints.value_hash import Budget
from agentflow.execution.fingerprints.value_parts import Incomparable
from agentflow.execution.placement.function_placement import FunctionPlacement
from agentflow.execution.reach.finding import ModuleVariable
from agentflow.execution.reach.function_warnings import warning_at
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.wrappers import unwrapped
from agentflow.execution.snapshots.thread_copies import ThreadCopies
from agentflow.execution.task_context.copied_variables import SEARCHED_ITEMS, is_sent_by_value
from agentflow.execution.task_context.initializer import Initializer
from agentflow.introspection.global_names import assigned_globals, global_names
from agentflow.introspection.reach import ABSENT, CALLED, CONTAINERS, SCALARS, Links, reach
from agentflow.task_output import captured_output
from agentflow.task_output.task_warnings import MISSING_SET_UP


def check_set_up(
    initializer: Initializer, placement: FunctionPlacement, copies: ThreadCopies, call: functools.partial[Any]
) -> None:
    """Run the initializer if this thread has not yet, and warn once if a call on `copies` lacks its changes."""
    if placement.lacks_set_up:
        return
    initializer.prepare(call)
    # Calls may have changed their copy of a variable since it was compared.
    in_program = {
        variable: value
        for variable, value in _variables_of(initializer.call, is_initializer=True)
        if variable not in copies.compared
    }
    if not in_program:
        return
    in_copy = {variable: value for variable, value in _variables_of(call) if variable in in_program}
    missing = [
        ".".join(variable.path) for variable, value in in_copy.items() if _differ(value, in_program[variable])
    ]
    copies.compared.update(in_copy)
    if missing:
        placement.lacks_set_up = True
        _warn(placement, unwrapped(call.func), sorted(missing))


def _variables_of(root: Any, *, is_initializer: bool = False) -> Iterator[tuple[ModuleVariable, Any]]:
    """Yield the variables of the code that a callable reaches and that is copied. An initializer's are those it may set."""
    for code in filter(is_sent_by_value, reach([root], _links_of)):
        for name, value in dict(vars(code)).items():
            if not name.startswith(("__", "_abc_")):
                yield ModuleVariable(code.__module__, (*code.__qualname__.split("."), name)), value
        if type(code) is FunctionType:
            space = code.__globals__
            for name in _settable_globals(code) if is_initializer else global_names(code.__code__):
                yield ModuleVariable(space.get("__name__", ""), (name,)), space.get(name, ABSENT)


def _settable_globals(fn: FunctionType) -> list[str]:
    """List the globals that a function may assign or modify. The program may have assigned the others since the snapshot."""
    used = global_names(fn.__code__)
    if "globals" in used:
        return list(fn.__globals__)
    mutable = [name for name in used if type(fn.__globals__.get(name)) not in SCALARS]
    return [*mutable, *assigned_globals(fn.__code__)]


def _links_of(value: Any) -> Links:
    kind = type(value)
    if kind is FunctionType:
        return CALLED | {"closure", "default", "global"} if is_sent_by_value(value) else CALLED
    if issubclass(kind, type):
        return Links({"attribute", "class"} if is_sent_by_value(value) else ())
    if kind in CONTAINERS:
        return Links({"item"} if len(value) <= SEARCHED_ITEMS else ())
    return CALLED | {"attribute", "class"} if is_local(kind.__module__) else CALLED


def _differ(copy: Any, original: Any) -> bool:
    if copy is original:
        return False
    if type(copy) is type(original) is FunctionType:  # their variables are compared by themselves
        return copy.__code__ != original.__code__
    quick = digest_of_copy(copy)
    if quick.digest != digest_of_copy(original).digest:
        return True
    if not quick.is_large:
        return False
    try:
        return len({CodeHash(Budget(math.inf)).digest_of(value) for value in (copy, original)}) > 1
    except Incomparable:  # a needless warning does less harm than a wrong result
        return True


def _warn(placement: FunctionPlacement, fn: Any, names: list[str]) -> None:
    listed = " and ".join(f"`{name}`" for name in names)
    text = (
        f"the calls of {placement.name} on threads lack what the initializer has set up in {listed}, so their results may "
        f"be wrong, and are neither cached nor reused. They have copies of your variables, and left the processes because "
        f'{placement.why}. Pass and return only values that can be pickled, or write executor="threads", where the calls '
        "share the initializer's variables"
    )
    capture = captured_output.current()
    assert capture is not None, "the output of agentflow's own threads is always captured"
    capture.warn(warning_at(fn, text, MISSING_SET_UP))
