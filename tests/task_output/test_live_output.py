"""Output buffers, the board that collects them, and what a client accepts from workers."""

import asyncio
import os
import pickle
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.backends.masters import master_config
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.execution.telemetry.usage import Sample, UsageMeter
from agentflow.executors import peak_memory
from agentflow.executors.peak_memory import PeakMeter
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors
from agentflow.remote.operations import (
    NodeReport,
    WorkerReport,
    pack,
)
from agentflow.remote.record_codec import pack_records
from agentflow.remote.telemetry import RemoteTelemetry
from agentflow.task_output import output_buffer
from agentflow.task_output.captured_output import Capture, split_parts, unseen
from agentflow.task_output.live_output import ENTRY_CHARS, LiveOutput, OutputBoard, RecentOutputs
from agentflow.task_output.output_buffer import HALF_BYTES, BufferPool, read_buffer

SIZES = st.lists(
    st.sampled_from([0, 1, 700, HALF_BYTES - 1, HALF_BYTES, 2 * HALF_BYTES + 1, 200_000]), max_size=6
)
LINES = "".join(f"{number}\n" for number in range(200_000))


@settings(max_examples=60)
@given(SIZES)
def test_a_running_attempt_shows_what_it_would_store_if_it_ended(sizes):
    board, capture, at = OutputBoard(), Capture(), 0
    capture.publish(1, board.pool)
    for size in [1, *sizes]:
        capture.write(LINES[at : (at := at + size)])
    board.refresh()
    assert board.get(1).text == capture.take()


@settings(max_examples=30)
@given(SIZES)
def test_a_buffer_counts_the_characters_that_it_leaves_out_whatever_their_encoding(sizes):
    pool, whole = BufferPool(), "".join("aé€😀"[at % 4] * size for at, size in enumerate(sizes))
    buffer = pool.open(1)
    for at, size in enumerate(sizes):
        buffer.write("aé€😀"[at % 4] * size)
    found = read_buffer(pool.memories[0])
    assert whole.startswith(found.head)
    assert whole.endswith(found.tail)
    assert len(found.head) + found.left_out + len(found.tail) == len(whole)


def test_a_reader_drops_what_a_writer_is_overwriting():
    pool = BufferPool()
    buffer = pool.open(1)
    buffer.write(LINES[:100_000])
    memoryview(pool.memories[0]).cast("q")[output_buffer.RESERVED] += 10
    assert read_buffer(pool.memories[0]).tail == LINES[100_000 - HALF_BYTES + 10 : 100_000]


def test_a_silent_attempt_takes_no_buffer_and_a_late_report_reaches_no_other():
    board, capture = OutputBoard(), Capture()
    capture.publish(1, board.pool)
    assert (capture.take(), board.pool.memories) == ("", [])
    capture.publish(2, board.pool)
    late = capture.buffer_of(2)
    capture.publish(3, board.pool)
    capture.write("third")
    late.report(1, 2)
    late.write("second")
    board.refresh()
    assert (board.get(3), capture.buffer_of(2), len(board.pool.memories)) == (LiveOutput(3, "third"), None, 1)


def test_attempts_beyond_the_limit_of_buffers_still_keep_their_output(monkeypatch):
    monkeypatch.setattr(output_buffer, "MAX_BUFFERS", 1)
    board, captures = OutputBoard(), [Capture(), Capture()]
    for attempt, capture in enumerate(captures, 1):
        capture.publish(attempt, board.pool)
        capture.write("text")
    board.refresh()
    assert (board.get(2), captures[1].take()) == (None, "text")


def test_a_process_that_cannot_reach_the_folder_keeps_its_output_for_the_end(tmp_path):
    capture = Capture()
    capture.publish(1, pickle.loads(pickle.dumps(OutputBoard(str(tmp_path / "elsewhere")).pool)))
    capture.write("text")
    assert (capture.take(), os.listdir(tmp_path)) == ("text", [])


def test_the_file_of_a_process_that_has_exited_is_read_and_deleted(tmp_path):
    OutputBoard(str(tmp_path)).pool.open(5).write("last")
    (file,) = tmp_path.iterdir()
    file.rename(tmp_path / "99999999-0")
    board = OutputBoard(str(tmp_path))
    board.refresh()
    assert (board.get(5).text, os.listdir(tmp_path)) == ("last", [])


def test_recent_outputs_stay_within_their_limit_and_are_paged_in_order_of_change():
    recent = RecentOutputs()
    for attempt in (1, 2, 3, 1, 4):
        recent.put(LiveOutput(attempt), 3 * ENTRY_CHARS)
    first, seen, has_more = recent.since(0, 2 * ENTRY_CHARS)
    assert ([each.attempt for each in first], has_more) == ([3, 1], True)
    assert recent.since(seen, 2 * ENTRY_CHARS)[::2] == ((LiveOutput(4),), False)


@settings(max_examples=40)
@given(SIZES)
def test_following_prints_each_line_once_or_counts_it_as_left_out(sizes):
    board, capture, written, shown, at = OutputBoard(), Capture(), 0, 0, 0
    capture.publish(1, board.pool)
    for left, size in zip(range(len(sizes), -1, -1), [1, *sizes], strict=True):
        capture.write(LINES[written : (written := written + size)])
        board.refresh()
        new, shown = unseen(board.get(1).text, shown, is_final=not left)
        head, left_out, tail = split_parts("\n" + new if new.startswith("...") else new)
        assert LINES.startswith(head, at)
        assert LINES.startswith(tail, at + len(head) + left_out)
        at += len(head) + left_out + len(tail)
    assert at == written


def test_cpu_use_is_a_rate_over_a_recent_interval():
    steps = [(0.0, {"a": 5.0}), (1.0, {"a": 5.5, "b": 1.0}), (2.0, {"b": 1.25}), (60.0, {"b": 9.0})]
    meter = UsageMeter(lambda: {"w": Sample(steps[0][1], 1)}, lambda: steps[0][0])
    seen = []
    while steps:
        meter.refresh()
        seen.append(meter.latest["w"].cpu_percent)
        del steps[0]
    assert seen == [None, 150.0, 25.0, None]


def report_with(*outputs):
    return pack(NodeReport(1.0, 1, {}, pack_records([]), 0, 10, worker=WorkerReport(outputs=outputs)))


def test_a_client_takes_output_only_from_the_attempts_own_worker_and_within_the_size_limit():
    replies = {
        "w1": report_with(LiveOutput(1, "mine")),
        "w2": report_with(LiveOutput(1, "another's")),
        "w3": report_with(LiveOutput(3, "x" * 100_000)),
    }

    class Workers:
        async def request(self, peer, body, timeout_s):
            return replies[peer]

    config = master_config(RaftConfig(peers=("m1",)), HealthCheckConfig())
    mirrors = Mirrors(Workers(), MergedTrace(100, str), config)
    asyncio.run(mirrors.refresh(tuple(replies)))
    telemetry = RemoteTelemetry(mirrors, None, connected=replies.keys, refresh=list, ask=None, may_block=bool)
    assert (telemetry.output("w1", 1).text, telemetry.output("w3", 3)) == ("mine", None)
    assert mirrors.is_late("w3")


def test_a_peak_is_reported_only_for_a_thread_that_was_alone():
    meter = PeakMeter()
    with ThreadPoolExecutor(1) as other:
        meter.enter()
        assert other.submit(lambda: (meter.enter(), meter.leave(1.0))[1]).result() == 0
        assert meter.leave(1.0) == 0


def test_each_peak_is_read_anew_and_a_forked_child_reads_its_own():
    program = """if True:
        import os
        from agentflow.executors.peak_memory import PeakMeter

        def peak_mb(size):
            meter = PeakMeter()
            meter.reset()
            b"x" * size
            return meter.read(1.0) / 1e6

        before = peak_mb(50_000_000)
        assert peak_mb(100_000_000) > before + 40
        if hasattr(os, "fork"):
            if not os.fork():
                os._exit(peak_mb(200_000_000) < before + 100)
            assert os.wait()[1] == 0
    """
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_mark_that_cannot_be_lowered_counts_only_if_it_rose(monkeypatch):
    marks = [100, 100, 130]
    monkeypatch.setattr(peak_memory, "_lower_mark", lambda: False)
    monkeypatch.setattr(peak_memory, "_mark_bytes", lambda: marks.pop(0))
    meter = PeakMeter()
    meter.reset()
    assert [meter.read(1.0), meter.read(1.0), meter.read(0.0)] == [0, 130, 0]


def test_a_process_that_serves_another_worker_counts_only_its_new_time():
    samples = iter(
        [{"a": Sample({7: 50.0}, 0), "b": Sample({}, 0)}, {"a": Sample({}, 0), "b": Sample({7: 51.0}, 0)}]
    )
    now = [0.0]
    meter = UsageMeter(lambda: next(samples), lambda: now[0])
    meter.refresh()
    now[0] = 1.0
    meter.refresh()
    assert [each.cpu_percent for each in meter.latest.values()] == [0, 100]
