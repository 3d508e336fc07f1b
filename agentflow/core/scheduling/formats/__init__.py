"""Reads and writes workflows: as lists, tables, dicts, JSON, WfFormat, NetworkX and Graphviz."""

import lazy_loader as _lazy_loader

# Imported on first use, because a workflow that is built with `add` and `map` needs none of them.
__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)
