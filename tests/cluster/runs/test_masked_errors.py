"""A key in the URL of a failed request is masked wherever the failure is shown, but not in the exception itself."""

import asyncio
import logging
import socket
import subprocess
import sys
import threading
import traceback
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import msgspec
import pandas as pd
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.core.control.commands import AttemptState, ErrorReport, TaskWarning
from agentflow.core.control.runs import AttemptRow
from agentflow.core.nodes.messages import Printed
from agentflow.errors.text_secrets import MAX_ERROR_CHARS
from agentflow.execution.worker.failures import report_of
from agentflow.monitoring.log_lines import JsonFormatter, TextFormatter
from agentflow.observe.tables.rows import final_output

aiohttp, requests = pytest.importorskip("aiohttp"), pytest.importorskip("requests")

KEY = "made-up-key"
URL = f"http://weather.example/oslo?api_key={KEY}&days=2"
MASKED = URL.replace(KEY, "***")


class Rejects(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(404)
        self.end_headers()


@pytest.fixture(scope="module")
def site():
    with ThreadingHTTPServer(("127.0.0.1", 0), Rejects) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.fixture(
    scope="module",
    params=["threads", *(pytest.param(place, marks=pytest.mark.slow) for place in ("processes", "home"))],
)
def cluster(request, tmp_path_factory):
    options = (
        {"home": tmp_path_factory.mktemp("home")} if request.param == "home" else {"executor": request.param}
    )
    with af.Cluster(masters=1, workers=1, **options) as made:
        yield made
        made.shutdown()


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    with watched():
        yield


def with_requests(site):
    with requests.Session() as session:
        session.trust_env = False
        session.get(site, params={"api_key": KEY}).raise_for_status()


def with_httpx(site):
    httpx.get(site, params={"api_key": KEY}, trust_env=False).raise_for_status()


def with_aiohttp(site):
    async def get():
        async with aiohttp.ClientSession(raise_for_status=True) as session:
            await session.get(site, params={"api_key": KEY})

    asyncio.run(get())


def without_server(_):
    with socket.socket() as unheard:
        unheard.bind(("127.0.0.1", 0))
        with_requests(f"http://127.0.0.1:{unheard.getsockname()[1]}")


def reject(town=None):
    raise OSError(f"404 for url: {URL}")


def shown_of(run, folder):
    """Return the text of everything that shows or exports a run."""
    run.report(folder / "run.html")
    run.gantt().save(folder / "timeline.svg")
    run.frames.export(folder, format="csv")
    files = [path.read_text(encoding="utf-8") for path in folder.iterdir()]
    return "\n".join([*files, repr(run), str(run._repr_mimebundle_()), str(run.explain())])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fetch", [with_requests, with_httpx, with_aiohttp, without_server])
def test_a_failed_request_is_masked_except_in_the_functions_own_exception(cluster, site, fetch, tmp_path):
    run = cluster.map(fetch, [site], retries=1, retry_on=Exception).wait(SOON)
    with pytest.raises(af.TaskFailed, match=r"api_key=\*\*\*") as caught:
        run.result()
    failed = caught.value
    assert len(run.frames.attempts()) == 2
    assert KEY not in f"{shown_of(run, tmp_path)} {failed!r} {failed.traceback} {run.table().error[0]}"
    (returned,) = cluster.map(fetch, [site], return_exceptions=True).result(timeout=SOON)
    for own in (failed.__cause__, run.exception(), returned):
        assert KEY in str(own)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("options", [{"chunksize": 2}, {"batch_size": 2}, {}], ids=str)
def test_the_errors_of_rows_are_masked(cluster, options, tmp_path):
    run = cluster.apply(reject, pd.DataFrame({"town": ["oslo", "rome"]}), **options).wait(SOON)
    assert list(run.table().error) == [f"OSError: 404 for url: {MASKED}"] * 2
    assert KEY not in shown_of(run, tmp_path)


def test_check_finds_that_a_masked_error_repeats(cluster):
    verdict = cluster.map(reject, range(2)).wait(SOON).check()
    assert verdict
    assert KEY not in str(verdict)


def test_the_future_of_an_executor_has_the_whole_exception(cluster):
    with cluster.as_executor() as pool:
        assert URL in str(pool.submit(reject).exception(SOON))


def test_the_reason_for_skipping_is_masked(cluster, tmp_path):
    def skip():
        raise af.TaskSkipped(f"{URL} is gone")

    shown = shown_of(cluster.submit(skip).wait(SOON), tmp_path)
    assert "api_key=***" in shown
    assert KEY not in shown


def report_and_go_on():
    try:
        reject()
    except OSError:
        logging.getLogger("weather").exception("no reply to %s", {"api_key": KEY})


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("has_handler", [True, False])
def test_a_tasks_output_is_masked_but_the_programs_handlers_get_the_whole_record(
    cluster, has_handler, caplog, monkeypatch, tmp_path
):
    monkeypatch.setattr(logging.getLogger("weather"), "propagate", has_handler)
    run = cluster.submit(report_and_go_on).wait(SOON)
    (output,) = run.frames.attempts().stdout
    assert "no reply to {'api_key': ***}" in output
    assert f"OSError: 404 for url: {MASKED}\n" in output
    assert KEY not in shown_of(run, tmp_path)
    if has_handler and not hasattr(cluster, "home"):
        assert URL in caplog.text


def test_printed_text_is_masked_only_in_its_urls():
    # pytest replaces `sys.stdout` for each test, so the threads of a shared cluster would print there.
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(print, URL, {"token": "the"}).wait(SOON)
        assert list(run.frames.attempts().stdout) == [f"{MASKED} {{'token': 'the'}}\n"]


def test_a_long_message_is_masked_before_it_is_cut():
    error = OSError(
        f"{'x' * MAX_ERROR_CHARS} /oslo?api_key={KEY} {'x' * (MAX_ERROR_CHARS // 2 - len(KEY) - 1)}"
    )
    assert KEY not in repr(report_of(error))


def test_a_report_that_an_earlier_release_has_stored_is_masked_when_it_is_read():
    report = msgspec.msgpack.decode(
        msgspec.msgpack.encode(["OSError", URL, f"OSError: {URL}\n"]), type=ErrorReport
    )
    assert (report.message, report.traceback) == (MASKED, f"OSError: {MASKED}\n")


def test_the_output_and_the_warnings_of_an_earlier_release_are_masked_when_they_are_read():
    row = AttemptRow(1, 0, 1, "worker-1", AttemptState.COMPLETED, 0.0, 0.0, 0.0, stdout=URL)
    assert final_output(row, None)[0] == MASKED
    assert msgspec.convert([0, 1, "worker-1", URL, False], Printed).text == MASKED
    assert msgspec.convert([URL, [], "etl.py", 1, "etl"], TaskWarning).text == MASKED


def test_an_export_masks_the_log_entries_in_the_trace_but_no_result(tmp_path):
    with af.Cluster(masters=1, workers=1) as cluster:
        cluster.client("me").set("last", URL)
        cluster.frames.export(tmp_path / "cluster", format="csv")
        cluster.submit(str, URL).wait(SOON).frames.export(tmp_path / "run", format="csv")
    events = (tmp_path / "cluster" / "events.csv").read_text(encoding="utf-8")
    assert "api_key=***" in events
    assert KEY not in events
    assert URL in (tmp_path / "run" / "results.csv").read_text(encoding="utf-8")


@pytest.mark.parametrize("formatter", [TextFormatter(), JsonFormatter()], ids=["text", "json"])
def test_the_logs_of_nodes_are_masked(formatter):
    error = OSError(URL)
    record = logging.makeLogRecord(
        {"msg": "GET %s", "args": (URL,), "exc_info": (OSError, error, None), "url": URL}
    )
    assert MASKED in formatter.format(record)
    assert KEY not in formatter.format(record)


@pytest.mark.logs_exception("404 for url")
def test_the_error_of_an_agents_handler_is_masked_in_the_reply_and_in_our_log(caplog):
    with af.AgentCommunication("asker") as asker, af.AgentCommunication("fetcher") as fetcher:
        fetcher.on("fetch")(reject)
        with pytest.raises(af.RemoteError) as caught:
            asker.request("fetcher", "oslo", subject="fetch").result(SOON)
        asker.send_to_agent(af.AgentMessage("notification", "oslo", to="fetcher", subject="fetch"))
        until(lambda: MASKED in caplog.text)
    assert URL in str(caught.value.__cause__)
    assert KEY not in "".join([caplog.text, *traceback.format_exception_only(caught.value)])


CELLS = '''
import sys
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance(colors=sys.argv[1])
shell.run_cell("""
import agentflow as af, sys, warnings
def fetch(auth=None):
    url = sys.argv[2]
    warnings.warn(f"slow: {url}")
    try:
        raise OSError(url)
    except OSError as error:
        error.add_note(url)
        raise ValueError(dict(auth=auth)) from error
with af.Cluster(masters=1, workers=1) as cluster:
    cluster.submit(fetch).wait()
with af.Cluster(masters=1, workers=1) as cluster:
    cluster.submit(fetch).result()
""", store_history=True)
shell.run_cell("%tb Verbose")
'''


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.parametrize("colors", ["nocolor", "neutral"])
def test_ipython_shows_the_chain_and_the_warnings_masked(colors):
    done = subprocess.run(
        [sys.executable, "-c", CELLS, colors, URL], capture_output=True, text=True, check=True
    )
    assert f"UserWarning: slow: {MASKED}" in done.stderr
    assert MASKED in done.stdout
    assert "auth=***" not in done.stdout
    assert KEY not in done.stdout + done.stderr
