"""Recognizes the reads that no hook can see, so that their results are not stored.

The methods of Arrow's file systems cannot be patched.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import FunctionType
from typing import Final

from agentflow.introspection.bytecode import nested_code

_FILE_SYSTEM_USES: Final = frozenset(
    {"SubTreeFileSystem", "get_file_info", "open_input_file", "open_input_stream", "open_output_stream"}
)
_REMOTE: Final = frozenset({"AzureFileSystem", "GcsFileSystem", "HadoopFileSystem", "S3FileSystem"})


def why_reads_are_hidden(functions: Iterable[FunctionType]) -> str:
    """Return the reason not to store a result if some code uses a local file system of Arrow and declares no file."""
    names = {(name, fn) for fn in functions for code in nested_code(fn.__code__) for name in code.co_names}
    if not (uses := _FILE_SYSTEM_USES.intersection(name for name, _ in names)):
        return ""
    if any(name == "File" or _REMOTE & {name, type(fn.__globals__.get(name)).__name__} for name, fn in names):
        return ""
    return (
        f"the files of {min(uses)}() cannot be observed; use `open`, or write af.File(path) in the function"
    )
