"""The shortcuts of `open` and `os.stat` find what their hooks find, which are the slow and obvious way."""

import contextlib
import functools
import glob
import os
import pickle
import random
import shutil
import sys
import threading
import weakref
from pathlib import Path
from unittest import mock

import numpy as np
import pytest

import agentflow as af
from agentflow._util.context_variables import setting
from agentflow.execution.cache.observing import shortcuts
from agentflow.execution.cache.observing.hints import Hints
from agentflow.execution.cache.observing.journal import PendingFacts
from agentflow.execution.cache.observing.observation import PATCHES, BatchObserver, Observation
from agentflow.execution.file_facts import facts
from agentflow.execution.file_facts.facts import Aspect, describe_change
from agentflow.execution.global_state.listener import listener

HINTS = [Hints(mentions_files=True)]

FILES = ("a.txt", "b.txt", "empty.txt", "sub/c.txt", "sub/deep/d.txt")
NAMES = (
    *FILES,
    *("missing.txt", "new.txt", "sub/new.txt", "gone/x.txt", "sub", "sub/", ".", "", "a.txt/", "a.txt/."),
    *("./a.txt", "sub//c.txt", "sub/../a.txt", "../home/b.txt", "link.txt", "broken.txt", "deep/../c.txt"),
    *("/dev/null", os.__file__, "https://example.org/a.txt"),
)


def read(path, mode="r"):
    with open(path, mode) as file:
        return file.read()


def write(path, mode="w"):
    with open(path, mode) as file:
        file.write("written")


LOOKS = (
    *(read, functools.partial(read, mode="rb"), lambda path: Path(path).read_text()),
    *(os.path.exists, os.path.isdir, os.path.lexists, os.path.getsize, os.path.realpath),
    *(
        lambda path: os.stat(path).st_size,
        lambda path: os.lstat(path).st_size,
        lambda path: Path(path).is_file(),
    ),
    lambda path: np.lib.npyio.DataSource().exists(str(path)),  # a library that may go on to open it
)
OTHERS = (
    lambda path: Path(path).read_text(encoding="unknown"),
    *(write, write, functools.partial(write, mode="a"), functools.partial(write, mode="r+")),
    *(
        lambda path: os.remove(path),
        lambda path: sorted(os.listdir(path)),
        lambda path: sorted(glob.glob(f"{path}*")),
    ),
)


@pytest.fixture(autouse=True)
def trusted_stamps(monkeypatch):
    monkeypatch.setattr(facts, "SETTLED_SECS", 0.0)
    monkeypatch.setattr(facts, "COARSE_SETTLED_SECS", 0.0)


@pytest.fixture(autouse=True, scope="module")
def hooks():
    # An observation stays in its context, where the threads of later tests would seem to be those of a task.
    with PATCHES.held(is_cached=False), setting(listener, None):
        yield


def fill(home):
    shutil.rmtree(home, ignore_errors=True)
    (home / "sub/deep").mkdir(parents=True)
    for name in FILES:
        (home / name).write_text("" if name == "empty.txt" else name)
    (home / "link.txt").symlink_to("a.txt")
    (home / "broken.txt").symlink_to("nowhere")
    (home / "deep").symlink_to("sub/deep")


def observed(fn, *args, is_cached=False, batch=None):
    observation = Observation(functools.partial(fn, *args), HINTS, is_cached, batch)
    try:
        value = fn(*args)
    finally:
        findings = observation.close(None)
    return value, findings


def generated_steps(rng, home):
    may_change = rng.random() < 0.5
    steps = []
    for _ in range(rng.randint(1, 6)):
        name = rng.choice(NAMES)
        functions = LOOKS + OTHERS if may_change and not os.path.isabs(name) else LOOKS
        spell = rng.choice([str, str, Path, functools.partial(os.path.join, home)])
        steps.append((rng.choice(functions), spell(name)))
    return steps


def take_steps(steps):
    answers = []
    for function, path in steps:
        try:
            answers.append(function(path))
        except (OSError, LookupError) as error:
            answers.append(type(error))
    return answers


def summary(findings):
    """Return what two copies of a folder have in common: of a stamp only the size, and whether each fact holds."""
    return findings.uncacheable_reason, {
        (fact.aspect, fact.path, (fact.state or b"").partition(b" ")[0], describe_change([fact]))
        for fact in findings.facts
    }


@pytest.mark.parametrize("is_cached", [False, True])
def test_generated_calls_get_the_answers_and_the_facts_of_the_hooks(tmp_path, monkeypatch, is_cached):
    home = tmp_path / "home"
    kinds = set()
    for seed in range(60):
        steps = generated_steps(random.Random(seed), home)
        found = []
        for max_entries in (0, 2, 100):  # without room in the journal, every use goes to its hook
            monkeypatch.setattr(shortcuts, "MAX_ENTRIES", max_entries)
            fill(home)
            with contextlib.chdir(home):
                answers, findings = observed(lambda steps=steps: take_steps(steps), is_cached=is_cached)
                found.append((answers, summary(findings)))
            kinds.add(type(findings.facts))
        assert found[0] == found[1] == found[2], (seed, steps)
    assert (PendingFacts in kinds) != is_cached


def test_a_relative_path_counts_in_the_folder_in_which_it_was_used(tmp_path):
    def read_in_both():
        with contextlib.chdir("sub"):
            first = read("c.txt")
        return first, read("c.txt")

    fill(tmp_path / "home")
    (tmp_path / "home/c.txt").write_text("outer")
    with contextlib.chdir(tmp_path / "home"):
        _, findings = observed(read_in_both)
    # The working directory has changed again before they are worked out.
    assert [fact.path or fact.state for fact in findings.facts] == [
        bytes(tmp_path / name) for name in ("home", "home/sub/c.txt", "home/c.txt")
    ]


def test_pending_facts_describe_a_file_as_it_was_read_and_pickle_as_plain_facts(tmp_path):
    (path := tmp_path / "a.txt").write_text("old")
    _, findings = observed(read, str(path))
    assert type(findings.facts) is PendingFacts
    path.write_text("edited")
    sent = pickle.loads(pickle.dumps(findings))
    assert sent.facts == tuple(findings.facts)
    assert describe_change(sent.facts).endswith("a.txt changed")


def test_a_file_that_could_change_and_keep_its_stamp_is_hashed_before_it_is_read(tmp_path, monkeypatch):
    monkeypatch.setattr(facts, "SETTLED_SECS", 60.0)
    monkeypatch.setattr(facts, "COARSE_SETTLED_SECS", 60.0)
    (path := tmp_path / "a.txt").write_text("old")
    text, findings = observed(read, path)
    ((aspect, state, digest),) = [(fact.aspect, fact.state, fact.digest) for fact in findings.facts]
    assert (text, aspect, state, bool(digest)) == ("old", Aspect.CONTENTS, None, True)


def test_a_pipe_that_has_just_been_made_is_opened_once(tmp_path, monkeypatch):
    monkeypatch.setattr(facts, "SETTLED_SECS", 60.0)
    os.mkfifo(pipe := tmp_path / "pipe")
    writer = threading.Thread(target=write, args=(pipe,), daemon=True)
    writer.start()
    opened = []
    sys.setprofile(lambda _, event, function: event == "c_call" and opened.append(function.__name__))
    try:
        text, _ = observed(read, pipe)
    finally:
        sys.setprofile(None)
    assert (text, opened.count("open")) == ("written", 1)


def test_a_file_that_appears_after_it_was_missed_keeps_the_result_from_being_used(tmp_path):
    def read_when_there(path):
        with contextlib.suppress(FileNotFoundError):
            return read(path)
        os.mknod(path)  # as another program would, without a hook
        return read(path)

    _, findings = observed(read_when_there, str(tmp_path / "late"))
    assert findings.uncacheable_reason.endswith("late changed after it was read")


def test_a_later_item_that_names_a_file_without_opening_it_depends_on_that_file(tmp_path):
    def size_of_name(*paths):
        return len(paths)

    (path := tmp_path / "a.txt").write_text("old")
    with contextlib.closing(BatchObserver()) as batch:
        for arguments in [(1,), (str(path),), (path,), ([path],)]:
            _, findings = observed(size_of_name, *arguments, batch=batch)
            assert [fact.path for fact in findings.facts] == ([] if arguments == (1,) else [bytes(path)])


def test_the_threads_of_a_call_lose_no_use_while_others_replay_the_journal(tmp_path, monkeypatch):
    def read_then_replace(paths):
        for path in paths:
            os.path.exists(path)
            write(path)

    def in_threads():
        threads = [threading.Thread(target=read_then_replace, args=(paths[at::4],)) for at in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    monkeypatch.setattr(shortcuts, "MAX_ENTRIES", 3)
    paths = [str(tmp_path / f"{number}.txt") for number in range(200)]
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        _, findings = observed(in_threads)
    finally:
        sys.setswitchinterval(interval)
    for aspect in (Aspect.EXISTENCE, Aspect.OUTPUT):
        assert {os.fsdecode(fact.path) for fact in findings.facts if fact.aspect is aspect} == set(paths)


def test_a_call_that_mocks_the_clock_can_open_a_file(tmp_path):
    def read_at_noon(path):
        with mock.patch("time.time"):
            return read(path)

    (path := tmp_path / "a.txt").write_text("old")
    text, findings = observed(read_at_noon, path)
    assert (text, "could not be observed" in findings.uncacheable_reason) == ("old", True)


def test_the_stamp_of_a_declared_file_does_not_count(tmp_path):
    (path := tmp_path / "a.txt").write_text("old")
    _, findings = observed(lambda file: Path(file).read_text(), af.File(path))
    assert not findings.facts


def test_a_call_can_free_the_items_of_its_argument():
    def pop(items):
        reference = weakref.ref(items.pop())
        return reference() is None

    assert observed(pop, [set()])[0]


def test_a_thread_that_outlives_its_call_adds_nothing(tmp_path):
    observation = Observation(functools.partial(int), HINTS, False)
    observation.close(None)
    assert not os.path.exists(tmp_path / "a.txt")
    assert not observation.journal


def test_reuse_follows_a_link_that_was_redirected_behind_a_path_that_leaves_the_folder(tmp_path, monkeypatch):
    for name in ("v1", "v2", "notebooks"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a.txt").write_text(name)
    (latest := tmp_path / "latest").symlink_to("v1")
    monkeypatch.chdir(tmp_path / "notebooks")
    with af.Cluster(masters=1, workers=1) as cluster:
        first = cluster.map(read, ["../latest/a.txt"])
        assert first.result(timeout=60) == ["v1"]
        latest.unlink()
        latest.symlink_to("v2")
        assert cluster.map(read, ["../latest/a.txt"], reuse=first).result(timeout=60) == ["v2"]


@pytest.mark.parametrize(
    "pattern", ["*", "*.txt", "[ab].*", ".*", "?.txt", "sub/*", "gone/*", "a.txt/*", "*/c.txt", "**"]
)
def test_a_pattern_has_the_matches_of_glob_without_what_python_adds(tmp_path, pattern):
    fill(home := tmp_path / "home")
    (home / ".hidden").touch()
    pattern = f"{home}/{pattern}"
    expected = sorted(glob.glob(pattern, recursive=True, include_hidden=True))
    assert sorted(facts._matches(pattern)) == expected
    (home / "sub/__pycache__").mkdir()
    for name in (".ipynb_checkpoints", f"{'0' * 16}.pack", f"{'0' * 16}.value", f"{'0' * 64}.entry"):
        (home / name).touch()
    assert sorted(facts._matches(pattern)) == expected
