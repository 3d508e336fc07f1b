"""What a module sets up on first use gets no warning, and does not keep results from the cache."""

import pytest
from polling import SOON

import agentflow as af

GET = "def get():\n global {0}\n if {0} is None: {0} = load()\n return {0}"

SET_UPS = {
    "private": "_model = None\n" + GET.format("_model"),
    "public": "model = None\n" + GET.format("model"),
    "unset": "def get():\n global model\n try: model\n except NameError: model = load()\n return model",
    "two functions": "model = None\ndef init(name):\n global model\n model = load()\n"
    "def get():\n if model is None: init('a')\n return model",
    "a flag": "_done, _model = False, {}\ndef get():\n global _done\n if not _done:\n  _model.update(load())\n"
    "  _done = True\n return _model",
    "a memo": "_models = {}\ndef get(name='a'):\n if name not in _models: _models[name] = load()\n return _models[name]",
    "a counter": "_model, _calls = None, 0\ndef get():\n global _model, _calls\n _calls += 1\n"
    " if _model is None: _model = load()\n return _model",
    "a class": "class A:\n _it = None\n @classmethod\n def get(cls):\n  if cls._it is None: cls._it = load()\n"
    "  return cls._it\ndef get(): return A.get()",
}
LOADS = "import os, threading\nFACTOR = 1\ndef load(): return {'weight': 3 * FACTOR}\n"
USE = "\ndef use(n): return get()['weight'] * n"


@pytest.fixture(scope="module", params=["threads", "processes"])
def cached(request, folder, tmp_path_factory):
    cache = tmp_path_factory.mktemp("cache")
    with af.Cluster(masters=1, executor=request.param, max_workers=1, cache=cache) as cluster:
        cluster.submit(int).wait()
        yield cluster


@pytest.fixture
def cluster(cached):
    cached.cache.clear()
    return cached


def outcome(project, cluster, items=range(4)):
    """Return the results of a map, how many came from the cache, and the warnings."""
    with project.warnings() as texts:
        run = cluster.map(project.get("config.use"), items)
        results = run.result(timeout=SOON)
    return results, run.frames.tasks().cached.sum(), texts


@pytest.mark.parametrize("has_trial", [False, True], ids=["fresh", "after a trial call"])
@pytest.mark.parametrize("source", SET_UPS.values(), ids=SET_UPS)
def test_the_results_are_stored_and_found_again(project, cluster, source, has_trial):
    project.write(config=LOADS + source + USE)
    if has_trial:
        project.run("config.use(1)")
    assert outcome(project, cluster) == ([0, 3, 6, 9], 0, [])
    assert outcome(project, cluster, range(6)) == ([0, 3, 6, 9, 12, 15], 4, [])
    assert outcome(project, cluster, range(6))[1] == 6


def test_a_new_program_finds_the_results(project, cluster):
    project.write(config=LOADS + SET_UPS["private"] + USE)
    outcome(project, cluster)
    assert outcome(project.restarted(), cluster) == ([0, 3, 6, 9], 4, [])


def test_a_client_that_cannot_be_compared_is_no_obstacle(project, cluster):
    loads = "import sqlite3\ndef load(): return {'weight': 3, 'rows': (n for n in [1])}\n"
    project.write(config=loads + SET_UPS["private"] + USE)
    assert [outcome(project, cluster)[1:] for _ in range(2)] == [(0, []), (4, [])]


@pytest.mark.parametrize("source", SET_UPS.values(), ids=SET_UPS)
def test_every_result_depends_on_the_file_of_the_model(project, cluster, source, tmp_path):
    (file := tmp_path / "weight").write_text("3")
    loads = f"def load():\n with open({str(tmp_path)!r} + '/wei' + 'ght'[:9]) as file: return {{'weight': int(file.read())}}\n"
    project.write(config=loads + source + USE)
    assert outcome(project, cluster) == ([0, 3, 6, 9], 0, [])
    assert outcome(project, cluster)[1] == 4
    file.write_text("40")
    assert outcome(project, cluster)[1] == 0


@pytest.mark.parametrize("source", SET_UPS.values(), ids=SET_UPS)
def test_a_model_from_other_inputs_does_not_reach_a_new_program(project, cluster, source, monkeypatch):
    loads = "import os\ndef load(): return {'weight': int(os.environ['WEIGHT'])}\n"
    monkeypatch.setenv("WEIGHT", "3")
    project.write(config=loads + source + USE)
    outcome(project, cluster)
    monkeypatch.setenv("WEIGHT", "5")
    assert outcome(project, cluster)[0] == [0, 3, 6, 9]  # as in a loop
    assert outcome(project.restarted(), cluster)[:2] == ([0, 5, 10, 15], 0)


@pytest.mark.parametrize("statement", ["config.get()['weight'] = 5", "config._model = {'weight': 5}"])
def test_a_model_that_the_program_has_changed_is_not_taken_for_the_loaded_one(project, cluster, statement):
    project.write(config=LOADS + SET_UPS["private"] + USE)
    outcome(project, cluster)
    project.run(statement)
    results, hits, texts = outcome(project, cluster)
    assert hits == 0
    if results != [0, 5, 10, 15]:  # a process keeps its own model
        assert "`config._model` is set up differently" in texts[0]
        assert outcome(project, cluster)[1] == 0


def test_a_public_variable_that_is_assigned_again_is_no_set_up(project, cluster):
    project.write(
        config="best = None\ndef use(n):\n global best\n if best is None or n > best: best = n\n return best"
    )
    _, _, texts = outcome(project, cluster, range(1, 200))
    assert ["`best`" in text for text in texts] == [True]


def test_a_seeded_generator_is_warned_of_whatever_its_name(project):
    project.write(config="import random\n_rng = random.Random(1)\ndef use(_): return _rng.random()")
    with af.Cluster(masters=1) as cluster:
        _, [warning] = project.map(cluster, "config.use", executor="processes")
    assert "`_rng`" in warning
