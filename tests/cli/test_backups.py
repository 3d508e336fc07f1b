"""The commands of the manual's page on backups, as they are written there, on clusters of processes."""

import os
import re
import shlex
import shutil
import signal
import stat
import threading
from pathlib import Path

import pytest
from polling import SOON
from typer.testing import CliRunner

import agentflow as af
from agentflow.cli.commands import app

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PAGE = Path(af.__file__).parent.parent / "notebooks" / "guide" / "backups.md"
BACK_UP_HOME, BACK_UP_MACHINES, RESTORE_HOME, RESTORE_MACHINES, RECOVER_MASTER, RECOVER_HOME = re.findall(
    r"```sh\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL
)


def follow(block, *statuses, places=None):
    """Run a block of commands, with the test's own addresses in the place of the manual's; return what they print."""
    for theirs, ours in (places or {}).items():
        block = block.replace(theirs, ours)
    results = [CliRunner().invoke(app, shlex.split(line)[1:]) for line in block.splitlines()]
    said = "".join(each.output for each in results)
    assert tuple(each.exit_code for each in results) == (statuses or (0,) * len(results)), said
    return said


def held_up_flow(gate):
    """Return a workflow whose second task waits until there is such a file."""

    def shout(text):
        import time

        while not os.path.exists(gate):
            time.sleep(0.01)
        return text.upper()

    flow = af.Workflow("held up")
    flow.add(shout, flow.add(str.strip, " open ", id="first"), id="second")
    return flow


def submit_held_up(cluster, gate):
    run = cluster.submit(held_up_flow(str(gate)))
    assert run.result("first", timeout=SOON) == "open"
    return run


@pytest.fixture
def homes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    for each in tmp_path.glob("*/cluster.json"):
        follow(f"agentflow stop {each.parent.name}")


@pytest.mark.smoke
@pytest.mark.usefixtures("homes")
def test_a_restored_home_has_its_values_and_finishes_open_runs_and_repeats_no_number(tmp_path):
    with af.Cluster(masters=1, workers=1, home="etl") as cluster:
        small, large = cluster.submit(pow, 2, 10).wait(SOON), cluster.submit(bytes, 1 << 20).wait(SOON)
        failed = cluster.submit(int, "x").wait(SOON)
        held_up = submit_held_up(cluster, tmp_path / "gate")
        cluster.client("c").set("key", "before")
        assert "4 runs (1 open) and 1 key" in follow(BACK_UP_HOME)
        cluster.client("c").set("key", "after")
        lost = cluster.submit(str.upper, "old").wait(SOON)
        with cluster.lock("first used after the backup") as held:
            old_token = held.token
    follow(RESTORE_HOME)
    if os.name == "posix":
        made = [tmp_path / "etl.backup", tmp_path / "etl-restored", *(tmp_path / "etl-restored").rglob("*")]
        assert [each for each in made if stat.S_IMODE(each.stat().st_mode) & 0o077] == []
    (tmp_path / "gate").touch()
    with af.Cluster(home="etl-restored") as cluster:
        assert cluster.attach(small.id).result(timeout=SOON) == 1024
        assert cluster.attach(large.id).result(timeout=SOON) == bytes(1 << 20)
        with pytest.raises(af.TaskFailed) as caught:
            cluster.attach(failed.id).result(timeout=SOON)
        assert isinstance(caught.value.__cause__, ValueError)
        assert cluster.attach(held_up.id).result(timeout=SOON) == "OPEN"
        assert cluster.client("c").get("key") == "before"
        new = cluster.submit(str.upper, "new")
        assert new.result(timeout=SOON) == "NEW"
        assert lost.id not in cluster.runs
        with cluster.lock("first used after the backup") as held:
            assert held.token > old_token


@pytest.mark.usefixtures("homes")
def test_a_home_that_lost_two_of_three_disks_is_recovered(tmp_path):
    with af.Cluster(masters=3, workers=1, home="etl") as cluster:
        run = cluster.submit(pow, 2, 10).wait(SOON)
        survivor = cluster.leader
        assert "are running" in follow("agentflow recover etl --yes", 2)
    follow("agentflow stop etl")
    wiped, damaged = sorted({"master-1", "master-2", "master-3"} - {survivor})
    for each in tmp_path.glob(f"etl/disks/{wiped}.db*"):
        each.unlink()
    for each in tmp_path.glob(f"etl/disks/{damaged}.db*"):
        each.write_bytes(b"?" * 5000)
    assert "no majority" in follow(BACK_UP_HOME, 2)
    assert f"The disk of {wiped} is missing" in follow(RECOVER_HOME)
    with af.Cluster(home="etl") as cluster:
        cluster.kill(survivor)
        assert cluster.submit(str.upper, "new").result(timeout=SOON) == "NEW"
        assert cluster.attach(run.id).result(timeout=SOON) == 1024


@pytest.fixture
def machines(machines_at, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = machines_at(tmp_path, "m1", "m2", "m3")
    made.certify(nodes="m1,m2,m3,w1", clients="me")
    start(made, "m1", "m2", "m3", "w1")
    yield made
    kill_all(made)


def start(machines, *nodes, objects="values"):
    masters = [each for each in nodes if each.startswith("m")]
    for each in masters:
        machines.master(each)
    machines.await_words(*masters)
    if "w1" in nodes:
        machines.worker("w1", "--objects", str(machines.folder / objects))
        machines.await_words("w1")


def kill_all(machines):
    for name in list(machines.running):
        machines.end(name, signal.SIGKILL)


def test_masters_on_several_machines_are_restored_with_their_values(machines, tmp_path):
    places = {"m1.lab:6767": machines.places["m1"], "s3://bucket/restored": str(tmp_path / "restored")}
    with machines.connect() as cluster:
        done, held_up = cluster.submit(pow, 2, 10).wait(SOON), submit_held_up(cluster, tmp_path / "gate")
        follow(BACK_UP_MACHINES, places=places)
        mistyped = "agentflow backup m1.lab:6767 other.backup --tls certs/me --objects elsewhere"
        assert "none of this cluster's values" in follow(mistyped, 2, places=places)
    kill_all(machines)
    for each in ("m1", "m2", "m3", "values"):
        shutil.rmtree(each)
    follow(RESTORE_MACHINES, places=places)
    for each in ("m1", "m2", "m3"):
        os.renames(f"disks/{each}.db", f"{each}/{each}.db")
    (tmp_path / "gate").touch()
    start(machines, "m2", "m3", "w1", objects="restored")
    with machines.connect() as cluster:
        assert cluster.attach(done.id).result(timeout=SOON) == 1024
        assert cluster.attach(held_up.id).result(timeout=SOON) == "OPEN"


def test_a_surviving_master_is_recovered_refuses_the_old_ones_and_grows_back_to_three(machines, tmp_path):
    places = {"/var/lib/agentflow": "m1"}
    with machines.connect() as cluster:
        cluster.transfer_leadership("m1", timeout=SOON)
        done, held_up = cluster.submit(pow, 2, 10).wait(SOON), submit_held_up(cluster, tmp_path / "gate")
        assert "is in use" in follow(RECOVER_MASTER, 2, 2, places=places)
        machines.end("m1", signal.SIGKILL)
        lost = cluster.submit(str.upper, "old").wait(SOON)
    kill_all(machines)
    follow(RECOVER_MASTER, 1, 0, places=places)
    (tmp_path / "gate").touch()
    start(machines, "m1", "w1")
    start(machines, "m2")
    with af.connect(machines.places["m1"], tls="certs/me", timeout=SOON) as cluster:
        assert cluster.attach(done.id).result(timeout=SOON) == 1024
        assert cluster.attach(held_up.id).result(timeout=SOON) == "OPEN"
        assert cluster.submit(str.upper, "new").result(timeout=SOON) == "NEW"
        assert (lost.id in cluster.runs, cluster.leader) == (False, "m1")
    machines.end("m2")
    for each in ("m2", "m3"):
        shutil.rmtree(each)
        machines.master(each, "--join")
        machines.await_words(each)
        with machines.connect() as cluster:
            assert cluster.add_master(timeout=SOON).id == each
    machines.end("m1", signal.SIGKILL)
    with machines.connect() as cluster:
        assert cluster.attach(done.id).result(timeout=SOON) == 1024
        assert cluster.submit(pow, 3, 3).result(timeout=SOON) == 27


@pytest.mark.usefixtures("homes")
def test_backups_of_a_busy_home_have_every_acknowledged_run_with_its_value():
    kept, ending = {}, threading.Event()

    def churn(cluster):
        number = 0
        while not ending.is_set():
            runs = {
                at: cluster.submit(str.upper, f"x{at}" * (1 + at % 2 * 3000))
                for at in range(number, number + 10)
            }
            kept[runs[number].id] = f"X{number}"
            for at, run in runs.items():
                run.wait(SOON)
                if at != number:
                    run.release()
            number += 10

    promised = []
    with af.Cluster(masters=3, workers=2, home="etl") as cluster:
        thread = threading.Thread(target=churn, args=(cluster,))
        thread.start()
        try:
            for at in range(3):
                assert cluster.wait(None, lambda at=at: len(kept) > 20 * (at + 1), SOON)
                promised.append(dict(kept))
                follow(f"agentflow backup etl {at}.backup")
        finally:
            ending.set()
            thread.join()
        cluster.shutdown()
    for at, runs in enumerate(promised):
        follow(f"agentflow restore {at}.backup restored-{at}")
        with af.Cluster(home=f"restored-{at}") as cluster:
            found = {each: cluster.attach(each).result(timeout=SOON) for each in list(cluster.runs)}
            assert runs.items() <= found.items()
            cluster.shutdown()
