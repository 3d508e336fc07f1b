"""Lab 1: calls that take effect at most once (Birrell and Nelson 1984)."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import Any

from agentflow.core.record import Record
from agentflow.labs.exercises.adversary import distinct, older_half
from agentflow.labs.exercises.exercise import Exercise
from agentflow.labs.exercises.hints import looks_for
from agentflow.labs.exercises.long_waits import DAY_SECS, STOPPED
from agentflow.labs.exercises.rules import with_rules
from agentflow.labs.exercises.runner import Test
from agentflow.labs.exercises.schedules import stage, untimed
from agentflow.labs.exercises.testbed import LIMITS, LINEARIZABLE, Testbed, has_replies

STATEMENT = """
# Lab 1: at-most-once calls

Write `AtMostOnce`: a key-value server and its client. Messages may be lost, duplicated, reordered or delayed for long, and
both kinds of node may crash and restart. Yet each operation must take effect exactly once, or at most once if its client crashes.

The user of a `Client` sends one operation at a time, and waits for the reply. Keys are integers, and values are strings that begin as `""`.

| Operation | Reply |
|---|---|
| `("get", key)` | the value |
| `("put", key, text)` | anything |
| `("append", key, text)` | the value with `text` added at its end |

Later labs reuse `Client` and `execute`, so keep to this interface:

* The client sends a dict with `"type": "CALL"`, the operation as `"op"`, and any other fields. It sends it again every 0.05 to
  0.2 s until it has the result, and then sends nothing. It calls `self.server(op, ctx)` for the receiver of each attempt.
  The result comes as an ordinary message, in later labs perhaps from another server, so `ctx.call` does not fit.
* `execute(state, client, call)` runs a CALL from the node `client`, and returns the message for that client, or None. `state` is a
  dict, empty at first, in which it keeps all that it must remember, as plain data. It is deterministic.
* The size of `state` may grow with the number of keys and clients, but not with the number of operations.
"""

SKELETON = """
class AtMostOnce:
    @staticmethod
    def execute(state, client, call):
        raise NotImplementedError("run call['op'] unless it has run before, and return the message with its result")

    class Client:
        def on_start(self, ctx):
            raise NotImplementedError("what must a client remember across a crash?")

        def on_local(self, op, ctx):
            raise NotImplementedError("keep ctx.request, send the CALL and set a timer")

        def on_timer(self, name, ctx):
            raise NotImplementedError("send the CALL again")

        def on_message(self, msg, source, ctx):
            raise NotImplementedError("reply to the user if this is the result of the current call")

        def server(self, op, ctx):  # given; later labs replace it
            return ctx.random.choice([name for name in ctx.peers if name.startswith("s")])

    class Server:  # given
        def on_start(self, ctx):
            self.stable = {"state": {}}

        def on_CALL(self, msg, source, ctx):
            reply = AtMostOnce.execute(self.stable["state"], source, msg)
            if reply is not None:
                ctx.send(source, reply)
"""

CLIENTS = ("c1", "c2", "c3")

FUNCTIONS = ("get", "append", "put")

TEXTS = ("", "x")
"""As values and as arguments, they give operations that change nothing and results that are empty."""


def _nodes(node: Any, clients: int = 3, servers: int = 1) -> dict[str, Any]:
    named = {f"c{number}": node.Client for number in range(1, clients + 1)}
    return named | dict.fromkeys(("s1", "s2")[:servers], node.Server)


def _basics(node: Any, seed: int) -> None:
    bed = Testbed(seed, _nodes(node))
    for function in ("get", "append", "append", "get", "put", "append"):
        bed.call("c1", function, 0, "x", seconds=0.1)
        bed.call("c2", "get", bed.rng.randrange(2), seconds=0.1)
    for function in ("append", "put", "get"):  # the empty text is a value too
        bed.call("c1", function, 0, "", seconds=0.1)
    for function in FUNCTIONS:  # equal operations are different calls
        for _ in range(2):
            bed.call("c2", "put", 0, seconds=0.1)
            bed.call("c1", function, 0, "x", seconds=0.1)
            bed.call("c2", "get", 0, seconds=0.1)
    bed.write_extremes("c1")
    bed.read_extremes("c2")
    before = len(bed.sent)
    bed.run(1)
    bed.require(len(bed.sent) == before, "a client is still sending, although it has all its results")


def _retries(node: Any, seed: int) -> None:
    bed = Testbed(seed, _nodes(node, servers=2))
    bed.kill("s1", "s2")
    bed.begin("c1", "append", 0)
    bed.run(2)
    bed.require(bed.waiting, "c1 replied although no server is up", "durability")
    bed.require(9 <= len(bed.sent) <= 42, f"c1 made {len(bed.sent)} attempts in 2 s")
    bed.restart("s2")
    bed.finish("c1")
    for _ in range(10):
        bed.call("c1", "append", 0)
    if seed % 2:
        _slow_links(Testbed(seed, _nodes(node)))
        _lost_results(Testbed(seed, _nodes(node)))
    else:
        _long_partition(Testbed(seed, _nodes(node)))


def _slow_links(bed: Testbed) -> None:
    """Have each result arrive only after several more attempts."""
    bed.slow(700, ("c1", "s1"), ("s1", "c2"))
    for _ in range(2):
        for client in CLIENTS:
            bed.begin(client, "append", 0)
        bed.finish(*CLIENTS)
    bed.run(1)
    bed.call("c3", "get", 0)


def _lost_results(bed: Testbed) -> None:
    """Lose the result of each kind of call, and have another client read and change the value before the retry."""
    for key, (function, text, write) in enumerate(itertools.product(FUNCTIONS, TEXTS, ("append", "put"))):
        bed.call("c2", "put", key)
        bed.sim.cut("s1", "c1")
        bed.begin("c1", function, key, text)
        bed.run(0.01)
        bed.isolate("c1")
        bed.call("c2", "get", key)
        bed.call("c2", write, key)
        bed.heal()
        bed.finish("c1")
        bed.call("c1", "get", key)


def _long_partition(bed: Testbed) -> None:
    """Lose the result of a call, and then its attempts: more than a hundred, and for a day."""
    bed.sim.cut("s1", "c1")
    bed.begin("c1", "append", 0)
    bed.run(0.01)
    bed.isolate("c1")
    bed.run(20)
    before = len(bed.sent)
    bed.run(2)
    count = len(bed.sent) - before
    bed.require(9 <= count <= 42, f"after 20 s without a result, c1 made {count} attempts in 2 s")
    bed.skip(DAY_SECS)
    bed.run(0.5)
    bed.call("c2", "append", 0)
    bed.heal()
    bed.finish("c1")
    bed.call("c1", "get", 0)


def _unreliable(node: Any, seed: int) -> None:
    bed = Testbed(seed, _nodes(node))
    bed.unreliable()
    bed.keep_busy(CLIENTS, [0, 1])
    bed.run(6)
    bed.read_back()


def _late_messages(node: Any, seed: int) -> None:
    bed = Testbed(seed, _nodes(node))
    bed.call("c3", "get", 1)  # a solution that fails without a delay fails here, and gets no advice
    for link in (("c1", "s1"), ("s1", "c1")):
        for function in ("append", "put", "get"):
            bed.delay(link)
            bed.begin("c1", function, 0)
            bed.run(0.5)
            late = bed.undelay(link)
            bed.call("c2", "append", 0)
            bed.finish("c1")
            bed.call("c1", "append", 0)
            bed.deliver(late[:1])
            bed.begin("c1", "get", 0)
            bed.deliver(late[1:])
            bed.finish("c1")
    _silent_client(Testbed(seed, _nodes(node, clients=20)))
    _equal_operations(Testbed(seed, _nodes(node)))


def _silent_client(bed: Testbed) -> None:
    """Repeat the calls of a client after those of many others, and again after a day."""
    for function in ("put", "append"):
        bed.call("c1", function, 0)
    calls = bed.messages(["c1"], ["s1"])
    for key, client in enumerate(bed.without("c1", "s1")):
        bed.call(client, "append", key)
    _repeat_calls(bed, calls, [0])
    bed.skip(DAY_SECS)
    bed.call("c2", "append", 0)
    _repeat_calls(bed, calls, [0])


def _equal_operations(bed: Testbed) -> None:
    """Run each operation twice, among all old results. Each time, another client overwrites it and its call is repeated."""
    for key, (value, function, text) in enumerate(itertools.product(TEXTS, FUNCTIONS, TEXTS)):
        if value:
            bed.call("c2", "put", key, value)
        for _ in range(2):
            before = len(bed.sent)
            _call_among_old_results(bed, distinct(bed.messages(["s1"], ["c1"])), function, key, text)
            bed.call("c2", "put", key)
            _repeat_calls(bed, bed.messages(["c1"], ["s1"], before), [key])


def _call_among_old_results(
    bed: Testbed, results: Iterable[Record], function: str = "append", key: int = 0, text: str | None = None
) -> None:
    bed.begin("c1", function, key, text)
    bed.deliver_copies(results)
    bed.finish("c1")
    bed.separate_operations()


def _repeat_calls(bed: Testbed, calls: list[Record], keys: Iterable[int]) -> None:
    bed.deliver_copies(calls)
    for key in keys:
        bed.call("c2", "get", key)


def _restarts(node: Any, seed: int) -> None:
    bed = Testbed(seed, _nodes(node))
    for name in ("s1", "c1", "c1", "s1"):
        bed.call("c1", "append", 0)
        bed.sim.cut("s1", "c1")
        bed.begin("c1", "append", 0)
        bed.run(0.05)
        bed.restart(name)
        bed.heal()
        bed.finish("c1")
        bed.call("c1", "append", 0)
        bed.call("c2", "get", 0)
    _messages_of_earlier_lives(Testbed(seed, _nodes(node)))
    for link in (("c1", "s1"), ("s1", "c1")):
        _lives_without_a_result(Testbed(seed, _nodes(node)), link)


def _messages_of_earlier_lives(bed: Testbed) -> None:
    """Restart a client after few and after many calls, of which the last is delayed. Then repeat all its messages."""
    for count in (1, 0, 11):
        for _ in range(count):
            bed.call("c1", "append", 0)
        bed.delay(("c1", "s1"))
        bed.begin("c1", "append", 0)
        bed.undelay(("c1", "s1"))
        calls, results = distinct(bed.messages(["c1"], ["s1"])), distinct(bed.messages(["s1"], ["c1"]))
        bed.restart("c1", "s1")
        bed.deliver_copies(results[-1:])
        _call_among_old_results(bed, results)
        _repeat_calls(bed, calls, [0])
    for _ in range(9):  # the number of its lives gets a second digit
        bed.restart("c1")
        bed.call("c1", "append", 1)


def _lives_without_a_result(bed: Testbed, link: tuple[str, str]) -> None:
    """Crash a client during its first call, which is lost or whose result is. Repeat all calls after its next one."""
    for lives in (1, 2):
        bed.sim.cut(*link)
        for _ in range(lives):
            bed.begin("c1", "append", 0)
            bed.run(0.02)
            bed.restart("c1")
        bed.heal()
        bed.call("c1", "append", 0)
        _repeat_calls(bed, bed.messages(["c1"], ["s1"]), [0])
        bed.restart("c1")


def _memory(node: Any, seed: int) -> None:
    """Make more calls than one byte can number. The server must forget their results, but not that they have run."""
    bed, keys, sizes = Testbed(seed, _nodes(node)), range(13), []
    bed.sim.cut("s1", "c3")
    bed.begin("c3", "append", len(keys))
    bed.clocks(STOPPED, "c3")  # a retry could keep its session alive
    for rounds in (1, 4):
        for _, key, function in itertools.product(range(rounds), keys, ("append", "get", "append", "put")):
            bed.call("c1", function, key, f"{len(bed.history):20}")
        sizes.append(len(repr(bed.sim.node("s1").stable)))
    bed.require(
        sizes[1] < sizes[0] + 100,
        f"over 200 more operations grew the server from {sizes[0]} to {sizes[1]} characters",
    )
    calls, results = bed.messages(["c1"], ["s1"]), bed.messages(["s1"], ["c1"])
    _call_among_old_results(bed, older_half(results))
    _repeat_calls(bed, calls[::11], keys)
    bed.clocks(1, "c3")
    bed.heal()
    bed.finish("c3")
    bed.call("c3", "get", len(keys))
    bed.restart("c1")
    bed.call("c1", "append", 0)


def _every_order(node: Any, seed: int) -> None:
    """Complete an append whose retry is still in flight, and search on from there with two users."""

    def has_stale_call(state: Any) -> bool:
        return has_replies(1)(state) and any(each.source == "c1" for each in state.messages)

    nodes = {name: untimed(each) for name, each in _nodes(node, clients=2).items()}
    first = [("c1", ("append", 0, "x"))]
    found = stage(
        LINEARIZABLE, 300, nodes=nodes, do=first, goal=has_stale_call, timeouts=1, duplicate=1, seed=seed
    )
    users = [[("c1", ("append", 0, "y")), ("c1", ("get", 0))], [("c2", ("append", 0, "z"))]]
    begin = {"start": found} if found.reached else {"nodes": nodes}
    stage(LINEARIZABLE, 5000, do=users, timeouts=1, duplicate=1, **begin)


EXERCISE = Exercise(
    name="at_most_once",
    statement=STATEMENT,
    skeleton=SKELETON,
    limits=LIMITS,
    tests=[
        Test(
            "get, put and append work",
            _basics,
            seeds=[0],
        ),
        Test(
            "a client retries",
            _retries,
            seeds=range(2),
            hint=looks_for(
                "a call that stalls, runs twice or gets a wrong result when its attempts or its results are lost or slow"
            ),
        ),
        Test(
            "messages may be lost or duplicated",
            _unreliable,
            points=2,
            seeds=range(3),
        ),
        Test(
            "messages may arrive late",
            _late_messages,
            points=2,
            seeds=[0],
            hint=looks_for("an old call or an old result that does harm when it arrives after later ones"),
        ),
        Test(
            "nodes may restart",
            _restarts,
            seeds=[0],
            hint=looks_for(
                "a call that is lost, runs twice or gets an old result when its client or the server restarts"
            ),
        ),
        Test(
            "the server forgets old results",
            _memory,
            seeds=[0],
            hint=looks_for(
                "a state that grows with the calls, or a call or result that goes wrong after hundreds of others"
            ),
        ),
        Test(
            "other orders of events",
            _every_order,
            points=2,
            seeds=[0],
        ),
    ],
)
EXERCISE.tests = with_rules(EXERCISE.tests, LINEARIZABLE)
