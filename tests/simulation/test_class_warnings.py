"""A method that nothing calls, and a callback that waits in real time, get a warning at the user's line."""

import dataclasses
import functools
import linecache
import sys
import threading
import time
import time as clock
import warnings
from time import sleep
from time import sleep as nap

import pytest

import agentflow as af


def warned(act):
    with warnings.catch_warnings(record=True) as found:
        warnings.simplefilter("always")
        act()
    return found


def warnings_of(*makers):
    return warned(lambda: af.Simulation(nodes=list(makers)).run_for(1).check(lambda state: True))


def node_with(method):
    space = {}
    exec(f"class Node:\n def {method}: pass", space)
    return space["Node"]


def with_added_node(make):
    sim = af.Simulation(masters=0)
    sim.add_node("a", make)
    sim.add_node("b", make)


def with_added_live_node(make):
    with af.Cluster(nodes={"a": node_with("on_start(self, ctx)")}) as cluster:
        cluster.add_node("b", make)


# --- methods that are never called ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("method", "meant"),
    [
        ("on_init(self, ctx)", "on_start(self, ctx)"),
        ("on_init(self)", "on_start(self, ctx)"),
        ("onStart(self, ctx)", "on_start(self, ctx)"),
        ("onstart(self, ctx)", "on_start(self, ctx)"),
        ("on_Start(self, ctx)", "on_start(self, ctx)"),
        ("on_strat(self, ctx)", "on_start(self, ctx)"),
        ("on_dawn(self, ctx)", "on_start(self, ctx)"),
        ("on_recovery(self, ctx)", "on_recover(self, ctx)"),
        ("on_restart(self, ctx)", "on_recover(self, ctx)"),
        ("on_timeout(self, name, ctx)", "on_timer(self, name, ctx)"),
        ("on_election_timeout(self, ctx)", "on_timer(self, name, ctx)"),
        ("on_tick(self, ctx)", "on_timer(self, name, ctx)"),
        ("on_msg(self, msg, source, ctx)", "on_message(self, msg, source, ctx)"),
        ("on_mesage(self, msg, source, ctx)", "on_message(self, msg, source, ctx)"),
        ("onMessage(self, msg, source, ctx)", "on_message(self, msg, source, ctx)"),
        ("on_local_message(self, msg, ctx)", "on_local(self, msg, ctx)"),
    ],
)
def test_a_method_that_is_never_called_is_named_with_the_nearest_callback(method, meant):
    (warning,) = warnings_of(*3 * [node_with(method)])
    assert str(warning.message).startswith(f"Node.{method.partition('(')[0]} is never called")
    assert str(warning.message).endswith(f"Did you mean {meant}?")


@pytest.mark.parametrize(
    "give",
    [
        lambda make: af.explore({"a": make, "b": make}, crash=1, seconds=0.1),
        lambda make: af.Cluster(nodes={"a": make, "b": make}).close(),
        lambda make: af.Simulation(nodes=2 * [functools.partial(make)]),
        lambda make: af.Simulation(nodes=2 * [lambda: make()]).run_for(1).rewind(to=0.5),
        with_added_node,
        with_added_live_node,
    ],
    ids=["explore", "Cluster", "partial", "lambda", "add_node", "live add_node"],
)
def test_there_is_one_warning_however_the_class_is_given(give):
    class Early:
        def on_init(self, ctx):
            pass

    (warning,) = warned(lambda: give(Early))
    assert linecache.getline(warning.filename, warning.lineno).strip() == "def on_init(self, ctx):"


@pytest.mark.parametrize(
    "method",
    [
        "on_PING(self, msg, source, ctx)",
        "on_ping(self, m, sender, c)",
        "on_START(self, msg, source, ctx)",
        "on_timeout(self, msg, source, ctx)",
        "on_Message(self, msg, source, ctx)",
        "on_init(self, *args)",
        "once(self, ctx)",
        "on_the_ring(self)",
    ],
)
def test_a_method_that_may_handle_a_type_or_be_for_readers_gets_no_warning(method):
    assert warnings_of(node_with(method)) == []


class Base:
    def on_timer(self, name, ctx):
        self.on_tick(ctx)


class FillsAHook(Base):
    def on_tick(self, ctx):
        self.on_timeout(ctx)

    def on_timeout(self, ctx):
        pass


class DispatchesByName:
    def on_timer(self, name, ctx):
        getattr(self, f"on_{name}")(ctx)

    def on_tick(self, ctx):
        pass


class HasATable:
    def on_tick(self, ctx):
        pass

    TIMERS = {"beat": on_tick}  # noqa: RUF012


class HasAnAlias:
    def on_init(self, ctx):
        pass

    on_start = on_init


@dataclasses.dataclass
class Layer:
    owner: object

    def deliver(self, msg, ctx):
        self.owner.on_deliver(msg, ctx)


class HasALayer:
    def on_message(self, msg, source, ctx):
        Layer(self).deliver(msg, ctx)

    def on_deliver(self, msg, ctx):
        pass


class CallsFromAProperty:
    @property
    def due(self):
        return self.on_tick

    def on_tick(self, ctx):
        pass


@pytest.mark.parametrize(
    "make", [FillsAHook, DispatchesByName, HasATable, HasAnAlias, HasALayer, CallsFromAProperty]
)
def test_a_helper_that_the_class_calls_gets_no_warning(make):
    assert warnings_of(make) == []


def test_a_string_that_only_begins_like_the_method_does_not_hide_it():
    class Logs:
        def on_local(self, msg, ctx):
            ctx.log("on")
            ctx.set_timer("timeout", 1)

        def on_timeout(self, name, ctx):
            pass

    (warning,) = warnings_of(Logs)
    assert "Logs.on_timeout is never called" in str(warning.message)


def test_on_msg_is_right_where_another_class_sends_that_type():
    class Sender:
        def on_start(self, ctx):
            ctx.broadcast({"type": "msg"})

    assert warnings_of(node_with("on_msg(self, msg, source, ctx)"), Sender) == []


# --- callbacks that wait --------------------------------------------------------------------------------------


def pause():
    time.sleep(0)  # here


class ByModule:
    def on_start(self, ctx):
        clock.sleep(0)  # here


class ByName:
    def on_start(self, ctx):
        sleep(0)  # here


class ByAnotherName:
    def on_PING(self, msg, source, ctx):
        nap(0)  # here


class InAMethod:
    def on_start(self, ctx):
        self.rest()

    def rest(self):
        from time import sleep as doze

        doze(0)  # here


class InAFunction:
    def __init__(self):
        pause()


class ForAnEvent:
    def on_start(self, ctx):
        if not ctx.now:
            threading.Event().wait(0.7)  # here


@pytest.mark.parametrize("make", [ByModule, ByName, ByAnotherName, InAMethod, InAFunction, ForAnEvent])
def test_a_callback_that_waits_goes_on_with_one_warning_at_its_line(make):
    sims = []
    (warning,) = warned(lambda: sims.append(af.Simulation(nodes=[make]).run_for(1)))
    assert linecache.getline(warning.filename, warning.lineno).endswith("# here\n")
    assert f"line {warning.lineno}: a callback may not wait" in str(warning.message)
    assert "ctx.set_timer" in str(warning.message)
    assert sims[0].check()
    assert time.sleep is sleep


def test_explore_warns_of_sleep_too():
    (warning,) = warned(lambda: af.explore({"a": ByName, "b": ByName}, seconds=0.1))
    assert "ByName.on_start" in str(warning.message)


def test_a_callback_that_asks_for_input_is_told_of_on_local():
    class Asks:
        def on_timer(self, name, ctx):
            input()
            sys.stdin.readline()

    found = warnings_of(Asks)
    assert ["it receives requests in on_local" in str(each.message) for each in found] == [True, True]


def test_a_method_called_sleep_and_a_sleep_outside_callbacks_get_no_warning():
    class Naps:
        def on_start(self, ctx):
            self.sleep(ctx, input=1)

        def sleep(self, ctx, input):  # noqa: A002
            self.seconds = input

        def demonstrate(self):
            time.sleep(1)

    assert warnings_of(Naps) == []
