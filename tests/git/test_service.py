"""The whole way with a real Gitea: push, web hook, signature, run, status on the commit."""

import hmac
import json
import re
import signal
import subprocess
import sys
import textwrap
import urllib.error
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest
from git_checkout import Checkout
from gitea_server import BY_PASSWORD, USER, GiteaServer
from polling import until

import agentflow as af
from agentflow.git.addresses import read_url
from agentflow.git.commits import read_commit, read_heads
from agentflow.git.forge import write_status
from agentflow.git.journal import Journal
from agentflow.git.ledger import Ledger, Report

pytestmark = pytest.mark.slow

SECRET = "a secret between two"
PAGE = (Path(af.__file__).parents[1] / "notebooks/guide/git.md").read_text(encoding="utf-8")
"""The manual's page: its files are what is pushed, and its configuration is the service's."""

FILES = dict(re.findall(r"```py\n# (\S+)\n(.*?)```", PAGE, re.DOTALL))
CONFIGURATION = textwrap.dedent(re.search(r" *```toml\n(.*?) *```", PAGE, re.DOTALL)[1])
PATIENCE = 60.0


@pytest.fixture(scope="module")
def gitea(program):
    with GiteaServer(program("gitea")) as server:
        yield server


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster") / "home"
    with af.Cluster(masters=1, workers=1, home=folder) as cluster:
        yield folder
        cluster.shutdown()


class Service:
    """`agentflow git serve` as a person starts it."""

    def __init__(self, folder, home):
        self.folder = folder
        self.words = [sys.executable, "-m", "agentflow", "git", "serve"]
        self.words += ["--config", str(folder / "git.toml"), "--home", str(home), "--listen", "0"]

    def __enter__(self):
        self.log = (self.folder / "log").open("ab")
        self.process = subprocess.Popen(
            self.words,
            stdout=subprocess.PIPE,
            stderr=self.log,
            text=True,
        )
        line = self.process.stdout.readline()
        assert "listening for webhooks at http" in line, (self.folder / "log").read_text()
        self.url = line.split()[4]
        return self

    def __exit__(self, *error):
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(PATIENCE) == 0
        self.process.stdout.close()
        self.log.close()


class Repository:
    """A repository on the server, a person's copy of it, and the service's configuration for it."""

    def __init__(self, gitea, folder):
        self.gitea, self.folder, self.path = gitea, folder, f"{USER}/flows"
        gitea.ask("POST", "/user/repos", name="flows", private=True, default_branch="main")
        (folder / "checkout").mkdir()
        self.checkout = Checkout(folder / "checkout")
        (folder / "gitea-token").write_text(gitea.token_for("write:repository") + "\n")
        (folder / "hook-secret").write_text(SECRET + "\n")
        text = CONFIGURATION.replace("https://git.lab", gitea.url).replace("data/flows", self.path)
        (folder / "git.toml").write_text(f"poll_secs = 3600\nkeep_runs = 1\n{text}")

    def push(self, files):
        commit = self.checkout.commit(files)
        to = f"{self.gitea.url}/{self.path}.git"
        self.checkout.git(
            "-c", f"http.extraHeader=Authorization: {BY_PASSWORD}", "push", "-q", to, "HEAD:main"
        )
        return commit

    def status_of(self, commit):
        """Give the newest status, once it is final."""

        def found():
            path = f"/repos/{self.path}/commits/{commit}/statuses?sort=recentupdate"
            return next((each for each in self.gitea.ask("GET", path) if each["status"] != "pending"), None)

        status = until(found, timeout=PATIENCE)
        return status["status"], status["context"], status["description"]

    def log(self):
        return (self.folder / "log").read_text()


@pytest.fixture(scope="module")
def served(gitea, home, tmp_path_factory):
    """A repository with a service that was down for a push; a web hook tells it of others.

    It would not look for itself before an hour is over.
    """
    repository = Repository(gitea, tmp_path_factory.mktemp("served"))
    repository.seen = repository.push(FILES)
    with closing(Journal(repository.folder / "git.db")) as journal:  # as the service left it
        ledger = Ledger(lambda *_: ["etl"], [repository.path], 60.0, 1)
        (look,) = ledger.due(0.0)
        ledger.polled(look, {"main": repository.seen}, 0.0)
        journal.save(ledger)
    repository.missed = repository.push({"README.md": "words"})
    with Service(repository.folder, home) as service:
        repository.status_of(repository.missed)
        gitea.ask(
            "POST",
            f"/repos/{repository.path}/hooks",
            type="gitea",
            active=True,
            events=["push"],
            config={"url": service.url, "content_type": "json", "secret": SECRET},
        )
        yield repository, service


def send(url, body, **headers):
    """Send a web hook; give the status and the answer."""
    request = urllib.request.Request(url, data=body, headers={"X-Gitea-Event": "push", **headers})
    try:
        with urllib.request.urlopen(request) as answer:
            return answer.status, json.loads(answer.read())
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.loads(error.read())


def signed(body):
    return {"X-Gitea-Signature": hmac.new(SECRET.encode(), body, "sha256").hexdigest()}


@pytest.mark.smoke
def test_a_push_runs_and_its_commit_gets_the_status(served, home):
    repository, _ = served
    commit = repository.push({"README.md": "more words"})
    state, context, text = repository.status_of(commit)
    assert (state, context) == ("success", "agentflow/etl")
    assert text.startswith("2 tasks in ")
    with af.Cluster(home=home) as cluster:
        run = next(run for run in cluster.runs.values() if run.origin.commit == commit)
        assert run.result() == 21
        assert run.origin.url == f"{repository.gitea.url}/{repository.path}.git"
    url = f"{repository.gitea.url}/{repository.path}"
    with pytest.raises(af.Refused, match=r"could not read Username .*; write https://USER:TOKEN@"):
        af.Workflow.from_git(url, path="flows/etl.py")
    token = repository.gitea.token_for("read:repository")
    flow = af.Workflow.from_git(url.replace("://", f"://ada:{token}@"), path="flows/etl.py")
    assert (flow.origin.url, flow.origin.commit) == (url, commit)
    broken = repository.push({"flows/steps.py": FILES["flows/steps.py"].replace("sum(rows)", "1 / 0")})
    said = "1 of 2 tasks failed: total: ZeroDivisionError: division by zero"
    assert repository.status_of(broken) == ("failure", "agentflow/etl", said)
    assert repository.log().count("was pushed to main") == 2
    with af.Cluster(home=home) as cluster:
        until(lambda: run.id not in cluster.plane().runs, timeout=PATIENCE)
        until(lambda: ("payload", run.key) not in cluster._backend.calls.objects, timeout=PATIENCE)


def test_nothing_is_read_of_a_web_hook_that_is_not_signed(served):
    _, service = served
    assert send(service.url, b"no JSON")[0] == 403
    assert send(service.url, b"no JSON", **{"X-Gitea-Signature": "0" * 64})[0] == 403
    assert send(service.url, b"no JSON", **signed(b"no JSON"))[0] == 400
    other = {**signed(b"{}"), "X-Gitea-Event": "issues"}
    assert send(service.url, b"{}", **other) == (200, {"runs": [], "note": "only pushes are of interest"})


def test_a_push_that_no_service_heard_of_runs_once_when_there_is_one_again(served):
    repository, service = served
    assert repository.status_of(repository.missed)[0] == "success"
    push = {
        "ref": "refs/heads/main",
        "after": repository.missed,
        "repository": {"full_name": repository.path},
    }
    body = json.dumps(push).encode()
    assert send(service.url, body, **signed(body)) == (200, {"runs": []})
    path = f"/repos/{repository.path}/commits/{repository.seen}/statuses"
    assert repository.gitea.ask("GET", path) == []


def test_a_renamed_repository_with_sha256_is_read_and_gets_its_status(gitea, tmp_path):
    gitea.ask("POST", "/user/repos", name="old", default_branch="main", object_format_name="sha256")
    checkout, url = Checkout(tmp_path, "sha256"), f"{gitea.url}/{USER}/old.git"
    commit = checkout.commit(FILES)
    checkout.git("-c", f"http.extraHeader=Authorization: {BY_PASSWORD}", "push", "-q", url, "HEAD:main")
    gitea.ask("PATCH", f"/repos/{USER}/old", name="new")
    assert read_heads(read_url(url), timeout_secs=PATIENCE) == {"main": commit}
    for ref in ("main", commit):
        assert read_commit(read_url(url), ref, timeout_secs=PATIENCE, max_bytes=1 << 20).hash == commit
    report = Report("etl", f"{USER}/old", commit, "failure", "1 of 1 tasks failed", "run-1", 0.0)
    write_status(gitea.url, gitea.token_for("write:repository"), report, timeout_secs=PATIENCE)
    (status,) = gitea.ask("GET", f"/repos/{USER}/new/commits/{commit}/statuses")
    assert status["status"] == "failure"
