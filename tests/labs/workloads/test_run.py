"""`af.workload`: its clients, its faults, its verdicts and its result."""

import itertools
import json
import random
import re
import statistics
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from workload_solutions import (
    ClockIds,
    Echo,
    Flood,
    ForgetfulIds,
    Gossip,
    GSet,
    Logs,
    SequentialProxy,
    SetWithOneDeafNode,
    SnapshotDatabase,
    TrustingCounter,
    VolatileStore,
    error,
    ok,
)

import agentflow as af
from agentflow.labs.workloads.catalog import WORKLOADS
from agentflow.labs.workloads.protocol import completion
from agentflow.labs.workloads.setup import links_of, prepare
from agentflow.simulation.simulation import world_of


def replying(answer):
    """Return a server class that replies to every request with `answer(msg, ctx)`."""

    class Server:
        def on_message(self, msg, source, ctx):
            ctx.reply(ok(msg) if msg["type"] == "topology" else answer(msg, ctx))

    return Server


def ends(result):
    return [op for op in result.history if op["type"] != "invoke"]


# --- the protocol -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("code", "outcome"),
    [
        *((code, "fail") for code in (1, 10, 11, 12, 14, 20, 21, 22, 30)),
        *((c, "info") for c in (0, 13, 99, 1000)),
    ],
)
def test_only_a_definite_error_fails_an_operation_and_errors_alone_are_not_valid(code, outcome):
    result = af.workload("echo", replying(lambda *_: error(code)), nodes=1, seconds=0.2)
    assert {op["type"] for op in ends(result)} == {outcome}
    assert result.verdict.is_violated
    assert "operations succeeded" in result.verdict.explanation
    assert result.availability == 0


def test_a_late_reply_is_not_taken_for_that_of_the_next_request():
    pause = af.Fault("pause", at=0.5, seconds=1.2, nodes=("n1",))
    result = af.workload("echo", Echo, nodes=1, seconds=2, timeout=0.5, faults=[pause])
    assert result.valid
    assert [(op["process"], op["error"]) for op in ends(result) if op["type"] == "info"] == [
        (0, "timeout"),
        (1, "timeout"),
    ]
    assert ends(result)[-1]["process"] == 2


def test_any_server_may_reply_later_by_request_or_by_msg_id():
    class Relay:
        def on_echo(self, msg, source, ctx):
            ctx.send(ctx.peers[0], {"type": "relay", "msg": msg, "client": source, "request": ctx.request})

        def on_relay(self, relayed, source, ctx):
            msg = relayed["msg"]
            if msg["msg_id"] % 2:
                ctx.reply(ok(msg, echo=msg["echo"]), to=relayed["request"])
            else:
                ctx.send(relayed["client"], ok(msg, echo=msg["echo"], in_reply_to=msg["msg_id"]))

    result = af.workload("echo", Relay, seconds=2, timeout=0.3, availability=1)
    assert result.valid
    assert result.messages_per_op == 1


@pytest.mark.parametrize(
    ("name", "reply", "expected"),
    [
        ("echo", "hello", "a dict whose 'type' is 'echo_ok' or 'error'"),
        ("echo", {"type": "echo_ok"}, "'echo' to be JSON data, but it is missing"),
        ("echo", {"type": "error", "code": "11"}, "'code' to be an integer, not '11'"),
        ("unique-ids", {"type": "generate_ok", "id": b"1"}, "'id' to be JSON data, not b'1'"),
        ("txn-rw-register", {"type": "txn_ok", "txn": []}, "'txn' to be the request's operations"),
    ],
)
def test_a_malformed_reply_is_reported_with_node_request_and_expectation(name, reply, expected):
    text = af.workload(name, replying(lambda *_: reply), nodes=1, seconds=0.2).verdict.explanation
    assert f"n1 replied {reply!r} to {{'type': " in text
    assert f"; expected {expected}" in text


def test_a_message_to_a_client_must_say_what_it_answers():
    class Sender:
        def on_echo(self, msg, source, ctx):
            ctx.send(source, ok(msg, echo=msg["echo"]))

    assert (
        "expected a reply whose 'in_reply_to' is"
        in af.workload("echo", Sender, seconds=1).verdict.explanation
    )


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize("name", WORKLOADS)
@pytest.mark.parametrize("is_well_typed", [True, False])
def test_nonsense_gets_a_verdict_and_is_never_valid(name, is_well_typed):
    junk = [None, True, 1.5, "x", [], [[]], [None], {}, {"0": None}, {"0": [[1]]}, {1: 2}, -1, 2**70, [1, 1]]

    def answer(msg, ctx):
        def number():
            return ctx.random.choice([-1, 0, 1, 2, 2**70])

        def anything(well_typed):
            return well_typed if is_well_typed else ctx.random.choice(junk)

        listed = [number(), number()]
        seen = anything(listed if name == "txn-list-append" else number())
        return ok(
            msg,
            **{field: anything(number()) for field in ("echo", "id", "offset")},
            value=anything(listed if name == "g-set" else number()),
            messages=anything(listed),
            msgs=anything({str(number()): [[number(), number()], [number(), number()]]}),
            offsets=anything({str(number()): number()}),
            txn=[[f, key, seen if f == "r" else value] for f, key, value in msg.get("txn", ())],
        )

    result = af.workload(name, replying(answer), nodes=2, seconds=0.8)
    assert result.verdict.is_violated
    assert "no node fails" not in result.verdict.explanation


def test_a_server_that_raises_is_the_explanation():
    class Broken(Flood):
        def on_read(self, msg, source, ctx):
            return msg["missing"]

    result = af.workload("broadcast", Broken, seconds=1)
    assert "on 'read' from c" in result.verdict.explanation
    assert "raised KeyError: 'missing'" in result.verdict.explanation
    assert result.verdict.diagram().svg().startswith("<svg")


def test_servers_that_never_let_time_pass_get_a_verdict():
    class Restless:
        def on_message(self, msg, source, ctx):
            ctx.send(ctx.id, "again")

    assert "time stands still" in af.workload("echo", Restless, nodes=1).verdict.explanation


def test_a_run_stops_when_its_messages_pile_up(monkeypatch):
    class Bouncing(Flood):
        def on_forward(self, msg, source, ctx):
            ctx.broadcast({"type": "forward"})

    monkeypatch.setattr("agentflow.labs.workloads.run.MAX_MESSAGES", 1000)
    result = af.workload("broadcast", Bouncing, nodes=2)
    assert result.sim.now < 2
    assert result.verdict.outcome == "unknown"
    assert "of them 'forward'; make the servers forward only what is new" in str(result)


def test_a_server_must_accept_the_topology():
    class Mute(Flood):
        def on_topology(self, msg, source, ctx):
            pass

    assert "never accepted the request 'topology'" in af.workload("broadcast", Mute).verdict.explanation


def test_a_reply_is_read_as_it_would_arrive_in_json():
    rpcs = WORKLOADS["kafka"].rpcs
    polled = completion(rpcs["poll"], {}, {"type": "poll_ok", "msgs": {1: [(0, 7)], 2: None}})
    assert polled["value"] == {"1": [[0, 7]], "2": []}
    assert (
        completion(WORKLOADS["g-set"].rpcs["read"], None, {"type": "read_ok", "value": None})["value"] == []
    )


def test_replies_by_msg_id_leave_no_timers_behind():
    class Sender:
        def on_echo(self, msg, source, ctx):
            ctx.send(source, ok(msg, echo=msg["echo"], in_reply_to=msg["msg_id"]))

    sim = af.workload("echo", Sender, nodes=1, seconds=0.5).sim
    assert not world_of(sim).host.machine("c1").timers


# --- verdicts -----------------------------------------------------------------------------------------------


def test_a_correct_server_that_is_down_for_the_whole_run_is_not_blamed():
    down = [af.Fault("crash", nodes=("n1",))]
    assert af.workload("broadcast", Gossip, nodes=2, seconds=1, faults=down).valid
    verdict = af.workload("echo", Echo, nodes=1, seconds=1, faults=down).verdict
    assert verdict.outcome == "unknown"
    assert "each met a fault" in verdict.explanation


def test_operations_share_keys_when_the_servers_are_slower_than_the_rate():
    assert af.workload("lin-kv", SequentialProxy, seconds=10, rate=2000, latency=100).verdict.is_violated


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", ["lin-kv", "txn-list-append", "txn-rw-register"])
def test_data_lost_in_a_crash_is_noticed_even_after_a_long_timeout(name):
    crash = [af.Fault("crash", at=4, seconds=0.1, nodes=("n1",))]
    assert af.workload(name, VolatileStore, nodes=1, seconds=13, timeout=5, faults=crash).verdict.is_violated


def test_a_register_that_begins_as_0_is_told_that_nobody_wrote_it():
    class Zeros(VolatileStore):
        def on_start(self, ctx):
            self.values = dict.fromkeys(map(str, range(9)), 0)

    for seed in range(6):
        verdict = af.workload("txn-rw-register", Zeros, nodes=1, seconds=0.5, seed=seed).verdict
        assert verdict.facts["anomalies"].keys() == {"garbage-read"}
        assert "return null" in verdict.explanation


@pytest.mark.parametrize(
    ("name", "server", "options", "advice"),
    [
        ("g-set", SetWithOneDeafNode, {}, "resend each value"),
        ("lin-kv", replying(lambda msg, _: ok(msg) if "value" in msg else error(20)), {}, "never written"),
        (
            "txn-rw-register",
            replying(lambda msg, _: ok(msg, txn=msg["txn"])),
            {"consistency": "read-committed"},
            "read its own earlier writes",
        ),
    ],
)
def test_a_verdict_that_is_stricter_than_maelstroms_says_what_to_change(name, server, options, advice):
    text = af.workload(name, server, seconds=3, **options).explanation
    assert advice in text.partition("Stricter than Maelstrom")[2]


def test_a_counter_that_trusts_a_read_from_seq_kv_is_told_how_to_catch_up():
    assert "write a unique value" in af.workload("g-counter", TrustingCounter, seconds=3).explanation


def test_each_of_several_consistency_models_is_checked():
    options = {"seconds": 3, "latency": 30, "rate": 99, "consistency": "read-committed,serializable"}
    text = af.workload("txn-list-append", SnapshotDatabase, **options).explanation
    assert "G2" in text
    assert "Maelstrom" not in text


def test_stale_reads_are_not_losses_if_no_final_read_succeeds():
    class Closing(GSet):
        def on_read(self, msg, source, ctx):
            ctx.reply(error(11) if ctx.now > 2 else ok(msg, value=self.stable["elements"]))

    assert af.workload("g-set", Closing, seconds=2).verdict.outcome == "unknown"


def test_the_final_polls_of_many_logs_do_not_time_out():
    assert af.workload("kafka", Logs, nodes=2, seconds=8, rate=150, latency=100).valid


def test_a_log_that_loses_its_end_is_not_valid():
    class Truncated(Logs):
        def page(self, entries):
            return [entry for entry in entries if entry[0] < 2]

    verdict = af.workload("kafka", Truncated, nodes=2, seconds=2).verdict
    assert verdict.is_violated
    assert "unseen: no poll returned" in verdict.explanation


def test_the_final_polls_wait_for_the_acknowledged_messages_and_ask_for_no_other_key():
    class Lagging(Logs):
        async def on_poll(self, msg, source, ctx):
            if 2 < ctx.now < 20:
                ctx.reply(ok(msg, msgs={}))
            else:
                await super().on_poll(msg, source, ctx)

    result = af.workload("kafka", Lagging, nodes=2, concurrency=4, seconds=2)
    assert result.valid, result
    asked = {key for op in result.history if op.get("final") for key in op["value"]}
    assert asked == {op["value"][0] for op in ends(result) if op["f"] == "send"}
    assert "acknowledged" not in set(result.messages().type)


def test_a_kind_of_operation_that_never_succeeds_leaves_the_verdict_unknown():
    server = replying(lambda msg, _: error(11) if msg["type"] == "add" else ok(msg, value=0))
    verdict = af.workload("g-counter", server, seconds=1).verdict
    assert verdict.outcome == "unknown"
    assert "no add succeeded (temporarily-unavailable: " in verdict.explanation


def test_a_server_cannot_hide_by_refusing_the_final_read():
    class Hiding(GSet):
        def on_read(self, msg, source, ctx):
            ctx.reply(error(11) if ctx.id == "n2" and ctx.now > 1 else ok(msg, value=self.stable["elements"]))

    result = af.workload("g-set", Hiding, seconds=1, concurrency=1)
    assert result.verdict.outcome == "unknown"
    assert "the final read of n2 did not succeed" in result.verdict.explanation
    assert {op["node"] for op in result.history if not op.get("final")} == {"n1"}
    assert len({op["node"] for op in result.history if op.get("final")}) == 5


def test_a_violation_can_be_repeated_and_shrunk():
    verdict = af.workload(
        "unique-ids", ForgetfulIds, seconds=2, rate=30, timeout=0.1, faults="kill,loss"
    ).verdict
    again = eval(verdict.reproduction.line, {"af": af, "ForgetfulIds": ForgetfulIds})
    assert again.verdict.explanation == verdict.explanation
    assert [fault.kind for fault in verdict.shrink()] == ["crash"]


# --- the run ------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def gossip():
    return af.workload("broadcast", Gossip, seconds=3, latency=50, faults="partition", seed=3)


def test_the_seed_determines_the_run(gossip):
    def history(seed):
        return af.workload("broadcast", Gossip, seconds=3, latency=50, faults="partition", seed=seed).history

    assert history(3) == gossip.history != history(4)
    assert gossip.sim.prove_deterministic(process=False)
    assert gossip.sim.as_of(1).run_to(gossip.sim.now).trace.digest() == gossip.sim.trace.digest()


def test_the_history_is_in_jepsens_form(gossip):
    history = json.loads(json.dumps(gossip.history))
    assert [op["index"] for op in history] == list(range(len(history)))
    assert [op["time"] for op in history] == sorted(op["time"] for op in history)
    assert af.check_history(history, "set-full")
    assert not af.check_history(history, "set-full", consistency="linearizable")


def test_faults_affect_only_the_links_between_servers():
    class Caller:
        async def on_generate(self, msg, source, ctx):
            assert ctx.peers == tuple(each for each in ("n1", "n2", "n3") if each != ctx.id)
            ctx.broadcast({"type": "hello"})
            ctx.reply(ok(msg, id=(await ctx.call("lin-tso", {"type": "ts"}))["ts"]))

        def on_hello(self, msg, source, ctx):
            pass

    faults = "partition,loss,delay,duplicate"
    result = af.workload(
        "unique-ids", Caller, nodes=3, seconds=3, latency=7, faults=faults, availability=1, seed=1
    )
    assert result.valid
    assert {"partition", "loss"} <= result.sim.landed().keys()
    assert {record.type for record in result.sim.trace if record.kind == "drop"} == {"hello"}
    assert set(result.operations().latency_ms.round(3)) == {14}
    assert (result.messages_per_op, result.to_dict()["all_messages_per_op"]) == (4, 6)


def test_with_node_count_the_names_begin_at_n0_also_when_the_run_is_repeated():
    line = af.workload("echo", Echo, node_count=5, seconds=1).verdict.reproduction.line
    assert {op["node"] for op in eval(line, {"af": af, "Echo": Echo}).history} == {f"n{i}" for i in range(5)}


def test_partitions_and_the_pauses_between_them_last_ten_seconds_on_average():
    faults = prepare("echo", seconds=3600, rate=1, faults="partition").faults
    pauses = [after.at - before.at - before.seconds for before, after in itertools.pairwise(faults)]
    for lengths in ([fault.seconds for fault in faults], pauses):
        assert 0 <= min(lengths) < 1 < 19 < max(lengths) <= 20
        assert statistics.mean(lengths) == pytest.approx(10, abs=1)
    assert all(prepare("echo", seconds=1, faults="partition", seed=seed).faults for seed in range(50))


@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize(("latency", "median"), [(100, 0.069), ((0, 200), 0.1)])
def test_unordered_latencies_are_exponential_or_uniform(latency, median, is_split):
    network, rng = (
        replace(prepare("echo", latency=latency), is_ordered=False).network().copy(),
        random.Random(0),
    )
    if is_split:
        network.partition(["n1", "n2"], ["n3"])
    delays = [network.plan("n1", "n2", 0, rng)[0][0] for _ in range(2000)]
    assert (statistics.mean(delays), statistics.median(delays)) == pytest.approx((0.1, median), rel=0.1)


def test_a_fault_without_an_end_is_over_before_the_final_reads():
    result = af.workload("broadcast", Gossip, seconds=1, faults=[af.Fault("partition", nodes=("n1",))])
    assert result.valid
    assert result.latency()["max"]["stable"] > 500


@pytest.mark.parametrize(
    ("topology", "degrees"),
    [("grid", {2, 3, 4}), ("line", {1, 2}), ("total", {24}), ("tree3", {1, 3, 4}), ("tree4", {1, 4, 5})],
)
def test_a_topology_has_its_shape(topology, degrees):
    links = links_of(topology, prepare("echo", nodes=25).servers)
    assert {len(others) for others in links.values()} == degrees
    assert all(name in links[other] for name, others in links.items() for other in others)


@pytest.mark.parametrize(
    ("name", "options", "words"),
    [
        ("raft", {}, "name must be one of echo, unique-ids"),
        ("echo", {"nodes": 0}, "nodes must be a whole number"),
        ("echo", {"nodes": 101}, "at most 100"),
        ("echo", {"nodes": 2, "node_count": 2}, "give either nodes"),
        ("echo", {"store": "runs"}, "only programs have a store"),
        ("echo", {"rate": -1}, "rate must be"),
        ("echo", {"seconds": float("nan")}, "seconds must be"),
        ("g-set", {"rate": 1000}, "more than the 10,000 that g-set can check"),
        ("echo", {"latency": "fast"}, "must be a time in milliseconds"),
        ("echo", {"topology": "grid"}, "only broadcast has a topology"),
        ("broadcast", {"topology": "ring"}, "topology must be one of grid"),
        ("lin-kv", {"consistency": "serializable"}, "choose one of linearizable, sequential"),
        ("txn-list-append", {"consistency": "strong"}, "read-committed"),
        ("echo", {"availability": 99}, "from 0 to 1"),
        ("echo", {"faults": "partition,fire"}, "faults must be one of kill"),
        ("echo", {"faults": ["kill", af.Fault("loss")]}, "mixes Fault objects"),
        ("echo", {"faults": 3}, "faults must be one of kill"),
        ("echo", {"faults": af.Nemesis("fail_disk")}, "not 'fail_disk'"),
        ("echo", {"faults": [af.Fault("crash", nodes=("c1",))]}, "only the servers n1 to n5"),
        ("echo", {"faults": [af.Fault("loss", at=20)]}, "must begin before 20 s"),
    ],
)
def test_bad_arguments_are_refused(name, options, words):
    with pytest.raises(af.InvalidConfig, match=words):
        af.workload(name, Echo, **options)


def test_an_instance_is_refused_in_place_of_its_class():
    with pytest.raises(af.InvalidConfig, match="give the class itself"):
        af.workload("echo", Echo())


# --- the result ---------------------------------------------------------------------------------------------


def test_the_tables_agree_with_the_history_and_the_trace(gossip):
    operations, messages, [summary] = gossip.operations(), gossip.messages(), gossip.summary().itertuples()
    assert summary.operations == len(operations) == len(gossip.history) / 2
    assert gossip.latency().ok[["add", "read"]].sum() == (operations.outcome == "ok").sum()
    assert messages["count"].sum() == sum(record.kind == "send" for record in gossip.sim.trace)
    assert messages.query("between == 'servers'").per_op.sum() == pytest.approx(summary.messages_per_op)
    assert json.loads(json.dumps(gossip.to_dict()))["stable_ms_max"] == summary.stable_ms_max > 0


def test_a_summary_tells_the_time_to_reply_from_the_stable_latency(gossip):
    assert [line.partition(":")[0] for line in gossip.figure_lines()[2:]] == [
        "time to reply",
        "stable latency",
    ]
    for shown in (gossip._repr_mimebundle_()["text/html"], gossip.plot.latency().svg()):
        assert "time to reply" in shown.lower()
        assert not re.search("(?<!stable )latenc", shown.lower())


def test_the_pictures_shade_each_fault(gossip):
    for picture in (gossip.plot.latency(), gossip.plot.messages(width=360)):
        shaded = ElementTree.fromstring(picture.svg()).findall(".//*[@class='zone']")
        assert len(shaded) == len(gossip.setup.faults) > 0


def test_an_idle_recovery_does_not_leave_most_of_a_chart_empty():
    drawn = af.workload("broadcast", Flood, seconds=2, rate=50, latency=10).plot.messages(width=720).svg()
    bars = ElementTree.fromstring(drawn).findall(".//*[@class='h0']")
    assert max(float(bar.get("x")) for bar in bars) > 500
    assert "idle for" in drawn


def test_the_view_draws_the_cycle_and_the_report_adds_the_messages(tmp_path):
    result = af.workload("txn-list-append", SnapshotDatabase, seconds=3, latency=30, rate=99)
    assert "transactions' " in result._repr_mimebundle_()["text/html"]
    assert "messages between" in result.report(tmp_path / "report.html").read_text(encoding="utf-8")


def test_the_view_escapes_what_servers_say():
    result = af.workload("echo", replying(lambda *_: {"type": "<script>"}), seconds=0.2)
    html = result._repr_mimebundle_()["text/html"]
    assert "&lt;script&gt;" in html
    assert "<script>" not in html


def test_a_run_without_operations_is_unknown_and_can_be_shown(tmp_path):
    result = af.workload("unique-ids", ClockIds, seconds=0.1, rate=0.001)
    assert result.verdict.outcome == "unknown"
    assert not result
    assert "raise rate or seconds" in result.report(tmp_path / "empty.html").read_text(encoding="utf-8")
    assert result.operations().empty
    assert all(each.svg() for each in (result.plot.latency(), result.plot.messages(), result.diagram()))
