"""Files that tasks read and write, and what `reuse=` makes of a change in them."""

import os
import pickle
import socket
from pathlib import Path

import pytest
from cached import observing
from polling import SOON

import agentflow as af
from agentflow.execution.fingerprints.files import stamp_of


def count(source, folder):
    target = Path(folder, f"{Path(source).stem}.count")
    target.write_text(str(len(Path(source).read_text())))
    return af.File(target)


def merge(parts, target):
    Path(target).write_text("+".join(Path(part).read_text() for part in parts))
    return {"all": af.File(target)}


def again(cluster, folder, run=None):
    """Count the letters of each text as a new run, and say which tasks were called."""
    flow = af.Workflow("letters")
    texts = sorted(folder.glob("*.txt"))
    parts = [flow.add(count, af.File(each), str(folder), id=each.stem) for each in texts]
    flow.add(merge, parts, str(folder / "all"), id="merge")
    run = cluster.submit(flow, reuse=run).wait(SOON)
    assert run.ok
    return run, "".join(sorted(run.frames.attempts()["task"]))


@pytest.mark.ci_cases(2)
def test_only_what_a_changed_or_missing_file_touches_is_made_again(everywhere, tmp_path):
    observing(everywhere)
    for name in "ab":
        (tmp_path / f"{name}.txt").write_text(name)
    run, called = again(everywhere, tmp_path)
    assert called == "abmerge"
    run, called = again(everywhere, tmp_path, run)
    assert called == ""
    (tmp_path / "a.txt").write_text("longer")
    run, called = again(everywhere, tmp_path, run)
    assert called == "amerge"
    (tmp_path / "c.txt").write_text("new")
    run, called = again(everywhere, tmp_path, run)
    assert called == "cmerge"
    (tmp_path / "b.count").unlink()
    run, called = again(everywhere, tmp_path, run)
    assert called == "bmerge"
    (tmp_path / "all").write_text("edited by hand")
    run, called = again(everywhere, tmp_path, run)
    assert called == "merge"
    assert (tmp_path / "all").read_text() == "6+1+3"


@pytest.mark.slow
def test_files_count_in_long_lists_and_in_variables_that_a_function_reads(sim, tmp_path):
    observing(sim)
    paths = [tmp_path / str(number) for number in range(100)]
    for path in paths:
        path.touch()
    table = af.File(paths[0])

    def read():
        return os.path.getsize(table)

    def tasks(run):
        flow = af.Workflow("sizes")
        flow.add(len, [af.File(path) for path in paths], id="len")
        flow.add(read)
        run = sim.submit(flow, reuse=run).wait()
        return run, set(run.frames.attempts()["task"])

    run, _ = tasks(None)
    run, called = tasks(run)
    assert called == set()
    paths[70].write_text("more")
    run, called = tasks(run)
    assert called == {"len"}
    paths[0].write_text("more")
    assert tasks(run)[1] == {"len", "read"}


def test_a_file_is_a_path_that_is_there(tmp_path):
    path = tmp_path / "x.csv"
    with pytest.raises(
        af.InvalidConfig, match=r"there is no file .*; pass the path of a file that a task will create"
    ):
        af.File(path)
    path.write_text("a,b")
    file = af.File(path)
    path.unlink()
    twin = pickle.loads(pickle.dumps(file))
    assert (type(twin), twin, twin.stamp) == (af.File, str(path), file.stamp)


@pytest.mark.slow
def test_a_task_that_had_nothing_to_do_is_asked_again(sim, tmp_path):
    news = tmp_path / "news"

    def load(path):
        if not Path(path).exists():
            raise af.TaskSkipped("no news")
        return "snow"

    def flow():
        made = af.Workflow("news")
        made.add(lambda found: found or "nothing", made.add(load, str(news)), id="report", when="none_failed")
        return made

    first = sim.submit(flow()).wait()
    assert first.result("report") == "nothing"
    news.touch()
    assert sim.submit(flow(), reuse=first).result("report") == "snow"


class OnlyThere:
    """Can be read by the process that made it, as if others lacked a module."""

    def __reduce__(self):
        return read_only_there, (os.getpid(),)


def read_only_there(process):
    if os.getpid() != process:
        raise ModuleNotFoundError("no module named 'there'", name="there")
    return OnlyThere()


@pytest.mark.slow
def test_a_value_that_only_workers_can_read_is_taken_over(at_home):
    run = observing(at_home).submit(OnlyThere).wait(SOON)
    with pytest.raises(af.Unpicklable):
        run.result()
    again = at_home.submit(OnlyThere, reuse=run).wait(SOON)
    assert again.ok
    assert again.frames.attempts().empty


def test_a_relative_file_becomes_absolute_only_in_another_folder(tmp_path, monkeypatch):
    (tmp_path / "other").mkdir()
    for folder in (tmp_path, tmp_path / "other"):
        (folder / "x.csv").write_text(folder.name)
    monkeypatch.chdir(tmp_path)
    file = af.File("x.csv")
    assert file == pickle.loads(pickle.dumps(file)) == "x.csv"
    monkeypatch.chdir("other")
    elsewhere = pickle.loads(pickle.dumps(file))
    assert elsewhere == af.File(file) == str(tmp_path / "x.csv")
    assert stamp_of(file) == file.stamp
    monkeypatch.chdir(tmp_path)
    assert pickle.loads(pickle.dumps(elsewhere)) == "x.csv"


def test_only_another_machine_takes_its_own_copy_of_a_file_that_it_cannot_find(tmp_path, monkeypatch):
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "x.csv").touch()
    monkeypatch.chdir(tmp_path / "mine")
    sent = pickle.dumps(af.File("x.csv"))
    os.remove("x.csv")
    monkeypatch.chdir(tmp_path)
    assert pickle.loads(sent) == str(tmp_path / "mine" / "x.csv")
    monkeypatch.setattr(socket, "gethostname", lambda: "another-machine")
    assert pickle.loads(sent) == "x.csv"


def test_files_of_one_name_size_and_time_in_two_folders_are_different_files(sim, tmp_path, monkeypatch):
    run = None
    for month in ("may", "jun"):
        (tmp_path / month).mkdir()
        monkeypatch.chdir(tmp_path / month)
        Path("sales.txt").write_text(month)
        os.utime("sales.txt", (1, 1))
        run = sim.submit(read, af.File("sales.txt"), reuse=run)
        assert run.result() == month


def read(path):
    return Path(path).read_text()
