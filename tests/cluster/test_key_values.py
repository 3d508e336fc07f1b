"""The key-value store: one key at a time, and many."""

import pytest

import agentflow as af
from agentflow.cluster import commands
from agentflow.cluster.commands import Pipeline
from agentflow.core.control.commands import KeyGet
from agentflow.observe.status.message_labels import message_label


@pytest.mark.ci_cases(1)
def test_many_keys_are_written_and_read_back(everywhere):
    client = everywhere.client("many")
    values = {f"k{number}": [number, {"half": number / 2}] for number in range(1200)}
    client.set_many(values)
    assert client.get_many([*values, "never written"]) == values | {"never written": None}
    assert client.get("k7") == values["k7"]


def test_many_small_keys_take_few_messages_and_large_ones_their_own(live):
    client = live.client("bundling")
    client.set("leader", "found")
    began = live.now
    client.set_many({f"k{number}": number for number in range(3000)} | {"a": "x" * 5000, "b": "y" * 5000})
    sent = [each for each in live.records() if each.kind == "send" and each.time > began]
    bundles = [each for each in sent if each.type == "Asks"]
    assert "250 requests" in {message_label(each).label for each in bundles}
    assert not {"a", "b"} & {ask.command.key for each in bundles for ask in each.payload.asks}
    assert sum(each.type in ("Ask", "Asks", "Tell", "Tells") for each in sent) < 3000


def test_a_simulation_writes_down_that_many_keys_were_written_and_read():
    sim = af.Simulation(masters=3, seed=2, network=af.Network(latency_ms=(1, 5), loss=0.1, duplicate=0.1))
    sim.run_until(lambda s: s.leader)
    sim.client("me").set_many({"a": 1, "b": [2, "two"]}, timeout=20.0)
    sim.client("me").get_many(["a", "c"])
    sim.client("me").set_many({})
    again = {}
    exec(sim.script(), again)
    assert again["sim"].trace.digest() == sim.trace.digest()


def test_no_keys_are_no_commands(everywhere):
    client = everywhere.client("none")
    client.set_many({})
    assert client.get_many([]) == {}


def test_a_value_that_cannot_be_stored_is_refused_before_any_is_written(sim):
    client = sim.client("me")
    with pytest.raises(af.InvalidConfig, match="plain data"):
        client.set_many({"a": 1, "b": object()})
    with pytest.raises(af.InvalidConfig, match="key must be a string"):
        client.set_many({"a": 1, 2: 3})
    with pytest.raises(af.InvalidConfig, match="mapping"):
        client.set_many([("a", 1)])
    with pytest.raises(af.InvalidConfig, match="several keys"):
        client.get_many("a")
    with pytest.raises(af.InvalidConfig, match="several keys"):
        client.get_many(None)
    assert client.get("a") is None


def test_many_keys_survive_the_death_of_the_leader(sim, monkeypatch):
    monkeypatch.setattr(commands, "MAX_IN_FLIGHT", 50)
    client = sim.client("me")
    leader = sim.leader
    sim.at(sim.now + 0.01, lambda sim: sim.kill(leader))
    client.set_many({f"k{number}": number for number in range(1000)})
    assert sim.leader != leader
    assert client.get_many(["k0", "k500", "k999"]) == {"k0": 0, "k500": 500, "k999": 999}


@pytest.mark.parametrize(("value", "appended"), [("x" * 5000, 2), ("x", 10)], ids=["each alone", "together"])
def test_what_became_of_the_others_is_told_when_one_fails(sim, monkeypatch, value, appended):
    monkeypatch.setattr(commands, "MAX_IN_FLIGHT", 10)
    client = sim.client("me")
    client.set("k0", "old")
    for master in {"master-1", "master-2", "master-3"} - {sim.leader}:
        sim.kill(master)
    with pytest.raises(af.AgentflowError) as caught:
        client.set_many({f"k{number}": value for number in range(100)}, timeout=1.0)
    # The leader had put so many into its log when it found itself alone.
    assert caught.value.__notes__ == [f"0 of 100 took effect, {appended} may have, {100 - appended} did not"]


def test_large_values_are_not_all_under_way_at_once(sim, monkeypatch):
    monkeypatch.setattr(commands, "MAX_BYTES_IN_FLIGHT", 1000)
    client = sim.client("me")
    under_way, most = 0, 0
    ask = sim._backend.ask

    def watched(node, request, callback):
        nonlocal under_way, most

        def answered(answer, final):
            nonlocal under_way
            under_way -= 1
            callback(answer, final)

        under_way += 1
        most = max(most, under_way)
        ask(node, request, answered)

    monkeypatch.setattr(sim._backend, "ask", watched)
    client.set_many({f"k{number}": "x" * 400 for number in range(20)})
    assert most == 2
    assert client.get("k19") == "x" * 400


def test_after_an_interrupt_no_more_keys_are_written(live, monkeypatch):
    monkeypatch.setattr(commands, "MAX_IN_FLIGHT", 1)
    wait = live._backend.wait

    def interrupted(signal, done, timeout):
        raise KeyboardInterrupt

    client = live.client("interrupted")
    monkeypatch.setattr(live._backend, "wait", interrupted)
    with pytest.raises(KeyboardInterrupt):
        client.set_many({f"late{number}": number for number in range(5000)})
    monkeypatch.setattr(live._backend, "wait", wait)
    assert client.get("late4999") is None
    last = next(number for number in range(5000) if client.get(f"late{number}") is None)
    assert client.get(f"late{last + 1}") is None


def test_a_command_that_fails_as_soon_as_it_is_begun_ends_the_rest(monkeypatch):
    monkeypatch.setattr(commands, "MAX_IN_FLIGHT", 1)
    waiting = []

    def ask(client, request, callback):
        if waiting:
            callback(af.Closed("the cluster was closed"), True)
        else:
            waiting.append(callback)

    many = Pipeline(ask, "me", [KeyGet("a")] * 3, [0] * 3, 1.0)
    many.fill()
    waiting[0]("found", True)
    assert many.is_done
    assert many.gate.wait(0)
    assert isinstance(many.failure, af.Closed)
    assert many.summary() == "1 of 3 took effect, 0 may have, 2 did not"
