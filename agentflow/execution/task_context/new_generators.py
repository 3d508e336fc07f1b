"""Warns when a call with `task_seed=` makes a NumPy generator that the operating system seeds.

Invariant: the entropy is only observed, never replaced, because `secrets` takes it from the same function.
"""

from __future__ import annotations

import random
from typing import Any

from agentflow._util.diverting import divert
from agentflow._util.patching import FOR_TASKS
from agentflow.core.control.commands import TaskWarning
from agentflow.core.nodes.messages import sendable
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors.user_code import module_of
from agentflow.execution.global_state.callers import caller
from agentflow.execution.global_state.calls import RunningCall, call_here
from agentflow.execution.global_state.entropy import NUMPY_SEED_BITS, is_unseeded_generator
from agentflow.task_output import captured_output
from agentflow.task_output.task_warnings import UNSEEDED


def watch_new_generators(call: RunningCall) -> None:
    """Watch a call and its threads until it ends, with or without a cache."""
    call.seeded_output = captured_output.current()
    FOR_TASKS.once(_check, divert, FOR_TASKS, random.SystemRandom.getrandbits, _check)


def _check(original: Any, args: tuple[Any, ...], _kwargs: dict[str, Any]) -> Any:
    call = call_here() if args[1:] == (NUMPY_SEED_BITS,) else None
    if call and (output := call.seeded_output) and is_unseeded_generator(stack := caller()):
        call.seeded_output = None
        text = (
            f"{name_of(call.call.func)}() makes a NumPy generator without a seed, so task_seed= does not make its "
            "numbers repeat; write rng = np.random.default_rng(np.random.randint(2**31, size=4)), and draw from "
            "that or pass it to the library"
        )
        frame = stack.user or stack.between[-1]
        capture = captured_output.current() or output  # a thread that the call has started has none
        file = sendable(frame.f_code.co_filename)
        capture.warn(TaskWarning(sendable(text), UNSEEDED, file, frame.f_lineno, module_of(frame)))
    return original
