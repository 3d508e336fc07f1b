"""Makes new versions of real libraries, in which private names have changed. It is used as a `sitecustomize`."""

import re
import sys
from importlib.machinery import SourceFileLoader

RENAMED = {
    "IPython.extensions.autoreload": "_reloader",
    "concurrent.futures": "_max_workers _processes _register_atexit",
    "dask": "_execute_subgraph",
    "distributed.cfexecutor": "_client _kwargs",
    "http.cookiejar": "_cookies_lock _rest",
    "joblib.parallel": "_aborting _lock _original_iterator",
    "joblib.externals": "_concrete_contexts _register_atexit",
    "loky": "LokyProcess _concrete_contexts _register_atexit",
    "multiprocessing": "_children _concrete_contexts",
    "scipy.stats._distn": "_random_state",
    "sklearn": "_global_config _skl_callbacks",
    "sqlalchemy.pool": "_creator",
    "tqdm": "_instances",
    "xarray.backends.file_manager": "_args",
}
"""By the beginning of a module's name."""


def get_code(loader, module, usual=SourceFileLoader.get_code):
    if names := [
        name for start, names in RENAMED.items() if module.startswith(start) for name in names.split()
    ]:
        source, count = re.subn(rf"\b({'|'.join(names)})\b", r"\1_v2", loader.get_source(module))
        if count:
            return loader.source_to_code(source, loader.path)
    return usual(loader, module)


if __name__ == "sitecustomize":
    import threading

    assert not any(name.startswith(tuple(RENAMED)) for name in sys.modules)
    threading._register_atexit_v2 = vars(threading).pop("_register_atexit")
    SourceFileLoader.get_code = get_code
