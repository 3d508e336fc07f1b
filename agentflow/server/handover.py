"""Passes a process of a home from one program to another.

What calls have changed in a process stays for their program. The environment variables among it may be secrets, so another
program does not get them. A module, an initializer or a `once_per_process` function may remember that it has set one, and
would not do so again. Undoing the variables therefore undoes that memory too.
"""

from __future__ import annotations

from collections.abc import Mapping

from agentflow._util.system.janitor import MARK_VARIABLE
from agentflow.execution.task_context.initializer import forget_initializers
from agentflow.execution.task_context.once_per_process import note_variables_reset
from agentflow.executors.variables import changes_between, follow_variables
from agentflow.executors.worker_process import given_variables
from agentflow.remote.homes.run_variables import own_variables


def has_variables_of_calls(given: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    """Return whether `reset_variables(wanted)` would undo what calls have changed since the process was `given` its own.

    The caller must then drop the program's modules.
    """
    own = own_variables()
    return not changes_between(given, own).keys().isdisjoint(changes_between(own, wanted))


def reset_variables(given: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    """Give this process exactly the `wanted` variables, while no call is running. Return `has_variables_of_calls`."""
    is_undoing_calls = has_variables_of_calls(given, wanted)
    if is_undoing_calls:
        forget_initializers()
        note_variables_reset()
    follow_variables(changes_between(own_variables(), wanted))
    return is_undoing_calls


def reset_pool_variables() -> bool:
    """Do `reset_variables` in a process of a worker's pool, which gets the program's variables from that worker."""
    given = given_variables()
    given.pop(MARK_VARIABLE, None)
    return reset_variables(given, given)
