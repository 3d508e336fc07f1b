"""Tells apart the functions of scripts and notebooks, all of which have the module name `__main__`.

The plane does this, and not the client, because a run's tasks can add further tasks from a worker's process.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from agentflow.core.control.commands import TaskOptions


def of_program(options: Sequence[TaskOptions], program: str) -> Sequence[TaskOptions]:
    """Return options whose limits on functions of `__main__` apply to those of one program.

    Examples
    --------
    >>> from agentflow.core.control.commands import Cap
    >>> options = [TaskOptions(cap=Cap(each, 1)) for each in ("__main__.fetch", "service.fetch")]
    >>> [each.cap.function for each in of_program(options, "/etl/load.py")]
    ['__main__(/etl/load.py).fetch', 'service.fetch']
    """
    if not program or not any(each.rate or each.share or each.cap or each.function for each in options):
        return options
    return tuple(_qualified(each, program) for each in options)


def _qualified(options: TaskOptions, program: str) -> TaskOptions:
    changes: dict[str, object] = {"function": _name_in(program, options.function)}
    for field, limit in {"rate": options.rate, "share": options.share, "cap": options.cap}.items():
        if limit is not None:
            changes[field] = msgspec.structs.replace(limit, function=_name_in(program, limit.function))
    return msgspec.structs.replace(options, **changes)


def _name_in(program: str, function: str) -> str:
    if not function.startswith("__main__."):
        return function
    return function.replace("__main__", f"__main__({program})", 1)
