"""The class of the functions that `functools.cache` and `lru_cache` return, which has no public name."""

import functools
from typing import Any, Final

MEMOIZED: Final[type[Any]] = type(functools.cache(abs))
