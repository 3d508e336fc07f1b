"""The tables: their columns are promises, empty or full; and the answers in words."""

import pandas as pd
import pytest

import agentflow as af
from agentflow._util.rows import ANY, COUNT, FLAG, INSTANT, NUMBER, SECONDS, TEXT
from agentflow.cluster.api import backend_of
from agentflow.core.raft.confchange import ConfigChange, encode_change
from agentflow.core.raft.messages import Entry, EntryKind
from agentflow.observe.status import cluster_status
from agentflow.observe.tables import rows, schemas
from agentflow.storage.memory import MemoryDisk

PROMISED = {
    "runs": "run name state submitted_at finished_at run_s tasks completed failed",
    "tasks": "run task name state priority group worker attempts submitted_s ready_s started_s finished_s wait_s run_s "
    "result_bytes error",
    "attempts": "run task attempt worker state started_s finished_s run_s cpu_s error stdout",
    "elections": "term candidate outcome votes voters started_s decided_s duration_s cause leaderless_s",
    "nodes": "id role term commit applied alive",
    "workers": "id status group load running max_tasks heartbeat_age_s",
    "log": "node index term kind committed applied summary",
    "queue": "time_s depth low medium high urgent oldest_s rate_in rate_out",
    "messages": "seq time_s node kind source destination type cause lamport payload",
    "events": "seq time_s node kind source destination type cause lamport payload",
}
PROMISED_OF_A_RUN = {
    "tasks": PROMISED["tasks"],
    "attempts": PROMISED["attempts"],
    "results": "task value",
    "errors": "exception message count first_task",
}
DTYPES = {
    SECONDS: "float64",
    NUMBER: "float64",
    COUNT: "Int64",
    INSTANT: "datetime64[us, UTC]",
    TEXT: "string",
    FLAG: "boolean",
    ANY: "object",
}


def boom():
    raise ValueError("boom")


def busy_flow():
    flow = af.Workflow("busy")
    for i, priority in enumerate(("low", "medium", "high", "urgent") * 4):
        flow.add(int, i, id=f"t{i}", priority=priority, name=f"task {i}" if i % 2 else f"t{i}")
    bad = flow.add(boom, id="bad", retries=1)
    flow.add(boom, id="bad-2")
    flow.add(int, bad, id="after")
    flow.add(int, id="far", group="nowhere")
    return flow


@pytest.fixture
def full_sim(sim):
    run = sim.submit(busy_flow())
    sim.run_for(5)
    sim.kill(sim.leader)
    sim.kill("worker-1")
    sim.run_for(10)
    return sim, run


@pytest.fixture(scope="module")
def full_home(tmp_path_factory):
    """A cluster at a home that went through the same."""
    with af.Cluster(masters=3, workers=2, home=tmp_path_factory.mktemp("home")) as cluster:
        cluster.wait(None, lambda: "starting" not in repr((cluster.masters, cluster.workers)), 60)
        run = cluster.submit(busy_flow())
        cluster.wait(None, lambda: run.counts["unsettled"] == 1, 60)
        cluster.kill(cluster.leader)
        cluster.kill("worker-1")
        cluster.wait(None, lambda: "OFFLINE" in set(cluster.frames.workers().status), 60)
        yield cluster, run
        cluster.shutdown()


@pytest.fixture(scope="module", params=["virtual", "home"])
def _shared_full(request):
    return request.getfixturevalue("full_home") if request.param == "home" else None


@pytest.fixture
def full(_shared_full, request):
    return request.getfixturevalue("full_sim") if _shared_full is None else _shared_full


@pytest.fixture
def empty():
    return af.Simulation(masters=3, workers=0)


def check(frame, table):
    """Columns, dtypes and categories are those of the schema."""
    schema = getattr(schemas, table.upper())
    assert list(frame.columns) == list(schema.names)
    for column in schema.columns:
        dtype = frame[column.name].dtype
        if column.categories:
            assert list(dtype.categories) == list(column.categories)
            assert dtype.ordered == column.ordered
        else:
            assert str(dtype) == DTYPES[column.kind], column.name


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("table", PROMISED)
def test_a_table_has_its_columns_and_dtypes_full_and_empty(full, empty, table):
    for cluster in (full[0], empty):
        frame = getattr(cluster.frames, table)()
        check(frame, table)
        assert not set(PROMISED[table].split()) - set(frame.columns)
        assert not frame.attrs
    assert len(getattr(full[0].frames, table)()) > 0


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("table", PROMISED_OF_A_RUN)
def test_a_runs_table_has_its_columns_and_dtypes_full_and_empty(full, table):
    sim, run = full
    for each in (run, sim.submit(af.Workflow("empty"))):
        frame = getattr(each.frames, table)()
        check(frame, table)
        assert not set(PROMISED_OF_A_RUN[table].split()) - set(frame.columns)
    assert len(getattr(run.frames, table)()) > 0


def test_nodes_of_one_process_refuse_nobody(sim):
    check(sim.frames.refused(), "refused")
    assert sim.frames.refused().empty


def test_without_nodes_of_ones_own_and_agents_there_are_no_requests_decisions_and_mail(full):
    for table in ("requests", "decisions", "mail"):
        frame = getattr(full[0].frames, table)()
        check(frame, table)
        assert frame.empty


def test_docs_say_what_each_column_means(sim):
    for table in (*PROMISED, "results", "errors", "refused", "requests", "decisions", "mail"):
        docs = sim.frames.docs(table)
        assert list(docs.columns) == ["column", "dtype", "kind", "meaning"]
        assert docs.meaning.str.len().min() > 2


def test_the_rows_of_tasks_tell_their_story(full):
    sim, run = full
    tasks = sim.frames.tasks().set_index("task")
    assert tasks.state["t0"] == "COMPLETED"
    assert (tasks.state["bad"], tasks.attempts["bad"], tasks.error["bad"]) == (
        "FAILED",
        2,
        "ValueError: boom",
    )
    assert tasks.state["after"] == "SKIPPED"
    assert (tasks.state["far"], tasks.group["far"]) == ("READY", "nowhere")
    assert (tasks.name["t1"], tasks.name["t2"]) == ("task 1", "t2")
    done = tasks[tasks.state == "COMPLETED"]
    assert (done.wait_s >= 0).all()
    assert ((done.finished_s - done.started_s - done.run_s).abs() < 1e-6).all()
    assert done.result_bytes.notna().all()
    assert (tasks.priority > "LOW").sum() == 4 * 3 + 4, "the priority is ordered"
    assert tasks.run.eq(run.id).all()


def test_in_virtual_time_tasks_take_as_long_as_estimated_and_it_is_the_year_2000(full_sim):
    tasks = full_sim[0].frames.tasks()
    assert (tasks[tasks.state == "COMPLETED"].run_s - 1.0).abs().max() < 1e-6
    assert str(tasks.submitted_at.iloc[0].year) == "2000"


def test_results_and_errors_of_a_run(full):
    _, run = full
    results = run.frames.results().set_index("task")
    assert results.value["t3"] == 3
    assert len(results) == 16, "those that are there, though the run is not done"
    errors = run.frames.errors()
    assert errors.values.tolist()[0][:3] == ["ValueError", "boom", 2]
    assert errors.first_task.item() in ("bad", "bad-2"), "whichever was given up first"


def test_elections_tell_who_won_and_why(full):
    sim, _ = full
    elections = sim.frames.elections()
    won = elections[elections.outcome == "won"]
    assert list(won.term) == sorted(won.term)
    assert won.candidate.iloc[-1] == sim.leader
    assert (won.votes >= 2).all()
    assert (won.duration_s >= 0).all()


def test_the_winner_of_an_election_has_the_time_without_a_leader_that_the_panel_shows():
    sim = af.Simulation(masters=3, seed=1).run_for(5)
    sim.kill(sim.leader)
    sim.run_until(lambda s: s.leader)
    first, second = sim.frames.elections().query("outcome == 'won'").leaderless_s
    assert pd.isna(first)
    assert second == pytest.approx(sim.frames.elections().decided_s.max() - 5)
    assert f"no leader for {second:.1f} s" in sim.plot.panel().svg()


def test_nodes_and_workers_tell_who_is_up(full):
    sim, _ = full
    nodes = sim.frames.nodes().set_index("id")
    assert nodes.alive.sum() == 2
    assert (nodes.role == "leader").sum() == 1
    workers = sim.frames.workers().set_index("id")
    assert workers.status.to_dict() == {"worker-1": "OFFLINE", "worker-2": "ACTIVE"}
    assert pd.isna(workers.heartbeat_age_s["worker-1"])
    assert workers.lost_s["worker-1"] > 0


def test_what_people_look_for_comes_first(full):
    sim, run = full
    assert list(run.frames.tasks())[:4] == ["task", "state", "worker", "run_s"]
    assert list(run.frames.attempts())[:4] == ["task", "number", "state", "worker"]
    assert list(sim.frames.messages())[:3] == ["time_s", "node", "kind"]


def test_workers_are_in_the_order_in_which_people_count():
    sim = af.Simulation(masters=1, workers=11, seed=3)
    sim.run_until(lambda s: len(s.plane().workers) == 11)
    names = [f"worker-{number}" for number in range(1, 12)]
    assert list(sim.plane().workers) != names, "they registered in another order"
    assert list(sim.frames.workers()["id"]) == names
    assert [worker.id for worker in cluster_status(backend_of(sim)).workers] == names


def test_the_log_says_what_its_entries_hold(full):
    sim, _ = full
    log = sim.frames.log()
    mine = log[log.node == sim.leader]
    assert set(mine.kind) == {"no-op", "batch"}
    summary = " ".join(mine.summary)
    for word in ("submit", "completions", "register worker-2", "lost worker-1", "a term begins"):
        assert word in summary
    assert mine[mine.applied].committed.all()


def test_the_log_says_who_joins_and_only_the_first_no_op_begins_a_term():
    sim = af.Simulation(masters=3, seed=1).run_for(5)
    sim.add_master()
    sim.run_for(1).kill("master-1")
    seal = "completes a membership change"
    joint = ["enters a joint configuration: master-4 becomes a voter", "leaves the joint configuration"]
    expected = ["a term begins", "master-4 becomes a learner", seal, *joint, seal]
    assert sim.frames.log().query("kind != 'batch'").summary.tolist() == 4 * expected
    assert [row[4] for row in rows.log_rows(sim, newest=1)] == 4 * [seal]


def test_the_log_says_when_a_joint_configuration_is_entered_and_left():
    for change, summary in {
        ConfigChange.of(add=["d"], remove=["a"]): "enters a joint configuration: a leaves, d becomes a voter",
        ConfigChange(): "leaves the joint configuration",
    }.items():
        entry = Entry(2, 1, encode_change(change), EntryKind.CONF_CHANGE_V2)
        assert rows.describe(entry, 1) == ("configuration", summary)


def test_the_log_of_a_master_that_is_down_is_read_from_its_disk():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    sim.client("c1").set("x", 1)
    sim.run_for(5)
    alive = sim.frames.log()
    assert alive.alive.all()
    dead = sim.leader
    sim.kill(dead)
    sim.run_until(lambda s: s.leader)
    sim.client("c1").set("x", 2)
    log = sim.frames.log()
    before, after = alive[alive.node == dead], log[log.node == dead]
    same = ["index", "term", "kind", "summary"]
    assert after[same].values.tolist() == before[same].values.tolist()
    assert after.committed.sum() == sim.stored(dead).hard_state.commit < len(after), (
        "that the last entry is committed, a leader writes down only with its next one"
    )
    assert not after.alive.any()
    assert not after.applied.any(), "what it had applied was in its memory"
    assert log[log.node != dead].alive.all()
    assert len(log[log.node == sim.leader]) > len(after)
    sim.restart(dead)
    sim.run_for(5)
    assert sim.frames.log().alive.all()


def test_a_disk_that_cannot_be_read_has_no_rows(monkeypatch):
    sim = af.Simulation(masters=3, seed=7).run_for(10)
    sim.kill("master-1")
    monkeypatch.setattr(MemoryDisk, "load", lambda self: 1 / 0)
    assert set(sim.frames.log().node) == {"master-2", "master-3"}


def test_the_log_of_a_closed_cluster_shows_who_was_down():
    with af.Cluster(masters=3, workers=0) as cluster:
        cluster.client("c1").set("x", 1)
        dead = cluster.leader
        cluster.kill(dead)
        live = cluster.frames.log()
    closed = cluster.frames.log()
    for log in (live, closed):
        assert log.groupby("node").alive.all().to_dict() == {
            master: master != dead for master in cluster.masters
        }
        assert "set x" in " ".join(log[log.node == dead].summary)


def test_the_log_says_which_keys_were_written_and_reads_leave_nothing_in_it():
    sim = af.Simulation(masters=1, seed=7)
    sim.run_until(lambda s: s.leader)
    client = sim.client("c1")
    client.set("x", "long " * 20)
    client.cas("x", None, 2)
    client.get("x")
    summary = list(sim.frames.log().summary)
    assert [said.split(" ")[:2] for said in summary[-2:]] == [["set", "x"], ["cas", "x:"]]
    assert len(summary[-2]) < 60
    assert summary[-1] == "cas x: None → 2"


def test_the_queue_rises_and_falls(full):
    sim, _ = full
    queue = sim.frames.queue()
    assert queue.depth.max() > 1
    assert (queue.depth == queue.low + queue.medium + queue.high + queue.urgent).all()
    assert queue.time_s.is_monotonic_increasing


def test_messages_tell_what_became_of_them(full):
    sim, _ = full
    messages = sim.frames.messages()
    assert {"delivered", "dropped"} <= set(messages.outcome)
    dropped = messages[messages.outcome == "dropped"]
    assert dropped.reason.notna().all()
    delivered = messages[messages.outcome == "delivered"]
    assert (delivered.arrived_s >= delivered.time_s).all()
    assert delivered.message.is_unique


def test_the_repr_of_frames_lists_them(sim):
    assert "tasks()" in repr(sim.frames)
    assert "elections()" in repr(sim.frames)
    run = sim.submit(int)
    assert repr(run.frames).startswith("<frames of run-1: tasks(), attempts(), results(), errors()")


def test_a_frame_is_of_one_moment(live):
    run = live.map(int, range(200))
    for _ in range(20):
        tasks = live.frames.tasks()
        mine = tasks[tasks.run == run.id]
        assert len(mine) == 200
    run.wait(60)


def test_events_name_their_message_and_say_what_they_can_know_of():
    sim = af.Simulation(masters=3, seed=7).run_for(8)
    events = sim.frames.events(vector_clocks=True)
    assert "vector" not in sim.frames.events()
    sent = events[events.kind == "send"].set_index("message")
    arrived = events[events.kind == "deliver"]
    assert arrived.message.notna().all()
    assert events[events.kind == "role"].message.isna().all()
    for row in arrived.itertuples():
        before = sent.vector[row.message]
        assert all(row.vector.get(node, 0) >= count for node, count in before.items())


class Idle:
    def on_local(self, msg, ctx):
        pass


def test_nodes_has_a_row_for_each_node_of_ones_own():
    sim = af.Simulation(masters=1, nodes={"a": Idle, "b": Idle}, seed=1)
    assert sim.frames.nodes().alive.all()
    sim.run_for(1).kill("a")
    nodes = sim.run_for(1).frames.nodes().set_index("id")
    assert nodes.alive.to_dict() == {"master-1": True, "a": False, "b": True}
    assert nodes.term.isna().tolist() == [False, True, True]
    assert sim.state_at(0.5).nodes().alive.tolist() == [True, True, True]


def test_nodes_of_ones_own_keep_their_rows_when_the_cluster_closes():
    with af.Cluster(nodes={"a": Idle, "b": Idle}) as cluster:
        cluster.kill("a")
        before = cluster.frames.nodes()
    assert before.set_index("id").alive.to_dict() == {"a": False, "b": True}
    assert cluster.frames.nodes().equals(before)


def test_runs_have_a_state_and_dates_that_agree_with_their_tasks():
    sim = af.Simulation(masters=1, workers=1)
    sim.submit(af.Workflow("empty")).wait()
    sim.map(int, ["1", "two"]).wait()
    sim.submit(abs, 1, group="nowhere").cancel()
    sim.submit(abs, 1, duration=3).wait()
    sim.submit(abs, 1, group="nowhere")
    sim.run_for(5)
    runs, tasks = sim.frames.runs().set_index("run"), sim.frames.tasks().groupby("run")
    assert list(runs.state) == ["COMPLETED", "FAILED", "CANCELLED", "COMPLETED", "RUNNING"]
    assert list(runs.finished_at.isna()) == [False] * 4 + [True]
    assert list(runs.run_s.round()[-2:]) == [3, 5]
    assert list(runs.tasks[1:]) == list(tasks.size())
    assert list(runs.submitted_at[1:]) == list(tasks.submitted_at.first())
