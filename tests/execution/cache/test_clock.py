"""Code that asks for the date or time is told apart from code that times itself or logs."""

import textwrap

import pytest
from cached import Notebook, cached_tasks

from agentflow.execution.cache.observing.hints import hints_of
from agentflow.execution.cache.unchanged import ComputedAgain
from agentflow.execution.fingerprints.calls import Fingerprinter

PRELUDE = """
import contextlib, dataclasses, datetime as dt, logging, sqlite3, sys, time
import numpy as np, pandas as pd
from datetime import date, datetime, timedelta
from time import time as seconds
log = logging.getLogger("job")
ASOF = "today"
QUERY = "select * from sales where day = current_date"
def stamp(): return datetime.now().strftime("%H:%M")
def say(text): print(f"[{datetime.now():%H:%M}] {text}")
def elapsed(since): return time.time() - since
def save(table, day): table.to_csv(f"{day}.csv")
class Timer:
    def __enter__(self): self.began = time.time(); return self
    def __exit__(self, *_): self.secs = time.time() - self.began
@dataclasses.dataclass
class Order:
    made: datetime = dataclasses.field(default_factory=datetime.now)
@contextlib.contextmanager
def timed():
    t = datetime.now()
    yield
    log.info("took %s", datetime.now() - t)
def timing(fn):
    def wrapper(*args):
        t0 = time.time()
        result = fn(*args)
        return result, round(time.time() - t0, 2)
    return wrapper
"""

ASKS = [
    "return datetime.now() > x",
    "return dt.datetime.now(dt.UTC).hour",
    "return date.today()",
    "today = date.today()\nreturn (today - x).days",
    "now = time.time()\nreturn max(x, x - now)",
    "now = time.time()\nreturn [x, now]",
    "return x[x.day > pd.Timestamp.now() - timedelta(7)]",
    "return (\n    pd.Timestamp\n    .today()\n    .normalize()\n)",
    "return pd.Timestamp('today')",
    "return pd.to_datetime('now', utc=True)",
    "return np.datetime64('today') - x",
    "return time.strftime('%Y')",
    "return time.localtime().tm_year",
    "return time.time() > x",
    "return seconds() - x",
    "return datetime.fromtimestamp(time.time())",
    "if date.today().weekday() > 4:\n    return 0\nreturn 1",
    "x.to_csv(f'{date.today()}.csv')",
    "save(x, date.today())",
    "x['day'] = date.today()\nreturn x",
    "x.day = date.today()\nreturn x",
    "return stamp()",
    "return elapsed(x)",
    "return Order()",
    "now = datetime.now()\nreturn [each for each in x if each < now]",
    "now = datetime.now()\nlate = {key: due for key, due in x if due < now}\nreturn late",
    "began = datetime.now()\nprint(datetime.now() - began)\nreturn began",
    "from datetime import date as d\nreturn d.today()",
    "return x.execute(QUERY)",
    "return pd.Timestamp(ASOF)",
    "return x[x.due < 'today']",
    "return x.query(\"due < 'today'\")",
    "with open('report', 'w') as file:\n    print(datetime.now(), file=file)",
    "return x.execute(\"select date('now')\")",
]
HARMLESS = [
    "began = time.time()\nreturn x, time.time() - began",
    "began = seconds()\nend = seconds()\nreturn {'secs': round(end - began, 3)}",
    "began = datetime.now()\nreturn (datetime.now() - began).total_seconds()",
    "began = pd.Timestamp.now()\nprint(f'took {pd.Timestamp.now() - began}')\nreturn x",
    "began = time.time()\nend = time.time()\nreturn max(x, end - began)",
    "now = datetime.now()\nprint(x, now)\nreturn x",
    "print(datetime.now(), 'started')\nreturn x",
    "log.info(\n    'at %s',\n    datetime.now()\n    .isoformat(),\n)\nreturn x",
    "print(time.strftime('%X'), stamp())\nreturn x",
    "sys.stderr.write(f'{time.ctime()}')\nprint(datetime.now(), end='', file=sys.stderr)\nreturn x == 'today'",
    "say('started')\nreturn x",
    "if x:\n    return x\nraise ValueError(f'nothing at {datetime.now()}')",
    "with open('run.txt', 'a') as file:\n    file.write(f'{datetime.now()} {x}')\nreturn x",
    "deadline = time.time() + 5\nwhile time.time() < deadline:\n    time.sleep(1)\nreturn x",
    "began = time.time()\nreturn elapsed(began)",
    "with Timer() as timer:\n    pass\nreturn timer.secs",
    "with timed():\n    return x",
    "return timing(abs)(x)",
    "times = {}\ntimes['a'] = time.time()\nreturn time.time() - times['a']",
    "began = time.time()\nreturn x if time.time() - began < 5 else None",
    "return time.perf_counter(), time.monotonic()",
    "return x.time, x.now, x.today(), x.strftime('%Y'), time.strftime('%Y', x), time.localtime(x)",
    "return x.get('today'), datetime(2020, 1, 1).time()",
]


def clock_of(body):
    names = {"__name__": "__main__"}
    exec(f"{PRELUDE}\ndef task(x):\n{textwrap.indent(body, '    ')}", names)
    return hints_of(Fingerprinter().hash_of(names["task"])).clocks


def test_a_reading_that_reaches_the_result_or_an_effect_is_found():
    assert [body for body in ASKS if not clock_of(body)] == []


def test_timing_and_logging_do_not_count():
    assert [body for body in HARMLESS if clock_of(body)] == []


DATED = """
    from datetime import datetime
    DECORATOR = lambda fn: fn
    @DECORATOR
    def task(): called("task"); return datetime.now()
"""


def test_a_dated_result_is_stored_only_if_the_user_says_so(tmp_path):
    book = Notebook(tmp_path)
    with book.cluster() as cluster:
        for _ in range(2):
            with pytest.warns(UserWarning, match=r'current date or time with now\(\).*ignore="clock"'):
                cluster.submit(book.restart(DATED)["task"]).result()
        assert book.calls() == ["task", "task"]
        for _ in range(2):
            cluster.submit(
                book.restart(DATED, DECORATOR="DECORATOR = af.cache_key(ignore='clock')")["task"]
            ).result()
        assert book.calls() == ["task"]


@pytest.mark.parametrize(
    "body",
    [
        "return day or date.today()",
        "\n if day is None: day = date.today()\n return day",
        "return day or af.shell('date')",
    ],
)
def test_a_function_that_only_defaults_to_today_is_stored_when_it_gets_a_date(tmp_path, body):
    book = Notebook(tmp_path)
    task = book.restart(f"from datetime import date\ndef task(day=None): {body}")["task"]
    with book.cluster() as cluster:
        cluster.submit(task, "2030-01-01").result()
        assert cached_tasks(cluster.submit(task, "2030-01-01"))
        with pytest.warns(UserWarning, match="current date or time"):
            cluster.submit(task, None).result()


def test_today_as_an_argument_asks_for_the_date_only_if_the_code_parses_dates(tmp_path):
    book = Notebook(tmp_path)
    names = book.restart(
        "import pandas as pd\ndef parse(end): return pd.Timestamp(end)\ndef shout(word): return word.upper()"
    )
    with book.cluster() as cluster:
        for call in ((names["parse"], "2030-01-01"), (names["shout"], "today")):
            cluster.submit(*call).result()
            assert cached_tasks(cluster.submit(*call))
        with pytest.warns(UserWarning, match="with 'today'; pass the date or time itself"):
            cluster.submit(names["parse"], "today").result()
        assert len(cluster.outdated(cluster.submit, names["parse"], "today")) == 1


def test_a_dated_result_is_not_reused(sim):
    names = {"__name__": "__main__"}
    exec("from datetime import datetime\ndef task(): return datetime.now()", names)
    first = sim.submit(names["task"]).wait()
    with pytest.warns(ComputedAgain, match="current date or time"):
        second = sim.submit(names["task"], reuse=first)
    assert len(second.wait().frames.attempts()) == 1
