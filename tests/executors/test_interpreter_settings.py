"""A call in another process has the locale, the time zone and the recursion limit of its submission."""

import asyncio
import contextlib
import datetime
import importlib.util
import locale
import multiprocessing
import os
import pickle
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import pytest
from polling import SOON, until
from state_changes import restoring_settings

import agentflow as af
from agentflow.execution.task_context.caller_settings import CallerSettings, ChangedSetting
from agentflow.executors import interpreter_settings
from agentflow.executors.interpreter_settings import (
    RECURSION_LIMIT,
    TIME_ZONE,
    UMASK,
    InterpreterSettings,
    Overrides,
    TimeZone,
    read_settings,
)

UTF8 = "C.UTF-8"


@pytest.fixture(scope="module", autouse=True)
def nothing_left_behind(watched):
    """The tests share their clusters, whose threads and processes end with them."""
    if importlib.util.find_spec("distributed"):
        # This thread of Dask's lasts as long as the interpreter.
        importlib.import_module("distributed").utils._offload_executor.submit(int).result()
    with watched():
        yield


@pytest.fixture(autouse=True)
def defaults(monkeypatch):
    """Begin like a program that has changed nothing."""
    monkeypatch.setattr(interpreter_settings, "_ever_changed", set())
    monkeypatch.setattr(interpreter_settings, "_latest", None)
    with changed("C", None, 1000):
        yield


@contextlib.contextmanager
def changed(numbers=UTF8, zone="JST-9", limit=4321):
    with restoring_settings():
        setter(numbers, zone, limit)()
        yield


def setter(numbers, zone, limit):
    def set_all():
        locale.setlocale(locale.LC_NUMERIC, numbers)
        os.environ.pop("TZ", None)
        if zone:
            os.environ["TZ"] = zone
        time.tzset()
        sys.setrecursionlimit(limit)

    return set_all


def looker():
    """Return a function that is pickled by value, since workers cannot import this file."""

    def look(_=None):
        epoch = str(datetime.datetime.fromtimestamp(0))
        return locale.setlocale(locale.LC_NUMERIC), epoch, os.environ.get("TZ"), sys.getrecursionlimit()

    return look


look = looker()


def sent(values):
    """Return the settings of another program, which has changed these."""
    return CallerSettings(interpreter=InterpreterSettings(read_settings() | values, tuple(values)))


@pytest.fixture(scope="module")
def processes():
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with af.Cluster(masters=1, workers=1, home=tmp_path_factory.mktemp("home")) as cluster:
        cluster.add_worker(group="pool", executor="processes", max_tasks=1)
        yield cluster
        cluster.shutdown()


def check_that_calls_follow(cluster, **options):
    async def look_later():
        await asyncio.sleep(0)
        return look()

    for settings in (contextlib.nullcontext(), changed(), contextlib.nullcontext()):
        with settings:
            expected = look()
            runs = cluster.map(look, range(50), **options), cluster.submit(look_later, **options)
        assert set(runs[0].result(timeout=SOON)) == {expected}
        assert runs[1].result(timeout=SOON) == expected


def test_processes_follow_the_program_without_a_restart(processes):
    pid = processes.submit(os.getpid).result(timeout=SOON)
    check_that_calls_follow(processes)
    assert processes.submit(os.getpid).result(timeout=SOON) == pid


@pytest.mark.slow
def test_the_processes_of_a_worker_with_threads_follow_the_program():
    with af.Cluster(masters=1, workers=1) as cluster:
        check_that_calls_follow(cluster, executor="processes")


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"group": "pool"}], ids=["threads", "processes"])
def test_a_home_follows_the_program(home, options):
    check_that_calls_follow(home, **options)


@pytest.mark.slow
def test_dask_follows_the_program_and_its_own_tasks_keep_their_settings():
    pytest.importorskip("distributed")
    from local_dask import local_dask

    with (
        local_dask(n_workers=1, threads_per_worker=1) as client,
        af.Cluster(masters=1, workers=1, executor=client) as cluster,
    ):
        own = client.submit(look, 1).result()
        with changed(limit=own[-1] + 1):
            assert set(cluster.map(look, range(50)).result(timeout=SOON)) == {look()}
        assert client.submit(look, 2).result() == own


def test_a_pool_that_has_inherited_a_time_zone_follows_the_program_back():
    with (
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool,
        af.Cluster(masters=1, workers=1, executor=pool) as cluster,
    ):
        with changed():
            assert cluster.submit(look).result(timeout=SOON) == look()
        assert cluster.submit(look).result(timeout=SOON) == look()


def test_a_waiting_call_does_not_get_a_time_zone_that_was_set_after_its_submission(processes, tmp_path):
    begun, gate = tmp_path / "begun", tmp_path / "gate"
    processes.submit(lambda: (begun.touch(), until(gate.exists)))
    until(begun.exists)
    expected, waiting = look(), processes.submit(look)
    with changed():
        gate.touch()
        assert waiting.result(timeout=SOON) == expected


def test_a_variable_without_tzset_changes_the_time_zone_no_more_than_in_the_program(processes):
    os.environ["TZ"] = "JST-9"
    expected = look()
    assert processes.submit(look).result(timeout=SOON) == expected


def test_a_lower_recursion_limit_reaches_only_a_process_that_runs_nothing_else(processes):
    with changed(limit=700):
        assert processes.submit(sys.getrecursionlimit).result(timeout=SOON) == 700
    assert sent({RECURSION_LIMIT: 700}).call(sys.getrecursionlimit) == 1000


@pytest.mark.parametrize("place", ["processes", pytest.param("home", marks=pytest.mark.slow)])
def test_what_an_initializer_sets_outranks_the_program_until_that_changes_again(place, tmp_path):
    options = {"executor": "processes"} if place == "processes" else {"home": tmp_path / "home"}
    set_up = setter("C", "EST5", 9000)
    with changed("C", "EST5", 9000):
        expected = look()
    with changed(), af.Cluster(masters=1, workers=1, max_tasks=1, initializer=set_up, **options) as cluster:
        for _ in range(3):
            assert cluster.submit(look).result(timeout=SOON) == expected
        with changed(zone="CET-1", limit=9500):
            assert cluster.submit(look).result(timeout=SOON)[1:] == look()[1:]
        cluster.shutdown()


@pytest.mark.parametrize(
    ("values", "text"),
    [
        ({"LC_NUMERIC": "xx_XX.UTF-8", "LC_TIME": "xx_XX.UTF-8"}, "'xx_XX.UTF-8' .* is not installed"),
        ({TIME_ZONE: TimeZone("No/Where", (4500, 8100))}, r"UTC\+1.25 and UTC\+2.25 with TZ='No/Where'"),
    ],
    ids=["locale", "time zone"],
)
def test_a_setting_that_the_machine_lacks_gives_one_warning(values, text):
    before = read_settings()
    with pytest.warns(ChangedSetting, match=text) as warned:
        sent(values).call(look)
    assert len(warned) == 1
    assert read_settings() == before


def test_the_warning_of_a_missing_locale_reaches_the_program(processes, monkeypatch):
    monkeypatch.setattr(InterpreterSettings, "capture", lambda: sent({"LC_TIME": "xx_XX"}).interpreter)
    with pytest.warns(ChangedSetting, match="'xx_XX' .* is not installed"):
        processes.submit(look).result(timeout=SOON)


@pytest.mark.parametrize("first_has_defaults", [False, True])
def test_a_running_call_keeps_its_locale_and_one_that_needs_another_is_warned(first_has_defaults):
    first, second = sent({"LC_NUMERIC": UTF8}), CallerSettings()
    if first_has_defaults:
        first, second = second, first

    def overlap():
        before = look()
        with pytest.warns(ChangedSetting, match="another run is using that"):
            assert second.call(look) == before
        assert look() == before

    first.call(overlap)
    assert locale.setlocale(locale.LC_NUMERIC) == "C"


def test_overlapping_calls_share_the_highest_recursion_limit_without_a_warning():
    def overlap():
        return [sent({RECURSION_LIMIT: limit}).call(sys.getrecursionlimit) for limit in (2000, 5000, 2000)]

    assert sent({RECURSION_LIMIT: 3000}).call(overlap) == [3000, 5000, 5000]
    assert sys.getrecursionlimit() == 1000


def test_what_a_call_sets_stays_until_the_program_changes_that_setting():
    overrides = Overrides()

    def call(limit, fn=sys.getrecursionlimit):
        admission = overrides.enter(sent({RECURSION_LIMIT: limit}).interpreter)
        value = fn()
        overrides.leave(admission)
        return value

    overrides.owns_process = True
    call(2000, lambda: sys.setrecursionlimit(9000))
    assert [call(limit) for limit in (2000, 2000, 3000, 2000)] == [9000, 9000, 3000, 2000]


def test_a_call_beside_one_that_has_set_the_locale_is_not_warned():
    first = sent({"LC_NUMERIC": "C"})
    second = sent({"LC_NUMERIC": "C", RECURSION_LIMIT: 2000})

    def overlap():
        locale.setlocale(locale.LC_NUMERIC, UTF8)
        return second.call(locale.setlocale, locale.LC_NUMERIC)

    assert first.call(overlap) == UTF8


def test_a_call_that_needs_another_umask_than_a_running_one_is_warned():
    with pytest.warns(ChangedSetting, match="the umask should be 0o027 for this task, but is 0o007"):
        sent({UMASK: 0o007}).call(sent({UMASK: 0o027}).call, int)


def test_the_settings_are_no_part_of_a_cache_key(tmp_path):
    flow = af.Workflow("one")
    flow.add(abs, -1)
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        cluster.submit(flow).wait()
        with changed():
            assert len(cluster.outdated(flow)) == 0


def test_the_settings_are_stored_for_nodes_only_if_the_program_has_changed_one():
    assert b"InterpreterSettings" not in pickle.dumps(CallerSettings.capture().for_nodes())
    with changed():
        stored, expected = pickle.dumps(CallerSettings.capture().for_nodes()), look()
    assert pickle.loads(stored)._replace(process=None).call(look) == expected
