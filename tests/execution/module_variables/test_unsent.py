"""Workers that are sent no module variables refuse or warn of those that the program has changed."""

import pytest
from local_dask import local_dask
from own_modules import RELOADED, check_reloading

import agentflow as af
from agentflow.execution.module_variables.unsent import changed_variables
from agentflow.execution.reach.search import Search

SOURCE = """
import os, time
from pathlib import Path
RATE = 2
LIMITS: dict = {"low": 1}
BASE = Path(__file__).parent
DATA = BASE / "old"
LEVEL = int(os.environ.get("AF_LEVEL", 1))
STARTED = time.time()
TOKEN = os.urandom(4).hex()
HOST = None
if os.name:
    HOST = os.getpid()
_model = None
class Shop:
    fee = 1
def load():
    global EXTRA
    EXTRA = 1
def use(_):
    global _model
    _model = _model or [1]
    return RATE, LIMITS, DATA, LEVEL, STARTED and TOKEN and HOST and Shop.fee, _ < 0 and EXTRA
"""


@pytest.mark.parametrize(
    ("statement", "names"),
    [
        ("config.use(0)", []),
        ("config.RATE = 2", []),
        ("config.LIMITS = {'plugin': len}", []),
        ("config.RATE = 10", ["RATE"]),
        ("config.LIMITS['low'] = 2", ["LIMITS"]),
        ("config.Shop.fee = 2", ["fee"]),
        ("config.load()", ["EXTRA"]),
        ("config.DATA = config.BASE / 'old'", []),
        ("config.DATA = config.BASE / 'new'", ["DATA"]),
    ],
)
def test_only_a_difference_from_the_files_value_counts_as_the_programs_change(project, statement, names):
    project.write(config=SOURCE).run(statement)
    assert [
        each.variable.name for each in changed_variables(Search(), [project.get("config.use")], None)
    ] == names


def test_a_variable_of_the_initializer_is_left_to_it(project):
    project.write(config=SOURCE).run("def set_up(): config.RATE = 10\nset_up()")
    assert changed_variables(Search(), [project.get("config.use")], project.get("set_up")) == ()


HELPERS = "import config\nconfig.Shop.fee = 5\ndef use(n): return config.use(n)"


def check_warnings(project, cluster):
    project.write(config=SOURCE, helpers=HELPERS)
    assert project.map(cluster, "helpers.use")[1] == []  # the worker's import makes the same change
    project.run("config.RATE = 10")
    _, [warning] = project.map(cluster, "helpers.use", range(40))
    assert warning.startswith("your program has changed `config.RATE`")


class TestAtHome:
    @pytest.fixture(scope="class")
    @staticmethod
    def home(folder, tmp_path_factory):
        cluster = af.Cluster(home=tmp_path_factory.mktemp("home") / "home", masters=1, workers=1, max_tasks=1)
        yield cluster
        cluster.shutdown()

    @pytest.mark.slow
    @pytest.mark.smoke
    @pytest.mark.parametrize(
        ("statement", "name", "consequence"),
        [
            ("config.RATE = 10", "RATE", "nothing was submitted"),
            ("config.DATA = config.BASE / 'new'", "DATA", "nothing was submitted"),
            ("config.LIMITS['low'] = 2", "LIMITS", "nothing was submitted"),
            ("config.LEVEL = 2", "LEVEL", "the function was not called"),
            ("vars(config).update({'level'.upper(): 2})", "LEVEL", "the function was not called"),
            ("config.STARTED = 5.0", "STARTED", "the function was not called"),
            ("config._model = [2]", "_model", "the function was not called"),
            ("setattr(config, 'data'.upper(), config.BASE)", "DATA", "the function was not called"),
        ],
    )
    def test_assigned_plain_data_is_refused(self, project, home, statement, name, consequence):
        project.write(config=SOURCE).run(statement)
        with pytest.raises(af.AgentflowError, match=f"{name}` has another value.* so {consequence}"):
            project.map(home, "config.use")

    @pytest.mark.slow
    @pytest.mark.smoke
    @pytest.mark.parametrize(
        "statement",
        [
            "config.use(0)",
            "config.LEVEL = 1",
            "row = {}; row['TOKEN'] = config.TOKEN",
            "setattr(config, 'level'.upper(), 1)",
            "if not config.TOKEN: config.RATE = 3",
        ],
    )
    def test_what_each_import_makes_or_changes_is_no_reason_to_refuse(self, project, home, statement):
        project.write(config=SOURCE, helpers=HELPERS).run(statement)
        assert project.map(home, "helpers.use")[1] == []

    @pytest.mark.slow
    @pytest.mark.smoke
    def test_another_object_gets_one_warning(self, project, home):
        project.write(config=SOURCE).run("config.RATE = len")
        _, [warning] = project.map(home, "config.use", range(40))
        assert warning.startswith("your program has changed `config.RATE`")

    @pytest.mark.slow
    @pytest.mark.smoke
    @pytest.mark.parametrize("kind", RELOADED)
    def test_a_cleared_memo_is_loaded_again(self, project, home, kind, tmp_path):
        check_reloading(project, home, kind, tmp_path / "weight")


class TestOnDask:
    @pytest.fixture(autouse=True)
    def nothing_left_behind(self, watched):
        """Dask's offloading thread lasts as long as the interpreter."""
        pytest.importorskip("distributed").utils._offload_executor.submit(int).result()
        with watched(patience=60.0):
            yield

    @pytest.mark.slow
    def test_an_engine_warns_once_of_a_changed_variable(self, project):
        with (
            local_dask(n_workers=1, threads_per_worker=1) as client,
            af.Cluster(masters=1, executor=client) as cluster,
        ):
            check_warnings(project, cluster)
