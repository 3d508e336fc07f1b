"""Workers that are sent no module variables warn of those that the program has changed."""

import pytest
from local_dask import local_dask

import agentflow as af
from agentflow.execution.module_variables.unsent import changed_variables

SOURCE = """
import os, time
RATE = 2
LIMITS: dict = {"low": 1}
STARTED = time.time()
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
    return RATE, LIMITS, STARTED and HOST and Shop.fee, _ < 0 and EXTRA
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
    ],
)
def test_only_a_difference_from_a_literal_counts_as_the_programs_change(project, statement, names):
    project.write(config=SOURCE).run(statement)
    assert [each.variable.name for each in changed_variables([project.get("config.use")], None)] == names


def test_a_variable_of_the_initializer_is_left_to_it(project):
    project.write(config=SOURCE).run("def set_up(): config.RATE = 10\nset_up()")
    assert changed_variables([project.get("config.use")], project.get("set_up")) == ()


def check_warnings(project, cluster):
    project.write(
        config=SOURCE, helpers="import config\nconfig.Shop.fee = 5\ndef use(n): return config.use(n)"
    )
    assert project.map(cluster, "helpers.use")[1] == []  # the worker's import makes the same change
    project.run("config.RATE = 10")
    _, [warning] = project.map(cluster, "helpers.use", range(40))
    assert warning.startswith("your program has changed `config.RATE`")


@pytest.mark.slow
@pytest.mark.smoke
def test_a_home_warns_once_of_a_changed_variable(project, tmp_path):
    cluster = af.Cluster(home=tmp_path / "home", masters=1, workers=1)
    try:
        check_warnings(project, cluster)
    finally:
        cluster.shutdown()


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
