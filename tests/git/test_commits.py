"""Reading a commit: just that, and nothing of it runs or stays."""

import os
import socket
import threading
import time
from pathlib import Path

import pytest
from git_checkout import Checkout

from agentflow.errors import InvalidConfig, Refused, TimedOut
from agentflow.git import commits
from agentflow.git.addresses import Repository, read_url
from agentflow.git.commits import SMALL_FILE, read_commit, read_heads

LIMITS = {"timeout_secs": 60.0, "max_bytes": 64 << 20}


def read(checkout, ref="main", **limits):
    return read_commit(Repository(str(checkout.folder)), ref, **{**LIMITS, **limits})


def test_a_branch_a_tag_and_a_hash_name_the_commit_as_it_was(checkout):
    first = checkout.commit({"a.py": "1"})
    checkout.git("tag", "-a", "v1", "-m", "first")
    second = checkout.commit({"a.py": "2", "b/c.py": "3"})
    assert read(checkout) == (second, {"a.py": b"2", "b/c.py": b"3"})
    assert read(checkout, "v1") == (first, {"a.py": b"1"}) == read(checkout, first)


@pytest.mark.parametrize("ref", ["other", "0123456789" * 4, "abc1234"])
def test_a_ref_that_is_not_there_is_named(checkout, ref):
    checkout.commit({"a.py": "1"})
    with pytest.raises(InvalidConfig, match=f"has no '{ref}'; name a branch"):
        read(checkout, ref)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("default", ["sha1", "sha256"])
@pytest.mark.parametrize("object_format", ["sha1", "sha256"])
def test_both_hash_functions_are_read_whichever_is_the_default(tmp_path, monkeypatch, object_format, default):
    monkeypatch.setenv("GIT_DEFAULT_HASH", default)
    checkout = Checkout(tmp_path, object_format)
    commit = checkout.commit({"a.py": "1"})
    assert read(checkout) == (commit, {"a.py": b"1"}) == read(checkout, commit)
    assert read_heads(read_url(tmp_path), timeout_secs=60.0) == {"main": commit}
    for missing in ("other", "1" * 40, "1" * 64):
        with pytest.raises(InvalidConfig, match=f"has no '{missing}'"):
            read(checkout, missing)


@pytest.mark.parametrize("language", ["de", "zh_CN"])
def test_errors_are_understood_whatever_the_users_language(checkout, monkeypatch, language):
    monkeypatch.setenv("LANGUAGE", language)
    with pytest.raises(InvalidConfig, match="has no 'main'"):
        read(checkout)
    with pytest.raises(Refused, match="does not appear to be a git repository"):
        read_commit(read_url(checkout.folder / "nowhere"), "main", **LIMITS)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", ["My Projects", "old: flows ", "a:b"])
def test_a_folder_may_have_spaces_and_colons(tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    (folder := tmp_path / name).mkdir()
    commit = Checkout(folder).commit({"a.py": "1"})
    for url in (folder, Path(name), f"./{name}", folder.as_uri(), f"file://{folder}/"):
        assert read_commit(read_url(url), "main", **LIMITS).hash == commit


def test_a_repository_that_is_not_there_is_named(tmp_path):
    with pytest.raises(Refused, match="nowhere cannot be read: "):
        read_commit(Repository(str(tmp_path / "nowhere")), "main", **LIMITS)


def test_links_submodules_and_large_files_are_left_out_and_python_is_not(checkout):
    code = "#" * (SMALL_FILE + 1)
    os.symlink("/etc/passwd", checkout.folder / "link.py")
    Path(os.fsdecode(bytes(checkout.folder) + b"/\xff.py")).touch()
    inner = checkout.commit({"a.py": code, "data.bin": code, "q.sql": "select 1", "ü ö.txt": "x"})
    checkout.git("update-index", "--add", "--cacheinfo", f"160000,{inner},inside")
    checkout.git("commit", "-q", "-m", "submodule")
    assert sorted(read(checkout).files) == ["a.py", "q.sql", "ü ö.txt"]


def test_no_hook_or_filter_runs_and_no_folder_stays(checkout, tmp_path, monkeypatch):
    mark = tmp_path / "ran"
    config = tmp_path / "gitconfig"
    hooks = tmp_path / "hooks"
    hooks.mkdir()
    for name in ("post-checkout", "reference-transaction", "post-merge"):
        (hooks / name).write_text(f"#!/bin/sh\ntouch {mark}\n")
        (hooks / name).chmod(0o755)
    checkout.commit({"a.py": "1", ".gitattributes": "*.py filter=own\n"})
    config.write_text(f'[core]\nhooksPath = {hooks}\n[filter "own"]\nsmudge = touch {mark}\nrequired\n')
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(config))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    before = set(tmp_path.iterdir())
    assert read(checkout).files["a.py"] == b"1"
    assert set(tmp_path.iterdir()) == before
    assert not mark.exists()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("look_secs", [0.001, 30.0], ids=["while it comes", "when it is there"])
def test_what_is_too_large_is_refused(checkout, monkeypatch, look_secs):
    monkeypatch.setattr(commits, "POLL_SECS", look_secs)
    checkout.commit({"data.bin": os.urandom(300_000).hex()})
    with pytest.raises(Refused, match=r"more than 0 MB; allow more with max_bytes="):
        read(checkout, max_bytes=100_000)


@pytest.fixture
def silent():
    """A server that takes connections and never says a word."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        taken = []

        def take():
            try:
                while True:
                    taken.append(server.accept()[0])
            except OSError:
                return

        thread = threading.Thread(target=take)
        thread.start()
        yield f"http://127.0.0.1:{server.getsockname()[1]}/flows"
        server.shutdown(socket.SHUT_RDWR)
        thread.join()
        for each in taken:
            each.close()


def test_a_server_that_does_not_answer_is_given_up_in_time(silent):
    began = time.monotonic()
    with pytest.raises(TimedOut, match=r"was not read within 0\.3 s"):
        read_commit(Repository(silent), "main", timeout_secs=0.3, max_bytes=1 << 20)
    assert time.monotonic() - began < 10


def test_the_branches_are_listed_with_their_commits(checkout):
    first = checkout.commit({"a.py": "1"})
    checkout.git("branch", "feature/x")
    second = checkout.commit({"a.py": "2"})
    heads = read_heads(read_url(checkout.folder), timeout_secs=60.0)
    assert heads == {"feature/x": first, "main": second}
