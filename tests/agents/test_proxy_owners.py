"""Who can reach the owner of an agent, and what a task sees when the owner has gone."""

import asyncio
import contextlib
import os
import pickle
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from local_dask import local_dask
from own_program import running
from polling import SOON, until

import agentflow as af
from agentflow.agents.proxies import channel, server
from agentflow.agents.proxies.agent import AgentProxy
from agentflow.serialization.pickling import dumps

OWNER = """
import asyncio, os, sys, agentflow as af
from agentflow.serialization.pickling import dumps
cluster = af.Cluster(masters=1, workers=0)
agent = cluster.agent("a")
@agent.on
async def hang(message):
    await asyncio.Event().wait()
print(dumps((agent, cluster.client("store"))).hex(), flush=True)
input()
if os.fork():
    print("forked", flush=True)
sys.stdin.read()
os._exit(0)
"""


@pytest.fixture
def owner():
    """Another program, with proxies for its agent and its client."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with running([sys.executable, "-c", OWNER], text=True, **pipes) as process:
        yield process, *pickle.loads(bytes.fromhex(process.stdout.readline()))
        process.kill()


def test_all_calls_fail_when_the_owner_is_killed_although_its_forked_child_lives(owner):
    process, agent, store = owner
    pending, stream = agent.request("a", None, 1e9), agent.stream("a", None, 1e9)
    print(file=process.stdin, flush=True)
    assert process.stdout.readline() == "forked\n"
    process.kill()
    with pytest.raises(af.PeerDown, match=r"has ended.*may have taken effect"):
        pending.result(SOON)
    for use in (stream.__next__, agent.request("a").result, lambda: store.get("x"), agent.stats):
        with pytest.raises(af.PeerDown, match="nothing was sent"):
            use()


def test_a_suspended_owner_counts_as_gone_until_it_continues(owner, monkeypatch):
    process, _, store = owner
    process.send_signal(signal.SIGSTOP)
    os.waitpid(process.pid, os.WUNTRACED)
    monkeypatch.setattr(channel, "SILENCE_SECS", 0.1)
    with pytest.raises(af.PeerDown, match="may be suspended"):
        store.set("x", 1)
    monkeypatch.undo()
    process.send_signal(signal.SIGCONT)
    assert store.get("x", timeout=SOON) is None


@pytest.mark.slow
def test_a_task_at_a_home_gets_peer_down_when_its_program_leaves_and_the_home_holds_no_token(tmp_path):
    try:
        with af.Cluster(masters=1, workers=1, home=tmp_path) as cluster:
            agent, asked = cluster.agent("a"), threading.Event()

            @agent.on
            async def hang(message):
                asked.set()
                await asyncio.Event().wait()

            run = cluster.submit(lambda: agent.request("a", None, 1e9).result())
            assert asked.wait(SOON)
            file = Path(agent._bus.export(agent).address.token_file)
            tokens = file.read_bytes()
        assert not file.parent.exists()
        with af.Cluster(home=tmp_path) as cluster, pytest.raises(af.TaskFailed, match="PeerDown"):
            cluster.attach(run.id).result(timeout=SOON)
    finally:
        af.Cluster(home=tmp_path).shutdown()
    stored = b"".join(each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())
    assert bytes(file) in stored
    assert tokens[:16] not in stored
    assert tokens[-16:] not in stored


@pytest.fixture(params=["unix", "loopback"])
def reference(request, monkeypatch):
    """The reference to an agent of this process, on each kind of socket."""
    if request.param == "loopback":
        monkeypatch.setattr(channel, "SOCKET_PATH_BYTES", 0)
    with af.AgentCommunication("a") as agent:
        yield agent._bus.export(agent)


def test_a_wrong_token_is_disconnected_and_a_silent_peer_delays_nobody(reference):
    endpoint = reference.address.endpoint
    family = socket.AF_UNIX if isinstance(endpoint, str) else socket.AF_INET
    with socket.socket(family) as silent, socket.socket(family) as wrong:
        silent.connect(endpoint)
        wrong.connect(endpoint)
        wrong.sendall(bytes(channel.TOKEN_BYTES))
        assert wrong.recv(1) == b""
        assert AgentProxy(reference, "a").peers == ()
    assert not Path(reference.address.token_file).parent.stat().st_mode & 0o077


def test_a_proxy_trusts_neither_another_listener_nor_its_tokens(reference):
    with contextlib.closing(channel.Listener()) as other:
        with pytest.raises(PermissionError, match="replaced"):
            channel.connect(other.address._replace(digest=reference.address.digest))
        with ThreadPoolExecutor(1) as pool:
            dialled = pool.submit(
                channel.connect, reference.address._replace(endpoint=other.address.endpoint)
            )
            with contextlib.closing(other.accept()) as accepted:
                accepted.present(bytes(channel.TOKEN_BYTES))
                assert "wrong token" in str(dialled.exception(SOON))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("keeps_folder", [False, True])
def test_a_reference_works_again_after_a_cleaner_removed_the_listeners_files(reference, keeps_folder):
    folder = Path(reference.address.token_file).parent
    if keeps_folder:
        for file in list(folder.iterdir()):
            file.unlink()
    else:
        shutil.rmtree(folder.rename(f"{folder}-old"))
    proxy = AgentProxy(reference, "a")
    until(lambda: not isinstance(proxy.publish("news", 1).outcome(), af.PeerDown))
    assert not folder.stat().st_mode & 0o077


@pytest.mark.slow
def test_a_new_process_has_agents_initializer_and_live_output_after_the_temporary_folder_was_removed(
    tmp_path, monkeypatch
):
    (root := tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(root))
    setup = {"initializer": len, "initargs": [bytes(10**5)]}
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes", **setup) as cluster:
        agent = cluster.agent("a")
        agent.on(lambda message: 7)

        def ask():
            print("asking")
            return agent.request("a", None, 6e4).result(), any(root.glob(f"*/{os.getpid()}-*"))

        assert cluster.submit(ask).result(timeout=SOON) == (7, True)
        root.rename(tmp_path / "removed")
        cluster.add_worker("new", max_tasks=1)
        assert cluster.submit(ask, group="new").result(timeout=SOON) == (7, True)


def test_an_idle_owner_sends_heartbeats(reference, monkeypatch):
    monkeypatch.setattr(server, "HEARTBEAT_SECS", 0.01)
    with contextlib.closing(channel.connect(reference.address)) as connected:
        assert connected.receive() is None


def test_a_message_carries_the_span_of_the_task_that_sent_it(reference):
    trace = pytest.importorskip("opentelemetry.trace")
    server.owned_here(reference).on(lambda message: message.traceparent)
    proxy = AgentProxy(reference, "a")
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(0xABC, 1, is_remote=False))):
        assert "abc-" in proxy.request("a", None, 6e4).result()
    assert proxy.request("a", None, 6e4).result() == ""


def is_listening():
    return any(thread.name == "agentflow-proxies" for thread in threading.enumerate())


def test_nothing_listens_for_threads_or_after_closing():
    with af.Cluster(masters=1, workers=1) as cluster:
        handles = cluster.agent("a"), cluster.client("store")
        assert cluster.submit(len, handles).result(timeout=SOON) == 2
        assert not is_listening()
    agent, store = pickle.loads(dumps(handles))
    assert not is_listening()
    for use in (agent.stats, lambda: store.get("x")):
        with pytest.raises(af.PeerDown, match="has closed its cluster"):
            use()


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("ignore:.*it uses an agent or the key-value store")
@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_an_initializer_passes_an_agent_on_and_its_tasks_are_not_reused(executor):
    code = {}
    exec(
        "def set_up(given):\n global agent\n agent = given\ndef ask(): return agent.request('a', 0, 6e4).result()",
        code,
    )
    with af.AgentCommunication("a") as agent:
        answers, run = iter(range(2)), None
        agent.on(lambda message: next(answers))
        setup = {"initializer": code["set_up"], "initargs": [agent]}
        with af.Cluster(masters=1, max_workers=1, executor=executor, **setup) as cluster:
            for n in range(2):
                run = cluster.submit(code["ask"], reuse=run)
                assert run.result(timeout=SOON) == n


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_no_call_that_uses_a_handle_is_cached(executor, tmp_path):
    with af.Cluster(masters=1, max_workers=1, executor=executor, cache=tmp_path) as cluster:
        agent, store = cluster.agent("a"), cluster.client("store")
        for call in [
            (lambda: [store.get("x")],),
            (lambda given: [given.peers], agent),
            (af.cache_key(version=1)(lambda: [store.get("x")]),),
            (af.cache_key(ignore="agent")(lambda: [agent.publish("news").result()]),),
        ]:
            with pytest.warns(Warning, match="it uses an agent or the key-value store"):
                cluster.submit(*call).result(timeout=SOON)
        assert cluster.cache.entries().empty


@pytest.fixture(scope="module")
def dask_thread():
    """Start a thread that Dask keeps as long as the interpreter, so that the leak check does not count it."""
    pytest.importorskip("distributed").utils._offload_executor.submit(int).result()


def test_a_submission_is_refused_if_a_handle_may_go_to_dask(dask_thread):
    with (
        local_dask(n_workers=1, threads_per_worker=1, processes=False) as client,
        af.Cluster(masters=1, workers=1, executor=client) as cluster,
    ):
        agent, store = cluster.agent("a"), cluster.client("store")
        for submit in (
            lambda: cluster.submit(lambda: agent.peers),
            lambda: cluster.map(repr, [1, {"deep": [store]}]),
        ):
            with pytest.raises(af.Unpicklable, match=r"was not submitted: it uses <.*may run on worker-1"):
                submit()
        assert not cluster.runs
        cluster.add_worker("here", executor="threads")
        flow = af.Workflow("mixed")
        flow.add(repr, flow.add(store.get, "x", group="here"))
        assert cluster.submit(flow).result(timeout=SOON) == "None"
        assert not is_listening()


def test_the_error_names_the_other_bus_that_has_the_agent():
    with af.Cluster(masters=1, workers=0) as cluster, af.AgentCommunication("x") as x:
        cluster.agent("y")
        for call in (x.request("y"), x.send_to_agent(af.AgentMessage("notification", to="y"))):
            with pytest.raises(af.NoResponders, match="The one on the cluster is on a separate bus"):
                call.result(SOON)
