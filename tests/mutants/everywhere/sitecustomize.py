"""Applies the mutant in every Python process, including nodes, if this folder and its parent are in PYTHONPATH."""

import mutant_hook  # noqa: F401
