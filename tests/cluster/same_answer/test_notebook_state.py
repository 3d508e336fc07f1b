"""A task sees the notebook's classes, globals, generators and settings as a loop in the notebook does."""

import decimal
import random
import threading
import warnings

import numpy as np
import pandas as pd
import pytest
from polling import SOON
from slow_cases import with_slow

import agentflow as af

ITEMS = range(5)
FAILED = (af.TaskFailed, af.UpstreamFailed)
"""With chunks, the task that joins them is the one whose result is read."""


def cell(source, **variables):
    """Run source as a notebook does, and return its globals."""
    variables["__name__"] = "__main__"
    exec(compile(source, "<cell>", "exec"), variables)
    return variables


BILLS = """
import dataclasses, enum

VAT = 1
KINDS = {}

class Document:
    def __init_subclass__(cls):
        KINDS[cls.__name__] = cls

class Status(enum.Enum):
    OPEN = 1
    def due(self):
        return 30 * VAT

@dataclasses.dataclass
class Bill(Document):
    net: int
    notes: str = ""
    status: Status = Status.OPEN
    fee = 0
    def total(self):
        return self.net * VAT + self.fee

def inspect(_, bill):
    return type(bill) is Bill, bill.status is Status.OPEN, bill.total()

def with_vat(rate):
    global VAT
    VAT = rate
    return Bill(10).total()
"""


@pytest.mark.ci_cases(1)
def test_results_leave_the_classes_of_the_notebook_as_they_are(way):
    notebook = cell(BILLS)
    Bill = notebook["Bill"]
    methods = dict(vars(Bill))
    run = way.submit(Bill, ITEMS).wait(SOON)
    notebook["VAT"], Bill.fee = 2, 5
    bills = run.result()
    assert bills == [Bill(each) for each in ITEMS]
    assert [bill.total() for bill in bills] == [each * 2 + 5 for each in ITEMS]
    assert bills[0].status.due() == 60
    assert vars(Bill)["total"] is methods["total"]
    assert notebook["KINDS"] == {"Bill": Bill}


def test_an_exception_leaves_its_class_as_it_is(place):
    notebook = cell(
        "UNIT = 'g'\nclass TooHeavy(Exception):\n def unit(self): return UNIT\ndef weigh(_): raise TooHeavy"
    )
    with pytest.raises(af.TaskFailed) as raised:
        place[1].submit(notebook["weigh"], 1).result(timeout=SOON)
    notebook["UNIT"] = "kg"
    assert raised.value.__cause__.unit() == notebook["TooHeavy"]().unit() == "kg"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("notes", [0, 100_000], ids=["small", "in a file"])
def test_results_of_an_earlier_run_are_instances_of_the_class_as_it_is_now(place, notes):
    _, cluster = place
    notebook = cell(BILLS)
    made = cluster.submit(notebook["Bill"], 10, "x" * notes).wait(SOON)
    for vat in (1, 2, 3):
        notebook["VAT"] = vat
        run = cluster.map(notebook["inspect"], ITEMS, bill=made.output())
        assert run.wait(SOON).result() == [(True, True, 10 * vat)] * len(ITEMS)


@pytest.mark.filterwarnings("ignore:with_vat writes to `VAT`")
def test_a_function_and_a_method_share_their_globals(place):
    _, cluster = place
    with_vat = cell(BILLS)["with_vat"]
    assert [cluster.submit(with_vat, rate).result(timeout=SOON) for rate in (2, 3, 4)] == [20, 30, 40]


def test_a_class_that_a_function_defines_reads_globals_in_its_body(place):
    notebook = cell(
        """
import dataclasses, decimal
VAT = 3
def price(net):
    @dataclasses.dataclass
    class Bill:
        net: decimal.Decimal
        vat: int = VAT
    return dataclasses.astuple(Bill(net))
"""
    )
    assert place[1].submit(notebook["price"], 10).result(timeout=SOON) == notebook["price"](10) == (10, 3)


def test_a_later_run_at_a_home_does_not_change_the_class_of_one_that_runs(place, tmp_path):
    kind, cluster = place
    notebook = cell(
        """
import time
class Settings:
    limit = 1
def read(mine, other):
    mine.touch()
    while not other.exists():
        time.sleep(0.01)
    return Settings.limit
"""
    )
    first = cluster.submit(notebook["read"], tmp_path / "first", tmp_path / "second")
    cluster.submit(notebook["read"], tmp_path / "between", tmp_path / "first").wait(SOON)
    notebook["Settings"].limit = 2
    second = cluster.submit(notebook["read"], tmp_path / "second", tmp_path / "first")
    # Threads have the notebook's own class.
    assert [first.result(timeout=SOON), second.result(timeout=SOON)] == [2 if kind == "threads" else 1, 2]


@pytest.mark.ci_cases(1)
def test_what_a_process_keeps_stays_an_instance_of_an_unchanged_class(place):
    _, cluster = place
    notebook = cell(
        BILLS + "\n@af.once_per_process\ndef kept(): return Bill(1)\ndef check(_): return inspect(_, kept())",
        af=af,
    )
    for _ in range(2):
        assert cluster.map(notebook["check"], ITEMS).result(timeout=SOON) == [(True, True, 1)] * len(ITEMS)
        assert cluster.submit(notebook["Bill"], 1).result(timeout=SOON) == notebook["Bill"](1)


DRAWS = {
    "function of NumPy": "from numpy.random import normal as draw",
    "function of random": "from random import random\ndraw = lambda _: random()",
    "method of random": "import functools, random\ndraw = functools.partial(random.uniform, 1)",
    "distribution of SciPy": "from scipy.stats import norm\ndraw = norm.rvs",
    "frozen distribution": "from scipy.stats import norm\nnoise = norm(0, 2)\ndraw = lambda _: noise.rvs()",
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("source", with_slow(DRAWS.values(), DRAWS["distribution of SciPy"]), ids=DRAWS)
def test_tasks_draw_different_numbers_from_a_global_generator(way, source):
    draw = cell(source)["draw"]
    assert len({*way.map(draw, [0] * 5), *way.map(draw, [0] * 5)}) == 10


@pytest.mark.ci_cases(2)
def test_a_global_generator_among_the_arguments_is_not_copied(way):
    assert len(set(way.map(lambda _, draw: draw(), ITEMS, draw=np.random.normal))) == len(ITEMS)


def test_a_task_that_seeds_the_global_generator_draws_as_the_notebook_does(place):
    draw = cell(
        "from random import random, seed\nimport random as module\ndraw = lambda: (module.seed(7), random())[1]"
    )
    assert place[1].submit(draw["draw"]).result(timeout=SOON) == random.Random(7).random()


OWN_GENERATORS = {
    "global": "draw = lambda _: rng.random()",
    "helper": "helper = lambda: rng.random()\ndraw = lambda _: helper()",
    "method": "normal = rng.normal\ndraw = lambda _: normal()",
    "attribute": "class Dice:\n def roll(self, _): return self.rng.random()\ndice = Dice()\ndice.rng = rng\ndraw = dice.roll",
    "deep": "model = {'parts': [(rng,)]}\ndraw = lambda _: model['parts'][0][0].random()",
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("source", OWN_GENERATORS.values(), ids=OWN_GENERATORS)
def test_tasks_draw_different_numbers_from_a_generator_of_their_function(way, source):
    draw = cell(source, rng=np.random.default_rng())["draw"]
    assert len({*way.map(draw, [0] * 5), *way.map(draw, [0] * 5)}) == 10


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("kind", [random.Random, np.random.default_rng, np.random.RandomState])
def test_tasks_draw_different_numbers_from_a_generator_in_an_argument(way, kind):
    def draw(_, model):
        return model["parts"][0].random()

    model = {"parts": [kind(0)]}
    assert len({*way.map(draw, ITEMS, model=model), *way.map(draw, ITEMS, model=model)}) == 2 * len(ITEMS)
    assert model["parts"][0].random() == kind(0).random()


@pytest.mark.ci_cases(2)
def test_tasks_that_seed_a_generator_again_get_the_numbers_of_a_loop(way):
    def draw(seed, rng):
        rng.seed(seed)
        return rng.random()

    assert way.map(draw, range(5), rng=np.random.RandomState(0)) == [
        np.random.RandomState(seed).random() for seed in range(5)
    ]


@pytest.mark.ci_cases(2)
def test_task_seed_gives_the_same_numbers_everywhere(way):
    def draw(_):
        return random.random(), np.random.rand()

    expected = af.Simulation(masters=1, workers=1).map(draw, ITEMS, task_seed=1).result()
    assert way.map(draw, ITEMS, task_seed=1) == expected


@pytest.mark.ci_cases(2)
def test_a_generator_for_each_task_gives_the_numbers_of_a_loop(way):
    def draw(rng):
        return rng.random()

    assert way.map(draw, np.random.default_rng(0).spawn(5)) == list(
        map(draw, np.random.default_rng(0).spawn(5))
    )


LOOKUPS = {
    "query": "len(table.query('amount > @LEAST'))",
    "eval of a table": "int(table.eval('amount > @LEAST').sum())",
    "formatted query": "len(table.query(f'{table.columns[0]} > @LEAST'))",
    "eval": "eval('3 - LEAST')",
    "globals": "3 - globals().get('LEAST', 0)",
}


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("lookup", LOOKUPS.values(), ids=LOOKUPS)
def test_a_task_finds_the_globals_that_its_strings_name(way, lookup):
    source = f"def count(table):\n 'The word guard names a global too.'\n return {lookup}"
    count = cell(source, LEAST=1, guard=threading.Lock())["count"]
    assert way.map(count, [pd.DataFrame({"amount": [1, 2, 3]})]) == [2]


@pytest.mark.ci_cases(3)
def test_a_global_that_only_an_argument_names_is_found_or_the_error_says_why_not(way):
    count = cell("def count(table, where): return len(table.query(where))", LEAST=1)["count"]
    run = way.submit(count, [pd.DataFrame({"amount": [1, 2, 3]})], where="amount > @LEAST").wait(SOON)
    if way.kind == "threads":
        assert run.result() == [2]
    else:
        with pytest.raises(FAILED, match=r"another process.*pass LEAST as an argument"):
            run.result()


def test_a_name_that_is_not_defined_anywhere_gets_no_advice(way):
    with pytest.raises(FAILED, match="'missing' is not defined") as raised:
        way.map(cell("look = lambda _: missing")["look"], [1])
    assert "another process" not in str(raised.value)


def sklearn_context(**config):
    return pytest.importorskip("sklearn").config_context(**config)


SETTINGS = {
    "decimal rounding": (
        lambda: decimal.localcontext(rounding=decimal.ROUND_HALF_UP, prec=3),
        "from decimal import Decimal\ncompute = lambda _: str(+Decimal('2.665'))",
    ),
    "decimal traps": (
        lambda: decimal.localcontext(traps=[]),
        "from decimal import Decimal\ndef compute(_):\n try: return str(Decimal(1) / 0)\n except ArithmeticError: pass",
    ),
    "NumPy errors": (
        lambda: np.errstate(under="raise"),
        "import numpy as np\ndef compute(_):\n try: return np.float64(1e-300) ** 2\n except ArithmeticError: pass",
    ),
    "NumPy printing": (
        lambda: np.printoptions(precision=2),
        "import numpy as np\ncompute = lambda _: str(np.array([np.pi]))",
    ),
    "pandas": (
        lambda: pd.option_context(
            "display.float_format", "{:.1f} kg".format, "mode.string_storage", "python"
        ),
        "import pandas as pd\ncompute = lambda _: (pd.Series([1.25]).to_string(), pd.StringDtype().storage)",
    ),
    "scikit-learn": (
        lambda: sklearn_context(transform_output="pandas"),
        "def compute(_):\n import sklearn\n return sklearn.get_config()['transform_output']",
    ),
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(("setting", "source"), SETTINGS.values(), ids=SETTINGS)
def test_a_run_computes_with_the_settings_of_its_submission_and_the_next_run_does_not(way, setting, source):
    compute = cell(source)["compute"]
    with setting():
        wanted = list(map(compute, ITEMS))
        assert way.map(compute, ITEMS) == wanted
    assert way.map(compute, ITEMS) == list(map(compute, ITEMS)) != wanted


def third():
    return str(decimal.Decimal(1) / 3)


@pytest.mark.slow
def test_settings_reach_a_task_with_a_lock_and_the_runs_of_a_schedule():
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        with decimal.localcontext(prec=2):
            locked = cluster.submit(third, locks=["ledger"])
            schedule = cluster.schedule(third, cron="0 0 1 1 *")
        assert [locked.result(timeout=SOON), schedule.submit(0.0).result(timeout=SOON)] == ["0.33"] * 2


@pytest.mark.ci_cases(1)
def test_settings_reach_coroutines_returned_workflows_and_reruns(place):
    async def awaited():
        return third()

    def grow():
        inner = af.Workflow("inner")
        inner.add(third)
        return inner

    flow = af.Workflow("thirds")
    tasks = [
        flow.add(awaited),
        flow.add(grow),
        flow.add(third, id="plain"),
    ]
    with decimal.localcontext(prec=2):
        run = place[1].submit(flow)
    run.wait(SOON)
    assert [*map(run.result, tasks), run.rerun("plain")] == ["0.33"] * 4
    assert decimal.getcontext().prec == 28


def test_a_handler_that_cannot_be_pickled_does_not_stop_a_run(way):
    guard = threading.Lock()
    with (
        pd.option_context("display.float_format", lambda x: str(guard)),
        warnings.catch_warnings(record=True) as said,
    ):
        warnings.simplefilter("always")
        assert way.map(abs, [-1]) == [1]
    assert any("'display.float_format' of your pandas options" in str(each.message) for each in said) == (
        way.kind != "threads"
    )


@pytest.mark.ci_cases(2)
def test_a_seed_does_not_stay_in_a_worker_process(place):
    def seed():
        random.seed(0)
        np.random.seed(0)

    def draw():
        return random.random(), np.random.random()

    kind, cluster = place
    draws = []
    for _ in range(3):
        cluster.submit(seed).wait(SOON)
        draws += cluster.submit(draw).result(timeout=SOON)
    # On threads there is one generator, the program's, as in a loop.
    assert len(set(draws)) == (2 if kind == "threads" else 6)
