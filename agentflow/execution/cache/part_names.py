"""The names of the parts of a call's code, as messages show them; see `Survey.parts`.

Entries store the checksums of the parts under these names, so their form is part of the cache's format.
"""

from __future__ import annotations

from typing import Final

_PACKAGE: Final = "the version of "


def code_part(name: str) -> str:
    """Return the name of the part for a function, a class or a variable."""
    return f"`{name}`"


def name_in(part: str) -> str:
    """Undo `code_part`. Any other part is returned as it is."""
    return part.strip("`")


def package_part(package: str) -> str:
    """Return the name of the part for the version of a package."""
    return _PACKAGE + package


def is_package_part(part: str) -> bool:
    """Return whether a part is the version of a package."""
    return part.startswith(_PACKAGE)


def settings_part(helper: str) -> str:
    """Return the name of the part for what a memoized helper has returned."""
    return f"the settings of {helper}()"
