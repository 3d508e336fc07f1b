"""`agentflow status`, `runs` and `stop` of a cluster at a home."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import time
from datetime import datetime

import pytest

import agentflow as af
from agentflow.cli.operate import run_metrics, run_runs, run_status
from agentflow.cli.stop import run_stop
from agentflow.errors import InvalidConfig
from agentflow.remote.homes import home_site, node_lock
from agentflow.remote.homes.home import Home, NodeFile


@pytest.mark.slow
@pytest.mark.smoke
def test_commands_show_and_end_a_cluster_at_a_home_and_never_start_it(tmp_path, capsys):
    home = str(tmp_path / "etl")
    with af.Cluster(masters=1, workers=1, home=home) as cluster:
        run = cluster.submit(pow, 2, 10).wait(60)
    assert run_status(home, None, as_json=True) == 0
    shown = json.loads(capsys.readouterr().out)
    assert (shown["cluster"], shown["leader"]) == ("etl", "master-1")
    assert run_runs(home, None, as_json=False) == 0
    assert re.search(rf"{run.id} +pow +completed +\d{{4}}-\d\d-\d\d \d\d:\d\d ", capsys.readouterr().out)
    assert run_runs(home, None, as_json=True) == 0
    (row,) = json.loads(capsys.readouterr().out)
    assert (row["state"], row["done"]) == ("completed", True)
    assert cluster.began - 1 <= datetime.fromisoformat(row["submitted"]).timestamp() <= time.time()
    assert run_metrics(home, None, listen=None) == 0
    assert "agentflow_runs_submitted_total 1.0" in capsys.readouterr().out
    assert run_stop(home, None) == 0
    assert "2 processes ended" in capsys.readouterr().out
    assert run_status(home, None, as_json=False) == 1
    assert "is not running" in capsys.readouterr().out
    assert run_status(home, None, as_json=True) == 1
    shown = json.loads(capsys.readouterr().out)
    assert (shown["leader"], [node["state"] for node in shown["nodes"]]) == (None, ["down", "down"])
    # What programs read holds no sentence.
    assert run_runs(home, None, as_json=True) == run_metrics(home, None, listen=None) == 1
    told = capsys.readouterr()
    assert (told.out, told.err.count("is not running")) == ("", 2)
    assert run_stop(home, None) == 0


@pytest.mark.slow
def test_commands_start_no_master_that_is_down(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(home_site, "OBSERVE_SECS", 0.1)
    home = str(tmp_path / "etl")
    with af.Cluster(masters=3, workers=0, home=home) as cluster:
        cluster.kill("master-1")
        cluster.kill("master-2")
    assert run_status(home, None, as_json=True) == 1
    shown = json.loads(capsys.readouterr().out)
    assert shown["leader"] is None
    assert shown["diagnosis"].endswith(f'af.Cluster(home="{home}") starts the masters that are down.')
    assert [node["state"] for node in shown["nodes"]][:2] == ["down", "down"]
    assert run_stop(home, None) == 0
    assert "1 process ended" in capsys.readouterr().out


def test_stop_spares_a_stranger_that_has_the_pid_of_a_node_on_another_host(tmp_path, monkeypatch):
    """From a second host, the lock is held, and the pid in it is some other process's."""
    monkeypatch.setattr(node_lock, "EXIT_SECS", 0.0)
    home = Home(tmp_path)
    (tmp_path / "nodes").mkdir()
    home.write_node("master-1", NodeFile("127.0.0.1", 0, 1))
    home.supervise("master-1")
    with (
        os.fdopen(home.lock_node("master-1"), "w") as lock,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as stranger,
    ):
        lock.truncate(0)
        print(stranger.pid, file=lock, flush=True)
        with pytest.raises(af.Refused, match=f"master-1 .* runs on another host.*{socket.gethostname()}"):
            run_stop(str(tmp_path), None)
        with pytest.raises(af.Refused, match="no process was started or signalled"):
            af.Cluster(home=tmp_path)
    assert stranger.returncode == 0
    assert home.is_supervised("master-1")


def test_a_place_that_is_no_cluster_is_refused(tmp_path):
    with pytest.raises(InvalidConfig, match="there is no cluster at"):
        run_status(str(tmp_path), None, as_json=False)
    with pytest.raises(InvalidConfig, match="name your certificate too: --tls"):
        run_status("m1.lab:6767", None, as_json=False)
    assert not list(tmp_path.iterdir())
