"""The verdict of `agentflow maelstrom test` follows Maelstrom's checkers, where agentflow's own differ."""

from dataclasses import replace

import pytest
import workload_solutions as solutions
from workload_solutions import error, ok

import agentflow as af
from agentflow.check import Verdict
from agentflow.labs.workloads import as_maelstrom
from agentflow.labs.workloads.run import simulate
from agentflow.labs.workloads.setup import prepare


def run(name, server, **options):
    return simulate(replace(prepare(name, seconds=2, timeout=1, **options), judges_as_maelstrom=True), server)


def done(f, asked, answer=None, outcome="ok", **more):
    event = {"process": 0, "node": "n1", "f": f, **more}
    return [
        {**event, "type": "invoke", "value": asked},
        {**event, "type": outcome, "value": asked if answer is None else answer},
    ]


def final(value, outcome="ok"):
    return done("read", None, value, outcome, final=True)


def txn(*steps):
    return done(
        "txn", [[f, key, None if f == "r" else value] for f, key, value in steps], [*map(list, steps)]
    )


ADD = done("add", 1)
PUT = done("write", [0, 1]) + done("read", [0, None], [0, 1])
MISSING = done("read", [0, None], [0, None], code=20)
SEND = done("send", ["k", 7], ["k", 7, 0])
POLL = done("poll", {"k": 0}, {"k": [[0, 7]]})
OWN_WRITE_MISSED = txn(("w", 0, 1), ("r", 0, None))

CASES = {
    "a failed echo": ("echo", done("echo", "a") + done("echo", "b", outcome="info"), {}, "violated"),
    "no operation at all": ("lin-kv", [], {}, "ok"),
    "no transaction at all": ("txn-list-append", [], {}, "unknown"),
    "no cas that succeeds": ("lin-kv", PUT + done("cas", [0, [2, 3]], outcome="fail"), {}, "violated"),
    "error 20 for a key that exists": ("lin-kv", PUT + MISSING, {}, "ok"),
    "error 20 for every read": ("lin-kv", MISSING, {}, "violated"),
    "error 20 as unavailability": ("lin-kv", MISSING + PUT, {"availability": 0.7}, "violated"),
    "just enough availability": ("lin-kv", MISSING + PUT, {"availability": 2 / 3}, "ok"),
    "a stale value": (
        "lin-kv",
        done("write", [0, 2]) + PUT + done("read", [0, None], [0, 2]),
        {},
        "violated",
    ),
    "an incomplete final read before the last": ("broadcast", ADD + final([]) + final([1]), {}, "ok"),
    "an incomplete last read": ("broadcast", ADD + final([1]) + final([]), {}, "violated"),
    "an invented element": ("g-set", ADD + final([1, 9]), {}, "ok"),
    "no element": ("g-set", final([]), {}, "unknown"),
    "a stale last read": ("g-set", ADD + done("read", None, []) + final(None, "info"), {}, "violated"),
    "no final sum": ("g-counter", ADD + done("read", None, 0) + final(None, "info"), {}, "ok"),
    "a refused addition that counts": (
        "g-counter",
        ADD + done("add", 2, outcome="fail") + final(3),
        {},
        "ok",
    ),
    "a wrong sum": ("pn-counter", ADD + final(0), {}, "violated"),
    "an offset nobody committed": (
        "kafka",
        SEND + POLL + done("list_committed_offsets", ["k"], {"k": 5}),
        {},
        "ok",
    ),
    "an unseen message": ("kafka", SEND + done("poll", {"k": 0}, {}), {}, "violated"),
    "an invented message": ("kafka", POLL, {}, "unknown"),
    "an invented list element": ("txn-list-append", txn(("r", 0, [5])), {}, "unknown"),
    "a register that begins as 0": ("txn-rw-register", txn(("r", 0, 0)), {}, "ok"),
    "a missed own write, weak": (
        "txn-rw-register",
        OWN_WRITE_MISSED,
        {"consistency": "read-committed"},
        "ok",
    ),
    "a missed own write, strict": ("txn-rw-register", OWN_WRITE_MISSED, {}, "violated"),
    "a missed blind write": (
        "txn-rw-register",
        txn(("w", 0, 1)) + txn(("w", 0, 2)) + txn(("r", 0, 1)),
        {},
        "ok",
    ),
    "a missed first write": ("txn-rw-register", txn(("w", 0, 1)) + txn(("r", 0, None)), {}, "violated"),
}


@pytest.mark.parametrize(("name", "history", "options", "outcome"), CASES.values(), ids=CASES)
def test_a_history_gets_maelstroms_verdict(name, history, options, outcome):
    assert Verdict.combine(as_maelstrom.verdicts(prepare(name, **options), history)).outcome == outcome


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("name", "server"),
    [
        ("echo", "Echo"),
        ("unique-ids", "Ids"),
        ("broadcast", "Gossip"),
        ("pn-counter", "Counter"),
        ("kafka", "Logs"),
        ("lin-kv", "Proxy"),
        ("txn-list-append", "OptimisticDatabase"),
        ("txn-rw-register", "Primary"),
    ],
)
def test_a_correct_server_is_valid_without_notes(name, server):
    result = run(name, getattr(solutions, server), nodes=2)
    assert (result.valid, result.notes) == (True, ())


def test_a_finding_that_both_verdicts_share_is_not_repeated():
    result = run("g-counter", solutions.TrustingCounter)
    assert (result.verdict.is_violated, result.notes) == (True, ())
    assert "write a unique value" in result.explanation


def test_a_malformed_reply_is_a_note_and_its_operation_has_an_unknown_outcome():
    class Sloppy(solutions.Ids):
        def on_generate(self, msg, source, ctx):
            return super().on_generate(msg, source, ctx) if msg["msg_id"] > 1 else ctx.reply(ok(msg))

    assert af.workload("unique-ids", Sloppy, seconds=1).verdict.is_violated
    result = run("unique-ids", Sloppy)
    assert result.valid
    assert "'id' to be JSON data" in result.notes[0]


def test_a_server_that_finds_no_key_has_no_successful_read():
    class Empty:
        def on_message(self, msg, source, ctx):
            ctx.reply(error(20) if msg["type"] == "read" else ok(msg))

    [success, *_] = run("lin-kv", Empty, nodes=1).verdict.parts
    assert success.explanation.startswith("no read succeeded (key-does-not-exist")
