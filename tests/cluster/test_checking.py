"""`cluster.check()`: a live cluster is judged as a simulation is."""

from contextlib import closing

import pytest

import agentflow as af

EVERYTHING = {
    "no node fails",
    "raft",
    "linearizable",
    "replicas agree",
    "each command takes effect once",
    "tasks",
}


@pytest.fixture
def cluster():
    with closing(af.Cluster(masters=3, workers=2)) as made:
        yield made


def outcomes(verdict):
    return {part.promise: part.outcome.value for part in verdict.parts}


def test_all_promises_are_kept_though_the_leader_is_killed(cluster):
    client = cluster.client("c")
    run = cluster.map(pow, range(20), range(20))
    cluster.kill(leader := cluster.leader)
    client.set("a", [1, {"b": 2}])
    cluster.restart(leader)
    assert client.get("a") == [1, {"b": 2}]
    run.wait(30)
    assert cluster.check()
    assert outcomes(cluster.check()) == dict.fromkeys(EVERYTHING, "ok")


def test_messages_of_agents_are_judged_with_the_rest(cluster):
    with cluster.agent("a") as asking, cluster.agent("b") as answering:
        answering.on("task_request")(lambda message: message.content)
        assert af.run_sync(asking.request("b", 7)) == 7
    assert outcomes(cluster.check())["messages"] == "ok"


def test_masters_that_differ_are_found_and_a_notebook_shows_when(cluster):
    cluster.client("c").set("a", 1)
    follower = next(name for name in cluster.masters if name != cluster.leader)

    def change():
        master = cluster._backend.deployment.master(follower)
        master.catch_up()
        master.plane.keys["a"] = 2

    cluster.read(change)
    verdict = cluster.check()
    assert {"replicas agree", "each command takes effect once"} & {
        bad.promise for bad in verdict.violations()
    }
    assert follower in verdict.explanation
    assert "<img" in verdict._repr_mimebundle_()["text/html"]
    assert "from 0 s" in verdict.diagram(start=0).label
    with pytest.raises(af.InvariantViolated):
        verdict.raise_if_violated()


def test_what_a_bounded_trace_no_longer_shows_is_unknown():
    with af.Cluster(masters=3, workers=2, trace_limit=100) as cluster:
        for number in range(50):
            cluster.client("c").set("a", number)
        cluster.submit(pow, 2, 3).wait(30)
        found = outcomes(cluster.check())
        assert "violated" not in found.values()
        assert found["raft"] == found["linearizable"] == "unknown"
        assert "validity" not in found, "there are no nodes of one's own"


def test_a_closed_cluster_can_still_be_judged():
    with af.Cluster(masters=3, workers=2) as cluster:
        cluster.submit(pow, 2, 3).wait(30)
    assert cluster.check()


class Copies:
    """Copies of a value, of which all but one are old for a moment."""

    value = None

    def on_local(self, msg, ctx):
        if msg != "read":
            self.value = msg[1]
        ctx.reply(self.value)


def test_what_users_of_live_nodes_saw_can_be_judged():
    with af.Cluster(nodes={"a": Copies, "b": Copies}) as cluster:
        cluster.ask("a", ("write", 3))
        assert af.check_linearizable(cluster.history(), "register")
        cluster.ask("b", "read")
        assert af.check_linearizable(cluster.history(), "register").is_violated


def test_a_history_whose_beginning_is_gone_says_so():
    with af.Cluster(nodes={"a": Copies}, trace_limit=10) as cluster:
        for _ in range(20):
            cluster.ask("a", ("write", 3))
        assert not cluster.history().whole


def test_a_property_is_asked_of_a_live_cluster_through_its_replay():
    class Counter:
        count = 0

        def on_local(self, msg, ctx):
            self.count += msg
            ctx.reply(self.count)

    @af.always
    def stays_small(state):
        return state["a"].count < 3

    with af.Cluster(nodes={"a": Counter}) as cluster:
        cluster.ask("a", 2)
        cluster.ask("a", 2)
        with pytest.raises(af.Refused, match=r"af\.Simulation\.replay\(cluster\)\.check"):
            cluster.check(stays_small)
    assert af.Simulation.replay(cluster).check(stays_small).is_violated


@pytest.mark.parametrize("text", ["7", "seven"])
def test_retries_of_a_run_that_takes_another_run_violate_nothing(cluster, text):
    run = cluster.submit(str, cluster.submit(int, text)).wait()
    for failed_only in (True, False, False, True):
        run.retry(failed_only=failed_only).wait()
        assert cluster.check()
