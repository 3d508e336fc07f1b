"""A run fails if its calls read a variable that was assigned for a later submission. Correct programs are left alone."""

import asyncio
import textwrap
import threading
import warnings

import numpy as np
import pytest
from polling import SOON, until

import agentflow as af

MISTAKE = r"submitted again with another value of `rate`.*rate=rate"

pytestmark = pytest.mark.filterwarnings("ignore:.*was assigned while calls")


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1, max_tasks=2) as cluster:
        yield cluster


class Program:
    """A script with its globals. Its `hold()` blocks a call until `go` is set, and `held` counts those calls."""

    def __init__(self, cluster):
        self.go, self.runs, held = threading.Event(), [], []

        def hold():
            held.append(1)
            self.go.wait(SOON)

        self.names = {
            "__name__": "__main__",
            "af": af,
            "asyncio": asyncio,
            "np": np,
        }
        self.names.update(
            cluster=cluster, go=self.go, hold=hold, held=held, runs=self.runs, until=until, SOON=SOON
        )

    def run(self, source):
        exec(textwrap.dedent(source), self.names)
        return self.names

    def finish(self):
        self.go.set()
        return [run.wait(SOON) for run in self.runs]


@pytest.fixture
def program(cluster):
    program = Program(cluster)
    yield program
    program.go.set()


TAX = "def tax(amount):\n    hold()\n    return round(amount * rate)\n"

LOOPS = {
    "script": TAX + "for rate in 1, 2: runs.append(cluster.map(tax, [1] * 4))",
    "single calls": TAX + "for rate in 1, 2: runs.append(cluster.submit(tax, 1))",
    "chunks": TAX + "for rate in 1, 2: runs.append(cluster.map(tax, [1] * 4, chunksize=2))",
    "cells": TAX
    + "rate = 1; runs.append(cluster.map(tax, [1])); rate = 2; runs.append(cluster.map(tax, [1]))",
    "comprehension": "runs += [cluster.submit(lambda: hold() or abs(rate)) for rate in (1, 2)]",
    "input of a run": TAX + "for rate in 1, 2: runs.append(cluster.submit(tax, cluster.submit(abs, 1)))",
    "helper": """
        def factor(): return rate
        def tax(amount): return hold() or amount * factor()
        for rate in 1, 2: runs.append(cluster.map(tax, [1] * 2))""",
    "closure": """
        def main():
            for rate in 1, 2:
                def tax(amount): return hold() or amount * rate
                runs.append(cluster.map(tax, [1] * 4))
        main()""",
    "function that submits": TAX
    + "def start(value):\n global rate\n rate = value\n runs.append(cluster.map(tax, [1]))\nstart(1); start(2)",
    "workflow": TAX
    + "for rate in 1, 2:\n flow = af.Workflow()\n flow.map(tax, flow.add(list, [1]))\n runs.append(cluster.submit(flow))",
    "coroutine": """
        async def tax(amount):
            await asyncio.to_thread(hold)
            return round(amount * rate)
        for rate in 1, 2:
            runs.append(cluster.submit(tax, 1))
            until(lambda: held)""",
    "started call": TAX + "for rate in 1, 2:\n runs.append(cluster.submit(tax, 1))\n until(lambda: held)",
    "started call of a helper": """
        def factor(): return rate
        for rate in 1, 2:
            runs.append(cluster.submit(lambda: hold() or factor()))
            until(lambda: held)""",
    "logged and used": """
        import logging
        def tax(x): hold(); logging.debug(rate); return rate
        for rate in 1, 2: runs.append(cluster.map(tax, [1]))""",
    "passed to a function named error": """
        def error(value): return value
        for rate in 1, 2: runs.append(cluster.map(lambda x: hold() or error(rate), [1]))""",
    "key": """
        rate = {}
        for rate["value"] in 1, 2: runs.append(cluster.map(lambda x: hold() or abs(rate["value"]), [1]))""",
    "switch": "for rate in False, True: runs.append(cluster.map(lambda x: hold() or (2 if rate else x), [1]))",
    "library's function": "for rate in np.min, np.max: runs.append(cluster.map(lambda x: hold() or rate(x), [[1, 2]]))",
}


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("loop", LOOPS)
def test_the_earlier_run_of_a_loop_fails_and_the_last_is_right(program, loop):
    program.run(LOOPS[loop])
    earlier, last = program.finish()
    assert not earlier.ok
    with pytest.raises(af.AgentflowError, match=MISTAKE):
        earlier.result()
    assert set(np.ravel(last.result())) == {2}


def test_a_word_is_no_secret_although_its_variable_is_named_token(program):
    program.run("for token in 'cat', 'dog': runs.append(cluster.map(lambda x: hold() or token, range(4)))")
    assert [run.ok for run in program.finish()] == [False, True]


RACE = """
rate = 1
runs.append(first := cluster.map(tax, [1] * 4))
runs.append(total := cluster.submit(sum, first))
until(lambda: held)
rate = 2
go.set()
total.wait(SOON)
runs.append(cluster.map(tax, [1] * 4))
"""


def test_a_run_that_ended_between_the_assignment_and_the_next_submission_cannot_be_read(program):
    names = program.run(TAX + RACE)
    first, total, last = program.finish()
    for read in (first.result, first.results, lambda: list(first), total.result):
        with pytest.raises(af.TaskFailed, match=MISTAKE):
            read()
    assert not first.ok
    assert "a variable changed" in repr(first)
    assert isinstance(first.exception(), af.TaskFailed)
    assert first.values_so_far() == {}
    assert first.table().error.notna().all()
    assert last.result() == [2] * 4

    names["rate"] = 1
    with pytest.raises(af.InvalidConfig, match=MISTAKE):
        first.retry()
    assert names["cluster"].map(names["tax"], [1] * 4, reuse=first).result(timeout=SOON) == [1] * 4


def test_leaving_raises_if_nobody_reads_a_run_that_ended_with_the_new_value():
    with (
        pytest.raises(af.TaskFailed, match=MISTAKE),
        af.Cluster(masters=1, workers=1, max_tasks=2) as cluster,
    ):
        Program(cluster).run("""
            def tax(amount): hold(); return amount * rate
            rate = 1
            first = cluster.map(tax, [1] * 4)
            rate = 2
            go.set()
            first.wait(SOON)
            first = cluster.map(tax, [1] * 4)""")


def test_the_calls_that_a_break_has_left_behind_fail_silently(caplog):
    with af.Cluster(masters=1, workers=1, max_tasks=2) as cluster:
        program = Program(cluster)
        program.run("""
            def tax(amount): return (amount > 1 and hold()) or amount * rate
            rate = 1
            for first in cluster.map(tax, [1, 2]): break
            until(lambda: held)
            rate = 2
            cluster.map(tax, [1]).result(timeout=SOON)
            go.set()
            until(lambda: cluster.attach("run-1")._progress.errors)""")
    assert not caplog.records


def test_a_retry_fails_until_the_variable_has_the_value_of_the_submission(program):
    names = program.run(LOOPS["script"])
    earlier, _ = program.finish()
    with pytest.raises(af.TaskFailed, match=MISTAKE):
        earlier.retry().result(timeout=SOON)
    names["rate"] = 1
    assert earlier.wait(SOON).retry().result(timeout=SOON) == [1] * 4


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("ignore:.*not stored in the cache")
@pytest.mark.parametrize("source", [LOOPS["script"], TAX + RACE], ids=["loop", "race"])
def test_the_cache_keeps_no_result_for_the_wrong_value(tmp_path, source):
    with af.Cluster(masters=1, workers=1, max_tasks=2, cache=tmp_path) as cluster:
        program = Program(cluster)
        names = program.run("@af.cache_key(ignore='hold')\n" + source)
        assert program.finish()[0].exception() is not None
        for names["rate"] in 1, 2:
            assert cluster.map(names["tax"], [1] * 4).result(timeout=SOON) == [names["rate"]] * 4


def twice(body, first, second, above=""):
    """Return a program that submits a function before and after an assignment, while two calls run and two wait."""
    submit = "runs.append(cluster.map(fn, range(4)))"
    definition = f"{above}\ndef fn(x):\n hold()\n{textwrap.indent(body, ' ')}"
    return f"{definition}\n{first}\n{submit}\nuntil(lambda: len(held) == 2)\n{second}\n{submit}"


CORRECT = {
    "equal values": twice("return rate.sum()", "rate = np.ones(2)", "rate = np.ones(2)"),
    "stop flag": twice("if stop: return str(x)\nreturn x", "stop = False", "stop = True"),
    "flag in a closure": """
        def main():
            stop = False
            for _ in range(2):
                runs.append(cluster.map(lambda x: hold() or (None if stop else x), range(4)))
                stop = True
        main()""",
    "verbose": twice("if verbose: print(x)\nreturn x", "verbose = False", "verbose = True"),
    "counter": twice("global n\nn = n + x\nreturn n", "n = 0", "n = 5"),
    "counter in a closure": """
        def main():
            def fn(x):
                nonlocal n
                hold()
                n = max(n, x)
                return n
            for n in 0, 9: runs.append(cluster.map(fn, range(4)))
        main()""",
    "list of results": twice("out.append(x)", "out = [0]", "out = [1]"),
    "ignored": twice("return min(x, best)", "best = 9", "best = 1", "@af.cache_key(ignore='best')"),
    "renewed by a function": twice(
        "return len(key)", "key = 'a'", "renew()", "def renew(): global key; key = 'b'"
    ),
    "renewed by a closure": """
        def main():
            key = "a"
            def renew():
                nonlocal key
                key += "a"
            for _ in range(2):
                runs.append(cluster.map(lambda x: hold() or len(key), range(4)))
                renew()
        main()""",
    "read before the next pass": TAX
    + "go.set()\nfor rate in 1, 2: runs.append(cluster.map(tax, [1] * 4).wait(SOON))",
    "read at the start": """
        def train():
            model = [name]
            hold()
            return len(model)
        for name in "ab":
            runs.append(cluster.submit(train))
            until(lambda: len(held) == len(runs))""",
    "read before an await": """
        async def train():
            model = [name]
            await asyncio.to_thread(hold)
            return len(model)
        for name in "ab":
            runs.append(cluster.submit(train))
            until(lambda: len(held) == len(runs))""",
    "read for the call that is running": """
        def fit(model): hold()
        for name in "ab":
            runs.append(cluster.submit(lambda: fit(name)))
            until(lambda: len(held) == len(runs))""",
    "recursion": """
        def count(depth):
            below = []
            for step in 1, 2:
                below += cluster.map(lambda _: count(depth - step), range(2 * (depth > 0))).result(timeout=SOON)
            return 1 + sum(below)
        runs.append(cluster.submit(count, 2))""",
}

ONLY_WARNED_OF = {
    "logged": twice(
        "log.debug(f'{batch}')\nreturn x", "batch = 1", "batch = 2", "from logging import root as log"
    ),
    "logged as an error": twice(
        "if x is None: log.error('no row in %s', batch)\nreturn x",
        "batch = 1",
        "batch = 2",
        "from logging import root as log",
    ),
    "pause": twice("time.sleep(delay)\nreturn x", "import time; delay = 0", "delay = 1e-6"),
    "token": twice("return len(token)", "token = 32 * 'a'", "token = 32 * 'b'"),
    "executor": TAX
    + "with cluster.as_executor() as pool:\n futures = []\n for rate in 1, 2: futures += [pool.submit(tax, 1) for _ in 'abc']\n"
    + " go.set()\n[future.result() for future in futures]",
    "stream": "rate = 0\nfor rate in cluster.imap(lambda x: x + rate, range(1, 50), buffersize=4): pass",
}


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("name", [*CORRECT, *ONLY_WARNED_OF])
def test_a_variable_may_change_if_no_result_is_known_to_be_wrong(program, name):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        program.run((CORRECT | ONLY_WARNED_OF)[name])
        for run in program.finish():
            run.result()
    assert name in ONLY_WARNED_OF or not caught


@pytest.mark.slow
def test_calls_in_processes_have_the_value_of_their_submission(program):
    program.run(
        "for rate in 1, 2: runs.append(cluster.map(lambda x: x * rate, [1] * 4, executor='processes'))"
    )
    assert [run.result() for run in program.finish()] == [[1] * 4, [2] * 4]
