"""A master of the next release, among masters of this one."""

import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from polling import SOON, until

NEXT_RELEASE = """
from agentflow.transport.tcp import connections
connections.PROTOCOL += 1
from agentflow.storage import sqlite
sqlite._VERSION += 1
sqlite._UPGRADE += (f"PRAGMA user_version = {sqlite._VERSION}",)

# It would take a snapshot of the log that it replays, and logs its first election without a result.
from agentflow.core.nodes import compaction
compaction.Compaction.is_due = lambda *_: True
from agentflow.monitoring import master_log
master_log.LEADERLESS_SECS = 0.5

from agentflow.cli import main
main()
"""


def raft_state_of(path):
    with closing(sqlite3.connect(path)) as disk:
        queries = "PRAGMA user_version", "SELECT * FROM state WHERE name != 'stable'", "SELECT * FROM entries"
        return [disk.execute(query).fetchall() for query in queries]


@pytest.mark.slow
@pytest.mark.smoke
def test_a_newer_master_that_its_peers_refuse_can_go_back(machines_at, tmp_path):
    machines = machines_at(tmp_path, "m1", "m2")
    machines.certify(nodes="m1,m2", clients="me")
    try:
        machines.master("m1")
        machines.master("m2")
        machines.await_words("m1", "m2")
        with machines.connect() as cluster:
            for number in range(3):
                cluster.client("me").set("x", number)
        arguments = machines.running["m2"].args[4:]
        machines.end("m2")
        before = raft_state_of(tmp_path / "m2" / "m2.db")

        log = tmp_path / "log"
        with log.open("w") as output:
            command = [sys.executable, "-c", NEXT_RELEASE, *arguments]
            machines.running["m2"] = subprocess.Popen(command, stdout=output, stderr=output)
        until(
            lambda: all(text in log.read_text() for text in ("another version", "no leader")), log.read_text
        )
        assert machines.end("m2") == 0
        assert raft_state_of(tmp_path / "m2" / "m2.db") == before

        machines.master("m2")
        with machines.connect() as cluster:
            assert until(lambda: cluster.leader, timeout=SOON)
            assert cluster.client("me").get("x") == 2
    finally:
        for name in list(machines.running):
            machines.end(name)
