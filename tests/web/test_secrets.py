"""An API key in an environment variable reaches nothing that people pass on, although real clients fail with it."""

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import nbclient
import nbformat
import pytest
from polling import SOON
from typer.testing import CliRunner

import agentflow as af
from agentflow.cli.commands import app

openai, requests = pytest.importorskip("openai"), pytest.importorskip("requests")

pytestmark = pytest.mark.timeout(300)

KEY = "made-up-" + os.urandom(12).hex()

CELLS = [
    """
import os, agentflow as af

def ask(path):
    import openai
    key = os.environ["SERVICE_KEY"]
    options = dict(api_key=key, default_query={"key": key}, max_retries=0)
    with openai.OpenAI(base_url=os.environ["SERVICE_URL"] + path, **options) as client:
        return len(client.models.list().data)

def get(path):
    import requests
    requests.get(os.environ["SERVICE_URL"] + path, headers={"Authorization": os.environ["SERVICE_KEY"]}).raise_for_status()
    return path

def get_with_key_in_url(path):
    import logging
    logging.getLogger("urllib3").setLevel("DEBUG")
    return get(f"{path}?api_key={os.environ['SERVICE_KEY']}")

def wrap():
    try:
        get("/never")
    except OSError as error:
        raise ExceptionGroup("requests", [error]) from error

cluster = af.Cluster(home="etl")
runs = [cluster.submit(ask, "/later", retries=1), cluster.submit(ask, "/never"), cluster.submit(wrap)]
runs.append(cluster.map(get, ["/now", "/never"], return_exceptions=True))
runs.append(cluster.submit(lambda found: (found, found[1].response.status_code), runs[3]))
runs.append(cluster.apply(get, af.grid(path=["/now", "/never"]), chunksize=2))
runs.append(cluster.submit(get_with_key_in_url, "/never", retries=1))
for run in runs:
    run.wait()
display(runs[0].frames.attempts(), runs[1], runs[1].explain())
display(runs[3].result(), runs[5].table(), cluster, runs[2].watch())
display(runs[6], runs[6].explain(), runs[6].frames.attempts())
""",
    "runs[2].result()",
    "runs[6].result()",
    "cluster.close()",
]


class Service(BaseHTTPRequestHandler):
    def do_GET(self):
        assert KEY in self.headers["Authorization"]
        is_refused = "/never" in self.path or ("/later" in self.path and self.path not in self.server.seen)
        self.server.seen.add(self.path)
        self.send_response(429 if is_refused else 200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(b'{"data": []}')

    def log_message(self, *_):
        pass


@pytest.fixture
def service(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with HTTPServer(("127.0.0.1", 0), Service) as server:
        server.seen = set()
        monkeypatch.setenv("SERVICE_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("SERVICE_KEY", KEY)
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield
        server.shutdown()
        thread.join()
    for each in tmp_path.glob("*/cluster.json"):
        command("stop", each.parent.name)


def command(*words):
    result = CliRunner().invoke(app, words)
    assert result.exit_code == 0, result.output
    return result.output


def save_notebook():
    notebook = nbformat.v4.new_notebook(cells=list(map(nbformat.v4.new_code_cell, CELLS)))
    for cell in notebook.cells[1:3]:
        cell.metadata.tags = ["raises-exception"]
    nbclient.NotebookClient(notebook, timeout=200, kernel_name="python3").execute()
    nbformat.write(notebook, "saved.ipynb")


def save_page(cluster, play):
    page, sent = cluster.serve(0, values=True), []

    async def visit(browser):
        one = await browser(page).connect()
        await one.open("cluster")
        for run in cluster.runs:
            await one.open(address := f"run/{run}")
            await one.ask(address, "ask", "output", task=0)
            while "is_pending" in (await one.ask(address, "ask", "values", task=0))["values"]:
                pass
        sent.extend([one.said, *one.values.values()])

    play(visit)
    page.close()
    Path("page.json").write_text(json.dumps(sent), "utf-8")


def files_with(text):
    return {each for each in Path().rglob("*") if each.is_file() and text.encode() in each.read_bytes()}


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.usefixtures("service")
def test_a_key_stays_in_the_home_and_restored_errors_are_caught_by_their_classes(play):
    with af.Cluster(masters=1, workers=1, home="etl") as cluster:
        save_notebook()
        runs = [cluster.attach(f"run-{number}") for number in range(1, 7)]
        runs[1].report("run-2.html")
        cluster.report("cluster.html")
        cluster.frames.export("export")
        Path("metrics.txt").write_text(cluster.metrics(), "utf-8")
        Path("logs.txt").write_text(command("logs", "etl"), "utf-8")
        save_page(cluster, play)
        command("backup", "etl", "etl.backup")
    command("restore", "etl.backup", "restored")
    assert {each.parts[:2] for each in files_with(KEY)} == {("etl", "values"), ("etl", "variables")}
    readable = {"etl.backup", "saved.ipynb", "page.json", "run-2.html", "export"}
    assert readable <= {each.parts[0] for each in files_with("RateLimitError")}
    assert {"saved.ipynb", "page.json", "logs.txt", "export"} <= {
        each.parts[0] for each in files_with("api_key=***")
    }

    with af.Cluster(home="restored") as cluster:
        retried, refused, wrapped, mapped, reader, chunked = (cluster.attach(f"run-{n}") for n in range(1, 7))
        assert (retried.result(timeout=SOON), len(retried.frames.attempts())) == (0, 2)
        with pytest.raises(openai.RateLimitError, match="Error code: 429") as caught:
            refused.result()
        assert (caught.value.status_code, caught.traceback[-1].name) == (429, "ask")
        with pytest.raises(ExceptionGroup) as caught:
            wrapped.result()
        for error in (caught.value.exceptions[0], mapped.result()[1], reader.result()[0][1]):
            assert isinstance(error, requests.HTTPError)
        assert chunked.table().result[0] == "/now"
