"""Why a global of the notebook is not defined for a task in another process."""

from __future__ import annotations

import re
import traceback
from typing import Final

from agentflow._util.global_names import global_names

__all__ = ["explain_unsent_global"]

_NAME: Final = re.compile(r"'(\w+)' is not defined")


def explain_unsent_global(error: BaseException) -> None:
    """Add the cause to the `NameError` of a function that was sent here without a global that it looks up by a string."""
    found = _NAME.search(str(error)) if isinstance(error, NameError) else None
    if found is None:
        return
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    # The globals of a function that was sent by value are no module's, so they have no loader.
    sent = [each for each in frames if "__name__" in each.f_globals and "__loader__" not in each.f_globals]
    own = [each.f_code for each in sent if each.f_code.co_filename != "<string>"]
    if own and not any(found[1] in global_names(code) for code in own):
        error.args = (
            f"{error}. The task ran in another process, which gets only the globals that its function's code names; "
            f"pass {found[1]} as an argument",
        )
