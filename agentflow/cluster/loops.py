"""Helpers for using asyncio from a notebook."""

from __future__ import annotations

from agentflow.runtime.loops import run_sync

__all__ = ["allow_nested_loops", "run_sync"]


def allow_nested_loops() -> None:
    """Allow your own code to call `asyncio.run` in a notebook cell, where a loop is already running.

    agentflow does not need this and never does it implicitly, because it cannot be undone and replaces
    asyncio's fast tasks by slower ones in the whole process.

    Examples
    --------
    Call `af.allow_nested_loops()`, and then `asyncio.run(main())` in a cell.
    """
    import nest_asyncio2

    nest_asyncio2.apply()
