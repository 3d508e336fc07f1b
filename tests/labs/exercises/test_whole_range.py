"""Mistakes that need several late participants, a restarted leader's old state, or an unusual key or value."""

import pytest
import workload_solutions
from lab_styles import source_of
from source_mutants import class_of, edited
from workload_solutions import ok

from agentflow.labs import exercises
from agentflow.labs.exercises.schedules import Counterexample


def run(name, start, node):
    test = next(each for each in exercises.get(name).tests if each.name.startswith(start))
    for seed in test.seeds:
        test.scenario(node, seed)


def variant(name, *edits):
    """Return the solution of an exercise with replacements of texts in it."""
    class_name = exercises.get(name).class_name
    return class_of(edited(source_of(name), class_name, *edits), class_name)


# --- several participants are late --------------------------------------------------------------------------

WAITS_FOR_ITS_USER = (
    'ctx.send(self.coordinator, {"type": "VOTE", "vote": self.stable["vote"] or "no"})',
    'if self.stable["vote"]: self.on_local(self.stable["vote"], ctx)',
)
COUNT = 'votes[source] = msg["vote"]'


def restarts_timer(condition, seconds):
    return COUNT, f'if {condition}: ctx.set_timer("votes", {seconds})\n        {COUNT}'


@pytest.mark.parametrize(
    ("edit", "test", "claim"),
    [
        (restarts_timer("source not in votes", 5), "one says nothing", "has to be 'abort'"),
        (restarts_timer("not votes", 5), "one says nothing", "has to be 'abort'"),
        (
            ('"no" in votes.values()', 'len(votes) == 3 and list(votes.values()).count("no") == 1'),
            "one says no",
            "commit",
        ),
    ],
    ids=["since the latest vote", "since the first vote", "two noes cancel out"],
)
def test_a_coordinator_must_abort_however_many_users_are_late_or_say_no(edit, test, claim):
    with pytest.raises(Counterexample, match=claim):
        run("two_phase_commit", test, variant("two_phase_commit", *WAITS_FOR_ITS_USER, *edit))


def test_only_the_coordinator_needs_a_deadline():
    for test in ("all say yes", "one says"):
        run("two_phase_commit", test, variant("two_phase_commit", *WAITS_FOR_ITS_USER))


# --- a restarted leader proposes something old --------------------------------------------------------------


def test_a_group_must_not_return_to_a_configuration_that_was_the_next_when_it_was_proposed():
    node = variant(
        "shards",
        *('step["number"] == state["number"] + 1 and', 'step["number"] != state["number"] and'),
        "if self.is_due(msg):\n                self.propose(msg, ctx)\n\n",
        'if self.is_due(msg) and msg["number"] == self.state["number"] + (msg["type"] == "CONFIGURATION"):'
        "\n                self.propose(msg, ctx)\n\n",
    )
    with pytest.raises(Counterexample, match=r"no reply|not linearizable"):
        run("shards", "groups may restart", node)


def test_a_server_must_not_run_an_old_call_that_was_new_when_it_was_proposed():
    latest = 'self.state.get("latest", {}).get(%s, [0])[0]'
    node = variant(
        "store",
        "self.propose((source, msg), ctx)",
        f'if msg["number"] >= {latest % "source"}: self.propose((source, msg), ctx)',
        "return AtMostOnce.execute(",
        f'if call["number"] < {latest % "client"}: del self.state["latest"][client]'
        "\n            return AtMostOnce.execute(",
    )
    with pytest.raises(Counterexample, match="not linearizable"):
        run("store", "a call may arrive after the next", node)


# --- keys and values ----------------------------------------------------------------------------------------

UNPACK = 'function, key, *text = call["op"]'


@pytest.mark.parametrize(
    "change",
    ["key = abs(key)", "key = hash(key)", "key = float(key)", "text = [each.rstrip() for each in text]"],
)
def test_lab_1_uses_any_integer_and_any_string(change):
    with pytest.raises(Counterexample, match="not linearizable"):
        run("at_most_once", "get, put", variant("at_most_once", UNPACK, f"{UNPACK}; {change}"))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "test"),
    [("primary_backup", "a call survives"), ("store", "snapshots keep"), ("shards", "groups join")],
)
def test_the_later_labs_use_negative_keys_too(name, test):
    lab_1 = edited(source_of("at_most_once"), "AtMostOnce", UNPACK, f"{UNPACK}; key = abs(key) % 2**32")
    node = class_of(source_of(lab_1, "store", name), exercises.get(name).class_name)
    with pytest.raises(Counterexample, match="not linearizable"):
        run(name, test, node)


def test_raft_must_apply_the_empty_command():
    apply = "self.apply(self.commit, "
    is_command = 'self.stable["log"][self.commit - self.stable["base"] - 1][1]'
    with pytest.raises(Counterexample, match="the next committed one is"):
        run("raft", "commands are applied", variant("raft", apply, f"if {is_command}: {apply}"))


def test_a_read_of_the_register_must_write_back_0():
    keep = "self.keep(version, value)\n        self.ask("
    node = variant(
        "register",
        *(
            "self.task, self.result = None, value",
            'is_read = self.task["type"] == "read"; self.task, self.result = None, value',
        ),
        *(
            keep,
            f"if is_read and not value: self.round += 1; return ctx.reply(value, to=self.request)\n        {keep}",
        ),
    )
    with pytest.raises(Counterexample, match="not linearizable"):
        run("register", "reads and writes", node)


def test_an_empty_text_must_wait_for_its_causes():
    node = variant("causal_broadcast", "elif self.is_ready(", 'elif not msg["text"] or self.is_ready(')
    with pytest.raises(Counterexample, match="delivers '' before"):
        run("causal_broadcast", "no answer", node)


class EchoWithDefault:
    def on_echo(self, msg, source, ctx):
        ctx.reply(ok(msg, echo=msg["echo"] or "nothing"))


class GossipWithoutNegatives(workload_solutions.Gossip):
    def learn(self, messages):
        super().learn([each for each in messages if each >= 0])


class LogsInLowerCase(workload_solutions.Logs):
    def get(self, key, default, ctx):
        return super().get([key[0], key[1].lower()], default, ctx)

    def update(self, key, default, change, ctx):
        return super().update([key[0], key[1].lower()], default, change, ctx)


class RegistersOfDigits(workload_solutions.AvailableRegisters):
    def publish(self, written, ctx):
        super().publish({key: value for key, value in written.items() if key.isdigit()}, ctx)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "part", "node", "claim"),
    [
        ("echo", "1", EchoWithDefault, "echoed '' as 'nothing'"),
        ("broadcast", "3b", GossipWithoutNegatives, r"still lacks \[-2, -1\]"),
        ("log", "5a", LogsInLowerCase, "for the key 'K'|of key 'K'|of key 'k'"),
        ("transactions", "6a", RegistersOfDigits, "read None from key -1"),
    ],
)
def test_a_challenge_uses_keys_and_values_that_its_workload_does_not(name, part, node, claim):
    with pytest.raises(Counterexample, match=claim):
        run(f"glomers_{name}", part, node)
