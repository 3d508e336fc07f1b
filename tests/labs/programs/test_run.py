"""Programs as the servers of a workload, with real processes."""

import subprocess
import sys
import threading

import node_program
import psutil
import pytest
from polling import until

import agentflow as af
from agentflow.core.record import Record
from agentflow.labs.programs import lines, node, run, supervisor
from agentflow.labs.workloads.client import Client

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX")

QUICK = {"seconds": 0.5, "rate": 100, "recovery": 0}


def program(*words):
    return [sys.executable, "-S", node_program.__file__, *words]


def processes(folder, kind="*"):
    """Return the processes that have registered in a folder and still run."""
    pids = {int(path.name.partition("-")[2]) for path in folder.glob(f"{kind}-*")}
    found = psutil.process_iter(["status"])
    return [each for each in found if each.pid in pids and each.info["status"] != psutil.STATUS_ZOMBIE]


def test_a_correct_program_is_valid_and_leaves_no_process(tmp_path):
    result = af.workload("echo", program("correct", tmp_path), nodes=2, **QUICK)
    assert result.valid, result
    assert {op["node"] for op in result.history} == {"n1", "n2"}
    assert "echo_ok" in result.diagram().svg()
    assert len(list(tmp_path.iterdir())) == 6
    assert processes(tmp_path) == []


def test_a_forwarded_request_crosses_the_network_and_a_service_answers():
    result = af.workload(
        "lin-kv", program("correct"), nodes=2, latency=20, timeout=30, **QUICK | {"seconds": 1}
    )
    assert not result.verdict.is_violated, result
    slowest = result.operations().groupby("node").latency_ms
    assert set(result.operations().outcome) <= {"ok", "fail"}
    assert slowest.min()["n1"] >= 39
    assert slowest.min()["n2"] >= 59


def test_a_partition_makes_a_broadcast_without_retries_lose_values():
    cut = af.Fault("partition", nodes=("n1",))
    result = af.workload("broadcast", program("correct"), nodes=2, faults=[cut], timeout=1, **QUICK)
    assert result.verdict.is_violated
    assert "lost" in result.verdict.explanation
    assert "| last words" in str(result)


def test_a_program_may_wait_for_a_service_and_a_peer_during_init_and_each_message_has_an_id():
    code = """if True:
        import json, sys
        for msg in map(json.loads, sys.stdin):
            def send(dest, **body):
                print(json.dumps({"src": msg["dest"], "dest": dest, "body": body}), flush=True)
            body = msg["body"]
            if body["type"] == "init":
                for other in ("seq-kv", "n1" if body["node_id"] == "n0" else "n0"):
                    send(other, type="read", key=1)
                    assert json.loads(next(sys.stdin))["src"] == other
            send(msg["src"], type=body["type"] + "_ok", in_reply_to=body["msg_id"], id=msg["id"])
    """
    result = af.workload("unique-ids", [sys.executable, "-S", "-c", code], node_count=2, **QUICK)
    assert result.valid, result


@pytest.mark.slow
def test_a_killed_program_starts_again_with_init_and_its_topology(tmp_path):
    kill = af.Fault("crash", at=0.5, seconds=0.1, nodes=("n1",))
    options = {"seconds": 2, "rate": 30, "recovery": 0, "timeout": 1}
    result = af.workload("broadcast", program("correct", tmp_path), nodes=2, faults=[kill], **options)
    assert result.valid, result  # without its neighbours, n1 would die at the first value
    assert len(list(tmp_path.glob("node-*"))) == 3
    assert processes(tmp_path) == []


def test_a_killed_program_loses_its_memory():
    kill = af.Fault("crash", at=0.5, seconds=0, nodes=("n1",))
    options = {"seconds": 1.5, "timeout": 0.5}
    result = af.workload("unique-ids", program("forgetful"), nodes=1, faults=[kill], **options)
    assert result.verdict.is_violated


def test_a_pause_stops_the_process_and_is_not_a_hang(tmp_path, monkeypatch):
    monkeypatch.setattr(node, "PATIENCE_SECS", 1)
    monkeypatch.setattr(node, "START_SECS_PER_NODE", 60)
    stopped = threading.Event()

    def watch():
        until(lambda: any(each.status() == psutil.STATUS_STOPPED for each in processes(tmp_path, "node")))
        stopped.set()

    watcher = threading.Thread(target=watch)
    watcher.start()
    pause = af.Fault("pause", at=0, nodes=("n1",))
    result = af.workload(
        "echo", program("correct", tmp_path), nodes=1, seconds=1.5, faults=[pause], timeout=30
    )
    watcher.join()
    assert stopped.is_set()
    assert result.valid, result
    assert result.operations().latency_ms.max() > 1_000


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("behaviour", "text"),
    [
        (
            "garbage",
            r"not a message (JSON is malformed: invalid character (byte 0)): 'got a request \x1b[2J'",
        ),
        ("flood", "flooded stdout"),
        ("flood-stderr", "flooded stderr"),
        ("endless-line", "a line of more than 4 MB"),
        ("hang", "hangs: it has not read its stdin"),
        ("die", "exited with status 3 during the run"),
        ("die-at-init", "exited with status 3 before it answered init"),
        ("signal", "was ended by signal 9"),
        ("child-eats", "uses more than 100 MB"),
        ("wrong-src", "with the src 'n7'"),
        ("swapped", "with the src 'c1'"),
        ("wrong-dest", "to 'lin_kv', but there is no such node"),
        ("no-in-reply-to", "without in_reply_to"),
        ("refuse-at-init", "answered init with {'type': 'error'"),
    ],
)
def test_a_misbehaving_program_stops_the_run_with_its_stderr(behaviour, text, tmp_path, monkeypatch):
    monkeypatch.setattr(supervisor, "MAX_NODE_BYTES", 100_000_000)
    monkeypatch.setattr(node, "START_SECS_PER_NODE", 60)
    if behaviour == "hang":
        monkeypatch.setattr(node, "PATIENCE_SECS", 0.3)
    if behaviour.startswith("flood"):
        monkeypatch.setattr(lines, "BURST_SECS", 0.05)  # so that a busy machine gets there too
        # A flood of stdout is one of messages too, and either limit could be reached first.
        monkeypatch.setattr(supervisor, "MAX_MESSAGES_PER_S", 10**9)
    result = af.workload("echo", program(behaviour, tmp_path), nodes=1, seconds=100, timeout=0.2)
    assert result.verdict.outcome == "unknown"
    assert result.verdict.explanation.startswith("n1 ")
    assert text in result.verdict.explanation
    assert "\n  | last words" in result.verdict.explanation
    assert result.sim.now < 50
    assert processes(tmp_path) == []


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("script", "advice"),
    [
        ("sleep 600", "not reading its stdin"),
        ("read line; sleep 600", "flushes stdout"),
        ("printf {}; sleep 600", "wrote '{}' without a line break"),
    ],
)
def test_a_program_that_does_not_answer_init_is_told_why(script, advice, monkeypatch):
    monkeypatch.setattr(node, "PATIENCE_SECS", 0.5)
    result = af.workload("echo", ["sh", "-c", script], nodes=1)
    assert "n1 did not answer init within 1 s" in result.verdict.explanation
    assert advice in result.verdict.explanation


def test_a_program_that_reads_but_never_replies_is_named_with_its_stderr():
    result = af.workload("echo", program("mute"), nodes=1, seconds=1, timeout=0.5)
    assert not result.valid
    assert "n1 wrote no message in the last" in result.notes[0]
    assert "| last words" in result.notes[0]


def test_a_run_stops_when_all_nodes_together_send_too_much(monkeypatch):
    monkeypatch.setattr(supervisor, "MAX_MESSAGES_PER_S", 2)
    result = af.workload("echo", program("correct"), nodes=2)
    assert "flooded the network with more than 2 messages a second" in result.verdict.explanation


def test_a_run_stops_when_its_messages_fill_the_memory(monkeypatch):
    monkeypatch.setattr(supervisor, "MAX_GROWTH_BYTES", -(10**12))
    result = af.workload("echo", program("correct"), nodes=1)
    assert "the messages of this run take more than" in result.verdict.explanation


def test_a_run_stops_when_a_client_crashes(monkeypatch):
    monkeypatch.setattr(Client, "on_message", lambda *_: 1 / 0)
    result = af.workload("echo", program("correct"), nodes=1)
    assert "c1 crashed with ZeroDivisionError" in result.verdict.explanation


def test_a_command_that_cannot_be_started_is_refused(tmp_path, caplog):
    script = tmp_path / "node.py"
    script.write_text("print()\n")
    for command, text in [
        ([], "a list of strings"),
        ("python node.py", "a list of strings"),
        (["python", 3], "a list of strings"),
        (["python node.py"], "no such program"),
        ([script], "not executable"),
    ]:
        with pytest.raises(af.InvalidConfig, match=text):
            af.workload("echo", command)
    script.chmod(0o755)
    with pytest.raises(af.InvalidConfig, match=r"Exec format error.*#! line"):
        af.workload("echo", [script])
    assert caplog.text == ""


def test_faults_of_clocks_and_disks_are_left_out_with_a_note_or_refused():
    skew = af.Fault("skew", nodes=("n1",), amount=2)
    with pytest.raises(af.InvalidConfig, match="do not affect programs"):
        af.workload("echo", program("correct"), faults=[skew])
    result = af.workload("echo", program("correct"), nodes=1, faults=[skew, af.Fault("loss")], **QUICK)
    assert result.notes[0].startswith("Left out 1 fault")
    assert [fault.kind for fault in result.setup.faults] == ["loss"]


def test_only_lag_during_a_good_part_of_the_run_is_reported():
    def stall(time, seconds):
        return Record(0, time, "", "stall", 0, -1, -1, "", "", "", seconds)

    assert run._lag([stall(1, 5.0), stall(3, 0.4)], began=2, ended=12) == []
    [note] = run._lag([stall(3, 0.4), stall(4, 0.3)], began=2, ended=12)
    assert "late for 0.7 s of 10.0 s, by up to 400 ms" in note


def test_windows_can_import_the_package_and_is_refused():
    code = """if True:
        import os, signal, sys, psutil
        sys.modules.update(fcntl=None, termios=None, resource=None)
        del os.getsid, os.killpg, signal.SIGSTOP, signal.SIGCONT
        from agentflow.labs.programs.run import run_programs
        sys.platform = "win32"
        run_programs(None, ["node"])
    """
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert "Refused: programs run only on Linux and macOS" in done.stderr
