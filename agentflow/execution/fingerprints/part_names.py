"""The names of the parts of a call's code, as messages show them; see `Survey.parts`.

Entries store the checksums of the parts under these names, so their form is part of the cache's format.
"""

from __future__ import annotations

import re
from typing import Final

_PACKAGE: Final = "the version of "


def code_part(name: str) -> str:
    """Return the name of the part for a function, a class or a variable."""
    return f"`{name}`"


def name_in(part: str) -> str:
    """Undo `code_part`. Any other part is returned as it is."""
    return part.strip("`")


def environment_variable(name: str) -> str:
    """Return what stands for an environment variable among the variables of some code."""
    return f"os.environ[{name!r}]"


def variable_in(part: str) -> str:
    """Return the name by which `cache_key` can ignore a part, or "" if that is a file, a package or an attribute."""
    found = re.fullmatch(r"`(?:(\w+)|os\.environ\['(\w+)'\])`", part)
    return found[1] or found[2] if found else ""


def package_part(package: str) -> str:
    """Return the name of the part for the version of a package."""
    return _PACKAGE + package


def is_package_part(part: str) -> bool:
    """Return whether a part is the version of a package."""
    return part.startswith(_PACKAGE)


def settings_part(helper: str) -> str:
    """Return the name of the part for what a memoized helper has returned."""
    return f"the settings of {helper}()"
