"""The files of native code and of other programs count too, for the cache and for `reuse=`, and other files do not."""

import os
import shutil
import sys
import textwrap
import threading
from pathlib import Path

import numpy as np
import pytest
from cached import Notebook, observing
from polling import SOON, until

from agentflow.execution.cache import folder
from agentflow.execution.file_facts import folder_watch, inotify
from agentflow.remote.homes import home

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports which files are opened")

NATIVE = """
import ctypes, os, subprocess, sys, threading, time
from pathlib import Path
def native(path, mode="r", text=""):
    "Read or write a file with the C library, as OpenCV and GDAL do."
    libc = ctypes.CDLL(None)
    libc.fopen.restype = ctypes.c_void_p
    file = ctypes.c_void_p(libc.fopen(os.fsencode(path), mode.encode()))
    if mode == "r":
        text = chr(libc.fgetc(file))
    else:
        libc.fputs(text.encode(), file)
    libc.fclose(file)
    return text
"""

READS = {
    "built_name": "native(f'data/{n}.dat')",
    "beside_another": "Path('other.txt').read_text() + native('data/7.dat')",
    "companion": "native(str(af.File('data/7.shp')).replace('shp', 'dat'))",
    "through_a_link": "native(f'link/{n}.dat')",
    "outside": "native(f'{FOLDER}/outside/{n}.dat')",
    "pattern": "str(len(af.shell('cat parts/*.txt')))",
    "script": "af.shell('sh read.sh')",
    "logs": "af.shell('cat data/*.log')",
    "listing": "af.shell('sh count.sh')",
    "absence": "af.shell('test -f parts/2.txt && echo 2 || echo 1')",
    "size": "af.shell('find data -name 7.size -printf %s')",
    "own_pattern": "af.shell('sh kinds.sh')",
    "system": "os.system('sh read.sh > copy') or Path('copy').read_text()",
}
WRITES = {
    "built_name": "native(f'out/{n}.dat', 'w', '1')",
    "new_folder": "af.shell('sh write.sh')",
}


@pytest.fixture
def book(tmp_path, monkeypatch):
    for name in ("outside", "linked", "project/data", "project/parts", "project/out"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    Path("link").symlink_to(tmp_path / "linked")
    for name, text in {
        "other.txt": "",
        "data/7.shp": "",
        "read.sh": "cat data/7.dat",
        "count.sh": "ls parts | wc -l",
        "kinds.sh": "cat *.kind | wc -c",
        "write.sh": "mkdir -p out/a/b; echo 1 > out/a/b/c",
    }.items():
        Path(name).write_text(text)
    made = Notebook(tmp_path)
    made.cache = tmp_path / "project" / "cache"
    return made


def write_data(x):
    for name in ("data/7.dat", "data/7.log", "link/7.dat", "../outside/7.dat", f"parts/{x}.txt", f"{x}.kind"):
        Path(name).write_text(str(x))
    Path("data/7.size").write_bytes(bytes(x))


class Reruns:
    """Submits calls again, with the cache or with `reuse=`."""

    def __init__(self, book, cluster):
        self._book, self._cluster, self._runs = book, observing(cluster), {}

    def call(self, name, body):
        """Return the result, and whether the function was called."""
        task = self._book.restart(f"{NATIVE}\ndef {name}(n): called('x'); return {body}")[name]
        reuse = None if self._cluster.cache else self._runs.get(name)
        run = self._runs[name] = self._cluster.submit(task, 7, reuse=reuse)
        return run.result(timeout=SOON), bool(self._book.calls())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("executor", "has_cache"), [("threads", True), ("threads", False), ("processes", True)]
)
def test_a_change_of_what_native_code_or_a_program_used_is_seen(book, executor, has_cache):
    with book.cluster(max_tasks=1, executor=executor, cache=has_cache and book.cache) as cluster:
        again = Reruns(book, cluster)
        for x in (1, 2):
            write_data(x)
            for name, body in READS.items():
                results = [again.call(name, body) for _ in range(2)]
                assert [(int(value), was_called) for value, was_called in results] == [
                    (x, True),
                    (x, False),
                ], name
        for name, body in WRITES.items():
            for _ in range(2):
                assert [again.call(name, body)[1] for _ in range(2)] == [True, False], name
                shutil.rmtree("out")
                os.mkdir("out")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "body",
    [
        "os.system('echo 1 > new.txt') or Path('new.txt').read_text()",
        "af.shell('mkdir -p out/a/b; echo 1 > out/a/b/c')",
    ],
)
def test_what_a_command_names_and_creates_is_no_reason_to_run_it_again(book, body):
    with book.cluster() as cluster:
        reruns = Reruns(book, cluster)
        assert [reruns.call("task", body)[1] for _ in range(2)] == [True, False]


WITHOUT_A_PATH = """
import ctypes
def task(n):
    libc = ctypes.CDLL(None)
    descriptor = libc.creat(b'results', 0o600) if n else libc['open'](b'weights', 0)
    size = libc.lseek(descriptor, 0, 2)
    libc.close(descriptor)
    return size
"""


def test_native_code_is_watched_although_no_name_or_path_suggests_a_file(book):
    task = book.restart(WITHOUT_A_PATH)["task"]
    with book.cluster() as cluster:
        for size in (1, 2):
            Path("weights").write_bytes(bytes(size))
            assert cluster.submit(task, 0).result(timeout=SOON) == size


def test_a_file_that_is_written_during_a_call_without_a_path_is_not_its_output(book):
    task = book.restart(WITHOUT_A_PATH)["task"]
    with book.cluster() as cluster:
        cluster.submit(task, 1).wait(SOON)
        Path("results").write_text("more rows")
        assert cluster.submit(task, 1).wait(SOON).frames.attempts().empty


def test_what_jupyter_and_an_editor_do_meanwhile_does_not_count(book):
    def save_all():
        for name in ("analysis.ipynb", ".~analysis.ipynb", "helpers.py", "README.md", "server.log"):
            Path(name).write_text(os.urandom(8).hex())
            Path(name).read_text()
        os.listdir()

    write_data(1)
    body = "af.shell('sh read.sh') + af.shell('mkfifo ../pipe; cat ../pipe')"
    for name, text in (("native", "native('data/7.dat') + native(chr(46) * 2 + '/pipe')"), ("program", body)):
        if name == "native":
            os.mkfifo("../pipe")
        with book.cluster() as cluster:
            run = cluster.submit(book.restart(f"{NATIVE}\ndef task(): called('x'); return {text}")["task"])
            until(lambda: os.path.exists("../pipe"))
            with open("../pipe", "w") as pipe:  # the task is waiting at its other end
                save_all()
                pipe.write("!")
            assert run.result(timeout=SOON) == "1!"
            save_all()
            Path("notes.txt").touch()
            assert cluster.outdated(run.flow).reason.tolist() == []
        os.remove("../pipe")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("read", ["native(path)", "Path(path).read_text()", "af.shell(f'cat {path}')"])
def test_calls_that_overlap_do_not_depend_on_the_files_that_the_others_were_given(book, read):
    paths = [f"data/{at}.dat" for at in range(3)]
    for path in paths:
        Path(path).write_text("1")
    names = book.restart(f"""{NATIVE}
BARRIER = threading.Barrier(3)
@af.cache_key(ignore="BARRIER")
def task(path): BARRIER.wait(30); text = {read}; BARRIER.wait(30); return text or native(path)
""")
    with book.cluster(max_tasks=3) as cluster:
        assert cluster.map(names["task"], paths).result(timeout=SOON) == ["1"] * 3
        Path(paths[1]).write_text("2")
        assert cluster.outdated(cluster.map, names["task"], paths).task.tolist() == ["task[1]"]


def test_a_baseline_counts_for_all_calls_although_one_of_them_was_given_it(book):
    paths = [f"data/{at}.dat" for at in range(3)]
    for path in paths:
        Path(path).write_text("1")
    names = book.restart(f"""{NATIVE}
BARRIER, LOCK = threading.Barrier(3), threading.Lock()
@af.cache_key(ignore="BARRIER")
def task(path):
    BARRIER.wait(30)
    with LOCK: text = native(path) + native(path[:5] + "0" + path[6:])
    BARRIER.wait(30)
    return text
""")
    with book.cluster(max_tasks=3) as cluster:
        cluster.map(names["task"], paths).wait(SOON)
        Path(paths[0]).write_text("2")
        assert len(cluster.outdated(cluster.map, names["task"], paths)) == 3


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("has_cache", [True, False])
@pytest.mark.parametrize("path", ["given", "'data/2.dat'"], ids=["argument", "constant"])
def test_a_named_file_that_native_code_did_not_find_counts_once_it_is_there(book, path, has_cache):
    source = f"import ctypes, os\ndef task(given): return ctypes.CDLL(None).open(os.fsencode({path}), 0) >= 0"
    argument = "data/2.dat" if path == "given" else None
    with observing(book.cluster(**({} if has_cache else {"cache": None}))) as cluster:
        run, found, computed = None, [], []
        for is_there in (False, False, True):
            if is_there:
                Path("data/2.dat").write_text("1")
            run = cluster.submit(book.restart(source)["task"], argument, reuse=None if has_cache else run)
            found.append(run.result(timeout=SOON))
            computed.append(len(run.wait(SOON).frames.attempts()))
    assert (found, computed) == ([False, False, True], [1, 0, 1])


def test_an_image_that_opencv_did_not_find_counts_once_it_is_there(book):
    cv2 = pytest.importorskip("cv2")
    task = book.restart("import cv2\ndef task(n): return cv2.imread(f'data/{n}.png') is not None")["task"]
    with book.cluster() as cluster:
        assert cluster.map(task, [1, 2]).result(timeout=SOON) == [False, False]
        cv2.imwrite("data/2.png", np.zeros((1, 1), "u1"))
        assert cluster.outdated(cluster.map, task, [1, 2]).reason.tolist() == ["data/2.png was created"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("call", "has_cache"), [("lxml.etree.parse", True), ("lxml.etree.parse", False), ("parse", True)]
)
def test_a_document_that_lxml_did_not_find_counts_once_it_is_there(book, call, has_cache):
    etree = pytest.importorskip("lxml.etree")
    parse = etree.parse
    source = f"""
        import lxml.etree
        from lxml.etree import parse
        def task(n):
            try: return {call}(f'data/{{n}}.xml').getroot().text
            except OSError: return 'missing'
    """
    with observing(book.cluster(**({} if has_cache else {"cache": None}))) as cluster:
        first = cluster.map(book.restart(source)["task"], [1, 2]).wait(SOON)
        Path("data/2.xml").write_text("<a>here</a>")
        second = cluster.map(book.restart(source)["task"], [1, 2], reuse=None if has_cache else first)
        assert second.result(timeout=SOON) == ["missing", "here"]
        assert second.wait(SOON).frames.attempts().task.tolist() == ["task[1]"]
    assert etree.parse is parse


LOADER = """
{decorator}
def model(n): return native(f'{{FOLDER}}/project/data/{{n}}.dat')
def task(x): return model(7)
"""


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
@pytest.mark.parametrize("decorator", ["import functools\n@functools.cache", "@af.once_per_process"])
def test_what_a_memoized_loader_read_natively_counts_for_its_later_callers(book, decorator, executor):
    task = book.restart(NATIVE + LOADER.format(decorator=decorator))["task"]
    write_data(1)
    with book.cluster(executor=executor) as cluster:
        assert [cluster.submit(task, x).result(timeout=SOON) for x in range(4)] == ["1"] * 4
        assert cluster.outdated(cluster.map, task, range(4)).empty
        write_data(2)
        assert cluster.outdated(cluster.map, task, range(4)).reason.tolist() == ["data/7.dat changed"] * 4


def test_a_loaders_file_counts_for_a_call_that_ends_before_the_one_that_ran_it(book):
    source = """
        @af.once_per_process
        def model(n): return native(f'{FOLDER}/project/data/{n}.dat')
        @af.cache_key(ignore=["loaded", "may_end"])
        def task(is_slow):
            found = model(7)
            if is_slow: loaded.set(); may_end.wait()
            return found
    """
    names = book.restart(NATIVE + textwrap.dedent(source))
    names.update(loaded=threading.Event(), may_end=threading.Event())
    write_data(1)
    with book.cluster() as cluster:
        slow = cluster.submit(names["task"], True)
        try:
            assert names["loaded"].wait(SOON)
            cluster.submit(names["task"], False).wait(SOON)
        finally:
            names["may_end"].set()
        slow.wait(SOON)
        write_data(2)
        assert cluster.outdated(cluster.submit, names["task"], False).reason.tolist() == [
            "data/7.dat changed"
        ]


def test_a_known_native_reader_that_was_seen_to_open_nothing_is_not_stored(book):
    pytest.importorskip("cv2")
    source = "import cv2\ndef task(n): return cv2.VideoCapture(chr(47) + f'absent/{n}.mp4').isOpened()"
    with book.cluster() as cluster, pytest.warns(UserWarning, match=r"cv2.VideoCapture\(\) were not seen"):
        cluster.submit(book.restart(source)["task"], 1).result(timeout=SOON)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("has_cache", [True, False])
@pytest.mark.parametrize(
    ("before", "reader"),
    [
        ("import io", "io.FileIO"),
        ("from io import FileIO as Raw", "Raw"),
        ("import io\nclass Raw(io.FileIO): pass", "Raw"),
    ],
)
def test_a_change_of_a_file_that_fileio_has_read_is_seen(book, has_cache, before, reader):
    source = f"{before}\ndef task(n):\n  called('x')\n  with {reader}(f'data/{{n}}.dat') as file: return int(file.read())"
    with book.cluster(max_tasks=1, cache=has_cache and book.cache) as cluster:
        observing(cluster)
        run, found = None, []
        for x in (1, None, 2):
            if x:
                write_data(x)
            run = cluster.submit(book.restart(source)["task"], 7, reuse=None if has_cache else run)
            found.append((run.result(timeout=SOON), bool(book.calls())))
    assert found == [(1, True), (1, False), (2, True)]


def test_a_file_that_one_call_opens_in_python_and_another_natively_counts_for_both(book):
    write_data(1)
    names = book.restart(f"""{NATIVE}
BARRIER = threading.Barrier(2)
@af.cache_key(ignore="BARRIER")
def task(n):
    BARRIER.wait(30)
    text = Path(f"data/{{7 + 0 * n}}.dat").read_text() if n else ""
    BARRIER.wait(30)
    text = text or native(f"data/{{7 + 0 * n}}.dat")
    BARRIER.wait(30)
    return text
""")
    with book.cluster(max_tasks=2) as cluster:
        cluster.map(names["task"], [0, 1]).wait(SOON)
        write_data(2)
        assert len(cluster.outdated(cluster.map, names["task"], [0, 1])) == 2


def test_a_file_that_is_edited_during_the_call_keeps_the_result_out(book, monkeypatch):
    monkeypatch.setattr(folder_watch, "PROBE_SECS", -1)
    write_data(1)
    body = "native(f'data/{n}.dat') + native(f'data/{n}.dat', 'w', '2')"
    with book.cluster() as cluster, pytest.warns(UserWarning, match="data/7.dat changed after it was read"):
        Reruns(book, cluster).call("task", body)


def refuse():
    raise OSError("only Linux reports which files are opened")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("module", "name", "value", "why"),
    [(folder_watch, "Inotify", refuse, "only Linux"), (inotify, "MAX_FOLDERS", 1, "too many subfolders")],
)
def test_a_program_that_cannot_be_watched_is_stored_only_if_it_declares_its_files(
    book, monkeypatch, module, name, value, why
):
    monkeypatch.setattr(module, name, value)
    folder_watch.WATCH.stop()
    write_data(1)
    with book.cluster() as cluster:
        again = Reruns(book, cluster)
        for _ in range(2):
            with pytest.warns(
                UserWarning, match=rf"files of the program sh cannot be observed \(.*{why}.*af.File"
            ):
                assert again.call("task", READS["script"]) == ("1", True)
        declared = f"af.File('data/7.dat') and {READS['script']}"
        assert [again.call("task", declared) for _ in range(2)] == [("1", True), ("1", False)]


@pytest.mark.slow
def test_more_events_than_the_queue_holds_are_not_lost(book):
    write_data(1)
    body = "[native('read.sh') for _ in range(10_000)] and native(f'data/{n}.dat')"
    with book.cluster() as cluster:
        again = Reruns(book, cluster)
        assert [again.call("task", body) for _ in range(2)] == [("1", True), ("1", False)]
    until(lambda: all(each.name != "agentflow-watch" for each in threading.enumerate()))


def test_caches_and_homes_are_not_watched():
    assert {folder.MARKER, home.SETTINGS_COPY} <= inotify._NOT_DATA
