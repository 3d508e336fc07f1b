"""A function that `%autoreload` has patched has the key of the same function after a restart, and never that of other code."""

import contextlib
import os

import pytest
from fresh_process import fresh_process

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

DOCSTRING = '"""Return a price.\n\n        It is rounded.\n        \n        """'
CLASS = (
    "class Shop:\n    {}\n    def price({}):\n        " + DOCSTRING + "\n        return math.floor(1.5) + $\n"
)
DECORATOR = """
def logged(fn):
    @functools.wraps(fn)
    def wrapper(*args):
        return fn(*args)
    return wrapper
"""
MODULES = {
    "function": "def price(x: int, fee=$) -> int:\n    return math.floor(x * 1.5) + fee + $",
    "line breaks": "def price(x):\n    try:\n        y = (\n            math.floor(x)\n            if x\n"
    "            else 0\n        )\n    except TypeError: pass\n    if x: y += 1\n    return y + $",
    "docstring": f"def price(x):\n        {DOCSTRING}\n        return math.floor(x) + $",
    "method": CLASS.format("", "self, x") + "price = Shop().price",
    "static method": CLASS.format("@staticmethod", "x")
    + "price = Shop.price\ndef total(x): return Shop.price(x)",
    "class method": CLASS.format("@classmethod", "cls, x") + "def total(x): return Shop.price(x)",
    "property": CLASS.format("@property", "self") + "def total(x): return Shop().price",
    "super": "class Base:\n    def price(self, x): return x\nclass Shop(Base):\n"
    "    def price(self, x): return math.floor(super().price(x)) + $\nprice = Shop().price",
    "nested": "def price(x):\n    def inner(y: int): return math.floor(y) + $\n"
    "    return sum(map(lambda z: math.ceil(z), [inner(y) for y in (x, 1)]))",
    "decorated": DECORATOR + "@logged\ndef price(x): return math.floor(x) + $",
    "decorated by a library": "@contextlib.contextmanager\ndef fee(): yield math.floor($)\n"
    "def price(x):\n    with fee() as added: return x + added",
    "memoized": "@functools.cache\ndef fee(): return math.floor($)\ndef price(x): return x + fee()",
    "constant": "FEE = $\ndef price(x): return math.floor(x) + FEE",
    "new helper": "def fee$(x): return math.floor(x) + $\ndef price(x): return fee$(x)",
    "coroutine": "async def price(x): return math.floor(x) + $",
}
FUTURE = "from __future__ import annotations\n"


def run_cell(source):
    """Run a cell in this process's shell, and return its variable `answer`."""
    from IPython import InteractiveShell

    shell = InteractiveShell.instance(ipython_dir=os.getcwd())
    shell.run_cell(source).raise_error()
    return shell.user_ns.pop("answer", None)


@contextlib.contextmanager
def kernel(folder, *, autoreload):
    with fresh_process(int) as pool:
        pool.submit(os.chdir, folder).result()

        def cell(source):
            answer = pool.submit(run_cell, source).result()
            # IPython patches only a module whose earlier source it has read, which it does before the next cell.
            pool.submit(run_cell, "pass").result()
            return answer

        cell("import os, sys; sys.path.append(os.getcwd()); sys.dont_write_bytecode = True")
        cell("import agentflow as af\nfrom agentflow.execution.fingerprints.calls import code_digest")
        if autoreload:
            cell("%load_ext autoreload\n%autoreload 2")
        yield cell


@pytest.fixture(autouse=True)
def nothing_left_behind():
    """Two shells serve many tests."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("modules")


@pytest.fixture(scope="module")
def editing(folder):
    with kernel(folder, autoreload=True) as cell:
        yield cell


@pytest.fixture(scope="module")
def restarted(folder):
    """A shell that imports each module only after its last edit."""
    with kernel(folder, autoreload=False) as cell:
        yield cell


@pytest.fixture
def file(folder):
    return folder / f"pricing{len(list(folder.glob('*.py')))}.py"


def save(file, source, fee, header=""):
    """Write a module, later than before by the clock that `%autoreload` reads."""
    edited_at = file.stat().st_mtime + 2 if file.exists() else 1e9
    file.write_text(f"{header}import contextlib, functools, math\n{source.replace('$', str(fee))}\n")
    os.utime(file, (edited_at, edited_at))


def key_in(cell, file, task="getattr(module, 'total', None) or module.price", before=""):
    cell(f"import importlib; importlib.invalidate_caches()\nimport {file.stem} as module")
    key = cell(f"{before}\nanswer = code_digest({task})")
    assert key
    return key


@pytest.mark.parametrize("header", ["", FUTURE], ids=["plain", "future"])
@pytest.mark.parametrize("source", MODULES.values(), ids=MODULES)
def test_a_patched_function_has_the_key_of_a_new_import(editing, restarted, file, source, header):
    keys = []
    for fee in (1, 2, 3):
        save(file, source, fee, header)
        keys.append(key_in(editing, file))
    assert len(set(keys)) == 3
    assert keys[-1] == key_in(restarted, file)


def test_so_has_a_closure_that_a_patched_function_has_made(editing, restarted, file):
    for fee in (1, 2):
        save(file, "def make(rate): return lambda x: math.floor(x * rate) + $", fee)
        key = key_in(editing, file, "module.make(2)")
    assert key == key_in(restarted, file, "module.make(2)")


@pytest.mark.parametrize("has_seen_patch", [True, False])
def test_an_edit_that_is_not_reloaded_yet_does_not_give_the_old_code_its_key(
    editing, restarted, file, has_seen_patch
):
    save(file, MODULES["function"], 1)
    editing(f"import importlib; importlib.invalidate_caches()\nimport {file.stem}")
    save(file, MODULES["function"], 2)
    editing("pass")
    patched = key_in(editing, file) if has_seen_patch else None
    edit = f"import pathlib; file = pathlib.Path({str(file)!r}); file.write_text(file.read_text().replace('2', '3'))"
    unloaded = key_in(editing, file, before=edit)
    assert unloaded not in (patched, key_in(restarted, file))
    assert key_in(editing, file) == key_in(restarted, file)


def test_a_file_that_does_not_compile_still_counts_as_edited(editing, file):
    for fee in (1, 2):
        save(file, MODULES["function"], fee)
        patched = key_in(editing, file)
    save(file, "def price(x): return (", 3)
    assert key_in(editing, file) != patched
    save(file, MODULES["function"], 2)
    assert key_in(editing, file) == patched


def test_a_patch_that_behaves_unlike_its_file_does_not_have_the_files_key(editing, restarted, file):
    """IPython 9 gives the private names in a patched method the prefix of another class."""
    source = "class Shop:\n    __fee = 1\n    def price(self): return hasattr(self, 'a') or self.__fee + $"
    for fee in (1, 2):
        save(file, source, fee)
        key = key_in(editing, file, "module.Shop")
    works = editing("answer = '_Shop__fee' in module.Shop.price.__code__.co_names")
    assert (key == key_in(restarted, file, "module.Shop")) == works


def test_a_decorated_method_has_the_files_key_only_if_it_runs_the_files_code(editing, restarted, file):
    """IPython 9 may leave the old method in the closure of its wrapper."""
    for fee in (1, 2):
        save(file, DECORATOR + CLASS.format("@logged", "self"), fee)
        key = key_in(editing, file, "module.Shop")
    is_patched = editing("answer = module.Shop().price()") == 3
    assert is_patched or key != key_in(restarted, file, "module.Shop")


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.smoke), "auto"])
def test_results_are_found_across_a_restart_in_both_directions(tmp_path, executor):
    file = tmp_path / "pricing.py"
    mapped = (
        "import pricing\n"
        "with af.Cluster(masters=1, workers=1, cache='results') as cluster:\n"
        f"    run = cluster.map(pricing.price, [0, 2], executor={executor!r})\n"
        "    answer = run.result(), int(run.frames.tasks().cached.sum())"
    )
    source = MODULES["method"]
    save(file, source, 1)
    with kernel(tmp_path, autoreload=True) as cell:
        assert cell(mapped) == ([2, 2], 0)
        save(file, source, 2)
        assert [cell(mapped), cell(mapped)] == [([3, 3], 0), ([3, 3], 2)]
    with kernel(tmp_path, autoreload=True) as cell:
        assert cell(mapped) == ([3, 3], 2)
        save(file, source, 1)
        assert cell(mapped) == ([2, 2], 2)


def test_a_memoized_method_runs_the_code_of_its_key(editing, restarted, file):
    source = "import agentflow as af\ncache = af.Cache('cache')\n" + CLASS.format("@cache.memoize", "self")
    for fee in (1, 2, 3):
        save(file, source, fee)
        key_in(editing, file, "module.Shop")
        assert editing("answer = module.Shop().price()") == 1 + fee
    key_in(restarted, file, "module.Shop")
    assert restarted("answer = module.Shop().price()") == 4
