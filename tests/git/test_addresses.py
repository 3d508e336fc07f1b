"""What is asked for at all."""

import base64

import pytest

from agentflow.errors import InvalidConfig
from agentflow.git.addresses import checked_path, checked_ref, read_url


@pytest.mark.parametrize(
    "url",
    [
        "https://git.lab/data/flows.git",
        "http://127.0.0.1:3000/data/flows",
        "ssh://git@git.lab:2222/data/flows.git",
        "git@git.lab:data/flows.git",
        "git://git.lab/flows",
        "file:///srv/git/flows",
        "/srv/git/flows",
        "git@git.lab:My Projects/flows.git",
    ],
)
def test_usual_urls_are_taken_as_they_are(url):
    assert read_url(url) == (url, "")


@pytest.mark.parametrize(
    "url",
    [
        "",
        None,
        3,
        "-oProxyCommand=x",
        "--upload-pack=x",
        "ext::sh -c x",
        "ext::x",
        "ftp://a/b",
        "a\nb",
        " ",
        "https://git lab/flows",
        "https://git.lab/flows ",
        "ssh://a -oProxyCommand=x/flows",
        "https://[a",
    ],
)
def test_other_urls_are_refused(url):
    with pytest.raises(InvalidConfig) as caught:
        read_url(url)
    assert caught.value.field == "url"


def test_a_password_is_in_the_header_and_not_in_the_url():
    url, login = read_url("https://me:p%40ss@git.lab:8443/flows")
    assert url == "https://git.lab:8443/flows"
    assert base64.b64decode(login.removeprefix("Basic ")) == b"me:p@ss"


def test_a_space_in_a_web_address_is_quoted():
    assert read_url("https://git.lab/My Project/flows").url == "https://git.lab/My%20Project/flows"


def test_a_relative_folder_is_made_absolute(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert read_url("flows").url == str(tmp_path / "flows")


@pytest.mark.parametrize("ref", ["main", "v1.2", "feature/load-2", "HEAD", "refs/heads/main", "a" * 40])
def test_branches_tags_and_hashes_are_refs(ref):
    assert checked_ref(ref) == ref


@pytest.mark.parametrize(
    "ref",
    ["", None, "-f", "--all", "+main", "main:other", "a..b", "a b", "main^{tree}", "x@{1}", "a/", "/a", "*"],
)
def test_options_refspecs_and_expressions_are_not(ref):
    with pytest.raises(InvalidConfig) as caught:
        checked_ref(ref)
    assert caught.value.field == "ref"


@pytest.mark.parametrize(
    "path", ["", None, "/etc/x.py", "../x.py", "a/../../x.py", "a//x.py", "flows", "a.txt", "x.py/", "a\0.py"]
)
def test_paths_stay_in_the_repository_and_name_a_python_file(path):
    with pytest.raises(InvalidConfig) as caught:
        checked_path(path)
    assert caught.value.field == "path"
