"""Changes that a task or a set-up can make to its process, and the tasks that make and show them."""

import decimal
import importlib
import locale
import os
import sys
import time
import warnings

from polling import SOON

CHANGES = {
    "folder": ("os.chdir(os.sep)", "os.getcwd()"),
    "new variable": ("os.environ['AF_NEW'] = '1'", "os.environ.get('AF_NEW')"),
    "changed variable": ("os.environ['PATH'] = '/nowhere'", "os.environ['PATH']"),
    "deleted variable": ("del os.environ['PATH']", "os.environ.get('PATH')"),
    "path": ("sys.path.insert(0, '/nowhere')", "'/nowhere' in sys.path"),
    "replaced path": ("sys.path = ['/nowhere']", "'/nowhere' in sys.path"),
    "umask": ("os.umask(0o123)", "(mask := os.umask(0), os.umask(mask))"),
    "locale": ("locale.setlocale(locale.LC_TIME, 'C.UTF-8')", "locale.setlocale(locale.LC_TIME)"),
    "time zone": ("os.environ['TZ'] = 'ODD-3:21'; time.tzset()", "time.localtime(0).tm_gmtoff, time.tzname"),
    "recursion limit": ("sys.setrecursionlimit(7777)", "sys.getrecursionlimit()"),
    "warning filters": ("warnings.simplefilter('once', BytesWarning)", "warnings.filters[0][0]"),
    "decimal": ("decimal.getcontext().prec = 3", "decimal.getcontext().prec"),
    "NumPy errors": ("import numpy as np; np.seterr(all='raise')", "import_module('numpy').geterr()"),
    "NumPy printing": (
        "import numpy as np; np.set_printoptions(precision=1)",
        "import_module('numpy').get_printoptions()['precision']",
    ),
    "pandas": (
        "import pandas as pd; pd.options.display.max_rows = 3",
        "import_module('pandas').options.display.max_rows",
    ),
    "scikit-learn": (
        "import sklearn; sklearn.set_config(assume_finite=True)",
        "import_module('sklearn').get_config()['assume_finite']",
    ),
    "Matplotlib": (
        "import matplotlib as mpl; mpl.rcParams['lines.linewidth'] = 9",
        "import_module('matplotlib').rcParams['lines.linewidth']",
    ),
}
"""A statement that changes something, and an expression that shows it."""

NAMES = {"import_module": importlib.import_module} | {
    module.__name__: module for module in (decimal, locale, os, sys, time, warnings)
}

SET_UP = """
import os, sys
os.environ["AF_SET_UP"] = "1"
os.chdir(os.sep)
sys.path.append("/set/up")
sys.setrecursionlimit(8888)
"""
LOOK = "os.environ.get('AF_SET_UP'), os.getcwd(), '/set/up' in sys.path, sys.getrecursionlimit()"
SEEN = ("1", os.sep, True, 8888)
DISTURB = "os.environ.pop('AF_SET_UP'); os.chdir(sys.prefix); sys.path.pop(); sys.setrecursionlimit(999)"


def call(cluster, statement="", expression="None", **options):
    """Execute a statement in a run of its own, and return the value of an expression after it."""
    names = NAMES

    def task():
        exec(statement, dict(names))
        return eval(expression, dict(names))

    return cluster.submit(task, **options).result(timeout=SOON)


def check_that_the_set_up_stays(cluster):
    assert call(cluster, expression=LOOK) == SEEN
    call(cluster, DISTURB)
    assert call(cluster, expression=LOOK) == SEEN
