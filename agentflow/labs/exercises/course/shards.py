"""Lab 5: a store whose shards move between Raft groups."""

from __future__ import annotations

import itertools
from collections import Counter
from typing import Any

from agentflow.core.record import Record
from agentflow.labs.exercises.adversary import Adversary, distinct
from agentflow.labs.exercises.course.shards_testbed import (
    POLL_SECS,
    SHARDS,
    ShardsTestbed,
    configure,
    links,
    members,
)
from agentflow.labs.exercises.exercise import Exercise
from agentflow.labs.exercises.hints import looks_for
from agentflow.labs.exercises.long_waits import MANY, STOPPED
from agentflow.labs.exercises.rules import raft_rules_of_groups, with_rules
from agentflow.labs.exercises.runner import Test
from agentflow.labs.exercises.testbed import LIMITS, LINEARIZABLE, Testbed

STATEMENT = """
# Lab 5: shards that move

Write `Shards`: the store of lab 4, spread over the groups `g1`, `g2`, ... The `Server`s of group `g1` are `g1a`, `g1b` and `g1c`.
There are six shards, and a key belongs to shard `key % 6`. The faults are those of lab 4. The operations of the `Client`s
must be linearizable and take effect once, also while their shard moves. You choose the messages.

The `Controller`, the node `controller`, never fails. It replies at once to each request of its user with the next configuration: a
list of the six groups that own the shards. At least one group always remains.

| Request | Next configuration |
|---|---|
| `("join", group)`, `("leave", group)` | the groups' numbers of shards differ by at most 1, and as few shards as possible move |
| `("move", shard, group)` | this shard belongs to this group, and the others stay |

* Servers ask the controller for configurations every 0.1 to 0.5 s, and go through all of them in order, with all
  shards together or with each on its own. A group takes its next step of a move, or repeats an unanswered one, within 0.5 s.
* On a reliable network, a move between two groups that have a majority takes at most 3 s, and a call 10 s.
* A command in the log must not change, so copy a shard that you take from one.
* The old owner deletes a shard when the new one has it. A group that has left may be switched off after that.
* A group serves the shards that it keeps, and each one that has arrived, even while it waits for another.
"""

SKELETON = """
if "AtMostOnce" not in globals():  # yours, if you define or import them above; or else ours
    from agentflow.labs.exercises.reference import AtMostOnce
if "Store" not in globals():
    from agentflow.labs.exercises.reference import Store


def members(group):
    return [group + letter for letter in "abc"]


class Shards:
    class Controller:
        def on_start(self, ctx):
            self.configurations = [[None] * 6]

        def on_local(self, request, ctx):
            raise NotImplementedError("add the next configuration, and reply with it")

        def on_QUERY(self, msg, source, ctx):
            raise NotImplementedError("send the configuration that is asked for")

    class Client(Store.Client):
        def servers(self, op, ctx):
            raise NotImplementedError("return the members of the key's group, or of any group if none is known")

        def on_CONFIGURATION(self, msg, source, ctx):
            raise NotImplementedError("remember the owners")

    class Server(Store.Server):
        def others(self, ctx):
            return [name for name in members(ctx.id[:-1]) if name != ctx.id]

        def on_start(self, ctx):
            super().on_start(ctx)
            raise NotImplementedError("fill in self.state unless a snapshot has, and set a timer of your own")

        def on_timer(self, name, ctx):
            raise NotImplementedError("ask for configurations and move shards; pass other timers to super()")

        def perform(self, command, ctx):
            raise NotImplementedError("handle your own commands, dicts with a type; pass the others to super()")

        def run(self, client, call):
            raise NotImplementedError("execute the call on its shard's state, or return None if the shard is not here")
"""


def _balance(node: Any, seed: int) -> None:
    bed = Testbed(seed, {"controller": node.Controller})
    joined, owners = ["g1"], configure(bed, "join", "g1")
    for _ in range(40):
        before, group = owners, f"g{bed.rng.randint(1, 8)}"
        if group in joined and (len(joined) == 1 or bed.rng.random() < 0.4):
            shard = bed.rng.choice(SHARDS)
            owners = configure(bed, "move", shard, group)
            bed.require(
                owners == [*before[:shard], group, *before[shard + 1 :]],
                f"moving shard {shard} to {group} turned {before} into {owners}",
            )
            continue
        request = "leave" if group in joined else "join"
        joined = sorted({*joined} ^ {group})
        owners = configure(bed, request, group)
        change = f"({request!r}, {group!r}) turned {before} into {owners}"
        share, extra = divmod(len(SHARDS), len(joined))
        shares = [share + (place < extra) for place in range(len(joined))]
        had, has = (
            sorted((Counter(each)[name] for name in joined), reverse=True) for each in (before, owners)
        )
        bed.require(has == shares, f"{change}, which is not balanced among {', '.join(joined)}")
        fewest = len(SHARDS) - sum(map(min, had, shares))
        bed.require(
            sum(map(str.__ne__, before, owners)) == fewest, f"{change}, but only {fewest} shards had to move"
        )


def _join_and_leave(node: Any, seed: int) -> None:
    _first_configurations(ShardsTestbed(node, seed))
    _switched_off(ShardsTestbed(node, seed, groups=3, clients=3))


def _first_configurations(bed: ShardsTestbed) -> None:
    """Begin with g2, while a client tries any group. Then move shards that are still empty, and unusual keys."""
    bed.change("join", "g2")
    bed.leaders()
    bed.delay(("controller", "c1"))
    bed.begin("c1", "append", 0)
    bed.run(POLL_SECS)
    bed.undelay(("controller", "c1"))
    bed.finish("c1")
    bed.separate_operations()
    bed.split(["c2"], members("g1"))
    bed.call("c2", "get", 0)
    bed.heal()
    bed.change("join", "g1")
    bed.run(POLL_SECS)
    bed.each_shard("c2", "append")
    bed.write_extremes("c1")
    bed.change("leave", "g2")
    bed.run(POLL_SECS)
    bed.read_extremes("c2")


def _switched_off(bed: ShardsTestbed) -> None:
    """Call an owner that is down, and go on to further configurations without a group that has left."""
    bed.kill(*members("g3"))
    bed.fill()
    bed.change("join", "g2")
    bed.each_shard("c2", "append")
    bed.run(3)  # g1 may serve the shards for as long as the statement allows a move to take
    bed.kill(*members("g2"))
    bed.begin("c1", "get", bed.shards_of("g2")[0])
    for shard in bed.shards_of("g1"):
        bed.call("c2", "get", shard)
    bed.run(1)
    bed.require(bed.waiting, "c1 got a result for a shard of g2, which is down", "one owner")
    bed.restart(*members("g2"))
    bed.finish("c1")
    bed.change("leave", "g1")
    bed.run(3)
    bed.kill(*members("g1"))
    bed.each_shard("c1", "get")
    bed.restart(*members("g3"))
    bed.change("join", "g3")
    bed.run(1)
    bed.each_shard("c3", "get")


def _lost_result(node: Any, seed: int) -> None:
    """Retry calls after a shard has moved, and after it has returned to servers that learn of that from a snapshot."""
    bed = ShardsTestbed(node, seed, clients=10).fill()
    bed.change("join", "g2")
    shard = bed.shards_of("g1")[0]
    _lose_results_around(bed, "append", shard, "g2")
    bed.change("move", shard, "g2")
    bed.stop_on_arrival(shard)
    bed.restart_under(bed.followers())
    bed.retry()
    bed.connect_groups()

    _lose_results_around(bed, "put", shard, "g1")
    behind = bed.followers()
    bed.kill(*behind)
    bed.change("move", shard, "g1")
    bed.run(POLL_SECS)
    bed.call("c1", "get", shard)
    bed.fill_logs()
    bed.promote(behind)
    bed.retry()


def _lose_results_around(bed: ShardsTestbed, function: str, shard: int, target: str) -> None:
    """Lose the results of calls on a shard that is about to move, on one that its owner keeps, and on one of `target`.

    Before that, a client calls nobody, the old owner or the new one. So each group knows clients that the other does
    not, and has the later call of some that both know.
    """
    kept = max(bed.shards_of(bed.owners[shard]), key=lambda each: each != shard)
    resident = bed.shards_of(target)[0]
    histories = list(itertools.product([None, shard, resident], [shard, kept, resident]))
    clients = bed.clients[1:]
    bed.run(POLL_SECS)
    for client, (earlier, _) in zip(clients, histories, strict=True):
        if earlier is not None:
            bed.begin(client, "append", bed.new_key(earlier))
    bed.finish(*clients)
    bed.lose_results(function, {client: lost for client, (_, lost) in zip(clients, histories, strict=True)})


def _old_owner(node: Any, seed: int) -> None:
    """Put calls into the old owner's log just before and after the next configuration. Call it once the shard has moved."""
    bed = ShardsTestbed(node, seed, clients=3).fill()
    for client in ("c2", "c3"):
        bed.call(client, "get", 0)
    leader, *followers = bed.elect(members("g1"))
    acknowledgements = [(name, leader) for name in followers]
    bed.split(["c1"], ["controller"])  # so that it does not retry at the new owner
    bed.delay(*acknowledgements)
    bed.change("join", "g2")
    bed.delay(*links(members("g1"), ["c3"]))
    for client in ("c2", "c3"):
        bed.begin(client, "append", bed.shards_of("g2")[0])
        bed.clocks(STOPPED, client)
    bed.run(POLL_SECS)
    of_configuration = bed.undelay(*acknowledgements)
    bed.delay(*acknowledgements)
    bed.begin("c1", "append", bed.shards_of("g2")[0])
    bed.run(0.01)
    bed.deliver(of_configuration)
    bed.run(POLL_SECS)  # the shard leaves before the call is committed
    bed.deliver(bed.undelay(*acknowledgements))
    bed.heal()
    bed.clocks(1, "c2", "c3")
    bed.finish(*bed.clients)
    bed.separate_operations()
    bed.call("c2", "get", bed.shards_of("g2")[0])
    bed = ShardsTestbed(node, seed, clients=3).fill()
    _outdated_clients(bed)
    _unconfirmed_moves(bed, bed.shards_of("g1")[0])
    _deposed_old_owner(ShardsTestbed(node, seed).fill())


def _outdated_clients(bed: ShardsTestbed) -> None:
    """Read and write at the old owner, after the new one has changed the shard."""
    bed.call("c3", "get", 0)
    bed.split(["c1", "c3"], ["controller", *members("g2")])
    bed.change("join", "g2")
    shard = bed.shards_of("g2")[0]
    bed.run(POLL_SECS)
    bed.call("c2", "append", shard)
    bed.begin("c1", "get", shard)
    bed.begin("c3", "append", shard)
    bed.run(POLL_SECS)
    bed.heal()
    bed.finish("c1", "c3")
    bed.separate_operations()
    bed.call("c2", "get", shard)


def _unconfirmed_moves(bed: ShardsTestbed, shard: int) -> None:
    """Read at an old owner that never hears of the shard's arrival. Then move the shard back and forth, if the groups go on."""
    bed.run(POLL_SECS)  # so that the last move is over
    bed.call("c3", "get", shard)
    bed.split(["c3"], ["controller", *members("g2")])
    bed.change("move", shard, "g2")
    transfers = bed.stop_on_arrival(shard)
    bed.call("c2", "append", shard)
    bed.begin("c3", "get", shard)
    for target in ("g1", "g2"):
        bed.change("move", shard, target)
        bed.pass_only(transfers, 2 * POLL_SECS)
    bed.connect_groups()
    bed.heal()
    bed.finish("c3")
    bed.call("c2", "get", shard)


def _deposed_old_owner(bed: ShardsTestbed) -> None:
    """Depose the old owner's leader during a move. When the shard moves that way again, let that server answer first."""
    bed.hold_groups()
    bed.change("join", "g2")
    shard = bed.shards_of("g2")[0]
    bed.run(POLL_SECS)
    deposed, *others = bed.elect(members("g1"))
    bed.clocks(STOPPED, deposed)
    bed.split([deposed], others)
    bed.connect_groups()
    bed.elect(others)
    kept = bed.shards_of("g1")[0]
    bed.call("c2", "append", kept)
    bed.delay(*links(["c1"], others))
    bed.begin("c1", "get", kept)
    bed.call("c2", "append", shard)
    bed.change("move", shard, "g1")
    bed.run(POLL_SECS)
    bed.call("c2", "append", shard)
    bed.undelay(*links(["c1"], others))
    bed.finish("c1")
    current = links(others, members("g2"))
    bed.delay(*current)
    bed.change("move", shard, "g2")
    bed.clocks(1, deposed)
    bed.run(2 * POLL_SECS)
    bed.undelay(*current)
    bed.heal()
    bed.call("c2", "get", shard)


def _new_owner(node: Any, seed: int) -> None:
    """Give a shard to a group that knows later configurations but cannot commit.

    Then restart that group, with no calls to prompt a commit.
    """
    bed = ShardsTestbed(node, seed).fill()
    bed.change("join", "g2")
    shard, busy = bed.shards_of("g1")[0], bed.shards_of("g2")[0]
    for each in bed.shards_of("g2"):
        bed.call("c2", "get", each)
    bed.run(1)
    bed.split(members("g1"), members("g2"))
    bed.change("move", shard, "g2")
    for _ in range(2):  # these move nothing, or their entries would push the transfer into a snapshot
        bed.change("move", busy, "g2")
    bed.run(2 * POLL_SECS)
    bed.call("c1", "get", busy)
    bed.fill_log("g2", busy)  # the group takes a snapshot while it waits for the shard
    leader, *followers = bed.elect(members("g2"))
    bed.clocks(STOPPED, *followers)
    bed.split([leader], followers)
    bed.run(1)
    bed.kill(leader)
    bed.clocks(1, *followers)
    bed.run(3)
    bed.repair()
    bed.restart(*members("g2"))
    bed.change("move", shard, "g1")
    bed.call("c2", "get", shard)  # unlike c1, it has never heard that the shard belongs to g2


def _late_messages(node: Any, seed: int) -> None:
    bed = ShardsTestbed(node, seed, clients=4).fill()
    bed.change("join", "g2")
    shard = bed.shards_of("g2")[0]
    _old_calls(bed, shard)
    _old_moves(bed, shard)
    bed = ShardsTestbed(node, seed).fill()
    _call_between_copies(bed)
    _emptied_shard(bed, bed.shards_of("g2")[0])
    _long_partition(ShardsTestbed(node, seed, clients=3).fill())


def _old_calls(bed: ShardsTestbed, shard: int) -> None:
    """Delay calls on their way to g2, until g1 has run them and many more, and the shard has returned to g2."""
    kept = bed.shards_of("g1")[0]
    bed.run(POLL_SECS)
    for client in 2 * ("c2", "c3"):
        bed.call(client, "get", shard)
    late = links(["c2", "c3"], members("g2"))
    bed.delay(*late)
    keys = [shard, bed.new_key(shard)]
    bed.begin("c2", "append", keys[0])
    bed.begin("c3", "put", keys[1])
    bed.run(0.5)
    bed.change("move", shard, "g1")
    bed.finish("c2", "c3")
    for key in (keys[1], kept):  # its latest call on the shard is no write, and its very latest is elsewhere
        bed.call("c3", "get", key)
    bed.call("c1", "append", keys[1])
    written = []
    for _ in range(MANY):
        written.append(bed.new_key(shard))
        bed.call("c2", "append", written[-1])
    leaders = bed.leaders()  # some old messages went only to them
    bed.kill(*members(*bed.groups))
    bed.skip(600)
    bed.restart_under(leaders)
    bed.change("move", shard, "g2")
    bed.run(POLL_SECS)
    bed.call("c1", "append", shard)
    bed.deliver(distinct(bed.undelay(*late)))
    bed.deliver_copies(distinct(bed.messages(["c1"], members("g1"))))
    bed.run(0.1)
    for key in (*keys, kept, written[0], written[-1]):
        bed.call("c3", "get", key)


def _old_moves(bed: ShardsTestbed, shard: int) -> None:
    """Repeat every message of all earlier moves, however many steps they have, during and after further moves."""
    old = _move_among_old_messages(bed, shard, "g1")
    bed.run(POLL_SECS)
    bed.deliver_copies(old)
    bed.run(0.1)
    bed.call("c1", "append", shard)  # it knows only the old owner
    bed.call("c2", "get", shard)

    bed.lose_results("append", {"c4": shard})
    _pass_configurations(bed)
    _move_among_old_messages(bed, shard, "g2")
    bed.run(POLL_SECS)
    # Only one group gets old configurations, since two that go back together may come to no harm.
    bed.deliver_copies(distinct(bed.messages(["controller"], members("g2"))))
    bed.run(0.1)
    bed.call("c1", "append", shard)
    bed.retry()


def _move_among_old_messages(bed: ShardsTestbed, shard: int, target: str) -> list[Record]:
    """Move a shard, and repeat all earlier messages between the groups before it can arrive. Return those."""
    old_owner, new_owner = members(bed.owners[shard]), members(target)
    old = distinct(bed.messages(old_owner, new_owner) + bed.messages(new_owner, old_owner))
    forth = links(old_owner, new_owner)
    bed.delay(*forth)
    bed.change("move", shard, target)
    bed.run(2 * POLL_SECS)
    bed.deliver_copies(old)
    bed.run(0.1)
    bed.undelay(*forth)
    bed.call("c2", "append", shard)
    return old


def _pass_configurations(bed: ShardsTestbed) -> None:
    """Make configurations much faster than the groups ask for them, and wait until both have gone through them.

    The next one is number 34, so 32 and 30 after the first two moves from g1 to g2. Most small moduli divide one of these.
    """
    other = bed.shards_of("g2")[0]
    for _ in range(27):
        bed.change("move", other, "g2")
    bed.change("move", other, "g1")
    bed.delay(*links(["c3"], members("g2")))  # so that only the last configuration lets the call return
    bed.clocks(0.3, "c3")  # fewer attempts cost less
    bed.call("c3", "append", other, seconds=28 * 3)


def _call_between_copies(bed: ShardsTestbed) -> None:
    """Give the new owner a shard, a call and the shard again, before it can commit any of them."""
    transfers = links(members("g1"), members("g2"))
    calls = [("c2", name) for name in members("g2")]
    bed.delay(*transfers, *calls)
    bed.change("join", "g2")
    shard = bed.shards_of("g2")[0]
    bed.run(1)
    bed.begin("c2", "append", shard)
    bed.run(1)
    copies = sorted(bed.undelay(*transfers), key=lambda sent: sent.time)
    half = len(copies) // 2
    bed.deliver([*copies[:half], *distinct(bed.undelay(*calls)), *copies[half:]])
    bed.delay(*calls)  # a retry would repair the loss
    bed.run(0.5)
    bed.undelay(*calls)
    bed.finish("c2")
    bed.call("c1", "get", shard)


def _emptied_shard(bed: ShardsTestbed, shard: int) -> None:
    """Repeat a transfer when its shard holds only "" again. Repeat calls that changed nothing, after it has left and returned."""
    for function, text in (("append", "a"), ("append", "a"), ("put", ""), ("put", "")):
        bed.call("c2", function, shard, text)
    bed.deliver_copies(distinct(bed.messages(members("g1"), members("g2"))))
    bed.run(0.1)
    for target in ("g1", "g2"):
        bed.move(shard, target)
    bed.call("c1", "append", shard)
    bed.deliver_copies(distinct(bed.messages(["c2"], members("g2"))))
    bed.run(0.1)
    bed.call("c1", "get", shard)


def _long_partition(bed: ShardsTestbed) -> None:
    """Separate the groups for minutes during a move, so that they may give up on each other, or forget a client."""
    bed.change("join", "g2")
    shard = bed.shards_of("g1")[0]
    bed.run(POLL_SECS)
    bed.lose_results("append", {"c2": shard})
    bed.each_shard("c1", "get")
    bed.run(POLL_SECS)
    bed.hold_groups()
    bed.change("move", shard, "g2")
    bed.run(POLL_SECS)
    bed.wait_for_minutes()
    bed.delay(("controller", "c1"))  # so that it calls the old owner
    bed.begin("c1", "append", shard)
    bed.begin("c3", "append", shard)
    bed.run(POLL_SECS)
    bed.undelay(("controller", "c1"))
    bed.connect_groups()
    bed.finish("c1", "c3")
    bed.retry()
    bed.call("c1", "get", shard)


def _missed_configurations(node: Any, seed: int) -> None:
    """Shards pass through groups that run no call on them, so those must pass on what they know of earlier calls."""
    bed = ShardsTestbed(node, seed, groups=3, clients=7).fill()
    bed.lose_results("append", dict(zip(bed.clients[1:], SHARDS, strict=True)))
    bed.kill(*members("g2"), "g1a", "g3b")
    for request in (("join", "g2"), ("leave", "g1"), ("join", "g3"), ("join", "g1")):
        bed.change(*request)
        bed.run(0.3)
    bed.restart(*members("g2"))
    bed.run(3)
    bed.each_shard("c1", "append")
    bed.retry()


def _restarts(node: Any, seed: int) -> None:
    bed = ShardsTestbed(node, seed).fill()
    bed.change("join", "g2")
    for turn in range(4):
        bed.each_shard("c2", "append")
        bed.change("move", 0, "g1" if bed.owners[0] == "g2" else "g2")
        bed.await_transfer()
        bed.run(0.004 + 0.006 * turn)
        bed.isolate(*members("g1", "g2"))
        bed.run(0.02)
        bed.restart(*members("g1", "g2"))
        bed.heal()
    bed.each_shard("c1", "get")
    _restart_after_each_step(ShardsTestbed(node, seed, clients=10).fill())
    _restarted_leaders(ShardsTestbed(node, seed).fill())


def _restarted_leaders(bed: ShardsTestbed) -> None:
    """Let a restarted leader ask for configurations, and get old transfers and calls, before it has applied its log.

    Only g1 restarts, as the old owner and then as the new one, since two groups that go back together may come to no harm.
    """
    bed.change("join", "g2")
    shard, kept = bed.shards_of("g1")[0], bed.shards_of("g1")[-1]
    for target in ("g2", "g1"):
        bed.run(2 * POLL_SECS)  # so that the last move is over
        # The log gets few entries after a snapshot: a configuration that moves nothing, and the move that outdates it.
        bed.fill_log("g1", kept)
        bed.change("move", kept, "g1")
        bed.move(shard, target)
        bed.call("c2", "append", shard)
        bed.run(POLL_SECS)
        with bed.before_first_commit(members("g1")) as leader:
            bed.run(POLL_SECS)
            bed.deliver_copies(distinct(bed.messages(bed.without(*members("g1")), [leader])))
            bed.run(0.05)
        bed.run(POLL_SECS)
    bed.each_shard("c1", "get")
    bed.move(shard, "g2")


def _restart_after_each_step(bed: ShardsTestbed) -> None:
    """Let the groups exchange one round of messages at a time, and restart them from snapshots after each."""
    bed.change("join", "g2")
    shard = bed.shards_of("g1")[0]
    _lose_results_around(bed, "append", shard, "g2")
    bed.hold_groups()
    bed.change("move", shard, "g2")
    bed.run(POLL_SECS)
    for step in range(3):
        bed.fill_logs()
        if step == 0:  # the old owner must send the shard from its snapshot
            bed.take_round()
        bed.restart_under(bed.followers())
        bed.run(POLL_SECS)
        bed.deliver(bed.take_round())
        bed.run(0.05)
    bed.connect_groups()
    bed.retry()


def _deletion(node: Any, seed: int) -> None:
    bed = ShardsTestbed(node, seed).fill()
    for shard in SHARDS:
        bed.call("c1", "put", shard, "x" * 3000)
    behind = bed.elect(members("g1"))[-1]
    bed.kill(behind)
    bed.change("join", "g2")
    kept = bed.shards_of("g1")
    bed.stop_on_arrival(bed.shards_of("g2")[0])
    bed.change("move", kept[0], "g1")  # the new owner may go on before the old one has deleted anything
    _reach_without_majority(bed, behind)
    bed.fill_logs()
    bed.restart_under(bed.followers())
    bed.connect_groups()
    bed.lose_first_attempts(1.5)
    bed.run(3)
    for number in range(27):  # replaces the values that stay, and pushes the old ones out of the logs
        bed.call("c1", "put", kept[number % len(kept)])
    bed.run(1)
    for name in members("g1"):
        bed.require(
            "x" * 3000 not in repr(bed.sim.node(name).stable),
            f"{name} still stores the values of a shard that has moved",
        )
    bed.each_shard("c2", "get")


def _reach_without_majority(bed: ShardsTestbed, behind: str) -> None:
    """Let g2 reach a leader of g1 that cannot commit, and a server that has missed the move. Then replace that leader."""
    leader, follower = bed.elect([name for name in members("g1") if name != behind])
    bed.split([leader], [follower], [behind])
    bed.restart(behind)
    bed.connect_groups()
    bed.run(POLL_SECS)
    bed.hold_groups()
    bed.kill(leader)
    bed.heal()
    bed.elect([follower, behind])
    bed.restart(leader)


def _partial_moves(node: Any, seed: int) -> None:
    """Have g3 take shards from two groups, and give them back, while one of those is down."""
    bed = ShardsTestbed(node, seed, groups=3, clients=7).fill()
    bed.change("join", "g2")
    bed.run(POLL_SECS)
    bed.lose_results("append", dict(zip(bed.clients[1:], SHARDS, strict=True)))
    start = bed.owners
    for down in ("g1", "g2"):
        # If the same shards move in both turns, the one that must wait comes first in one of them, in any order.
        for shard in SHARDS:
            if bed.owners[shard] != start[shard]:
                bed.move(shard, start[shard])
        for request in ("join", "leave"):
            bed.run(2 * POLL_SECS)  # the old owners learn that the last shards have arrived
            bed.kill(*members(down))
            before = bed.owners
            bed.change(request, "g3")
            bed.run(POLL_SECS)
            reachable = [shard for shard in SHARDS if down not in (before[shard], bed.owners[shard])]
            for shard in reachable:
                bed.call("c1", "get", shard)
            bed.retry(reachable)
            if (down, request) == ("g2", "leave"):
                _return_during_leave(bed)
            bed.restart(*members(down))
            bed.leaders()
            bed.finish("c1")  # the get of `_return_during_leave` may have waited for g2
            bed.run(POLL_SECS)  # so that only new owners answer
            bed.each_shard("c1", "get")
            bed.retry()


def _return_during_leave(bed: ShardsTestbed) -> None:
    """Have g3 join again and run a call, while it still keeps a shard for g2. The get of c1 may stay pending."""
    of_g1 = bed.shards_of("g1")
    bed.change("join", "g3")
    shard = max(bed.shards_of("g3"), key=lambda each: each in of_g1)
    of_old_owner = links(members("g1"), ["c1"])
    bed.delay(*of_old_owner)
    bed.run(POLL_SECS)
    bed.begin("c1", "get", shard)
    # A group that finishes one configuration before it begins the next may wait for g2.
    if bed.until(lambda: "c1" not in bed.waiting, 2 * POLL_SECS):
        bed.separate_operations()
        bed.lose_results("append", {"c2": shard})
    bed.undelay(*of_old_owner)


def _churn(node: Any, seed: int) -> None:
    bed = ShardsTestbed(node, seed, groups=3).fill()
    bed.change("join", "g2")
    bed.change("join", "g3")
    bed.keep_busy(bed.clients, SHARDS[::2])
    bed.unreliable(seed % 2 == 0)
    if seed % 2:
        bed.uneven()
    adversary = Adversary(bed)
    for _ in range(5):
        bed.change("move", bed.rng.choice(SHARDS[::2]), bed.rng.choice(bed.groups))
        bed.churn(members(bed.rng.choice(bed.groups)), 0)
        bed.sim.cut(*bed.rng.sample(members(*bed.groups), 2))
        adversary.run(bed.rng.uniform(0.4, 1.4))
        for name in bed.names:  # a move is no event of Raft, so the adversary does not see it
            adversary.redeliver(name, 3)
    bed.repair()
    bed.run(1)
    bed.read_back()


EXERCISE = Exercise(
    name="shards",
    statement=STATEMENT,
    skeleton=SKELETON,
    limits=LIMITS,
    tests=[
        Test(
            "the controller balances with few moves",
            _balance,
            seeds=range(3),
        ),
        Test(
            "groups join and leave",
            _join_and_leave,
            points=2,
            seeds=[0],
            hint=looks_for("a shard that is served by the wrong group, or by none, while a group is down"),
        ),
        Test(
            "a call whose result is lost runs once",
            _lost_result,
            points=2,
            seeds=[0],
            hint=looks_for(
                "a call that runs twice or never returns when its result is lost and its shard moves"
            ),
        ),
        Test(
            "the old owner does not reply",
            _old_owner,
            points=2,
            seeds=[0],
            hint=looks_for(
                "calls that reach the old owner during or after a move and go wrong, "
                "and for a transfer of an earlier move that is installed again"
            ),
        ),
        Test(
            "the new owner may fail",
            _new_owner,
            points=2,
            seeds=[0],
            hint=looks_for(
                "a move that is lost or stalls when later configurations overtake it, "
                "and the new owner loses its leader or restarts"
            ),
        ),
        Test(
            "messages may arrive late",
            _late_messages,
            points=2,
            seeds=[0],
            hint=looks_for(
                "calls and moves that go wrong when their messages arrive twice, or late by up to minutes"
            ),
        ),
        Test(
            "a group may miss configurations",
            _missed_configurations,
            seeds=[0],
            hint=looks_for(
                "moves and calls that go wrong when a group is down during several configurations"
            ),
        ),
        Test(
            "groups may restart during a move",
            _restarts,
            points=2,
            seeds=[0],
            hint=looks_for("a move or a call that goes wrong when both groups restart during the move"),
        ),
        Test("the old owner deletes a shard", _deletion, seeds=[0]),
        Test(
            "a move does not stop other shards",
            _partial_moves,
            seeds=[0],
            hint=looks_for(
                "a shard that is served wrongly or not at all when another must wait for a group that is down"
            ),
        ),
        Test(
            "random faults",
            _churn,
            points=2,
            seeds=range(2),
        ),
    ],
)
EXERCISE.tests = with_rules(EXERCISE.tests, raft_rules_of_groups, LINEARIZABLE)
