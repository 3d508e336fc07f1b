"""Which results of the cache outlive an upgrade of agentflow."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from cached import Notebook, as_release_0_9, reasons
from polling import SOON

import agentflow as af
from agentflow.execution.fingerprints import value_hash


@pytest.mark.parametrize(
    ("folder", "reason"),
    [("cache_format_1", "earlier agentflow"), ("cache_format_2", "the version of agentflow changed")],
)
def test_the_entries_of_release_0_4_are_listed_and_computed_again(tmp_path, folder, reason):
    book = Notebook(tmp_path)
    shutil.copytree(Path(__file__).parent / "testdata" / folder, book.cache)
    for path in (book.cache, *book.cache.rglob("*")):
        path.chmod(0o700)
    flow = af.Workflow("old")
    flow.add(abs, -1)
    with book.cluster() as cluster:
        assert cluster.cache.entries().task.tolist() == ["abs"]
        assert reason in reasons(cluster, flow)["abs"]
        causes = [cluster.submit(flow).wait(SOON).explain("abs").cause for _ in range(2)]
    assert causes == ["completed", "cached"]


WITH_CLIENT = """
import httpx
SECONDS = 7
client = httpx.Client(base_url="http://127.0.0.1:1", timeout=SECONDS, verify=False)
class Page:
    own = httpx.Client(verify=False)
    def host(self): return self.own.base_url.host
def fetch(size): called("fetch"); return Page(), client.base_url.host[0] * size
def length(page, other): called("length"); return len(page[1]), page[0].host()
flow = af.Workflow()
flow.add(length, page := flow.add(fetch, 50_000), client, id="one")
flow.add(length, page, httpx.Client(base_url=client.base_url, verify=False))
flow.map(length, flow.map(fetch, flow.add(list, (1, 20_000))), other=client, id="many")
"""


def test_results_whose_keys_hold_whole_clients_are_found_and_then_outlast_another_timeout(
    tmp_path, monkeypatch
):
    book = Notebook(tmp_path)
    with book.cluster() as cluster:
        with monkeypatch.context() as released, as_release_0_9(book.cache):
            released.setattr(value_hash, "client_parts", lambda *_: None)
            expected = cluster.submit(book.restart(WITH_CLIENT)["flow"]).wait(SOON).result("many")
        assert len(book.calls()) == 7
        count = len(cluster.cache.entries())
        for seconds in (7, 60):
            flow = book.restart(WITH_CLIENT, SECONDS=f"SECONDS = {seconds}")["flow"]
            assert not reasons(cluster, flow)
            run = cluster.submit(flow, keep=True).wait(SOON)
            assert (run.result("many"), len(run.result("fetch")[1])) == (expected, 50_000)
            assert (book.calls(), len(cluster.cache.entries())) == ([], count)


PROGRAM = """
import agentflow as af

def is_missing(part):
    return isinstance(part, af.Missing)

with af.Cluster(masters=1, cache="cache") as cluster:
    print(af.__version__, cluster.submit(is_missing, 1).wait().explain("is_missing").cause)
"""


@pytest.mark.slow
def test_an_upgrade_keeps_the_result_of_a_task_that_uses_agentflow(tmp_path):
    package = tmp_path / "installed" / "agentflow"
    shutil.copytree(Path(af.__file__).parent, package, ignore=shutil.ignore_patterns("__pycache__"))

    def run():
        variables = {**os.environ, "PYTHONPATH": str(package.parent)}
        return subprocess.check_output(
            [sys.executable, "-c", PROGRAM], cwd=tmp_path, env=variables, text=True
        )

    assert run().split() == [af.__version__, "completed"]
    main = package / "__init__.py"
    main.write_text(main.read_text().replace(af.__version__, "99.0.0"))
    assert run().split() == ["99.0.0", "cached"]
