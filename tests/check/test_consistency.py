"""One ladder for every source of a history: tables, events, simulations, searches, clusters and workloads."""

import json

import msgspec
import pandas as pd
import pytest
from consistency_histories import drawn, written
from workload_solutions import LwwProxy, SequentialProxy

import agentflow as af
from agentflow.check import History, KeyValue, Operation
from agentflow.check.consistency import CONSISTENCIES
from agentflow.labs import exercises


class Copies:
    """Answers at once, and sends each write to the others."""

    def on_start(self, ctx):
        self.data = {}

    def on_local(self, msg, ctx):
        if msg[0] == "write":
            self.data[msg[1]] = msg[2]
            ctx.broadcast({"type": "COPY", "key": msg[1], "value": msg[2]})
        ctx.reply(self.data.get(msg[1]))

    def on_COPY(self, msg, source, ctx):
        self.data[msg["key"]] = msg["value"]


NODES = {"a": Copies, "b": Copies}
WRITE, READ = ("write", "x", 1), ("read", "x")


def outcomes(history, model="kv"):
    return [af.check_history(history, model, consistency=each).outcome for each in CONSISTENCIES]


# --- forms of a history -------------------------------------------------------------------------------------


def as_events(history):
    for each in history:
        call = {"process": each.process, "f": each.function, "key": each.key}
        yield {**call, "type": "invoke", "value": each.argument}
        yield {**call, "type": "ok", "value": each.result if each.function == "read" else each.argument}


def test_operations_tables_files_and_events_get_the_same_verdicts(tmp_path):
    is_tidy = lambda history: all(each.returned == each.invoked + 1 for each in history)  # noqa: E731
    seen = set()
    for history in filter(is_tidy, map(drawn, range(20))):
        rows = [msgspec.structs.asdict(each) for each in history]
        (tmp_path / "rows.json").write_text(json.dumps(rows))
        table = pd.DataFrame(rows).rename(columns=str.title)
        (tmp_path / "rows.csv").write_text(f"Monday's run\n\n{table.to_csv(sep=';', index=False)}")
        expected = outcomes(history)
        for form in (History(history), rows, table, *tmp_path.iterdir(), list(as_events(history))):
            assert outcomes(form) == expected
        assert outcomes(history, "register") == outcomes(list(as_events(history)), "cas-register") == expected
        seen.add(tuple(expected))
    assert len(seen) > 3


def test_the_numbers_in_a_file_of_operations_are_numbers(tmp_path):
    path = tmp_path / "history.csv"
    path.write_text(
        "process,function,argument,result,invoked,returned\nb,read,,0,0,1\na,write,1.0,ok,2,3\nb,read,,1,4,5\n"
    )
    assert af.check_history(path, "register", initial=0)
    assert "read() -> 0 by b" in af.check_history(path, "register").explanation
    path.write_text('process,function,argument,result,invoked,returned\na,add,1,ok,0,1\nb,read,,"[1]",2,3\n')
    assert af.check_history(path, "set")


def test_a_table_of_operations_that_lacks_a_column_is_told_which():
    with pytest.raises(af.InvalidConfig, match="invoked are missing"):
        af.check_history(pd.DataFrame([{"process": 1, "function": "read", "begin": 0, "returned": 1}]), "kv")


def test_operations_that_share_their_times_keep_their_order_and_their_indices():
    timed_out = [Operation("a", "write", 1, "timeout", 0, 0), Operation("a", "read", None, 1, 0, 0)]
    assert set(outcomes(timed_out)) == {"ok"}
    calls = [("write", 7, "refused"), ("write", 1, None), ("read", None, None)]
    verdict = af.check_history([Operation("a", *call, 0, 0) for call in calls], "kv", consistency="causal")
    assert verdict.anomalies.operations.tolist() == [[1, 2]]


@pytest.mark.parametrize(("value", "outcome"), [(1, "unknown"), (2, "ok")])
def test_a_linearization_never_swaps_operations_of_one_process_that_touch(value, outcome):
    writes = [Operation("b", "write", 1, None, 0, 1), Operation("b", "write", 2, None, 1, 2)]
    assert af.check_history([*writes, Operation("c", "read", None, value, 5, 6)], "kv").outcome == outcome


def test_a_mutex_keeps_the_order_of_a_process_and_refuses_an_unclear_reply():
    early = [Operation("a", "release", None, True, 0, 1), Operation("a", "acquire", None, True, 1, 2)]
    assert af.check_history(early, "mutex", consistency="sequential").is_violated
    with pytest.raises(af.InvalidConfig, match="whether the lock was acquired"):
        af.check_history([Operation("a", "acquire", None, "locked", 0, 1)], "mutex")


def test_a_table_without_processes_is_refused_below_linearizability():
    table = pd.DataFrame(map(msgspec.structs.asdict, written("A:w(x)1 A:r(x)0"))).drop(columns="process")
    assert af.check_history(table, "kv").is_violated
    with pytest.raises(af.InvalidConfig, match="row 0 has no process"):
        af.check_history(table, "kv", consistency="causal")


def test_first_guesses_are_understood_or_answered_with_the_next_step():
    history = written("A:r(x)7")
    assert af.check_history(history, "kv", consistency="FIFO").promise == "kv (pram)"
    assert af.consistent("Read your writes").name == "read-your-writes"
    assert af.check_history(history, "kv").explanation.endswith("pass initial=7.")
    assert "initial=" not in af.check_history(history, "kv", initial=0).explanation
    with pytest.raises(af.InvalidConfig, match="and pass consistency='causal'"):
        af.check_history(history, "causal")


def test_a_history_without_its_beginning_or_without_a_reply_is_unknown():
    assert set(outcomes(History(written("A:r(x)1"), whole=False))) == {"unknown"}
    assert set(outcomes([Operation("a", "write", 1)])) == {"unknown"}


def test_an_error_that_may_be_definite_is_refused_if_the_verdict_depends_on_it():
    write, read = written("A:w(x)1 B:r(x)1")
    with pytest.raises(af.InvalidConfig, match="causally consistent only if"):
        af.check_history(
            [msgspec.structs.replace(write, result="not leader"), read], "kv", consistency="causal"
        )


@pytest.mark.parametrize(
    ("last", "outcome"), [(("append", "b", "ab"), "ok"), (("cas", ("a", "b"), False), "violated")]
)
def test_appends_and_a_cas_that_missed_are_ordered_sequentially(last, outcome):
    history = [
        Operation("p", "put", "a", None, 0, 1),
        Operation("q", "get", None, None, 2, 3),
        Operation("p", *last, 4, 5),
    ]
    assert af.check_history(history, "kv", consistency="sequential").outcome == outcome


class Tally:
    total = 0

    def on_local(self, msg, ctx):
        self.total += msg[1] if msg != "read" else 0
        ctx.reply(self.total if msg == "read" else "refused" if msg[1] == 0 else "ok")


def test_the_other_models_take_the_history_of_a_simulation_too():
    sim = af.Simulation(nodes={"a": Tally, "b": Tally})
    for request in [("add", 2), ("add", 0), "read"]:
        sim.ask("a", request)
    assert af.check_history(sim.history(), "counter")
    sim.ask("b", "read")
    assert af.check_history(sim.history(), "counter").facts["anomalies"] == {"out-of-bounds": 1}


# --- what an append returns ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("replies", "outcome"),
    [
        (("o", "ok!"), "ok"),
        (("o", "k!"), "violated"),
        (("o", "junk"), "violated"),
        (("o", ""), "violated"),
        ((("ok", "o"), {"value": "k!"}), "violated"),
        *(
            ((each, each), "ok")
            for each in ("ok", "stored", "other", "appended k!", "", None, True, {"type": "append_ok"})
        ),
        ((1, 3), "ok"),
    ],
)
def test_the_reply_to_an_append_is_compared_if_it_is_a_value(replies, outcome):
    history = [
        Operation("a", "append", "o", replies[0], 0, 1),
        Operation("b", "append", "k!", replies[1], 2, 3),
    ]
    assert af.check_linearizable(history).outcome == af.check_history(history, "kv").outcome == outcome


@pytest.mark.parametrize(
    ("replies", "outcome"),
    [
        ("x y z", "ok"),
        ("ok ok ok", "ok"),
        ("done stored z!", "ok"),
        ("x xy xyz", "ok"),
        ("x xy z", "violated"),
    ],
)
def test_events_of_appends_either_repeat_the_argument_or_have_the_new_value(replies, outcome):
    events = []
    for text, reply in zip("xyz", replies.split(), strict=True):
        call = {"process": 0, "f": "append", "key": "k"}
        events += [{**call, "type": "invoke", "value": text}, {**call, "type": "ok", "value": reply}]
    assert af.check_linearizable(events).outcome == af.check_history(events, "kv").outcome == outcome


# --- properties ---------------------------------------------------------------------------------------------


def roaming(seed=1, user="ann"):
    sim = af.Simulation(seed=seed, nodes=NODES)
    sim.ask("a", WRITE, user=user)
    sim.ask("b", READ, user=user)
    return sim


def test_a_user_who_moves_between_nodes_is_one_process():
    guarantee = af.consistent("read-your-writes")
    assert roaming(user=None).check(guarantee)
    verdict = roaming().check(guarantee)
    assert verdict.worst.promise == "read-your-writes"
    assert "by ann misses write('x', 1) by ann" in verdict.explanation
    assert "when ann said" in verdict.explanation
    assert set(af.sweep(roaming, seeds=range(2), properties=[guarantee]).verdict) == {"violated"}


def test_a_written_test_repeats_the_users_and_the_property():
    source = roaming().check(af.consistent("pram", initial=0)).to_test()
    assert "user='ann'" in source
    assert "af.consistent('pram', 'kv', initial=0)" in source


def test_the_users_of_a_cluster_and_of_its_replay_are_in_its_history():
    with af.Cluster(nodes=NODES) as cluster:
        cluster.partition(["a"], ["b"])
        cluster.ask("a", WRITE, user="ann")
        cluster.ask("b", READ, user="ann")
        assert af.check_history(cluster.history(), "kv", consistency="read-your-writes").is_violated


def test_each_list_of_requests_is_a_process_in_a_search_and_in_its_simulation():
    guarantee, asked = [af.consistent("read-your-writes")], [("a", WRITE), ("b", READ)]
    assert af.explore(NODES, asked, guarantee)
    found = af.explore(NODES, [asked], guarantee)
    assert not found
    assert [each.process for each in found.sim.history()] == ["user 1", "user 1"]


def test_a_search_finds_the_album_without_its_photo_only_if_messages_overtake():
    do = [
        [("a", ("write", "photo", 1)), ("a", ("write", "album", 1))],
        [("b", ("read", "album")), ("b", ("read", "photo"))],
    ]
    assert af.explore(NODES, do, [af.consistent("causal")], fifo=True)
    found = af.explore(NODES, do, [af.consistent("causal")])
    assert "although the same process had read the later write('album', 1) by a" in str(found)


def test_a_property_that_cannot_be_decided_is_unknown_in_a_run_and_refused_in_a_search():
    sim = af.Simulation(nodes=NODES)
    for request in (WRITE, WRITE, READ):
        sim.ask("a", request)
    verdict = sim.check(af.consistent("causal"))
    assert (verdict.outcome, "at most once" in verdict.explanation) == ("unknown", True)
    with pytest.raises(af.InvalidConfig, match="'causal' is unknown"):
        af.explore(NODES, [("a", WRITE), ("a", WRITE), ("a", READ)], [af.consistent("causal")])


def test_a_violation_is_found_after_a_read_that_could_not_be_decided():
    sim = af.Simulation(nodes=NODES)
    for request in (WRITE, WRITE, READ):
        sim.ask("a", request)
    sim.ask("a", ("write", "y", 3))
    sim.ask("b", ("read", "y"), user="a")
    assert sim.check(af.consistent("read-your-writes")).is_violated


class Custom(KeyValue):
    def apply(self, state, function, argument):
        return super().apply(state, function, argument)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: af.consistent("casual"), "choose one of linearizable, sequential, causal"),
        (lambda: af.consistent("eventual"), "af.eventually"),
        (lambda: af.consistent("causal", Custom), "only for the models 'kv' and 'register'"),
        (lambda: af.consistent("causal", "queue"), "there is no model"),
        (lambda: af.Simulation(nodes=NODES).tell("a", READ, user=1), "user must be a name"),
    ],
)
def test_bad_arguments_are_refused_at_once(call, message):
    with pytest.raises(af.InvalidConfig, match=message):
        call()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("second", "points", "violated"), [(2, 0, "read-your-writes"), (1, None, "")])
def test_an_exercise_grades_by_a_consistency_unless_its_own_requests_repeat_a_value(second, points, violated):
    def scenario(node, seed):
        sim = af.Simulation(seed=seed, nodes=dict.fromkeys("ab", node))
        sim.ask("a", WRITE)
        sim.run_for(1)
        sim.ask("a", ("write", "x", second))
        sim.ask("b", READ, user="a")
        return sim

    test = exercises.Test("moves", scenario, properties=[af.consistent("read-your-writes")], seeds=[0])
    skeleton = "class Copies: ..."
    exercise = exercises.Exercise(name="store", statement="Replicate.", skeleton=skeleton, tests=[test])
    (row,) = exercise.check(Copies).itertuples()
    assert (None if pd.isna(row.points) else row.points, row.violated) == (points, violated)


# --- workloads ----------------------------------------------------------------------------------------------


def test_the_workload_of_keys_takes_a_consistency():
    assert af.workload("lin-kv", SequentialProxy, consistency="sequential,causal", seconds=6)
    assert not af.workload("lin-kv", SequentialProxy, consistency="linearizable", seconds=6)
    stale = af.workload("lin-kv", LwwProxy, consistency="read-your-writes", seconds=6)
    assert str(stale).startswith("lin-kv (read-your-writes): ")
    assert "which the same process had completed before" in stale.verdict.explanation
    assert stale.verdict.worst.diagram().html() in stale._repr_mimebundle_()["text/html"]
