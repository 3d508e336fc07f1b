"""The configuration is checked as a whole, and secrets are not in it."""

import pytest

from agentflow.errors import InvalidConfig
from agentflow.git.addresses import basic
from agentflow.git.settings import read_settings

GOOD = """
url = "https://git.lab/"
secret_env = "HOOK_SECRET"
token_file = "token"

[workflows.etl]
repository = "data/flows"
path = "./flows/etl.py"
branches = ["main", "release/*"]
arguments = { days = 7 }

[workflows.check]
repository = "data/flows"
path = "check.py"
"""


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.setenv("HOOK_SECRET", " word \n")
    (tmp_path / "token").write_text("t0ken\n")
    (tmp_path / "empty").write_text("\n")

    def read(text):
        (tmp_path / "git.toml").write_text(text)
        return read_settings(tmp_path / "git.toml")

    return read


def test_a_good_file_says_what_runs_where(read, tmp_path):
    settings = read(GOOD)
    assert (settings.url, settings.secret, settings.token) == ("https://git.lab", b"word", "t0ken")
    assert settings.state == tmp_path / "git.db"
    assert settings.workflows["etl"].path == "flows/etl.py"
    assert settings.repositories == ("data/flows",)
    assert settings.repository("data/flows") == (
        "https://git.lab/data/flows.git",
        basic("agentflow", "t0ken"),
    )
    wanted = {branch: list(settings.wanted("data/flows", branch)) for branch in ("main", "release/2", "x")}
    assert wanted == {"main": ["etl", "check"], "release/2": ["etl"], "x": []}
    assert list(settings.wanted("data/other", "main")) == []
    assert "word" not in repr(settings)
    assert "t0ken" not in repr(settings)


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ('secret_env = "HOOK_SECRET"', 'secret = "word"', "secrets are read from secret_file or secret_env"),
        ('secret_env = "HOOK_SECRET"', "", "give one of secret_file and secret_env"),
        (
            'secret_env = "HOOK_SECRET"',
            'secret_env = "NO_SUCH"',
            "the secret in the variable NO_SUCH is empty",
        ),
        ('secret_env = "HOOK_SECRET"', 'secret_file = "empty"', "is empty; everybody would know it"),
        (
            'token_file = "token"',
            'token_file = "nowhere"',
            "the token cannot be read from .*nowhere: No such file",
        ),
        ('"https://git.lab/"', '"git.lab"', "must be where Gitea or Forgejo is"),
        ('"data/flows"', '"flows"', r"workflows\.etl: repository='flows' must be OWNER/NAME"),
        ('"./flows/etl.py"', '"../etl.py"', r"workflows\.etl: path='\.\./etl\.py' must be"),
        ('branches = ["main", "release/*"]', "branches = []", "must name at least one branch"),
        (
            'branches = ["main", "release/*"]',
            'branch = "main"',
            r"unknown field `branch` - at `\$\.workflows\[\.\.\.\]",
        ),
        ("url", "url = 3 #", "is not TOML|Expected `str`"),
        ("[workflows.etl]", "[workflows.etl", "is not TOML"),
    ],
)
def test_what_cannot_work_is_refused_by_name(read, old, new, said):
    with pytest.raises(InvalidConfig, match=said) as caught:
        read(GOOD.replace(old, new, 1))
    assert caught.value.field == "config"


def test_a_file_that_is_not_there_is_named(tmp_path):
    with pytest.raises(InvalidConfig, match=r"nothing\.toml cannot be read: No such file"):
        read_settings(tmp_path / "nothing.toml")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_settings_and_secrets_are_read_as_editors_and_shells_save_them(read, tmp_path, encoding):
    text = GOOD.replace('secret_env = "HOOK_SECRET"', 'secret_file = "token"').replace("release", "größe")
    (tmp_path / "git.toml").write_text(text, encoding, newline="\r\n")
    (tmp_path / "token").write_text("wört\u200b \n", encoding, newline="\r\n")
    settings = read_settings(tmp_path / "git.toml")
    assert (settings.secret, settings.token) == ("wört".encode(), "wört")
    assert settings.workflows["etl"].branches == ("main", "größe/*")


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"\xef\xbb\xbf\r\n", "is empty"),
        (b"t0ken" + "\n".encode("utf-16-le"), "mixes encodings"),
        ("t0kenß".encode("cp1252"), "token is not UTF-8 text"),
    ],
)
def test_a_damaged_secret_is_refused_and_not_shown(read, tmp_path, data, said):
    (tmp_path / "token").write_bytes(data)
    with pytest.raises(InvalidConfig, match=said) as refused:
        read(GOOD)
    assert "t0ken" not in str(refused.value)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (f"poll_sec = 5{GOOD}", "did you mean 'poll_secs'"),
        (f'poll_secs = "5"{GOOD}', "without quotes"),
        (f"{GOOD}poll_secs = 5", "move it above"),
        (f'{GOOD}branch = ["a"]', "did you mean 'branches'"),
        (f'state = "C:\\Users\\me.db"{GOOD}', "line 1 has a backslash"),
    ],
)
def test_a_mistake_in_the_settings_comes_with_the_next_step(read, text, said):
    with pytest.raises(InvalidConfig, match=said):
        read(text)
