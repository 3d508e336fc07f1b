"""What configure_logging writes, and what it leaves alone."""

import contextvars
import functools
import io
import json
import logging
import pickle
import subprocess
import sys
import time

import pytest

import agentflow as af
from agentflow.core.nodes.messages import Order
from agentflow.errors import InvalidConfig
from agentflow.execution.worker.attempt import Attempt, BatchContext
from agentflow.monitoring.log_lines import JsonFormatter

ETL = logging.getLogger("etl")


@pytest.fixture
def log():
    """A stream; whatever is configured on it ends with the test."""
    yield io.StringIO()
    af.configure_logging(level=None)


def lines(stream):
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def work(value):
    ETL.info("took %s", value, extra={"rows": 3, "run": "mine"})
    return 1 / value


def test_a_task_and_its_cluster_write_json_with_node_term_run_task_and_attempt(log):
    af.configure_logging(json=True, loggers="etl", stream=log)
    with af.Cluster(masters=3, workers=1) as cluster:
        leader, run = cluster.leader, cluster.submit(work, 0, retries=1).wait(60)
        assert not run.ok
        while (
            log.getvalue().count(" follows ") < 2
        ):  # with the first entries, which followers apply a little later
            time.sleep(0.01)
    said = lines(log)
    mine = [line for line in said if line["logger"] == "etl"]
    told = {"message": "took 0", "run": run.id, "task": "work", "node": "worker-1", "rows": 3}
    attempts = [line["attempt"] for line in mine]
    assert attempts[0] < attempts[1]
    assert [line["try"] for line in mine] == [1, 2]
    assert all(told.items() <= line.items() for line in mine), "extra= never replaces what we know"
    failed = [line for line in said if "ZeroDivisionError" in line["message"]]
    assert [(line["level"], line["attempt"], line["worker"]) for line in failed] == [
        ("INFO", attempts[0], "worker-1"),
        ("WARNING", attempts[1], "worker-1"),
    ]
    led = next(line for line in said if " leads " in line["message"])
    assert (led["node"], led["term"]) == (leader, 1)
    assert {line["node"] for line in said if " follows " in line["message"]} == {*cluster.masters} - {leader}


def test_people_read_the_task_at_the_end_of_its_line(log):
    af.configure_logging(loggers=["etl"], stream=log)
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(work, 1).wait(60)
    assert f"INFO took 1 [work of {run.id}, attempt 1 on worker-1]\n" in log.getvalue()


def test_configuring_twice_writes_each_line_once_and_where_it_was_said_last(log, caplog):
    first = io.StringIO()
    af.configure_logging(loggers="etl", stream=first)
    af.configure_logging(stream=log)
    logging.getLogger("agentflow").info("once")
    ETL.error("no longer here")
    assert (first.getvalue(), log.getvalue().count("once"), "here" in log.getvalue()) == ("", 1, False)
    assert "once" not in caplog.text, "a handler of the root would write it a second time"


def test_the_root_logger_is_never_touched_and_all_others_can_be_as_they_were(log):
    def settings():
        loggers = [logging.root, logging.getLogger("agentflow"), ETL]
        return [(each.level, each.propagate, tuple(each.handlers)) for each in loggers]

    before = settings()
    af.configure_logging(loggers="etl", stream=log)
    assert settings()[0] == before[0]
    assert settings()[1:] != before[1:]
    af.configure_logging(level=None)
    assert settings() == before


def test_neither_the_import_nor_a_cluster_configures_anything():
    code = """
import logging, sys, agentflow as af
before = logging.getLogRecordFactory()
with af.Cluster(masters=1, workers=1) as cluster:
    cluster.submit(abs, -1).result()
assert not [name for name in sys.modules if name.startswith(("agentflow.monitoring", "opentelemetry"))]
assert logging.getLogRecordFactory() is before and not logging.getLogger("agentflow").handlers
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("wrong", "field"),
    [
        ({"level": "LOUD"}, "level"),
        ({"level": 1.5}, "level"),
        ({"loggers": ["etl", ""]}, "loggers"),
        ({"loggers": "root"}, "loggers"),
        ({"loggers": 5}, "loggers"),
    ],
)
def test_wrong_settings_are_refused_before_anything_changes(log, wrong, field):
    af.configure_logging(stream=log)
    with pytest.raises(InvalidConfig) as refused:
        af.configure_logging(**wrong)
    assert refused.value.field == field
    logging.getLogger("agentflow").info("still here")
    assert "still here" in log.getvalue()


class Silent:
    def __str__(self):
        raise RuntimeError("no words")


def loop():
    made = []
    made.append(made)
    return made


@pytest.mark.parametrize(
    "value", [float("nan"), object(), {1, 2}, {(1, 2): 3}, Silent(), loop(), "\udcff", 2**70]
)
def test_every_record_is_one_line_of_json_whatever_is_in_it(value):
    record = logging.makeLogRecord({"name": "etl", "msg": "a\nb \udcff", "value": value})
    text = JsonFormatter("m1").format(record)
    found = json.loads(text, parse_constant=pytest.fail)
    assert "\n" not in text
    assert found["message"] == "a\nb \\udcff"
    assert "value" in found


def test_a_record_with_an_exception_has_the_traceback(log):
    af.configure_logging(json=True, stream=log)
    try:
        work(0)
    except ZeroDivisionError:
        logging.getLogger("agentflow").exception("failed")
    (line,) = lines(log)
    assert line["error"].endswith("ZeroDivisionError: division by zero")


def test_a_task_in_another_process_stamps_its_records_there():
    order = Order(7, "run-1", 0, "load", 2, "")
    attempt = Attempt(functools.partial(logging.makeLogRecord, {}), order, BatchContext("w1"))
    assert contextvars.copy_context().run(pickle.loads(pickle.dumps(attempt))).agentflow == {
        "run": "run-1",
        "task": "load",
        "attempt": 7,
        "try": 2,
        "worker": "w1",
    }


NODE = """
import contextlib, io, logging
from agentflow.execution.task_context.current_task import enter
from agentflow.core.nodes.messages import Order
from agentflow.server.lifecycle import log_to_stderr

log_to_stderr("w1", json=True)
logging.getLogger("agentflow").info("of the node")
logging.getLogger("urllib3").info("of every request")
logging.getLogger("urllib3").warning("of a library")
logging.getLogger("etl").setLevel("INFO")
attempt = io.StringIO()
with contextlib.redirect_stderr(attempt):
    enter(Order(7, "run-1", 0, "load", 2, ""), "w1")
    logging.getLogger("etl").info("of a task")
print(attempt.getvalue(), end="")
"""


def test_a_node_writes_json_alone_and_what_a_task_logs_stays_with_its_attempt_too():
    done = subprocess.run(
        [sys.executable, "-c", NODE], capture_output=True, text=True, timeout=60, check=True
    )
    said = [json.loads(line) for line in done.stderr.splitlines()]
    assert [line["message"] for line in said] == ["of the node", "of a library", "of a task"]
    assert {line["node"] for line in said} == {"w1"}
    assert (said[2]["run"], said[2]["task"], said[2]["attempt"]) == ("run-1", "load", 7)
    assert done.stdout == "of a task\n"
