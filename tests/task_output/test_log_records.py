"""What a task logs and warns of in another process reaches the program as from a thread."""

from __future__ import annotations

import logging
import sys
import threading
import warnings
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from multiprocessing.reduction import ForkingPickler

import pytest

import agentflow as af
from agentflow.executors import ExecutorRunner, ProcessRunner
from agentflow.monitoring.logs import TaskRecords
from agentflow.task_output import log_records


class Keep(logging.Handler):
    def __init__(self):
        super().__init__()
        self.records = []

    def emit(self, record):
        self.records.append(record)


@pytest.fixture(params=["processes", "pool"])
def runner(request):
    if request.param == "processes":
        made = ProcessRunner("w1", 1)
    else:
        pool = ProcessPoolExecutor(1, mp_context=get_context("spawn"))
        made = ExecutorRunner("w1", pool, 1, owns=True)
    yield made
    assert made.close(60) == []


@pytest.fixture
def etl():
    """A logger of the program's, with a handler that keeps what it is given."""
    logger, handler = logging.getLogger("etl"), Keep()
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    yield handler
    logger.removeHandler(handler)
    logger.setLevel(logging.NOTSET)


def log_much(day):
    logger = logging.getLogger("etl.clean")
    logger.debug("not wanted")
    logger.info("day %s: 3 rows dropped", day, extra={"rows": 3, "guard": threading.Lock()})
    try:
        {}["price"]
    except KeyError:
        logger.exception("no price")
    logging.getLogger("other").warning("nobody's", extra={"agentflow": {"task": "load"}})
    print("printed")


@pytest.mark.ci_cases(1)
def test_records_reach_the_handlers_of_the_program_once(runner, ends, etl, monkeypatch):
    monkeypatch.setattr(logging.getLogger("other"), "propagate", False)
    monkeypatch.setattr(logging.getLogger("other"), "handlers", [])
    printed, written = Keep(), Keep()
    monkeypatch.setattr(logging, "lastResort", TaskRecords(printed, written))
    runner.start(1, lambda: log_much(7), ends)
    outcome = ends.outcome()
    assert outcome.ok, outcome.error
    info, failure = etl.records
    assert (info.name, info.levelname, info.getMessage()) == ("etl.clean", "INFO", "day 7: 3 rows dropped")
    assert (info.rows, info.funcName) == (3, "log_much")
    assert "lock" in info.guard
    text = logging.Formatter().format(failure)
    assert text.startswith("no price\nTraceback")
    assert text.endswith("KeyError: 'price'")
    # Without a handler a warning goes to standard error, there as here.
    assert outcome.stdout == "nobody's\nprinted\n"
    # A worker that writes a log of all its tasks has it there too, and does not print it again.
    assert ([each.getMessage() for each in written.records], printed.records) == (["nobody's"], [])


def test_records_come_while_the_task_runs_and_before_it_is_killed(ends, etl):
    runner = ProcessRunner("w1", 1)
    heard = threading.Event()
    etl.emit = lambda record: heard.set()

    def work():
        logging.getLogger("etl").info("under way")
        threading.Event().wait()

    runner.start(1, work, ends)
    assert heard.wait(60)
    assert ends.queue.empty()
    runner.replace(1)
    assert not ends.outcome().ok
    assert runner.close(60) == []


@pytest.mark.ci_cases(1)
def test_levels_are_those_of_the_moment(runner, ends, etl):
    logger = logging.getLogger("etl")
    for level, count in ((logging.ERROR, 1), (logging.DEBUG, 4)):
        logger.setLevel(level)
        runner.start(level, lambda: log_much(7), ends)
        assert ends.outcome().ok
        assert len(etl.records) == count


@pytest.mark.ci_cases(1)
def test_a_handler_that_a_task_adds_works_beside(runner, ends, etl, tmp_path):
    path = tmp_path / "task.log"

    def work():
        logger, handler = logging.getLogger("etl"), logging.FileHandler(path)
        logger.addHandler(handler)
        logger.info("hello")
        logger.removeHandler(handler)
        handler.close()

    runner.start(1, work, ends)
    assert ends.outcome().ok
    assert path.read_text() == "hello\n"
    assert [record.getMessage() for record in etl.records] == ["hello"]


def test_what_a_thread_of_the_task_logs_and_prints_is_the_tasks(ends, etl):
    runner = ProcessRunner("w1", 1)

    def work():
        thread = threading.Thread(target=log_much, args=(1,))
        thread.start()
        thread.join()

    runner.start(1, work, ends)
    assert "printed" in ends.outcome().stdout
    assert len(etl.records) == 2
    assert runner.close(60) == []


@pytest.mark.ci_cases(1)
def test_warnings_are_shown_as_the_program_shows_them(runner, ends, monkeypatch):
    def work(category):
        warnings.warn("look", category, stacklevel=1)

    with warnings.catch_warnings():
        warnings.simplefilter("always")
        monkeypatch.setattr(warnings, "_showwarnmsg_impl", print)  # pytest itself records them
        runner.start(1, lambda: work(UserWarning), ends)
        assert "UserWarning: look" in ends.outcome().stdout
        seen = []
        monkeypatch.setattr(warnings, "showwarning", lambda *given, **_: seen.append(str(given[0])))
        runner.start(2, lambda: work(UserWarning), ends)
        assert (ends.outcome().stdout, seen) == ("", ["look"])
        warnings.simplefilter("ignore", UserWarning)
        runner.start(3, lambda: work(UserWarning), ends)
        assert (ends.outcome().stdout, seen) == ("", ["look"])
        warnings.filterwarnings("error", "look", DeprecationWarning)
        runner.start(4, lambda: work(DeprecationWarning), ends)
        assert isinstance(ends.outcome().error, DeprecationWarning)


@pytest.mark.ci_cases(1)
def test_recorded_warnings_come_from_other_processes_too(runner, ends):
    with warnings.catch_warnings(record=True) as seen:
        warnings.simplefilter("always")
        runner.start(1, lambda: warnings.warn("look", stacklevel=1), ends)
        assert ends.outcome().stdout == ""
    assert [str(each.message) for each in seen] == ["look"]


@pytest.mark.slow
def test_very_many_records_are_cut_off_with_a_word(ends, etl):
    pool = ProcessPoolExecutor(1, mp_context=get_context("spawn"))
    runner = ExecutorRunner("w1", pool, 1, owns=True)

    def work():
        for i in range(log_records.MAX_RECORDS + 5):
            logging.getLogger("etl").info(i)

    runner.start(1, work, ends)
    assert ends.outcome().ok
    assert len(etl.records) == log_records.MAX_RECORDS
    assert runner.close(60) == []


def process_state():
    import pandas as pd
    import tqdm

    logger = logging.getLogger("etl")
    return repr(
        [
            (logger.level, logger.propagate, logging.root.manager.disable, logging.lastResort.level),
            (
                logging.Logger.callHandlers,
                logging.getLogRecordFactory(),
                warnings.filters,
                warnings.showwarning,
            ),
            (sys.stdout, sys.meta_path, vars(ForkingPickler).keys(), tqdm.tqdm.update),
            (pd.get_option("display.max_rows"), hasattr(pd.Series, "progress_apply")),
        ]
    )


@pytest.mark.slow
def test_tasks_get_the_programs_settings_and_leave_a_borrowed_process_as_it_was(etl, monkeypatch):
    pd, _ = pytest.importorskip("pandas"), pytest.importorskip("tqdm")
    monkeypatch.setattr(pd.DataFrame, "progress_apply", None, raising=False)  # the sign of `tqdm.pandas()`
    monkeypatch.setattr(logging.getLogger("etl"), "propagate", False)

    def work():
        logging.getLogger("etl").info("at work")
        return pd.Series([-1]).progress_apply(abs)[0], pd.get_option("display.max_rows")

    with (
        ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool,
        pd.option_context("display.max_rows", 7),
    ):
        before = pool.submit(process_state).result()
        with af.Cluster(masters=1, workers=1, executor=pool) as cluster:
            for _ in range(2):
                assert cluster.submit(work).result(timeout=120) == (1, 7)
                assert pool.submit(process_state).result() == before
    assert len(etl.records) == 2
