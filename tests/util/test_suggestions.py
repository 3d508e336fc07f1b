"""A name that is not there says what is."""

import inspect
import re

import pytest

import agentflow as af
from agentflow._util.suggestions import OF_PACKAGE
from agentflow.agents.agent import OF_AGENT
from agentflow.cluster.suggestions import (
    ARGUMENTS_OF_CLUSTER,
    ARGUMENTS_OF_SIMULATION,
    OF_CLUSTER,
    OF_RUN,
    OF_SIMULATION,
)
from agentflow.core.scheduling.suggestions import OF_HANDLE, OF_OPTIONS, OF_WORKFLOW
from agentflow.core.scheduling.task_options import OPTIONS


@pytest.fixture(scope="module")
def sim():
    return af.Simulation(seed=1)


class Echo:
    def on_local(self, msg, ctx):
        ctx.reply(eval(msg))


OWNERS = {"cluster": af.Cluster, "flow": af.Workflow("f"), "run": af.Run, "af": af}


def owned(advice):
    """Return the names that an advice gives with those who have them."""
    return re.findall(r"\b(cluster|flow|run|af)\.(\w+)", advice)


def words(advice):
    """Return the names that an advice gives."""
    return re.findall(r"[a-z_]+(?:\.[a-z_]+)*(?=\(| =|,|$)", re.sub(r"\(.*?\)", "(", advice))


@pytest.mark.parametrize(
    ("kind", "names"),
    [(af.Cluster, OF_CLUSTER), (af.Simulation, OF_SIMULATION), (af.AgentCommunication, OF_AGENT)],
)
def test_what_is_advised_is_there_and_what_it_replaces_is_not(kind, names):
    sim = af.Simulation(seed=1, nodes={"a": Echo})
    for advice in set(names.values()):
        if advice.startswith(("af.", "run.")):
            assert all(hasattr(OWNERS[owner], name) for owner, name in owned(advice)), advice
            continue
        first, *more = words(advice)[0].split(".")
        assert hasattr(kind, first), advice
        for name in more:
            assert hasattr(getattr(sim, first), name), advice
    assert [name for name in names if hasattr(kind, name)] == []


def test_a_guess_is_told_what_it_means():
    sim = af.Simulation(seed=1, nodes={"a": Echo}).run_for(0)
    with pytest.raises(AttributeError, match=r"no attribute 'crash'; use kill\(node\)"):
        sim.crash("a")
    with pytest.raises(AttributeError, match="no attribute 'decisions'; use decided"):
        _ = sim.state.decisions
    with pytest.raises(AttributeError, match=r"no attribute 'a'; use state\['a'\]"):
        _ = sim.state.a
    with pytest.raises(AttributeError, match=r"no attribute 'ask'; use request\(to, content\)"):
        sim.agent("b").ask("a")
    with pytest.raises(AttributeError, match=r"has no attribute 'nothing_like_it'$"):
        _ = sim.nothing_like_it
    with pytest.raises(AttributeError, match="no attribute 'invariant'; use always"):
        _ = af.invariant
    assert [name for name in OF_PACKAGE if name in af.__all__] == []


@pytest.mark.parametrize(
    ("kind", "names"), [(af.Cluster, ARGUMENTS_OF_CLUSTER), (af.Simulation, ARGUMENTS_OF_SIMULATION)]
)
def test_what_is_advised_in_place_of_an_argument_is_one_and_what_it_replaces_is_not(kind, names):
    known = inspect.signature(kind).parameters
    for advice in names.values():
        other_class, _, argument = advice.partition("=")[0].rpartition("(")
        accepted = (
            inspect.signature(getattr(af, other_class.removeprefix("af."))).parameters
            if other_class
            else known
        )
        assert argument in accepted
    assert not names.keys() & known.keys()


@pytest.mark.parametrize(
    ("make", "advice"),
    [
        (lambda: af.Cluster(n_workers=2), r"'n_workers'; use workers="),
        (lambda: af.Cluster(home="home", threads_per_worker=2), r"'threads_per_worker'; use max_tasks="),
        (lambda: af.Cluster(maxtasksperchild=2), r"'maxtasksperchild'; use executor=.* without it"),
        (lambda: af.Cluster.shutdown(None, wait=False), r"'wait'; use close\(\), after run.wait"),
        (lambda: af.Simulation(loss=0.1), r"'loss'; use network=af.Network\(loss=0.1\)"),
        (lambda: af.Network(latency=3), r"'latency'; use latency_ms=\(1, 10\)"),
        (lambda: af.Network(colour=3), r"'colour'$"),
    ],
)
def test_a_guessed_argument_is_told_what_it_means(make, advice):
    with pytest.raises(TypeError, match=f"got an unexpected keyword argument {advice}"):
        make()


def test_the_error_of_a_property_is_not_hidden():
    class Broken(af.Simulation):
        @property
        def leader(self):
            return None.votes

    with pytest.raises(AttributeError, match="'NoneType' object has no attribute 'votes'"):
        _ = Broken(seed=1, nodes={"a": Echo}).leader


@pytest.mark.parametrize(
    ("said", "advice"),
    [
        ("ctx.nodes", "[ctx.id, *ctx.peers]"),
        ("ctx.brodcast", "ctx.broadcast"),
        ("self.peers", "ctx.peers"),
        ("ctx.quorum", "(len(ctx.peers) + 1) // 2 + 1"),
    ],
)
def test_a_node_that_reaches_for_the_wrong_name_is_told_the_right_one(said, advice):
    sim = af.Simulation(seed=1, nodes={"a": Echo})
    sim.tell("a", said)
    assert f"; use {advice}, in" in sim.check().explanation


@pytest.mark.parametrize("said", ["self.votes", "self.log"])
def test_what_a_node_lacks_of_its_own_is_its_own_matter(said):
    sim = af.Simulation(seed=1, nodes={"a": Echo})
    sim.tell("a", said)
    assert "use" not in sim.check().explanation.partition(" on ")[0]


@pytest.mark.parametrize(
    ("kind", "names"),
    [(af.Run, OF_RUN), (af.Workflow, OF_WORKFLOW), (af.TaskHandle, OF_HANDLE), (af, OF_PACKAGE)],
)
def test_who_moves_here_is_told_of_nothing_that_is_not_there(kind, names):
    for advice in set(names.values()):
        first = re.match(r"(\w+)(?=\(|,|$)", advice)
        assert first is None or hasattr(kind, first[1]) or first[1] in ("tasks", "agents"), advice
        assert all(hasattr(OWNERS[owner], name) for owner, name in owned(advice)), advice
    # A subpackage becomes an attribute once it is imported: `agentflow.remote` gives advice only before that.
    assert [name for name in names if hasattr(kind, name) and not inspect.ismodule(getattr(kind, name))] == []


def test_an_option_of_another_tool_is_answered_with_options_that_are_there():
    for advice in set(OF_OPTIONS.values()):
        assert set(re.findall(r"^(\w+)=", advice)) <= OPTIONS.keys(), advice
        assert all(hasattr(OWNERS[owner], name) for owner, name in owned(advice)), advice
    assert not OF_OPTIONS.keys() & OPTIONS.keys()


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("run.get()", "'Run' object has no attribute 'get'; use result()"),
        ("cluster.submit(lambda text: 0, 1, batch_size=2)", "it belongs to map, imap and apply"),
        ("run.exceptions()", "use frames.errors(), or results(errors='return')"),
        ("cluster.gather([run])", "[run.result() for run in runs]"),
        ("cluster.imap_unordered", "imap(function, items, ordered=False)"),
        ("af.Agent", "cluster.agent('counter')"),
        ("first.shape", "flow.add(lambda value: value.shape, handle)"),
        ("flow.run()", "'Workflow' object has no attribute 'run'; use cluster.submit(flow)"),
        ("first.result()", "use handle as an argument of another task, or run.result(handle)"),
        ("af.delayed(abs)", "use Workflow, whose add(function, *arguments) gives a handle"),
        (
            "flow.add(abs, 1, countdown=60)",
            "the option for that is af.NotYet(wait_secs=...), raised by the function",
        ),
        (
            "flow.add(abs, 1, time_limit=60)",
            "abs has no parameter 'time_limit', and the option for that is timeout=",
        ),
    ],
)
def test_a_first_guess_from_another_tool_is_answered_with_what_it_is_here(sim, line, advice):
    flow = af.Workflow("moved")
    first = flow.add(abs, -1)
    names = {"af": af, "cluster": sim, "flow": flow, "first": first, "run": sim.submit(flow)}
    with pytest.raises((AttributeError, af.InvalidConfig), match=re.escape(advice)):
        eval(line, names)
