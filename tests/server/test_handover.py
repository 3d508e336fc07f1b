"""A program gets no variable that the calls of another have set, and all that its own set-up sets."""

import ast
import contextlib
import subprocess
import sys

import pytest

import agentflow as af

pytestmark = pytest.mark.slow

SHOP = """
import functools, os, secrets
from unittest import mock
import agentflow as af

TOKEN = secrets.token_hex()

@functools.cache
def memo():
    os.environ["AF_MEMO"] = "1"

@af.once_per_process
def model():
    # A library sets it, since a loader that uses `os.environ` runs again after any change to that.
    mock.patch.dict("os.environ", AF_LOADER="1").start()
    return secrets.token_hex()

def start():
    os.environ["AF_INITIALIZER"] = "1"

def set_up():
    memo()
    return model(), variables()

def log_in():
    os.environ["AF_SECRET"] = "1"

def variables():
    return sorted(name for name in os.environ if name.startswith("AF_"))

async def variables_on_a_loop():
    return variables()

def token():
    return TOKEN
"""

PROGRAM = """
import sys, agentflow as af, shop
with af.Cluster(home="home", initializer=shop.start if sys.argv[1] else None) as cluster:
    for line in sys.stdin:
        name = line.strip()
        options = {"concurrency": 2} if name.endswith("loop") else {}
        print(repr(cluster.submit(getattr(shop, name), **options).result(timeout=120)), flush=True)
"""


@pytest.fixture(params=["threads", "processes"])
def start_program(request, tmp_path, monkeypatch):
    """Return a function that starts a program at a home with one slot, and returns a function that submits a call there."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shop.py").write_text(SHOP)
    cluster = af.Cluster(home="home", masters=1, workers=1, max_tasks=1, executor=request.param)
    programs = contextlib.ExitStack()

    def start(*, has_initializer=False):
        command = [sys.executable, "-c", PROGRAM, "yes" if has_initializer else ""]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        programs.enter_context(process)

        def call(name):
            print(name, file=process.stdin, flush=True)
            return ast.literal_eval(process.stdout.readline())

        return call

    with programs:
        yield start
    cluster.shutdown()


def test_programs_that_take_turns_have_their_own_set_up_and_no_secret_of_the_other(start_program):
    first, second = start_program(has_initializer=True), start_program()
    model, variables = first("set_up")
    assert variables == ["AF_INITIALIZER", "AF_LOADER", "AF_MEMO"]
    for look in ("variables", "variables_on_a_loop"):
        first("log_in")
        assert "AF_SECRET" in first(look)
        assert second(look) == []
    assert second("set_up") == (model, ["AF_LOADER", "AF_MEMO"]), "the model is not loaded again"
    assert first("set_up") == (model, variables)


def test_another_program_keeps_the_modules_if_no_call_has_set_a_variable(start_program):
    assert start_program()("token") == start_program()("token")
