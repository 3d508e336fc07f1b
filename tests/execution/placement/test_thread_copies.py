"""What a thread of `executor="auto"` has in place of the notebook's objects behaves like them."""

import pytest
from polling import SOON

import agentflow as af
from agentflow.errors.suspect_results import SuspectResults

CLIENT = """
    import dataclasses, enum
    BASE_URL, HEADERS = "https://shop.example", {"region": "north"}
    class Kind(enum.Enum): PAGE = 1
    class NotFound(Exception): pass
    @dataclasses.dataclass
    class Page:
        url: str
        kind: Kind
        is_here: bool
    class Client:
        pause = 0.02
        def get(self, page):
            time.sleep(self.pause)
            if page is None:
                raise NotFound(Kind.PAGE)
            return Page(f"{BASE_URL}/{HEADERS['region']}/{page}", Kind.PAGE, is_here())
        async def get_later(self, page):
            return self.get(page)
        def is_own(self, page):
            return isinstance(page, Page) and page.kind is Kind.PAGE and bool(BASE_URL)
    client = Client()
"""


@pytest.mark.slow
@pytest.mark.parametrize("method", ["get", "get_later"])
def test_a_client_whose_methods_read_globals_waits_on_threads(notebook, auto, method):
    notebook.run(CLIENT)
    run = auto.map(getattr(notebook.client, method), range(20))
    notebook.BASE_URL, notebook.Client.pause = "changed after the submission", None
    wanted = [notebook.Page(f"https://shop.example/north/{n}", notebook.Kind.PAGE, True) for n in range(20)]
    assert run.result(timeout=SOON) == wanted


@pytest.mark.parametrize("method", ["get", "get_later"])
def test_its_errors_are_of_the_notebooks_classes_and_are_retried(notebook, auto, method):
    notebook.run(CLIENT)
    run = auto.submit(getattr(notebook.client, method), None, retries=1, retry_on=notebook.NotFound)
    error = run.exception(SOON)
    assert (type(error), error.args) == (notebook.NotFound, (notebook.Kind.PAGE,))
    assert len(run.frames.attempts()) == 2


def test_its_arguments_and_inputs_are_instances_of_the_classes_that_it_sees(notebook, auto):
    notebook.run(CLIENT)
    pages = [notebook.client.get(1), auto.submit(notebook.client.get, 2)]
    assert [auto.submit(notebook.client.is_own, page).result(timeout=SOON) for page in pages] == [True, True]


@pytest.mark.slow
def test_a_class_that_its_base_would_register_again_is_copied_only_to_processes(
    notebook, auto, tmp_path, monkeypatch
):
    source = "PLUGINS = {}\nclass Plugin:\n def __init_subclass__(cls): PLUGINS[cls.__name__] = cls"
    (tmp_path / "own_plugins.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    notebook.run("""
        import own_plugins
        class Reader(own_plugins.Plugin):
            def read(self): return is_here()
    """)
    assert auto.submit(notebook.Reader().read).result(timeout=SOON) is False
    assert notebook.own_plugins.PLUGINS["Reader"] is notebook.Reader


@pytest.mark.slow
def test_a_call_can_pickle_an_instance_of_a_class_that_reads_globals(notebook, auto):
    notebook.run(CLIENT + "\n    import pickle\n    def save(): return pickle.dumps([client, Client])")
    assert b"Client" in auto.submit(notebook.save).result(timeout=SOON)


SESSIONS = """
    import functools, requests
    class Shop(requests.Session):
        def __init__(self):
            super().__init__()
            self._region = "north"
        def region(self): return self._region
    shop, patched = Shop(), requests.Session()
    patched.region = functools.partial(str.lower, "NORTH")
"""


@pytest.mark.parametrize("name", ["shop", "patched"])
def test_a_global_whose_pickle_drops_attributes_is_not_copied(notebook, auto, name):
    notebook.run(SESSIONS + f"\n    def fetch(_): return {name}.region(), id({name})")
    run = auto.map(notebook.fetch, range(3))
    assert run.result(timeout=SOON) == [("north", id(vars(notebook)[name]))] * 3
    assert "whose pickle lacks its attribute" in str(run.explain())


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("call", ["lambda _: shop.verify, [1]", "lambda each: each.verify, [shop]"])
def test_processes_that_the_user_asks_for_get_such_a_subclass_with_a_warning(notebook, threads, call):
    notebook.run(SESSIONS + f"\n    call = {call}")
    with pytest.warns(SuspectResults, match="whose pickle lacks its attribute `_region`.*executor=.threads"):
        run = threads.map(*notebook.call, executor="processes")
    assert run.result(timeout=SOON) == [True]


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("opener", ["Image.open", "Photo"])
def test_what_a_library_leaves_out_of_its_own_attributes_gets_no_warning(notebook, threads, opener):
    notebook.run(f"""
        import io
        from PIL import Image, PngImagePlugin
        class Photo(PngImagePlugin.PngImageFile): pass
        Image.new("L", (2, 2), 7).save(file := io.BytesIO(), "png")
        photo = {opener}(io.BytesIO(file.getvalue()))
        def brightness(image): return image.getpixel((0, 0))
    """)
    run = threads.submit(notebook.brightness, notebook.photo, executor="processes")
    assert run.result(timeout=SOON) == 7
    if opener == "Photo":
        notebook.photo.caption = "added by the program"
        with pytest.warns(SuspectResults, match="lacks its attribute `caption`"):
            threads.submit(notebook.brightness, notebook.photo, executor="processes").wait(SOON)


@pytest.mark.filterwarnings("error")
def test_a_class_of_the_user_may_leave_an_attribute_behind_for_processes(notebook, threads):
    notebook.run("""
        class Client:
            def __getstate__(self): return {"host": self.host}
        client = Client()
        client.host, client.connection = "db", object()
        def host(): return client.host
    """)
    assert threads.submit(notebook.host, executor="processes").result(timeout=SOON) == "db"


@pytest.mark.parametrize("executor", ["threads", "auto"])
@pytest.mark.parametrize("name", ["shop", "patched"])
def test_such_an_argument_is_copied_with_its_attributes(notebook, threads, name, executor):
    notebook.run(
        SESSIONS + "\n    def fetch(_, session): return session.region(), session.headers.pop('Accept')"
    )
    run = threads.map(notebook.fetch, range(3), session=vars(notebook)[name], executor=executor)
    assert run.result(timeout=SOON) == [("north", "*/*")] * 3
    assert executor == "threads" or "cannot be sent to a process" in str(run.explain())


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "source",
    [
        "import requests\nthing = requests.Session()",
        "import scipy.stats\nthing = scipy.stats.norm(1, 2)",
        "import pandas as pd\nthing = pd.Series(['a'])\nthing.str, thing.index.is_unique",
        "class Thing:\n def __getstate__(self): return 1\n def __setstate__(self, _): self.made = 1\n"
        "thing = Thing()\nthing.made = 2",
    ],
)
def test_an_object_that_drops_only_what_it_makes_again_is_copied(notebook, auto, source):
    notebook.run(source + "\ndef identify(): return id(thing)")
    assert auto.submit(notebook.identify).result(timeout=SOON) != id(notebook.thing)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["auto", "processes"])
def test_a_memo_lasts_until_the_notebook_clears_it_or_defines_its_function_again(
    notebook, tmp_path, executor
):
    definition = "import functools\n@functools.cache\ndef load(): return pathlib.Path(FLAG).read_text()"
    notebook.run(definition + "\ndef read(): return load()")
    with af.Cluster(masters=1, max_workers=1, executor=executor) as cluster:

        def read_after(text, cell=""):
            (tmp_path / "moved").write_text(text)
            notebook.run(cell)
            return cluster.submit(notebook.read).result(timeout=SOON)

        assert [read_after("a"), read_after("b")] == ["a", "a"]
        assert [read_after("c", "load.cache_clear()"), read_after("d", definition)] == ["c", "d"]
    assert notebook.load() == "d"
    notebook.load.cache_clear()
    assert notebook.load.cache_info().currsize == 0
