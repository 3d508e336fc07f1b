"""agentflow: a cluster you can hold in a notebook.

Start with `Cluster`, `Workflow` and `Simulation`. The page "Architecture" of the manual says which modules
are public; all others are internal.

The public names are listed in `__init__.pyi` and imported on first use, so importing the package is fast.
"""

# Private names, so that tab completion on the package offers only its public API.
import importlib as _importlib
import sys as _sys

import lazy_loader as _lazy_loader

__version__ = "0.10.0"

_load, _, _public = _lazy_loader.attach_stub(__name__, __file__)

__all__ = ["__version__", *_public]

if "IPython" in _sys.modules:
    _importlib.import_module("agentflow._util.inspection").install()


def __getattr__(name: str) -> object:
    if name not in _public:
        instead = _importlib.import_module("agentflow._util.suggestions").OF_PACKAGE.get(name)
        advice = f"; use {instead}" if instead else ""
        raise AttributeError(f"module 'agentflow' has no attribute {name!r}{advice}")
    with _importlib.import_module("agentflow._util.system.garbage").bulk_imports():
        value = globals()[name] = _load(name)
    return value


def __dir__() -> list[str]:
    return sorted([*__all__, "load_ipython_extension"])


def load_ipython_extension(shell: object) -> None:
    """Register the `%%workflow` and `%agentflow` magics; called by `%load_ext agentflow`."""
    _importlib.import_module("agentflow.notebook.magics").load(shell)
