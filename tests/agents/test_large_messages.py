"""Large messages are refused by their sender or, once handled, leave the trace."""

import contextlib
import sqlite3

import pytest
from polling import SOON

import agentflow as af
from agentflow.agents import audit
from agentflow.remote import merged_trace
from agentflow.runtime import trace

MIB = 2**20


@contextlib.contextmanager
def agents_of(**options):
    cluster = af.Cluster(masters=1, **options)
    try:
        yield cluster, cluster.agent("a"), cluster.agent("b")
    finally:
        cluster.shutdown()


@pytest.mark.parametrize("is_home", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_handled_messages_leave_the_trace_but_not_before_the_audit_has_them(is_home, tmp_path, monkeypatch):
    monkeypatch.setattr(trace, "MIN_BYTES", MIB)
    monkeypatch.setattr(trace, "BYTES_PER_RECORD", 0)
    monkeypatch.setattr(merged_trace, "PACKED_BYTES", MIB)
    monkeypatch.setattr(audit, "POLL_INTERVAL_S", 1e6)
    with agents_of(workers=0, home=tmp_path / "home" if is_home else None) as (_, a, b):
        b.on(lambda message: None)

        def ask():
            for _ in range(150):
                a.request("b", {"data": bytes(50_000)}, 6e4).result()

        with a.audit_to(tmp_path / "audit.db", content=False):
            ask()
        ask()
        assert 0 < a.frames.audit().id.nunique() < 100
    with contextlib.closing(sqlite3.connect(tmp_path / "audit.db")) as database:
        assert database.execute("SELECT count(DISTINCT id) FROM agent_audit").fetchone() == (300,)


@pytest.mark.slow
def test_every_way_to_send_refuses_a_message_over_the_limit_at_a_home(tmp_path):
    large = bytes(33 * MIB)
    with agents_of(workers=1, home=tmp_path) as (cluster, a, b):
        b.on("reply")(lambda message: large)
        b.on("parts")(lambda message: (bytes(17 * MIB) for _ in range(2)))
        b.on("length")(lambda message: len(message.content))
        for send in (
            lambda: a.send_to_agent(af.AgentMessage("notification", large, to="b")),
            lambda: a.broadcast(af.AgentMessage("notification", large)),
            lambda: a.publish("news", large),
            lambda: a.request("b", [large]),
            lambda: a.request_all(["b"], large),
            lambda: a.stream("b", large),
        ):
            with pytest.raises(af.InvalidConfig, match=r"has 34,603,0.*32 MiB.*not sent"):
                send()
        for subject in ("reply", "parts"):
            with pytest.raises(af.RemoteError, match="32 MiB"):
                a.request("b", None, 6e4, subject=subject).result()
        with pytest.raises(af.TaskFailed, match="32 MiB"):
            cluster.submit(lambda: a.request("b", bytes(33 * 2**20)).result()).result(timeout=SOON)
        assert a.request("b", bytes(31 * MIB), 6e4, subject="length").result() == 31 * MIB
