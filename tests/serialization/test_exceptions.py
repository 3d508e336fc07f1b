"""What a task raises in another process is the exception that it was."""

from __future__ import annotations

import asyncio
import copyreg
import http.server
import json
import subprocess
import sys
import threading
import traceback
import unittest.mock
import urllib.error
import urllib.request

import pytest
import sqlalchemy

from agentflow.errors import RemoteError
from agentflow.serialization import exceptions
from agentflow.serialization.exceptions import pack_exception, unpack_exception


class Demanding(Exception):
    """Takes what `args` does not hold."""

    def __init__(self, *, code, where):
        super().__init__(f"{code} at {where}")
        self.code = code


class Prefixing(ValueError):
    """Made again from its `args`, it would say "code code 7"."""

    def __init__(self, code):
        super().__init__(f"code {code}")
        self.code = code


class Holding(Exception):
    """Its text comes from something that cannot travel."""

    def __init__(self, lock):
        self.lock = lock

    def __str__(self):
        return f"locked: {self.lock.locked()}"


class Slotted(OSError):
    __slots__ = ("place",)


def caught(function, *args):
    try:
        function(*args)
    except BaseException as error:
        return error
    raise AssertionError("it did not raise")


def sent(error):
    return unpack_exception(pack_exception(error))


@pytest.mark.parametrize(
    "error",
    [
        Demanding(code=503, where="there"),
        Prefixing(7),
        KeyError("price"),
        SystemExit(3),
        KeyboardInterrupt(),
        asyncio.CancelledError("late"),
        StopIteration(5),
        UnicodeEncodeError("ascii", "é", 0, 1, "no"),
        urllib.error.HTTPError("http://127.0.0.1/", 503, "busy", None, None),
        caught(open, "/no/such/file"),
        caught(json.loads, "{"),
        caught(compile, "a b", "cell", "exec"),
        caught(lambda: subprocess.run([sys.executable, "-c", "exit(2)"], check=True)),
        caught(lambda: __import__("no_such_module")),
        caught(lambda: sqlalchemy.create_engine("sqlite://").connect().execute(sqlalchemy.text("no sql"))),
    ],
    ids=lambda error: type(error).__name__,
)
def test_type_text_and_attributes_arrive(error):
    back = sent(error)
    assert type(back) is type(error)
    assert str(back) == str(error)
    assert vars(back).keys() == vars(error).keys()
    for name in ("code", "errno", "filename", "name", "returncode", "lineno", "value"):
        assert getattr(back, name, None) == getattr(error, name, None)
    if isinstance(error, urllib.error.HTTPError):
        error.close()
        back.close()


@pytest.mark.parametrize(("error", "name"), [(SystemExit(3), "code"), (StopIteration(5), "value")])
def test_attributes_arrive_where_dask_has_changed_how_exceptions_are_pickled(error, name):
    pickling_support = pytest.importorskip("tblib.pickling_support")  # Dask installs it
    with unittest.mock.patch.dict(copyreg.dispatch_table):
        pickling_support.install()
        assert getattr(sent(error), name) == error.args[0]


def test_what_cannot_travel_is_replaced_and_the_rest_arrives():
    error = Holding(threading.Lock())
    error.place = 4
    back = sent(error)
    assert isinstance(back, Holding)
    assert (str(back), back.place) == ("locked: False", 4)
    with pytest.raises(AttributeError, match="the lock stayed in the process of the task"):
        back.lock.acquire()


def test_a_class_that_cannot_travel_arrives_as_what_it_is_a_kind_of():
    class Local(KeyError):
        guard = threading.Lock()

    back = sent(Local("x"))
    assert isinstance(back, KeyError)
    assert (type(back).__name__, str(back)) == ("Local", "'x'")


def test_slots_and_notes_arrive():
    error = Slotted(2, "gone", "a.csv")
    error.place = "here"
    error.add_note("look there")
    back = sent(error)
    assert (back.errno, back.filename, back.place, back.__notes__) == (2, "a.csv", "here", ["look there"])


def test_the_chain_and_its_places_arrive():
    def load():
        try:
            {}["price"]
        except KeyError as error:
            raise Demanding(code=1, where="row 7") from error

    error = caught(load)
    back = sent(error)
    assert isinstance(back.__cause__, KeyError)
    assert back.__context__ is back.__cause__
    assert traceback.format_exception(back) == traceback.format_exception(error)


def test_a_group_arrives_with_its_parts():
    def work():
        raise ExceptionGroup("many", [Demanding(code=1, where="a"), ExceptionGroup("inner", [Prefixing(2)])])

    error = caught(work)
    back = sent(error)
    assert traceback.format_exception(back) == traceback.format_exception(error)
    assert back.subgroup(Prefixing).exceptions[0].exceptions[0].code == 2


def test_the_answer_of_a_server_is_read_before_its_connection_ends():
    class Busy(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(503)
            self.end_headers()
            self.wfile.write(b"try later")

        def log_message(self, *args):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Busy) as server:
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        error = caught(urllib.request.urlopen, f"http://127.0.0.1:{server.server_port}/")
        thread.join()
    back = sent(error)
    assert (back.code, back.read()) == (503, b"try later")
    error.close()
    back.close()


def test_what_cannot_be_read_here_arrives_as_its_text(monkeypatch):
    data = pack_exception(Prefixing(3))
    monkeypatch.delattr(sys.modules[__name__], "Prefixing")
    back = unpack_exception(data)
    assert isinstance(back, RemoteError)
    assert str(back) == "Prefixing: code 3"


def test_a_long_chain_loses_its_oldest(monkeypatch):
    monkeypatch.setattr(exceptions, "MAX_CHAINED", 3)
    error = None
    for i in range(9):
        latest = ValueError(i)
        latest.__cause__ = error
        error = latest
    back = sent(error)
    assert [back.args, back.__cause__.args, back.__cause__.__cause__.args] == [(8,), (7,), (6,)]
    assert back.__cause__.__cause__.__cause__ is None


@pytest.mark.parametrize("error", [ConnectionError("refused"), FileNotFoundError(2, "not found", "a.csv")])
def test_the_copy_of_an_os_error_has_the_same_message(error):
    assert str(exceptions.copy_exception(error)) == str(error)
