"""A forked child and what its parent has: used, it is refused with a reason; left, it is left alone."""

import multiprocessing
import os
import pickle
import subprocess
import sys
import textwrap
import time

import pandas as pd
import pytest

import agentflow as af

pytestmark = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="nothing forks here"),
    pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning"),
]

PATIENCE = 120.0


def in_child(fn):
    """What `fn` returns in a forked child, or the type and text of what it raises."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            try:
                found = fn()
            except BaseException as error:
                found = type(error), str(error)
            os.write(writer, pickle.dumps(found))
        finally:
            os._exit(0)
    os.close(writer)
    limit = time.monotonic() + PATIENCE
    while not os.waitpid(child, os.WNOHANG)[0]:
        if time.monotonic() > limit:
            os.kill(child, 9)
            os.waitpid(child, 0)
            pytest.fail("the child stands still")
        time.sleep(0.005)
    with os.fdopen(reader, "rb") as pipe:
        return pickle.loads(pipe.read())


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1, name="parent's") as made:
        yield made


USES = {
    "submit": lambda cluster, run: cluster.submit(pow, 2, 3),
    "map": lambda cluster, run: cluster.map(abs, [1]),
    "leader": lambda cluster, run: cluster.leader,
    "status": lambda cluster, run: cluster.masters["master-1"].status(),
    "kill": lambda cluster, run: cluster.kill("master-1"),
    "tables": lambda cluster, run: cluster.frames.tasks(),
    "client": lambda cluster, run: cluster.client("c1"),
    "lock": lambda cluster, run: cluster.lock("etl"),
    "agent": lambda cluster, run: cluster.agent("a"),
    "wait": lambda cluster, run: run.wait(),
    "await": lambda cluster, run: af.run_sync(awaited(run)),
    "cancel": lambda cluster, run: run.cancel(),
    "explain": lambda cluster, run: run.explain(run.tasks[0]),
}


async def awaited(run):
    await run


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize("use", USES)
def test_a_child_that_uses_its_parents_cluster_is_told_where_that_lives(cluster, use):
    run = cluster.submit(int, group="nobody")
    kind, said = in_child(lambda: USES[use](cluster, run))
    run.cancel()
    assert kind is af.Refused
    assert f"'parent's' belongs to process {os.getpid()}" in said.replace('"', "'")
    assert "af.Cluster(" in said


def test_what_was_known_before_the_fork_can_be_read_in_the_child(cluster):
    run = cluster.submit(pow, 2, 10).wait(PATIENCE)
    assert in_child(lambda: (run.result(), run.ok, run.done)) == (1024, True, True)
    master = cluster.masters["master-1"]
    said = in_child(lambda: f"{cluster} {master} {run}")
    assert f"of process {os.getpid()}" in said


def test_a_child_makes_a_cluster_of_its_own_by_the_same_name(cluster):
    def work():
        with af.Cluster(masters=1, workers=1, name="parent's") as mine:
            return mine is cluster, mine.submit(pow, 2, 5).result(timeout=PATIENCE)

    assert in_child(work) == (False, 32)
    assert cluster.submit(pow, 2, 6).result(timeout=PATIENCE) == 64


def test_agents_and_raft_nodes_of_the_parent_refuse_a_child_and_it_has_its_own():
    async def begin(node):
        await node.start()
        return node

    def own():
        with af.AgentCommunication("a") as mine:
            mine.on("task_request")(lambda message: "from the child")
            return mine.request("a", {}).result(PATIENCE)

    node = af.run_sync(begin(af.RaftNode("n", af.RaftConfig.fast(peers=["n"]))))
    with af.AgentCommunication("a") as agent:
        assert in_child(lambda: agent.send_to_agent(af.AgentMessage("notification", to="a")))[0] is af.Refused
        assert in_child(lambda: agent.request("a", {}).result(PATIENCE))[0] is af.Refused
        assert in_child(lambda: (agent.close(), "parent" in repr(agent))[1])
        assert in_child(own) == "from the child"
        assert in_child(node.is_leader)[0] is af.Refused
        assert in_child(lambda: af.run_sync(node.stop())) is None
        assert af.run_sync(agent.publish("a.b", {})) is not None
    af.run_sync(node.stop())


def test_a_fork_on_the_loop_itself_is_no_way_round(cluster):
    async def fork():
        return in_child(lambda: cluster.leader)

    assert af.run_sync(fork())[0] is af.Refused


def test_a_task_may_fork_and_its_child_prints_where_it_is_seen(cluster, capfd):
    def fork():
        child = multiprocessing.get_context("fork").Process(target=print, args=("from the child",))
        child.start()
        child.join()
        return child.exitcode

    assert cluster.submit(fork).result(timeout=PATIENCE) == 0
    assert "from the child" in capfd.readouterr().out


@pytest.mark.parametrize("works", [True, False])
def test_a_child_that_comes_back_from_the_task_that_forked_it_ends_there(cluster, capfd, works):
    def fork():
        child = os.fork()
        if child:
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        print("the child's end")
        return 1 // works

    assert cluster.submit(fork).result(timeout=PATIENCE) == (not works)
    assert "the child's end" in capfd.readouterr().out


@pytest.mark.slow
def test_the_end_of_a_child_is_an_end_and_leaves_everything_to_the_parent(tmp_path):
    """Out of every `with`, through garbage collection and what is registered for the interpreter's end."""
    program = f"""
        import os, sys
        import agentflow as af

        async def start(node):
            await node.start()

        node = af.RaftNode("n", af.RaftConfig.fast(peers=["n"]))
        af.run_sync(start(node))
        with af.Cluster(masters=1, workers=1, executor="processes", objects={str(tmp_path / "values")!r}) as cluster:
            run = cluster.submit(os.getpid)
            worker = run.result(timeout={PATIENCE})
            with cluster.lock("etl") as held, af.AgentCommunication("a") as agent:
                child = os.fork()
                if child:
                    assert os.waitpid(child, 0)[1] == 0
                    held.ensure_held()
                    assert [row.key for row in cluster.lock_rows()] == ["etl"]
                    assert cluster.submit(os.getpid).result(timeout={PATIENCE}) == worker
                    assert run.result() == worker
                    assert agent.peers == ()
                    assert node.status() is not None
        if child:
            af.run_sync(node.stop())
        print("end of", "the parent" if child else "the child", flush=True)
    """
    done = subprocess.run(
        [sys.executable, "-W", "ignore::DeprecationWarning", "-c", textwrap.dedent(program)],
        capture_output=True,
        text=True,
        timeout=2 * PATIENCE,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.split("\n") == ["end of the child", "end of the parent", ""]


@pytest.mark.parametrize("method", ["map", "apply"])
@pytest.mark.parametrize("works", [True, False])
def test_a_child_does_not_go_on_with_the_other_items_of_a_chunk(cluster, tmp_path, method, works):
    def fork_once(item):
        with open(tmp_path / "calls", "a") as calls:
            print(item, file=calls)
        if item != 1:
            return 0
        if child := os.fork():
            (tmp_path / "status").write_text(str(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])))
            return 0
        return 1 // works

    getattr(cluster, method)(fork_once, pd.Series(range(4)), chunksize=4).result(timeout=PATIENCE)
    assert (tmp_path / "calls").read_text().split() == ["0", "1", "2", "3"]
    assert (tmp_path / "status").read_text() == ("0" if works else "1")
