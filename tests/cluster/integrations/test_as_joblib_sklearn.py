"""scikit-learn on `cluster.as_joblib()`."""

import os
import signal
import subprocess
import sys
import time
import warnings

import numpy as np
import pytest
import sklearn
from cached import Notebook
from sklearn.datasets import make_classification
from sklearn.ensemble import RandomForestClassifier
from sklearn.exceptions import ConvergenceWarning
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import GridSearchCV, cross_val_score
from sklearn.tree import DecisionTreeClassifier
from sklearn.utils.parallel import Parallel, delayed

import agentflow as af

X, Y = make_classification(60, 5, random_state=0)


def search(depths=(1, 2, 3), data=X, **options):
    found = GridSearchCV(DecisionTreeClassifier(random_state=0), {"max_depth": depths}, cv=3, **options)
    return found.fit(data, Y).cv_results_["mean_test_score"].tolist()


@pytest.fixture(scope="module", params=["threads", "processes"])
def cluster(request):
    slots = 2 if request.param == "threads" else 1
    with af.Cluster(masters=1, workers=1, max_tasks=slots, executor=request.param) as cluster:
        cluster.map(time.sleep, [0.01] * slots).wait()
        yield cluster


@pytest.mark.ci_cases(1)
def test_a_search_is_one_run_with_a_task_for_each_fit(cluster):
    before = len(cluster.runs)
    with cluster.as_joblib():
        found = search(n_jobs=-1)
    assert found == search()
    (run,) = list(cluster.runs.values())[before:]
    assert run.flow.name == "joblib _fit_and_score(DecisionTreeClassifier)"
    assert list(run.flow) == [f"_fit_and_score[{at}]" for at in range(9)]


@pytest.mark.ci_cases(1)
def test_a_forest_is_fitted_on_the_cluster_and_predicts_in_the_caller(cluster):
    def predict():
        return RandomForestClassifier(4, random_state=0, n_jobs=2).fit(X, Y).predict_proba(X)

    before = len(cluster.runs)
    with cluster.as_joblib():
        found = predict()
    assert np.allclose(found, predict())
    assert sum(map(len, list(cluster.runs.values())[before:])) == 4


def test_calls_get_the_configuration_and_the_warning_filters(cluster):
    with cluster.as_joblib(), sklearn.config_context(working_memory=7):
        assert Parallel()([delayed(sklearn.get_config)()])[0]["working_memory"] == 7
        with warnings.catch_warnings(action="ignore"):
            warnings.simplefilter("error", ConvergenceWarning)
            with pytest.raises(ConvergenceWarning):
                Parallel()([delayed(LogisticRegression(max_iter=1).fit)(X, Y)])


def test_a_search_survives_a_killed_worker(sim):
    sim.at(sim.now + 0.5, lambda sim: sim.kill("worker-1"))
    with sim.as_joblib(duration=1.0):
        found = search(n_jobs=-1)
    assert found == search()
    assert "LOST" in set(sim.frames.attempts().state)


def test_an_error_of_a_fit_keeps_its_type(sim):
    with sim.as_joblib(), pytest.raises(ValueError, match="max_depth"):
        cross_val_score(DecisionTreeClassifier(max_depth=-1), X, Y, error_score="raise")


def test_an_estimator_may_refer_to_itself(sim):
    found = GridSearchCV(DecisionTreeClassifier(), {"max_depth": [1]}, cv=2)
    found.owners = [found]
    with sim.as_joblib():
        assert found.fit(X, Y).best_params_ == {"max_depth": 1}


@pytest.mark.skipif(not hasattr(GridSearchCV, "set_callbacks"), reason="callbacks came with scikit-learn 1.9")
def test_the_callbacks_of_a_search_see_every_fit(sim):
    from sklearn.callback import FitCallback

    seen = []

    class Record(FitCallback):
        def setup(self, estimator, context): ...
        def teardown(self, estimator, context): ...
        def on_fit_task_begin(self, estimator, context): ...
        def on_fit_task_end(self, estimator, context):
            seen.append(context.task_name)

    with sim.as_joblib():
        GridSearchCV(DecisionTreeClassifier(), {"max_depth": [1, 2]}, cv=2).set_callbacks(Record()).fit(X, Y)
    assert seen.count("candidate-split-evaluation") == 4


# --- With a cache -----------------------------------------------------------------------------------------

SEARCH = """
import os, signal, warnings
import numpy as np
from sklearn.base import BaseEstimator
from sklearn.model_selection import GridSearchCV

class Threshold(BaseEstimator):
    def __init__(self, at=0):
        self.at = at

    def fit(self, X, y):
        called(self.at)
        if self.at == 3 and os.path.exists(f"{FOLDER}/die"):
            os.kill(os.getpid(), signal.SIGKILL)
        return self

def scorer(model, X, y): return float(np.mean((X[:, 0] > model.at) == y))

X = np.arange(8.0).reshape(-1, 1)
GRID = [1, 2, 3, 4]
ACTION = "ignore"

with af.Cluster(masters=1, workers=1, max_tasks=1, cache=f"{FOLDER}/cache") as cluster, cluster.as_joblib():
    with warnings.catch_warnings():
        warnings.resetwarnings()
        warnings.simplefilter(ACTION, FutureWarning)
        # One fit at a time, since a killed program loses all of the batch that it was running.
        search = GridSearchCV(Threshold(), {"at": GRID}, scoring=scorer, cv=2, refit=False, n_jobs=-1, pre_dispatch=1)
        scores = search.fit(X, np.arange(8) > 2).cv_results_["mean_test_score"].tolist()
"""


@pytest.mark.slow
def test_a_killed_search_resumes_in_a_new_program(tmp_path):
    book = Notebook(tmp_path)
    (tmp_path / "die").touch()
    program = "import cached, pathlib, sys; cached.Notebook(pathlib.Path(sys.argv[1])).restart(sys.argv[2])"
    path = {"PYTHONPATH": os.pathsep.join(sys.path)}
    killed = subprocess.run([sys.executable, "-c", program, tmp_path, SEARCH], env=os.environ | path)
    assert (killed.returncode, book.calls()) == (-signal.SIGKILL, list("11223"))
    (tmp_path / "die").unlink()
    assert (book.restart(SEARCH)["scores"], book.calls()) == ([0.875, 1.0, 0.875, 0.75], list("3344"))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("edit", "fitted"),
    [
        ({}, ""),
        ({"GRID": "GRID = [5, 4, 2, 1]"}, "55"),
        ({"ACTION": "ACTION = 'always'"}, ""),
        ({"ACTION": "ACTION = 'error'"}, "11223344"),
        ({"X": "X = np.arange(1.0, 9.0).reshape(-1, 1)"}, "11223344"),
        pytest.param(
            {"scorer": "def scorer(model, X, y): return float(np.sum((X[:, 0] > model.at) == y))"},
            "11223344",
            marks=pytest.mark.slow,
        ),
    ],
)
def test_only_the_fits_that_an_edit_can_change_run_again(tmp_path, edit, fitted):
    book = Notebook(tmp_path)
    book.restart(SEARCH)
    book.calls()
    book.restart(SEARCH, **edit)
    assert book.calls() == list(fitted)


@pytest.mark.slow
@pytest.mark.parametrize("imports", ["joblib", "os"], ids=["joblib first", "cluster first"])
def test_joblib_and_a_cluster_of_processes_each_use_their_own_copy_of_loky(imports):
    program = f"""
import multiprocessing, {imports}
import agentflow as af
with af.Cluster(masters=1, workers=1, executor="processes") as cluster:
    import joblib
    print(cluster.submit(abs, -1).result(), type(multiprocessing.active_children()[0]).__module__)
print(type(joblib.externals.loky.backend.get_context()).__module__)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["1", "loky.backend.process", "joblib.externals.loky.backend.context"]
