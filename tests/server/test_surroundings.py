"""A run at a home has the folder, the variables and the packages of the program that submitted it."""

import ast
import contextlib
import dataclasses
import gzip
import io
import os
import secrets
import site
import subprocess
import sys
import venv
import zipfile
import zlib
from pathlib import Path

import msgspec
import pytest
from polling import until

import agentflow as af
from agentflow._util.system.packages import Release
from agentflow.backup.restoring import restore_home
from agentflow.backup.taking import back_up_home
from agentflow.execution.processes.run_code import code_in, unpack_code
from agentflow.remote.homes.home import Home
from agentflow.server.surroundings import Occupancy, Surroundings

PROGRAM = """
import os, pathlib, sys, time, agentflow as af
cluster = af.Cluster(home=sys.argv[1], cache=sys.argv[2] or None)

def look(gate="."):
    while not os.path.exists(gate):
        time.sleep(0.01)
    return pathlib.Path("data.txt").read_text(), os.environ.get("STAGE")

def nested(home):
    with af.Cluster(home=home) as inner:
        return inner.submit(look).result(timeout=120)

def rate():
    import tax.rates
    return tax.rates.RATE

def submit(*args, **options):
    return cluster.submit(*args, **options).id

def result(run):
    try:
        return cluster.attach(run).result(timeout=120)
    except af.TaskFailed as error:
        return str(error)

for line in sys.stdin:
    print(repr(eval(line)), flush=True)
cluster.close()
"""


@contextlib.contextmanager
def program(home, folder, *, python=sys.executable, cache="", **variables):
    """Yield a function that evaluates an expression in another program."""

    def ask(expression):
        print(expression, file=process.stdin, flush=True)
        return ast.literal_eval(process.stdout.readline())

    command, pipes = [python, "-B", "-c", PROGRAM, home, cache], {"stdin": -1, "stdout": -1}
    with subprocess.Popen(command, cwd=folder, env=os.environ | variables, text=True, **pipes) as process:
        yield ask


def stage(root, name):
    (root / name).mkdir()
    (root / name / "data.txt").write_text(name)
    return root / name


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    root = tmp_path_factory.mktemp("surroundings")
    with contextlib.chdir(stage(root, "production")), pytest.MonkeyPatch.context() as patch:
        patch.setenv("STAGE", "production")
        patch.setenv("OF_THE_FIRST", "1")
        made = af.Cluster(home=root / "home", masters=1, workers=1)
        made.add_worker(group="pool", executor="processes", max_tasks=1)
    yield made
    made.shutdown()


@pytest.mark.slow
def test_two_programs_have_their_own_folder_and_variables_at_the_same_time(cluster, tmp_path):
    home, gate = str(cluster.home.folder), tmp_path / "gate"
    with (
        program(home, stage(tmp_path, "trial"), STAGE="trial") as trial,
        program(home, stage(tmp_path, "plain")) as plain,
    ):
        runs = [each(f"submit(look, {str(gate)!r}, group='default')") for each in (trial, plain)]
        assert trial("result(submit(look, group='pool'))") == ("trial", "trial")
        assert trial(f"result(submit(nested, {home!r}, group='default'))") == ("trial", "trial")
        assert plain("result(submit(os.getenv, 'OF_THE_FIRST', group='default'))") is None
        gate.touch()
    assert [cluster.attach(run).result(timeout=120) for run in runs] == [("trial", "trial"), ("plain", None)]


@pytest.mark.slow
def test_a_run_keeps_what_its_program_had_when_it_was_submitted(cluster, tmp_path, monkeypatch):
    def look(gate):
        while not os.path.exists(gate):
            __import__("time").sleep(0.01)
        return Path("data.txt").read_text(), os.environ["STAGE"], os.getpid()

    def submit(name, gate):
        monkeypatch.chdir(stage(tmp_path, name))
        monkeypatch.setenv("STAGE", name)
        return cluster.submit(look, str(gate), group="default")

    first = submit("first", tmp_path / "gate")
    assert submit("second", tmp_path).result(timeout=120)[:2] == ("second", "second")
    (tmp_path / "gate").touch()
    assert first.result(timeout=120)[:2] == ("first", "first")
    seen = [submit(str(number), tmp_path).result(timeout=120) for number in range(6)]
    assert [each[:2] for each in seen] == [(str(number),) * 2 for number in range(6)]
    assert len({pid for _, _, pid in seen}) <= 2


@pytest.mark.slow
def test_a_run_whose_folder_is_gone_is_refused_until_it_is_back(cluster, tmp_path):
    cluster.pause("worker-1")
    with contextlib.chdir(stage(tmp_path, "gone").parent / "gone"):
        run = cluster.submit(os.listdir, group="default")
    (tmp_path / "gone").rename(tmp_path / "moved")
    cluster.resume("worker-1")
    with pytest.raises(af.TaskFailed, match=r"gone, which no longer exists"):
        run.result(timeout=120)
    (tmp_path / "moved").rename(tmp_path / "gone")
    run.retry()
    assert run.result(timeout=120) == ["data.txt"]


@pytest.mark.slow
def test_a_variable_that_native_code_has_set_does_not_cost_each_worker_another_process(tmp_path):
    os.putenv("SET_BY_A_LIBRARY", "1")
    try:
        cluster = af.Cluster(home=tmp_path / "home", masters=1, workers=1)
    finally:
        os.unsetenv("SET_BY_A_LIBRARY")
    try:
        worker = int((cluster.home.folder / "nodes/worker-1.lock").read_text())
        assert cluster.submit(os.getpid).result(timeout=60) == worker
    finally:
        cluster.shutdown()


def contents(path):
    """Yield the bytes of a file, and of whatever is compressed in it."""
    yield (data := path.read_bytes())
    members = [data]
    if zipfile.is_zipfile(path):
        with zipfile.ZipFile(path) as archive:
            yield from (members := [archive.read(each) for each in archive.namelist()])
    if data.startswith(b"\x1f\x8b"):
        yield gzip.decompress(data)
    yield from (zlib.decompress(code) for each in members if (code := code_in(io.BytesIO(each))))


@pytest.mark.slow
def test_variables_outlive_their_program_and_a_restart_in_one_file_that_no_backup_has(tmp_path):
    home, secret, gate = Home(tmp_path / "home"), secrets.token_hex(16), tmp_path / "gate"
    cluster = af.Cluster(home=home.folder, masters=1, workers=1)
    try:
        with program(home, stage(tmp_path, "trial"), STAGE="trial", PASSWORD=secret) as trial:
            run = trial(f"submit(look, {str(gate)!r})")
            assert "ZeroDivisionError" in trial("result(submit(lambda: 1 / 0))")
        cluster.shutdown()
        back_up_home(home, tmp_path / "backup")
        gate.touch()
        cluster = af.Cluster(home=home.folder)
        assert cluster.attach(run).result(timeout=120) == ("trial", "trial")
        assert secret not in repr([list(cluster.records()), cluster.diagnose()])
        files = [each for each in tmp_path.rglob("*") if each.is_file()]
        (holder,) = [each for each in files if any(secret.encode() in data for data in contents(each))]
        assert holder.parent == home.folder / "variables"
        assert sys.platform == "win32" or holder.stat().st_mode & 0o077 == 0
        for each in list(cluster.runs.values()):
            each.release()
        until(lambda: not list(home.folder.glob("values/payload-*")))
    finally:
        cluster.shutdown()
    assert not holder.exists()
    restore_home(tmp_path / "backup", Home(tmp_path / "restored"))
    cluster = af.Cluster(home=tmp_path / "restored")
    try:
        assert cluster.attach(run).result(timeout=120) == ("trial", None)
    finally:
        cluster.shutdown()


class Environment:
    """A virtual environment with the distribution `tax-lib`, whose package is `tax`."""

    def __init__(self, folder):
        venv.create(folder, symlinks=sys.platform != "win32")
        self.python = next(folder.glob("Scripts/python.exe" if sys.platform == "win32" else "bin/python"))
        self.packages = next(folder.rglob("site-packages"))
        outer = [str(Path(af.__file__).parents[1]), *site.getsitepackages()]
        (self.packages / "outer.pth").write_text("\n".join(outer))
        (self.packages / "tax").mkdir()
        (self.packages / "tax_lib-0.dist-info").mkdir()

    def install(self, version):
        (self.packages / "tax" / "__init__.py").write_text(f"# {'.' * version}")
        (self.packages / "tax" / "rates.py").write_text(f"RATE = {version}  # {'.' * version}")
        (metadata,) = self.packages.glob("tax_lib-*")
        (metadata / "RECORD").write_text("tax/__init__.py,,\ntax/rates.py,,\n")
        metadata.rename(self.packages / f"tax_lib-{version}.dist-info")


@pytest.mark.slow
def test_a_run_has_the_package_versions_of_its_program_or_is_refused(cluster, tmp_path):
    environment, cache = Environment(tmp_path / "env"), tmp_path / "cache"
    environment.install(1)
    opening = {"home": cluster.home.folder, "folder": tmp_path, "python": environment.python, "cache": cache}
    asked = "result(submit(rate, group='default'))"
    with program(**opening) as old:
        assert old(asked) == 1
        environment.install(2)
        assert old(asked) == 2  # it has not imported the package itself
        assert old("rate()") == 2
        assert old(asked) == 2
        environment.install(3)
        assert old(asked) == 2
        assert old("result(submit(rate, group='default', cache=False))") == 2
        refusal = old("result(submit(rate, group='pool', cache=False))")
        assert "had tax_lib 2, but tax_lib 3 is installed now" in refusal
    with program(**opening) as new:
        assert new(asked) == 3


def test_the_code_of_a_run_of_an_earlier_release_has_no_origin():
    stored = zlib.compress(msgspec.msgpack.encode(["3.11", ["/ann"], [], {"utils": ["/ann/utils.py", b""]}]))
    assert (unpack_code(stored).origin, list(unpack_code(stored).sources)) == (None, ["utils"])


ANN = Surroundings("ann", "/project", {"STAGE": "a"}, "", "python", "/env", {"tax": Release("1", 1)})


def occupied(*runs):
    occupancy = Occupancy(runs[0])
    for each in runs:
        occupancy.accept(each)
    return occupancy


def like_ann(program="bob", **changes):
    return dataclasses.replace(ANN, program=program, **changes)


def test_a_new_kernel_reuses_an_idle_process_and_gets_its_own_variables_from_a_busy_one():
    restarted = like_ann(variables={"STAGE": "a", "JPY_PARENT_PID": "7", "SSH_TTY": "/dev/pts/3"})
    assert occupied(ANN).accepts(restarted, is_idle=True)
    assert not occupied(ANN).accepts(restarted, is_idle=False)
    assert occupied(ANN).accepts(like_ann(), is_idle=False)


@pytest.mark.parametrize("changes", [{"folder": "/other"}, {"variables": {"STAGE": "b"}}])
def test_a_process_follows_the_changes_of_one_program_and_then_serves_no_other(changes):
    assert not occupied(ANN).accepts(like_ann(**changes), is_idle=True)
    assert occupied(ANN).accepts(like_ann("ann", **changes), is_idle=True)
    assert not occupied(ANN, like_ann("ann", **changes)).accepts(like_ann(**changes), is_idle=True)


@pytest.mark.parametrize(
    "release", [{"tax": Release("2", 1)}, {"tax": Release("1", 2)}, {"other": Release("1", 1)}]
)
def test_a_process_is_not_reused_after_a_package_is_upgraded_reinstalled_or_removed(release):
    assert not occupied(ANN).accepts(like_ann("ann", packages=release), is_idle=True)


def test_a_process_is_reused_after_another_package_is_installed():
    assert occupied(ANN).accepts(like_ann(packages={**ANN.packages, "new": Release("1", 9)}), is_idle=True)
