"""Errors and views name a call by what sets it apart, and show nothing else but numbers and paths."""

import dataclasses
import datetime
import functools
import traceback
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest
from polling import SOON, until
from stopping import small_cluster

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.notebook.live.runs.run import RunScene
from agentflow.observe.status import descriptions
from agentflow.observe.status.descriptions import Descriptions

TOWNS = ["oslo", "bern", "riga"]


def secret():
    """Return an equal string each time, which is in no line of a traceback."""
    return "".join(["wJalr/K7", "tiger"])


def fetch(job, login=None, **settings):
    raise ConnectionError("refused")


def described(run, task=0):
    return Descriptions(progress_of(run)).of(task)


def card(run, task):
    ask = RunScene(run).action("values", {"task": task}).call
    replies = []
    until(lambda: replies.append(ask()["values"]) or "is_pending" not in replies[-1])
    assert "cannot be shown" not in str(replies[-1])
    return replies[-1]


def everything_shown(run):
    with pytest.raises(ConnectionError) as raised:
        run.result(timeout=SOON)
    tasks = range(len(run.wait(SOON).tasks))
    views = [
        run._repr_mimebundle_(include=["text/plain", "text/html"]),
        run.explain(),
        run.frames.tasks().to_dict(),
    ]
    details = [(described(run, at), card(run, at)) for at in tasks]
    return "".join(traceback.format_exception(raised.value)) + str(views) + str(details)


def as_flow(*calls):
    flow = af.Workflow("calls")
    for fn, *args in calls:
        flow.add(fn, *args)
    return flow


def dynamic_map():
    flow = af.Workflow("towns")
    flow.map(fetch, flow.add(lambda: TOWNS), login=secret())
    return flow


def table():
    return pd.DataFrame({"job": TOWNS, "login": secret()})


WAYS = {
    "keyword": lambda on: on.map(fetch, TOWNS, login=("ann", secret())),
    "column": lambda on: on.map(fetch, TOWNS, [secret() for _ in TOWNS]),
    "partial": lambda on: on.map(functools.partial(fetch, login=secret()), TOWNS),
    "starmap": lambda on: on.starmap(fetch, [(town, secret()) for town in TOWNS]),
    "chunks": lambda on: on.map(fetch, TOWNS, login=secret(), chunksize=2),
    "tuples in chunks": lambda on: on.starmap(fetch, [(town, secret()) for town in TOWNS], chunksize=2),
    "rows in chunks": lambda on: on.apply(lambda row: fetch(row), table(), chunksize=2),
    "apply": lambda on: on.apply(fetch, table()),
    "rows": lambda on: on.apply(lambda row: fetch(row), table()),
    "groups": lambda on: on.apply(lambda group: fetch(group), table().assign(town=TOWNS).groupby("town")),
    "dynamic map": lambda on: on.submit(dynamic_map()),
    "returned workflow": lambda on: on.submit(lambda: as_flow(*((fetch, town, secret()) for town in TOWNS))),
}


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("way", WAYS)
def test_an_argument_that_all_calls_share_is_shown_nowhere(sim, way):
    shown = everything_shown(WAYS[way](sim))
    assert "oslo" in shown
    assert "tiger" not in shown


class Login(NamedTuple):
    town: str
    word: str


@dataclasses.dataclass(slots=True)
class Job:
    town: str
    word: str
    private: str = dataclasses.field(repr=False)


class Client:
    def __init__(self, town, word):
        self.town = town
        self._word = word

    def __repr__(self):
        return f"Client {self.town} {self._word}"


HOLDERS = {
    "('oslo', <str>)": lambda town, word: (town, word),
    "{'town': 'oslo', 'login': <tuple>, 'n': 1}": lambda town, word: {
        "town": town,
        "login": ("a", word),
        "n": 1,
    },
    "{'town': 'oslo', ...}": lambda town, word: {**dict.fromkeys("abcdefgh", word), "town": town},
    "[['oslo', <str>]]": lambda town, word: [[town, word]],
    "['oslo', <bytes>]": lambda town, word: [town] * (1 + TOWNS.index(town)) + [word.encode()],
    "['oslo', <list>]": lambda town, word: [town, [[word]]],
    "Login(town='oslo', ...)": Login,
    "Job(town='oslo', ...)": lambda town, word: Job(town, word, private=word + town),
    "Client(town='oslo')": Client,
    "SimpleNamespace(job={'town': 'oslo', 'word': <str>})": lambda town, word: SimpleNamespace(
        job={"town": town, "word": word}
    ),
    "<Series {'town': 'oslo', 'word': <str>}>": lambda town, word: pd.Series({"town": town, "word": word}),
    "<ndarray of 2>": lambda town, word: np.array([town, word]),
}


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize("text", HOLDERS)
def test_an_argument_that_differs_hides_the_parts_that_all_calls_share(sim, text):
    run = sim.map(fetch, [HOLDERS[text](town, secret()) for town in TOWNS])
    assert "tiger" not in everything_shown(run)
    assert described(run) == f"fetch({text})"


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (3, "3"),
        (0.5, "0.5"),
        (None, "None"),
        ("data/2024.csv", "'data/2024.csv'"),
        ("s3://sales/year=2024/part-1.parquet", "'s3://sales/year=2024/part-1.parquet'"),
        (PurePosixPath("raw data"), "PurePosixPath('raw data')"),
        ("oslo", "<str>"),
        ("wJalrXUtnFEMI/K7MDENG/bPxRfiCY", "<str>"),
        ("/wJalr+XUtn/K7MD.ENG", "<str>"),
        ("eyJhbGciOi.eyJzdWIi.c2ln", "<str>"),
        ("ann:tiger@db/sales.db", "<str>"),
        ("https://chat.example/bot1:tiger/photo.png", "<str>"),
        (datetime.date(2024, 5, 1), "<date>"),
        (["ann", 1], "<list>"),
    ],
)
def test_a_single_call_shows_only_numbers_and_paths(sim, value, text):
    assert described(sim.submit(fetch, value)) == f"fetch({text})"


def test_a_file_that_exists_is_a_path_whatever_its_name_but_a_bare_word_is_not(sim, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "admin").mkdir()
    (tmp_path / "admin" / "raw data").touch()
    assert described(sim.submit(fetch, "admin/raw data", "admin")) == "fetch('admin/raw data', <str>)"
    assert "'admin'" in described(sim.submit(fetch, af.File("admin")))


def test_a_secret_does_not_differ_because_other_calls_lack_it_or_are_of_another_lambda(sim):
    optional = as_flow((fetch, 1, secret()), (fetch, 2, None), (fetch, 3, ""), (fetch, 4))
    assert described(sim.submit(optional)) == "fetch(1, <str>)"
    lambdas = as_flow((lambda x: x + 1, secret()), (lambda x: x + 2, "oslo"))
    assert described(sim.submit(lambdas)) == "lambda(<str>)"


@pytest.mark.slow
def test_a_shared_secret_that_the_program_replaces_does_not_differ(tmp_path):
    login = {"word": "panther"}
    with small_cluster(home=str(tmp_path)) as cluster:
        run = cluster.map(fetch, [{"town": town, "login": login} for town in TOWNS]).wait(SOON)
        assert "panther" not in everything_shown(run)
        login["word"] = secret()
        shown = everything_shown(run)
    assert "tiger" not in shown
    assert "panther" not in shown


def test_a_value_of_any_type_is_masked_under_the_name_of_a_secret_even_if_it_differs(sim):
    def log_in(author, auth, password): ...

    run = sim.map(log_in, ["ann", "bob"], [("ann", "a"), ("bob", "b")], [1234, 5678]).wait()
    assert described(run) == "log_in('ann', ***, ***)"
    assert "1234" not in str(card(run, 0))
    chunks = sim.starmap(log_in, [("ann", 1, 2), ("bob", 3, 4)], chunksize=2).wait()
    assert described(chunks) == "log_in(<list>)"
    chunks = sim.starmap(log_in, [("ann", 1, 2), ("bob", 3, 4), ("eve", 5, 6)], chunksize=2).wait()
    assert described(chunks, 1) == "log_in([{'author': 'eve', 'auth': ***, 'password': ***}])"


def test_the_error_of_a_chunk_names_the_call_that_failed(sim):
    run = sim.starmap(
        lambda town, word: 1 // (town != "bern"), [(town, secret()) for town in TOWNS], chunksize=3
    )
    for _ in range(2):
        with pytest.raises(ZeroDivisionError) as raised:
            run.result()
        assert raised.value.__notes__.count("It failed in lambda('bern', <str>).") == 1


def test_the_table_of_a_run_keeps_its_input_columns(sim):
    assert sim.apply(fetch, table()).wait().table().login.tolist() == [secret()] * 3


def test_a_rare_function_and_a_rare_value_are_named_in_a_large_run(sim):
    flow = af.Workflow("large")
    flow.map(len, ["odd"] + ["usual"] * 5000)
    flow.map(fetch, TOWNS)
    run = sim.submit(flow)
    assert [described(run, at) for at in (0, 5001)] == ["len('odd')", "fetch('oslo')"]


def test_describing_every_task_reads_a_bounded_number_of_calls_for_each(sim, monkeypatch):
    reads = []
    call_of = descriptions.call_of
    monkeypatch.setattr(descriptions, "call_of", lambda *args: reads.append(1) or call_of(*args))
    run = sim.map(fetch, list(map(str, range(2000))), login=secret())
    assert described(run, 7) == "fetch('7', login=<str>)"
    assert len(reads) < 300
    for at in range(2000):
        described(run, at)
    assert len(reads) < 5 * 2000
