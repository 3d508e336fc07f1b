"""The reasons why a result is outdated or is not stored blame the right thing."""

import os
import sqlite3
from contextlib import closing

import pytest
from cached import Notebook, reasons
from own_modules import Project

import agentflow as af


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    yield (project := Project(tmp_path))
    project.forget()


@pytest.fixture
def cluster(tmp_path):
    with Notebook(tmp_path).cluster(max_tasks=1) as made:
        yield made


def label(text, model=0):
    return text, model


def join(parts, regions):
    return parts, regions


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("args", "kwargs", "reason"),
    [
        ((), {"text": "b"}, "the argument `text` changed"),
        (("a",), {"model": 1}, "the argument `model` was added"),
        ((), {"model": 0, "text": "b"}, "the argument `text` changed"),
    ],
)
def test_an_argument_is_named_once_with_what_has_happened_to_it(cluster, args, kwargs, reason):
    cluster.submit(label, "a").wait()
    assert cluster.outdated(cluster.submit, label, *args, **kwargs).reason.tolist() == [reason]


def test_one_more_input_is_not_blamed_on_another_argument(cluster):
    def pipeline(days):
        flow = af.Workflow()
        flow.add(join, flow.map(label, days), flow.add(str, "north"))
        return flow

    cluster.submit(pipeline([1, 2])).wait()
    assert reasons(cluster, pipeline([1, 2, 3]))["join"] == "its dependencies changed"


CHANGES = {
    "an entry": ("usage = {'tokens': 0}", "usage['tokens'] += len(str(n))", "usage"),
    "an attribute": ("import types\nusage = types.SimpleNamespace(tokens=0)", "usage.tokens += 1", "usage"),
    "the environment": ("import os", "os.environ['AF_SEED'] = str(n)", "AF_SEED"),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("source", "statement", "name"), CHANGES.values(), ids=CHANGES)
def test_a_change_by_the_function_itself_is_called_that_and_the_advice_works(
    project, cluster, monkeypatch, source, statement, name
):
    monkeypatch.setenv("AF_SEED", "")
    project.run(f"import agentflow as af\n{source}\ndef use(n): {statement}; return n")
    _, [warning] = project.map(cluster, "use")
    assert "is changed by the call" in warning
    assert f'@af.cache_key(ignore="{name}")' in warning
    project.run(f"af.cache_key(ignore={name!r})(use)")
    assert project.map(cluster, "use")[1] == []
    assert len(cluster.cache.entries()) == 3


def test_a_function_that_sets_an_environment_variable_is_cached_in_a_process(project, cluster, monkeypatch):
    monkeypatch.setenv("AF_SEED", "")
    project.write(config="import os\ndef use(n): os.environ['AF_SEED'] = str(n); return n")
    assert project.map(cluster, "config.use", executor="processes")[1] == []
    assert len(cluster.cache.entries()) == 3
    _, [warning] = project.map(cluster, "config.use", [7], executor="processes")
    assert "the environment (AF_SEED) is different" in warning


def test_a_call_that_writes_what_it_has_read_is_told_so(cluster, tmp_path):
    def rewrite(path):
        return path.write_text(path.read_text() + "x")

    def insert(path):
        with closing(sqlite3.connect(path + ".db")) as connection, connection:
            return connection.execute("create table t (x)").rowcount

    with closing(sqlite3.connect(tmp_path / "sales.db")) as connection:
        connection.execute("create table old (x)")
    (notes := tmp_path / "notes").write_text("")
    with pytest.warns(UserWarning, match="it changes .*notes, which it has read"):
        cluster.submit(rewrite, notes).wait()
    with pytest.warns(
        UserWarning, match="was written after the call had connected to it, by this call or by"
    ):
        cluster.submit(insert, os.fspath(tmp_path / "sales")).wait()
