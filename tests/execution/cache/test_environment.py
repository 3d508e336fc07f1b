"""A result depends on the environment variables that its libraries look up by name, and on no others."""

import os
import sys
import warnings

import pytest
from cached import Notebook, cached_tasks

from agentflow.cluster.submitting import start_over

LIBRARY = """
import os

class Client:
    def __init__(self):
        self.url = os.environ.get("AF_URL", "default")
        self.has_key = "AF_KEY" in os.environ

def look_around():
    copies = dict(os.environ), os.environ.copy(), {**os.environ}, {k: os.environ[k] for k in os.environ}
    return copies and [os.getenv(name) for name in ("PATH", "TERM", "COLUMNS", "OMP_NUM_THREADS")]

def load_dotenv(path):
    with open(path) as file:
        name, value = file.read().split("=")
    if name not in os.environ:
        os.environ[name] = value
"""
SOURCE = """
import functools, af_service
def ask(n): return af_service.Client().url
def curious(n): return af_service.look_around() and af_service.Client().url
@af.cache_key(ignore="AF_KEY")
def with_any_key(n): return af_service.Client().url
@af.once_per_process
def client(): return af_service.Client()
def by_loader(n): return client().url
def with_dotenv(n): af_service.load_dotenv(FOLDER + "/.env"); return ask(n)
@af.once_per_process
def settings(): af_service.load_dotenv(FOLDER + "/.env")
def with_dotenv_once(n): settings(); return ask(n)
"""


@pytest.fixture
def book(tmp_path, monkeypatch):
    (packages := tmp_path / "site-packages").mkdir()
    (packages / "af_service.py").write_text(LIBRARY)
    monkeypatch.syspath_prepend(packages)
    monkeypatch.setenv("AF_URL", "mock")
    monkeypatch.setenv("AF_KEY", "first-secret")
    yield Notebook(tmp_path, in_ipython=False)
    sys.modules.pop("af_service", None)


@pytest.fixture
def cluster(book):
    with book.cluster() as made:
        yield made


def answers(cluster, task, items=range(10), **options):
    """Return the distinct results of a map, and how many came from the cache."""
    run = cluster.map(task, items, **options)
    return set(run.result()), len(cached_tasks(run))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_another_value_outdates_the_results_and_a_new_terminal_does_not(book, cluster, monkeypatch, executor):
    task = book.restart(SOURCE)["curious"]
    assert answers(cluster, task, executor=executor) == ({"mock"}, 0)
    for name in ("PATH", "TERM", "COLUMNS", "SHLVL", "AF_UNRELATED"):
        monkeypatch.setenv(name, f"{os.environ.get(name, '')}1")
    assert answers(cluster, task, executor=executor) == ({"mock"}, 10)
    monkeypatch.delenv("AF_URL")
    assert set(cluster.outdated(cluster.map, task, range(10)).reason) == {
        "the environment variable AF_URL changed"
    }
    assert answers(cluster, task, executor=executor) == ({"default"}, 0)
    monkeypatch.setenv("AF_URL", "real")
    assert answers(cluster, task, executor=executor) == ({"real"}, 0)
    assert not any(b"first-secret" in file.read_bytes() for file in book.entries())


def test_a_variable_can_be_ignored(book, cluster, monkeypatch):
    task = book.restart(SOURCE)["with_any_key"]
    answers(cluster, task)
    monkeypatch.setenv("AF_KEY", "second-secret")
    assert answers(cluster, task) == ({"mock"}, 10)


def test_what_a_loader_has_looked_up_counts_for_its_later_callers(book, cluster, monkeypatch):
    names = book.restart(SOURCE)
    names["client"].release()
    answers(cluster, names["by_loader"], [1])
    answers(cluster, names["by_loader"], [2])
    monkeypatch.setenv("AF_URL", "real")
    with pytest.warns(UserWarning, match="remembers the environment variable AF_URL from before it changed"):
        assert answers(cluster, names["by_loader"], [2]) == ({"mock"}, 0)  # as in a loop
    names["client"].release()
    assert [answers(cluster, names["by_loader"], [2]) for _ in range(2)] == [({"real"}, 0), ({"real"}, 1)]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("task", ["with_dotenv", "with_dotenv_once"])
def test_a_variable_that_the_calls_set_from_a_file_outlasts_a_restart_but_not_an_edit(book, cluster, task):
    def restarted():
        os.environ.pop("AF_URL", None)
        names = book.restart(SOURCE)
        names["settings"].release()
        return names[task]

    (book.folder / ".env").write_text("AF_URL=mock")
    fn = restarted()
    assert answers(cluster, fn, range(5)) == ({"mock"}, 0)
    assert answers(cluster, fn) == ({"mock"}, 5)
    assert answers(cluster, fn := restarted(), range(11)) == ({"mock"}, 10)
    (book.folder / ".env").write_text("AF_URL=real")
    with warnings.catch_warnings(action="ignore"):  # the loader remembers the file
        assert answers(cluster, fn)[0] == {"mock"}  # as in a loop
    assert answers(cluster, restarted()) == ({"real"}, 0)
    restarted()
    os.environ["AF_URL"] = "chosen"
    assert answers(cluster, fn) == ({"chosen"}, 0)


def test_new_keys_can_be_accepted_one_after_another_with_the_printed_line(book, cluster, monkeypatch, caplog):
    monkeypatch.setattr(start_over, "SLOW_CALL_SECS", 0)
    monkeypatch.setattr(start_over, "SLOW_MAP_SECS", 0)
    ask = book.restart(SOURCE)["ask"]
    answers(cluster, ask)
    for key in ("second", "third"):
        monkeypatch.setenv("AF_KEY", key)
        cluster.cache.accept_edit(ask)
        assert "that the environment variable AF_KEY changed" in caplog.messages[-1]
        assert answers(cluster, ask) == ({"mock"}, 10)
    monkeypatch.setenv("AF_URL", "real")
    assert answers(cluster, ask) == ({"real"}, 0)
    assert "AF_URL changed" in caplog.messages[-1]
    assert "accept_edit(ask)" in caplog.messages[-1]


def test_accepting_takes_only_the_last_change(book, cluster, monkeypatch):
    def ask_for(n):
        return book.restart(SOURCE, ask=f"def ask(n): return af_service.Client().url * {n}")["ask"]

    answers(cluster, ask_for(1), [1])
    monkeypatch.setenv("AF_URL", "real")
    answers(cluster, ask_for(1), [2])
    cluster.cache.accept_edit(ask_for("True"))
    assert [answers(cluster, ask_for("True"), [n]) for n in (1, 2)] == [({"real"}, 0), ({"real"}, 1)]

    answers(cluster, ask_for(2), [3])
    monkeypatch.setenv("AF_KEY", "second")
    cluster.cache.accept_edit(ask_for(2))
    assert [answers(cluster, ask_for(2), [n]) for n in (2, 3)] == [({"realreal"}, 0), ({"realreal"}, 1)]


def test_a_new_key_and_an_edit_are_accepted_together(book, cluster, monkeypatch):
    answers(cluster, book.restart(SOURCE)["ask"])
    monkeypatch.setenv("AF_KEY", "second")
    edited = book.restart(SOURCE, ask="def ask(n): return str(af_service.Client().url)")["ask"]
    cluster.cache.accept_edit(edited)
    assert answers(cluster, edited) == ({"mock"}, 10)
