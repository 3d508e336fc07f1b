"""After `accept_edit`, a function has the results from before its last edit, and no others."""

import functools
import importlib.util
import sys
from contextlib import closing

import pandas as pd
import pytest
from cached import Notebook, cached_tasks

import agentflow as af
from agentflow.execution.reach.wrappers import Wrapper

SOURCE = """
    from pathlib import Path
    PROMPT = "a"
    KEY = "first-secret"
    def post(text): return {"text": f"{PROMPT} {text}", "timeout": 10, "key": KEY}
    def ask(text, model=0): called("ask"); return f"{post(text)['text']} {model}"
    def stamped(text): called("stamped"); return post(text)["timeout"]
    def by_row(row): return ask(row["text"])
    def shout(answer): called("shout"); return answer.upper()
    def texts(): return ["x", "y", "x"]
    def read(path): post(""); return Path(path).read_text()
    def make(model, timeout=10):
        def variant(text): return ask(text, model), timeout > 0
        return variant
    class Bot:
        def __init__(self, model=0, key=KEY): self.model, self.key = model, key
        def __call__(self, text): return self.reply(text)
        def reply(self, text): return text, self.model, bool(self.key)
"""
ITEMS = ["x", "y", "x"]
TABLE = pd.DataFrame({"text": ITEMS})


def timeout(secs):
    return {
        "post": f'def post(text): return {{"text": f"{{PROMPT}} {{text}}", "timeout": {secs}, "key": KEY}}'
    }


NEW_KEY = {"KEY": "KEY = 'second-secret'"}
NEW_PROMPT = {"PROMPT": "PROMPT = 'b'"}


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path, in_ipython=False)


@pytest.fixture
def cluster(book):
    with closing(book.cluster()) as made:
        yield made


class Scaled(Wrapper):
    def __init__(self, fn, times):
        super().__init__(fn)
        self.times = times

    def __call__(self, item):
        return self.fn(item) * self.times


def pipeline(cluster, names, *, is_dynamic):
    flow = af.Workflow()
    answers = flow.map(names["ask"], flow.add(names["texts"]) if is_dynamic else ITEMS)
    flow.add(len, flow.map(names["shout"], answers), after=[flow.add(names["ask"], "first")])
    return cluster.submit(flow).result()


JOBS = {
    "map": ("ask", lambda cluster, n: cluster.map(n["ask"], ITEMS).result()),
    "submit": ("ask", lambda cluster, n: cluster.submit(n["ask"], "x").result()),
    "imap": ("ask", lambda cluster, n: list(cluster.imap(n["ask"], ITEMS * 3, buffersize=2))),
    "chunks": ("ask", lambda cluster, n: cluster.map(n["ask"], ITEMS, chunksize=2).result()),
    "seeded": ("ask", lambda cluster, n: cluster.map(n["ask"], ITEMS, task_seed=1).result()),
    "columns": ("ask", lambda cluster, n: list(cluster.apply(n["ask"], TABLE, chunksize=2).result())),
    "rows": ("by_row", lambda cluster, n: list(cluster.apply(n["by_row"], TABLE, axis=1).result())),
    "partial": ("ask", lambda cluster, n: cluster.map(functools.partial(n["ask"], model=1), ITEMS).result()),
    "wrapper": (
        "ask",
        lambda cluster, n: cluster.map(Scaled(functools.partial(n["ask"]), 2), ITEMS).result(),
    ),
    "workflow": ("ask", functools.partial(pipeline, is_dynamic=False)),
    "dynamic": ("ask", functools.partial(pipeline, is_dynamic=True)),
}


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("job", JOBS)
def test_no_call_is_repeated_after_an_accepted_edit(book, cluster, job):
    name, run = JOBS[job]
    before = run(cluster, book.restart(SOURCE))
    assert book.calls()
    names = book.restart(SOURCE, **timeout(30))
    cluster.cache.accept_edit(names[name])
    assert run(cluster, names) == before
    assert not book.calls()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "pick",
    [lambda n: n["Bot"](), lambda n: n["Bot"]().reply, lambda n: functools.partial(n["Bot"]().reply)],
    ids=["object", "method", "partial"],
)
def test_a_new_key_is_named_and_neither_shown_nor_stored(book, cluster, caplog, pick):
    source = SOURCE.replace(
        "key=KEY): self.model, self.key = model, key", "): self.model, self.key = model, KEY"
    )
    cluster.map(pick(book.restart(source)), ITEMS).wait()
    fn = pick(book.restart(source, **NEW_KEY))
    cluster.cache.accept_edit(fn)
    assert len(cached_tasks(cluster.map(fn, ITEMS))) == 3
    assert "`self.key` changed" in caplog.text
    assert "3 earlier results" in caplog.text
    assert "secret" not in caplog.text
    assert not any(b"secret" in path.read_bytes() for path in book.entries())


def test_results_from_after_the_edit_stay_and_undoing_it_finds_the_old_ones(book, cluster):
    old, new = book.restart(SOURCE)["stamped"], book.restart(SOURCE, **timeout(30))["stamped"]
    cluster.map(old, ["a", "b", "c"]).wait()
    cluster.map(new, ["b"]).wait()
    cluster.cache.accept_edit(new)
    book.calls()
    assert cluster.map(new, ["a", "b", "c"]).result() == [10, 30, 10]
    assert cluster.map(old, ["a", "b", "c"]).result() == [10, 10, 10]
    assert not book.calls()


def test_accepted_edits_chain_with_or_without_a_run_between_and_others_still_outdate(book, cluster):
    cluster.map(book.restart(SOURCE)["stamped"], ["a"]).wait()
    for secs, items in [(20, ["b"]), (30, []), (40, [])]:
        cluster.cache.accept_edit(fn := book.restart(SOURCE, **timeout(secs))["stamped"])
        cluster.map(fn, items).wait()
    assert cluster.map(fn, ["a", "b", "c"]).result() == [10, 20, 40]
    assert cluster.map(book.restart(SOURCE, **timeout(50))["stamped"], ["a", "b"]).result() == [50, 50]


def test_an_older_version_is_not_revived_under_any_wrapper_nor_by_accepting_twice(book, cluster, caplog):
    for options in ({}, {"chunksize": 2}):
        cluster.map(book.restart(SOURCE)["ask"], ["x", "y"], **options).wait()
    cluster.map(book.restart(SOURCE, **NEW_PROMPT)["ask"], ["x"]).wait()
    ask = book.restart(SOURCE, **NEW_PROMPT, **timeout(30))["ask"]
    for _ in range(2):
        cluster.cache.accept_edit(ask)
    assert "accepted already" in caplog.messages[-1]
    assert cached_tasks(cluster.map(ask, ["x", "y"])) == ["ask[0]"]
    assert cluster.map(ask, ["x", "y"], chunksize=2).result() == ["b x 0", "b y 0"]


def test_the_last_version_is_the_one_that_was_submitted_last(book, cluster):
    for secs in (10, 20, 10):
        cluster.map(book.restart(SOURCE, **timeout(secs))["stamped"], ["a"]).wait()
    cluster.outdated(cluster.map, book.restart(SOURCE, **timeout(20))["stamped"], ["a"])
    cluster.cache.accept_edit(fn := book.restart(SOURCE, **timeout(30))["stamped"])
    assert cluster.map(fn, ["a"]).result() == [10]


def test_a_failed_attempt_at_the_edit_is_passed_over_but_another_failed_edit_is_not(book, cluster):
    source = SOURCE + "    def checked(text): assert 'secret' in KEY and PROMPT != 'b'; return ask(text)"
    cluster.map(book.restart(source)["checked"], ITEMS).wait()
    cluster.map(book.restart(source, KEY="KEY = 'typo'")["checked"], ITEMS).wait()
    cluster.cache.accept_edit(fn := book.restart(source, **NEW_KEY)["checked"])
    assert len(cached_tasks(cluster.map(fn, ITEMS))) == 3
    cluster.map(book.restart(source, **NEW_KEY, **NEW_PROMPT)["checked"], ITEMS).wait()
    with pytest.raises(af.InvalidConfig, match="no results from just before `post` changed"):
        cluster.cache.accept_edit(book.restart(source, **NEW_KEY, **NEW_PROMPT, **timeout(30))["checked"])


def test_arguments_wrappers_and_files_are_still_compared(book, cluster):
    def submit(names, n):
        (book.folder / "a.txt").write_text("a" * n)
        paths = [str(book.folder / "a.txt"), af.File(book.folder / "a.txt"), af.File(book.folder / "b.txt")]
        bound = functools.partial(names["ask"], model=n)
        runs = [
            cluster.map(names["read"], paths),
            cluster.map(names["ask"], ITEMS, model=n),
            cluster.map(bound, ITEMS, chunksize=2),
            cluster.map(Scaled(names["ask"], n), ITEMS),
        ]
        return [task for run in runs for task in cached_tasks(run)]

    (book.folder / "b.txt").write_text("b")
    submit(book.restart(SOURCE), 1)
    names = book.restart(SOURCE, **timeout(30))
    cluster.cache.accept_edit(names["ask"])
    cluster.cache.accept_edit(names["read"])
    assert submit(names, 2) == ["read[2]"]


def test_a_changed_version_or_declared_file_is_refused(book, cluster):
    source = """
        from pathlib import Path
        VERSION = 1
        @af.cache_key(version=VERSION)
        def helper(text): return text
        PROMPT = af.File(FOLDER + "/prompt.txt")
        def ask(text): return helper(text) + Path(PROMPT).read_text()
    """
    (book.folder / "prompt.txt").write_text("a")
    cluster.map(book.restart(source)["ask"], ITEMS).wait()
    with pytest.raises(af.InvalidConfig, match="the version in its cache_key has changed"):
        cluster.cache.accept_edit(book.restart(source, VERSION="VERSION = 2")["ask"])
    (book.folder / "prompt.txt").write_text("bc")
    with pytest.raises(af.InvalidConfig, match="File that it uses has changed"):
        cluster.cache.accept_edit(book.restart(source)["ask"])


def test_a_closures_value_and_a_default_can_be_accepted(book, cluster):
    names = book.restart(SOURCE + "    def late(text, timeout=10): return text")
    cluster.map(names["make"](0), ITEMS).wait()
    cluster.apply(names["late"], TABLE.text).wait()
    names = book.restart(SOURCE + "    def late(text, timeout=30): return text")
    cluster.cache.accept_edit(names["make"](0, timeout=30))
    cluster.cache.accept_edit(names["late"])
    assert len(cached_tasks(cluster.map(names["make"](0, timeout=30), ITEMS))) == 3
    assert len(cached_tasks(cluster.apply(names["late"], TABLE.text))) == 3


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
@pytest.mark.parametrize("factory", ["make", "Bot"])
def test_each_variant_of_a_function_gets_its_own_results(book, cluster, factory, order):
    make = book.restart(SOURCE)[factory]
    before = {model: cluster.map(make(model), ITEMS).result() for model in (1, 2)}
    make = book.restart(SOURCE, **NEW_KEY)[factory]
    for model in order * 2:
        cluster.cache.accept_edit(make(model))
        run = cluster.map(make(model), ITEMS)
        assert (run.result(), len(cached_tasks(run))) == (before[model], 3)


def test_an_edit_that_may_be_a_switch_between_variants_is_refused(book, cluster):
    bot = book.restart(SOURCE)["Bot"]
    for model in (1, 2):
        cluster.map(bot(model, f"key of {model}"), ITEMS).wait()
    with pytest.raises(af.InvalidConfig, match="two variants"):
        cluster.cache.accept_edit(bot(1, "new key"))


def test_a_function_of_the_same_name_in_another_script_or_scope_is_no_earlier_version(
    book, cluster, monkeypatch
):
    def in_script(name, **edits):
        monkeypatch.setattr(sys.modules["__main__"], "__file__", name, raising=False)
        return book.restart(SOURCE, **edits)["ask"]

    def ask(text):
        return text

    cluster.map(in_script("one/a.py"), ITEMS).wait()
    for script in ("one/b.py", "two/a.py"):
        for other in (in_script(script, **NEW_PROMPT), ask):
            with pytest.raises(af.InvalidConfig, match="another function, script or notebook"):
                cluster.cache.accept_edit(other)


def test_a_module_of_the_same_name_in_another_project_is_no_earlier_version(cluster, tmp_path, monkeypatch):
    def label_in(project, body):
        (tmp_path / project).mkdir(exist_ok=True)
        (file := tmp_path / project / "af_labels.py").write_text(f"def label(text): {body}")
        spec = importlib.util.spec_from_file_location("af_labels", file)
        monkeypatch.setitem(sys.modules, "af_labels", module := importlib.util.module_from_spec(spec))
        spec.loader.exec_module(module)
        return module.label

    for project in ("mood", "language"):
        cluster.map(label_in(project, f"return {project!r}"), ["x"]).wait()
    cluster.cache.accept_edit(edited := label_in("mood", "assert text; return 'mood'"))
    run = cluster.map(edited, ["x"])
    assert (run.result(), len(cached_tasks(run))) == (["mood"], 1)


def test_nothing_to_accept_is_an_error_that_says_why(book, cluster):
    names = book.restart(SOURCE + "    def opaque(text): return eval(text)")
    cluster.map(names["ask"], ITEMS).wait()
    reasons = {
        names["ask"]: "it has not changed",
        names["post"]: "also if you have edited a helper",
        names["opaque"]: "its results are not cached",
        len: "installed package",
        "ask": "the edited function itself",
    }
    for fn, reason in reasons.items():
        with pytest.raises(af.InvalidConfig, match=reason):
            cluster.cache.accept_edit(fn)


def test_results_without_a_version_can_be_accepted_after_one_submission_of_their_code(book, cluster):
    old, new = book.restart(SOURCE)["ask"], book.restart(SOURCE, **timeout(30))["ask"]
    cluster.map(old, ITEMS).wait()
    folder = cluster.cache._folder
    folder.remove(*[each.entry.key for each in folder.entries_where(lambda entry: not entry.task)])
    with pytest.raises(af.InvalidConfig, match=r"release 0\.9"):
        cluster.cache.accept_edit(new)
    cluster.map(old, ITEMS).wait()
    cluster.cache.accept_edit(new)
    assert len(cached_tasks(cluster.map(new, ITEMS))) == 3


def test_clearing_a_function_withdraws_its_accepted_edits(book, cluster):
    old, new = book.restart(SOURCE)["stamped"], book.restart(SOURCE, **timeout(30))["stamped"]
    cluster.map(old, ["a"]).wait()
    cluster.cache.accept_edit(new)
    cluster.cache.clear(new)
    assert [cluster.map(fn, ["a"]).result() for fn in (old, new)] == [[10], [30]]


def test_code_that_reads_the_cookies_of_a_session_can_be_edited(book, cluster):
    pytest.importorskip("requests")
    source = """
        import requests
        session = requests.Session()
        SECS = 10
        def ask(text): return text, len(session.cookies), SECS > 0
    """
    cluster.map(book.restart(source)["ask"], ITEMS).wait()
    cluster.cache.accept_edit(ask := book.restart(source, SECS="SECS = 30")["ask"])
    assert len(cached_tasks(cluster.map(ask, ITEMS))) == 3


def test_the_name_of_a_decorated_task_stands_for_its_function(book, cluster):
    source = SOURCE + "    flow = af.Workflow()\n    @flow.task\n    def first(): return ask('x')"
    cluster.submit(book.restart(source)["flow"]).wait()
    names = book.restart(source, **timeout(30))
    cluster.cache.accept_edit(names["first"])
    assert cached_tasks(cluster.submit(names["flow"])) == ["first"]


@pytest.mark.slow
def test_an_edit_is_accepted_in_ipython_without_an_open_cluster(tmp_path):
    book = Notebook(tmp_path)
    with book.cluster() as cluster:
        cluster.map(book.restart(SOURCE)["ask"], ITEMS).wait()
    ask = book.restart(SOURCE, **timeout(30))["ask"]
    af.Cache(book.cache).accept_edit(ask)
    with book.cluster() as cluster:
        assert len(cached_tasks(cluster.map(ask, ITEMS))) == 3
