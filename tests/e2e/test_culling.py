"""A Jupyter server that culls idle kernels, with no page open."""

import asyncio
import contextlib
import json
import urllib.request

import pytest
from jupyter_client.jsonutil import json_default
from jupyter_client.session import Session
from lab import Lab
from polling import until
from tornado.websocket import websocket_connect

CULLING = {"MappingKernelManager.cull_idle_timeout": 8, "MappingKernelManager.cull_interval": 1}

WORKING = "import agentflow as af, time\nrun = af.Cluster().submit(time.sleep, 600)"
IDLE = "import agentflow as af\ncluster = af.Cluster()\ndisplay(cluster, cluster.submit(abs, 1).wait())"


def kernels(lab, data=None):
    """List the kernels or, with `data`, start one."""
    with urllib.request.urlopen(f"{lab.url}/api/kernels", data) as reply:
        return json.load(reply)


async def run_and_leave(lab, code):
    """Run a cell in a new kernel and disconnect. Return the kernel's id."""
    kernel = kernels(lab, b"{}")["id"]
    page = await websocket_connect(f"ws{lab.url.removeprefix('http')}/api/kernels/{kernel}/channels")
    request = Session().msg("execute_request", {"code": code, "silent": False, "allow_stdin": True})
    await page.write_message(json.dumps({**request, "channel": "shell"}, default=json_default))
    while isinstance(text := await page.read_message(), bytes) or '"execute_reply"' not in text:
        pass
    assert json.loads(text)["content"]["status"] == "ok"
    page.close()
    while await page.read_message() is not None:
        pass
    return kernel


@pytest.mark.slow
def test_a_kernel_whose_task_executes_is_spared_and_an_idle_one_is_culled(tmp_path):
    with contextlib.closing(Lab(tmp_path, server_options=CULLING)) as lab:
        # The working kernel runs its cell first, so it would also be the first to be culled.
        working, idle = (asyncio.run(run_and_leave(lab, code)) for code in (WORKING, IDLE))
        until(lambda: idle not in [each["id"] for each in kernels(lab)], interval=0.5)
        assert [each["id"] for each in kernels(lab)] == [working]
