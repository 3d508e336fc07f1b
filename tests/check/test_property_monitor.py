"""What an explanation shows of many nodes, and of those with much in them."""

from types import SimpleNamespace

import agentflow as af
from agentflow.check import State
from agentflow.check.property_monitor import describe_nodes
from agentflow.core.record import Record


class Idle:
    pass


def test_of_many_nodes_the_one_at_which_it_happened_is_shown_first():
    state = State({f"n{number}": SimpleNamespace(term=number) for number in range(20)})
    lines = describe_nodes(state, event=Record(3, 0.5, "n15", "timer"))
    assert lines[0] == "  n15: term=15"
    assert lines[-1] == "  and 12 more"
    assert describe_nodes(state)[0] == "  n0: term=0"


def test_what_an_event_changed_is_not_cut_off():
    much = {f"field_{number}": "x" * 40 for number in range(9)}
    (line,) = describe_nodes(
        State({"a": SimpleNamespace(**much, leads=True)}), before={"a": {**much, "leads": False}}
    )
    assert line.startswith("  a: leads=True (was False), field_0=")
    assert line.endswith(f"field_8='{'x' * 40}'")


def test_of_a_long_log_what_has_changed_is_shown():
    log = [(number, f"op{number}") for number in range(40)]
    (line,) = describe_nodes(
        State({"a": SimpleNamespace(log=[*log, (40, "x")])}),
        before={"a": {"log": [*log, (40, "y"), (41, "z")]}},
    )
    assert line == "  a: log=...(40, 'x')] (was ...(40, 'y'), (41, 'z')])"


def test_the_end_of_a_partition_is_not_told_as_a_fault():
    sim = af.Simulation(seed=1, nodes=dict.fromkeys("ab", Idle))
    sim.run_for(1)
    sim.partition({"a"}, {"b"})
    sim.run_for(1)
    cut = af.always(lambda state: state.now < 1)
    assert sim.check(cut).explanation.splitlines()[0].endswith("at t=1 s, when the network was partitioned")
    sim.heal()
    sim.run_for(9)
    moves = af.eventually(within=2)(lambda state: False)
    assert "within 2 s of t=2 s, when the network was healed" in sim.check(moves).explanation
