"""The cache finds the functions of ordinary notebooks, or says why not."""

import dis
import importlib
import marshal
import sys
import warnings
import zlib

import pytest
from cached import Notebook, cached_tasks
from notebook_functions import FOUND, NOT_STORED, service

import agentflow as af
from agentflow.execution.fingerprints.calls import code_digest
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.bytecode import unknown_opcodes


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path)


@pytest.fixture
def cluster(book):
    with book.cluster() as made:
        yield made


@pytest.fixture
def url(monkeypatch):
    import tqdm

    monkeypatch.setattr(tqdm.tqdm, "monitor_interval", 0)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with service() as address:
        yield address


def check_restarts(book, cluster, source):
    """Check that `f` is found after use and after a restart, and is computed again after an edit."""
    fn = book.restart(source.replace("$", "1"))["f"]
    first = cluster.submit(fn, 3).result()
    for same in (fn, book.restart(source.replace("$", "1"))["f"]):
        run = cluster.submit(same, 3)
        assert cached_tasks(run)
        assert run.result() == first
    edited = book.restart(source.replace("$", "2"))["f"]
    assert (
        first
        != cluster.submit(edited, 3).result()
        == cluster.submit(edited, 3, cache=af.Option(False)).result()
    )


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", FOUND)
def test_an_ordinary_function_is_found_after_a_restart_and_not_after_an_edit(
    book, cluster, url, name, recwarn
):
    check_restarts(book, cluster, f"URL = {url!r}\n{FOUND[name]}")
    assert not [each for each in recwarn if "cache" in str(each.message)]
    assert not any(b"secret-" in each.read_bytes() for each in book.entries())


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", NOT_STORED)
def test_a_function_is_found_once_its_variable_is_ignored(book, cluster, name):
    check_restarts(book, cluster, NOT_STORED[name].replace("def f", f"@af.cache_key(ignore={name!r})\ndef f"))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", NOT_STORED)
def test_a_function_that_is_not_stored_gets_a_warning_with_the_remedy(book, cluster, name):
    fn = book.restart(NOT_STORED[name].replace("$", "1"))["f"]
    with pytest.warns(UserWarning, match=rf'f\(\) is not stored .*@af.cache_key\(ignore="{name}"\)'):
        cluster.submit(fn, 3).wait()
    assert cluster.cache.entries().empty


@pytest.mark.parametrize(
    "kind",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ],
)
def test_each_function_gets_one_warning_at_its_definition(book, kind):
    names = book.restart("log = []\ndef f(x): log.append(x); return x\ndef g(x): return eval('x')")
    settings = {"home": book.folder / "home"} if kind == "home" else {"executor": kind}
    with book.cluster(max_tasks=1, **settings) as cluster, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        try:
            for _ in range(2):
                cluster.map(names["f"], range(40)).wait()
                list(cluster.imap(names["g"], range(3)))
        finally:
            cluster.shutdown()
    # Where `log` is a copy, the write is lost, so a cached result skips nothing.
    beginnings = {"f": "f() is not" if kind == "threads" else "f writes to", "g": "g() is not"}
    assert [(str(each.message).split()[:3], each.lineno) for each in caught] == [
        (words.split(), names[name].__code__.co_firstlineno) for name, words in beginnings.items()
    ]
    assert ["not stored in the cache" in str(each.message) for each in caught] == [kind == "threads", True]


def test_tasks_that_are_meant_to_run_and_filtered_warnings_are_quiet(book, cluster, recwarn):
    names = book.restart("log = []\ndef f(): log.append(1)\ndef g(): return eval('1')")
    flow = af.Workflow()
    flow.add(abs, -1, after=flow.add(names["g"], cache=False))
    flow.add(names["f"])
    cluster.submit(flow).wait()
    warnings.filterwarnings("ignore", ".* is not stored in the cache")
    cluster.submit(names["g"]).wait()
    assert not [each for each in recwarn if "cache" in str(each.message)]


def test_a_python_with_an_unknown_opcode_stores_and_reuses_nothing(book, cluster, monkeypatch, request):
    monkeypatch.setattr(dis, "opmap", {**dis.opmap, "LOAD_FASTER": 200})
    unknown_opcodes.cache_clear()
    request.addfinalizer(unknown_opcodes.cache_clear)
    fn = book.restart("def f(): called('f'); return 1")["f"]
    with pytest.warns(UserWarning, match="not stored .* LOAD_FASTER.*upgrade agentflow"):
        first = cluster.submit(fn).wait()
    with pytest.warns(UserWarning, match="LOAD_FASTER"):
        cluster.submit(fn, reuse=first).wait()
    assert (book.calls(), len(cluster.cache.entries())) == (["f", "f"], 0)


def test_no_reversible_checksum_of_a_secret_is_written(book, cluster):
    cluster.submit(book.restart("PIN = '1234'\ndef f(): return len(PIN)")["f"]).wait()
    written = b"".join(path.read_bytes() for path in book.entries())
    assert b"`PIN`" in written
    assert zlib.crc32(marshal.dumps("1234", 2)).to_bytes(4) not in written


CLIENTS = {
    "httpx": "s = httpx.Client(timeout=T, transport=httpx.HTTPTransport(retries=T), params={'timeout': P})",
    "requests": "s = requests.Session(); s.cookies.set('mine', str(P)); a = HTTPAdapter(max_retries=T)\n"
    "if T > 30: s.mount('http://', a); s.mount('https://', a)",
    "own adapter": "class A(HTTPAdapter): pass\n"
    "s = requests.Session(); a = A(max_retries=T); a.timeout, a.mine = T, P; s.mount('http://', a)",
    "urllib3": "s = urllib3.PoolManager(timeout=T, retries=urllib3.Retry(T, redirect=P))\n"
    "def ask(s): return s.request('GET', URL).data",
    "openai": "import openai\ns = openai.OpenAI(base_url=URL, api_key=f'k{P}', timeout=T, max_retries=T)\n"
    "def ask(s): return s.chat.completions.create(model='m', messages=[]).id",
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", CLIENTS)
def test_timeouts_retries_and_a_servers_cookies_count_neither_in_a_global_nor_in_an_argument(
    book, cluster, url, name
):
    def hits(timeout, other):
        names = book.restart(
            "import httpx, requests, urllib3\nfrom requests.adapters import HTTPAdapter\n"
            f"URL, T, P = {url, timeout, other}\ndef ask(s): return s.get(URL).text\n{CLIENTS[name]}\n"
            "def f(): return ask(s)"
        )
        names["f"]()  # the service sets a new cookie
        calls = [names["f"]], [names["ask"], names["s"]]
        return [bool(cached_tasks(cluster.submit(*each))) for each in calls]

    assert [hits(30, 0), hits(60, 0), hits(60, 1)] == [[False, False], [True, True], [False, False]]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("make", ["requests.Session", "httpx.Client"])
def test_a_session_that_is_passed_does_not_get_the_results_of_another_login(book, cluster, url, make):
    names = book.restart(
        f"import httpx, requests\nmake = {make}\ndef ask(s): return s.get('{url}/login').text"
    )

    def hits(session):
        return [bool(cached_tasks(cluster.submit(names["ask"], session))) for _ in range(2)]

    with names["make"]() as anonymous, names["make"]() as one, names["make"]() as other:
        assert hits(anonymous) == [False, True], "a cookie that a task received does not count"
        for session in (one, other):
            names["ask"](session)
            assert hits(session) == [False, True]


def test_the_cookies_of_a_server_count_in_a_result_and_for_code_that_reads_them(book, cluster, url):
    names = book.restart(
        "import requests\ndef login(url):\n with requests.Session() as s: s.get(url); return s\n"
        "def visit(s): return s.cookies['visit']"
    )
    for _ in range(2):
        flow = af.Workflow()
        flow.add(names["visit"], flow.add(names["login"], url, cache=False))
        run = cluster.submit(flow, keep=True)
        session = run.result("login")
        assert (
            run.result("visit")
            == cluster.submit(names["visit"], session).result()
            == session.cookies["visit"]
        )


@pytest.mark.parametrize(
    ("source", "counts"),
    [
        ("N = $\ndef g(): return N\n@key(ignore='N')\ndef f(): return g()", False),
        ("N = $\ndef g(): return N\n@key(ignore='N')\ndef h(): return g()\ndef f(): return h(), g()", True),
        ("N = $\n@key(ignore='N')\ndef g(): return N\n@functools.wraps(g)\ndef f(): return g(), N", True),
        ("@key(ignore='a')\ndef f(a=$, b=0): return b", False),
        ("@key(ignore='a')\ndef f(a=0, b=$): return b", True),
        ("os.environ['TOKEN'] = '$'\n@key(ignore='TOKEN')\ndef f(): return os.getenv('TOKEN')", False),
        ("N = $\n@key(version=1)\ndef f(): return eval('N') + N", False),
        ("@key(version=$)\ndef f(): return 0", True),
        ("@key(version=1)\ndef f(): return $", True),
        ("def make(n): return key(version=1)(lambda: n)\nf = make($)", True),
        ("d = collections.defaultdict(int, {$: 0})\ndef f(): return d[0], list(d)", True),
    ],
)
def test_only_what_was_declared_is_left_out_of_a_key(book, monkeypatch, source, counts):
    monkeypatch.setenv("TOKEN", "")
    source = f"import collections, functools, os\nkey = af.cache_key\n{source}"
    first, second = (code_digest(book.restart(source.replace("$", digit))["f"]) for digit in "12")
    assert first
    assert (first != second) == counts


def test_the_warning_names_an_argument_that_cannot_be_compared(cluster):
    with pytest.warns(UserWarning, match='ignore="log"'):
        cluster.submit(lambda x, log: x, 1, object()).wait()


def test_an_ignored_parameter_may_hold_anything(book, cluster):
    fn = book.restart("@af.cache_key(ignore='log')\ndef f(x, log=None): called(x); return x")["f"]
    for x in (1, 1, 2):
        assert cluster.submit(fn, x, object()).result() == x
        assert cluster.map(fn, [-x], log=object(), chunksize=2).result() == [-x]
    assert book.calls() == ["-1", "-2", "1", "2"]


def test_a_version_does_not_freeze_a_random_result(book, cluster):
    fn = book.restart("import random\n@af.cache_key(version=1)\ndef f(): return random.random()")["f"]
    with pytest.warns(UserWarning, match="unseeded"):
        assert cluster.submit(fn).result() != cluster.submit(fn).result()


def test_cache_key_refuses_values_and_the_functions_of_libraries():
    with pytest.raises(af.InvalidConfig, match="names of variables"):
        af.cache_key(ignore={"a": 1})
    with pytest.raises(af.InvalidConfig, match="function of your own"):
        af.cache_key(version=1)(importlib.reload)


def test_a_module_counts_as_installed_in_any_folder_where_an_installer_recorded_it(tmp_path, monkeypatch):
    (tmp_path / "a-1.dist-info").mkdir()
    (tmp_path / "a-1.dist-info" / "RECORD").write_text(
        "as_recorded.py,sha256=x,5\nedited_since.py,sha256=x,4\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("as_recorded", "edited_since", "not_recorded"):
        (tmp_path / f"{name}.py").write_text("N = 1")
        importlib.invalidate_caches()
        importlib.import_module(name)
        assert is_local(name) == (name != "as_recorded")
        del sys.modules[name]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("options", [{}, {"chunksize": 1}])
def test_outdated_names_the_items_and_rows_that_would_run(book, cluster, options):
    fn = book.restart("def f(x, n): return n * x")["f"]
    for method, items, n in ((cluster.map, list, 2), (cluster.apply, lambda x: af.grid(x=x), 3)):
        method(fn, items([1, 2]), n=n, **options).wait()
        assert cluster.outdated(method, fn, items([1, 2]), n=n, keep=True, **options).empty
        table = cluster.outdated(method, fn, items([1, 5, 2]), n=n, **options)
        assert [task for task in table.task if task.endswith("]")] == ["f[1]"]
    with pytest.raises(af.InvalidConfig, match=r"write outdated\(cluster.map, fn, items\)"):
        cluster.outdated(fn, [1, 2])


def test_only_an_explicit_request_warns_on_a_cluster_without_a_cache(book, cluster):
    cluster.submit(abs, -1, cache=True).wait()
    with book.cluster(cache=None) as plain:
        plain.map(abs, [-1], chunksize=2).wait()
        plain.submit(lambda cache: cache, cache=True).wait()
        for method in (plain.submit, plain.map):
            with pytest.warns(UserWarning, match="this cluster has no cache") as caught:
                method(len, [[]], cache=True).wait()
            assert [each.filename for each in caught] == [__file__]
