"""Lab 2: primary-backup replication with a view service.

Each test runs one or more scenarios. A scenario is a script of faults, and its docstring names the bug that it catches.

Most scenarios assert little themselves. After every event, the testbed checks the changes of the view against the statement,
and it checks each result for linearizability. So a scenario typically leads a wrong solution to lose or repeat a write, crashes
the primary so that the backup's state is served, and ends with a `get` that shows the damage.

See `Testbed` for the faults. `split` and `isolate` replace the previous partition. `delay` holds the messages of a link in
flight until they are passed to `deliver`. A node whose clock is `STOPPED` handles messages, but does not ping or retry.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from agentflow.core.record import Record
from agentflow.labs.exercises.adversary import distinct, older_half
from agentflow.labs.exercises.exercise import Exercise
from agentflow.labs.exercises.hints import looks_for
from agentflow.labs.exercises.long_waits import DAY_SECS, MANY, STOPPED, clocks_stopped
from agentflow.labs.exercises.raft_monitor import Finding
from agentflow.labs.exercises.rules import Views, view_of, view_rules, with_rules
from agentflow.labs.exercises.runner import Test
from agentflow.labs.exercises.schedules import stage, untimed
from agentflow.labs.exercises.testbed import LIMITS, LINEARIZABLE, Testbed, has_replies

STATEMENT = """
# Lab 2: primary-backup

Write `PrimaryBackup`: the store of lab 1 on a primary and a backup, which a view service chooses. The nodes are the
`ViewService` `v`, which never fails, the `Server`s `s1`, `s2`, ... and the `Client`s `c1`, `c2`, ... A server may crash, and
then stays down. Messages may be lost, duplicated, reordered or delayed for long, and a clock may stand still. The operations
must be linearizable, and take effect once. You choose the messages.

The view service keeps `self.view = (number, primary, backup)`, at first `(0, None, None)`. Each change adds 1 to the number.

* Servers ping it every 0.05 to 0.1 s. It considers a server dead after a silence of 0.3 to 0.6 s, until the next ping.
* The first server that pings becomes the primary. After that, only the backup can replace a dead primary.
* A dead backup is removed, and a live idle server fills a vacant place as backup.
* The view does not change until its primary has acknowledged it. The primary does so once its backup has the whole state.

The primary replies to a call, even to a `get`, only after its backup has accepted it. Without a backup it replies at once. On a
reliable network, where a message takes 5 ms, a view changes within 2 s of its cause and a call takes at most 10 s. A client asks
the view service only when it knows no primary or gets no result.
"""

SKELETON = """
if "AtMostOnce" not in globals():  # yours, if you define or import it above; or else ours
    from agentflow.labs.exercises.reference import AtMostOnce


class PrimaryBackup:
    class ViewService:
        def on_start(self, ctx):
            self.view = (0, None, None)
            raise NotImplementedError("set a timer to look for dead servers")

        def on_message(self, msg, source, ctx):
            raise NotImplementedError("answer pings and queries with the view")

        def on_timer(self, name, ctx):
            raise NotImplementedError("change the view if it needs a change and allows one")

    class Server:
        def on_start(self, ctx):
            self.state = {}  # for AtMostOnce.execute
            raise NotImplementedError("start to ping")

        def on_CALL(self, msg, source, ctx):
            raise NotImplementedError("as the primary, forward the call to the backup")

        def on_message(self, msg, source, ctx):
            raise NotImplementedError("views, forwarded calls, state transfers and their acknowledgements")

        def on_timer(self, name, ctx):
            raise NotImplementedError("ping, and send again what may be lost")

    class Client(AtMostOnce.Client):
        def server(self, op, ctx):
            raise NotImplementedError("return the primary, or any server if none is known; ask for the view on a retry")

        def on_VIEW(self, msg, source, ctx):
            raise NotImplementedError("remember the primary")
"""

CLIENTS = ("c1", "c2")

MANY_VIEWS = 20
"""More views than a counter of 4 bits can tell apart."""

NO_SPLIT_BRAIN = "no split brain"

UNCONFIRMED = (("c1", 0), ("c2", 1))
"""The client and the key of two appends that only one server runs before it leaves the view.

One is the first of its client and the other the first of its key, so each survives a transfer that is merged into the old state.
"""


def _nodes(node: Any, servers: int, clients: Sequence[str] = CLIENTS) -> dict[str, Any]:
    named = {f"s{number}": node.Server for number in range(1, servers + 1)}
    return {"v": node.ViewService, **named, **dict.fromkeys(clients, node.Client)}


class _Service(Testbed):
    """A view service with servers and clients. Every change of its view is checked."""

    def __init__(self, node: Any, seed: int, servers: int = 3, clients: Sequence[str] = CLIENTS) -> None:
        self._views = Views()
        self._why_unchanged = ""
        self._violated_by_change = ""
        super().__init__(seed, _nodes(node, servers, clients), watch=self._check_view)
        self.servers = [name for name in self.names if name.startswith("s")]

    def _check_view(self, name: str, node: Any) -> Finding:
        old = self.view
        if wrong := self._views.step(name, self._views.read(name, node)):
            return Finding(wrong, violated=view_rules.name)
        if self._why_unchanged and self.view != old:
            wrong = f"the view has changed from {old} to {self.view} although {self._why_unchanged}"
            return Finding(wrong, violated=self._violated_by_change)
        return Finding()

    @property
    def view(self) -> tuple[Any, ...]:
        return self._views.view

    def await_pair(self, *without: str) -> list[str]:
        """Wait for a view with a live primary and a live backup, neither of them in `without`.

        Return the primary, the backup and the other servers.
        """
        claim = "no view with a live primary and a live backup came"
        self.expect(lambda: not {None, *without, *self.down}.intersection(self.view[1:]), 4, claim)
        self.run(0.5)  # for the state transfer and the acknowledgement of the view
        return [*self.view[1:], *(name for name in self.servers if name not in self.view)]

    def await_backup(self) -> None:
        """Run until the view has a backup, and no further."""
        self.expect(lambda: self.view[2], 2, "no server became the backup")

    def await_removal(self, backup: str) -> None:
        """Run until the view has lost its backup, which cannot reach the view service, and no further."""
        self.expect(lambda: self.view[2] is None, 2, f"the silent backup {backup} was not removed")

    @contextlib.contextmanager
    def unchanged_view(self, why: str, violated: str = "") -> Iterator[None]:
        """Fail at the first change of the view within the block. `violated` is the safety property that forbids it, if any."""
        self._why_unchanged = why
        self._violated_by_change = violated
        yield
        self._why_unchanged = ""

    def require_same_view(self, why: str, violated: str = "", *, for_long: bool = False) -> None:
        """Fail if the view changes. Waiting `for_long` suits only a view that no silence may change."""
        with self.unchanged_view(why, violated):
            self.run(2)
            if for_long:
                self.wait_long()

    def crash_during_call(self, primary: str, backup: str, late: Sequence[Record]) -> None:
        """Deliver old messages while the primary has a call that cannot reach its backup. Then crash it, and read."""
        self.delay((primary, backup))
        self.begin("c1", "append", 0)
        self.run(0.02)
        self.deliver_copies(late)
        self.run(0.02)
        self.kill(primary)
        self.call("c2", "get", 0)

    def old_messages(self, *destinations: str) -> list[Record]:
        """Return each different message that these nodes have been sent, the latest first."""
        return distinct(self.messages(self.names, destinations))[::-1]


# --- views follow the live servers ------------------------------------------------------------------------


def _views(node: Any, seed: int) -> None:
    _silent_servers(_Service(node, seed), waits_long=seed % 2 == 0)
    _first_ping(_Service(node, seed))


def _silent_servers(bed: _Service, *, waits_long: bool) -> None:
    """Catch a view service that keeps a dead backup, recruits a dead server, or makes an idle server the primary."""
    first = bed.rng.choice(bed.servers)
    bed.isolate(*(name for name in bed.servers if name != first))
    bed.expect(
        lambda: bed.view == (1, first, None),
        2,
        f"{first}, the only server, did not become the primary of view 1",
    )
    bed.call("c1", "put", 0)
    _reply_without_backup(bed, first)
    bed.heal()
    primary, backup, idle = bed.await_pair()
    _pings(bed)

    # The primary falls silent, and the only idle server is dead too.
    bed.isolate(idle)
    bed.run(1)
    bed.isolate(primary, idle)
    bed.expect(
        lambda: bed.view[1:] == (backup, None), 2, f"{backup} did not become the primary, without a backup,"
    )

    # The former primary returns as the backup, and falls silent again.
    bed.isolate(idle)
    bed.await_pair(idle)
    bed.isolate(primary, idle)
    bed.expect(lambda: bed.view[1:] == (backup, None), 2, f"the dead backup {primary} was not removed")
    bed.run(0.5)

    # All servers fall silent. Then all return but the one that has the data.
    bed.isolate(*bed.servers)
    bed.run(1.5)
    bed.isolate(backup)
    bed.require_same_view("no live server has the data", for_long=waits_long)
    bed.heal()
    bed.call("c2", "get", 0)


def _first_ping(bed: _Service) -> None:
    """Catch a view service that chooses the first primary by its name, and not by the first ping."""
    bed.isolate("s1", "s3")
    bed.run(0.11)  # just over the longest interval between two pings
    bed.heal()
    bed.expect(lambda: bed.view[1] == "s2", 2, "s2, which pinged first, did not become the primary")


def _reply_without_backup(bed: _Service, primary: str) -> None:
    """Catch a primary without a backup that replies only at its next timer."""
    for _ in range(2):  # a reply from a timer may happen to be early once
        before = len(bed.sent)
        bed.begin("c1", "append", 0)
        bed.until(partial(bed.messages, ["c1"], [primary], before), 10)
        bed.expect(lambda: not bed.waiting, 0.02, f"{primary}, which has no backup, did not reply to c1")
        bed.separate_operations()


def _pings(bed: _Service) -> None:
    """Catch servers that ping too rarely, and a view service that considers a server dead too soon."""
    before = len(bed.sent)
    bed.require_same_view("all servers are alive")
    for name in bed.servers:
        count = len(bed.messages([name], ["v"], before))
        bed.require(count >= 19, f"{name} has sent only {count} pings in 2 s")
    view = bed.view
    for name in view[1:] * 2:
        bed.until(partial(bed.messages, [name], ["v"], len(bed.sent)), 1)
        bed.delay((name, "v"))
        bed.run(0.28)
        bed.deliver(bed.undelay((name, "v")))
        bed.run(0.1)
        bed.require(bed.view == view, f"{name} lost its role after a silence of less than 0.3 s")


# --- a view waits for its acknowledgement -----------------------------------------------------------------


def _acknowledgement(node: Any, seed: int) -> None:
    _blocked_transfer(_Service(node, seed, 2))
    _receipt_of_an_earlier_view(_Service(node, seed, 2))
    _transfer_of_an_earlier_view(_Service(node, seed, 2))


def _blocked_transfer(bed: _Service) -> None:
    """Catch a view that is acknowledged, or changes, before the state has reached its backup."""
    bed.isolate("s2")
    bed.call("c1", "put", 0)
    bed.split(["s1"], ["s2"])
    bed.await_backup()
    why = "its backup does not have the state, so its primary cannot have acknowledged it"
    bed.require_same_view(why, view_rules.name, for_long=True)
    bed.kill("s1")
    bed.begin("c2", "get", 0)
    bed.require_same_view(why, view_rules.name)


def _receipt_of_an_earlier_view(bed: _Service) -> None:
    """Catch a primary that takes the receipt of an earlier transfer for that of the current one."""
    late = _returning_backup(bed, ("s2", "s1"))
    bed.deliver(late)
    bed.run(0.5)
    bed.kill("s1")
    bed.require_same_view("its backup has confirmed only the state of an earlier view", view_rules.name)


def _transfer_of_an_earlier_view(bed: _Service) -> None:
    """Catch a backup that installs the state of an earlier view in place of the current one."""
    late = _returning_backup(bed, ("s1", "s2"))
    bed.undelay(("s1", "s2"))
    bed.deliver(late)
    bed.run(1)
    bed.kill("s1")
    bed.call("c2", "get", 0)


def _returning_backup(bed: _Service, link: tuple[str, str]) -> list[Record]:
    """Make s2 the backup again after it missed a write, with no transfer yet. Return late messages of its first transfer."""
    bed.isolate("s2")
    bed.call("c1", "put", 0)
    bed.delay(link)
    bed.heal()
    bed.await_backup()
    bed.run(0.5)
    late = bed.undelay(link)
    bed.run(1)

    # s2 leaves the view, misses a write, and returns while nothing from s1 reaches it.
    bed.split(["s2"], ["v"])
    bed.await_removal("s2")
    bed.run(0.5)
    bed.call("c1", "append", 0)
    bed.delay(("s1", "s2"))
    bed.heal()
    bed.await_backup()
    bed.run(0.5)
    return late


# --- a call survives two failovers ------------------------------------------------------------------------


def _failover(node: Any, seed: int) -> None:
    _retry_after_two_failovers(_Service(node, seed, 4))
    _failover_to_a_former_primary(_Service(node, seed, 2, [*CLIENTS, "c3", "c4"]))


def _retry_after_two_failovers(bed: _Service) -> None:
    """Catch a transfer that leaves out the duplicate table, or the puts in it, so that a retried call runs twice.

    It takes two failovers to reach a primary that knows of the call only from a transfer.
    """
    for function in ("append", "put", "append"):
        pair = bed.await_pair()[:2]
        bed.call("c2", "append", 0)
        bed.sim.cut(pair[0], "c1")  # the call of c1 runs, but its result is lost
        bed.begin("c1", function, 0)
        bed.run(0.5)
        bed.call("c2", "append", 0)
        bed.isolate("c1", pair[0])
        primary = bed.await_pair(pair[0])[0]
        bed.isolate("c1", pair[0], primary)
        bed.await_pair(pair[0], primary)
        bed.heal()
        bed.finish("c1")
        bed.call("c1", "get", 0)
    bed.write_extremes("c1")
    for _ in range(2):  # the third primary has them from a transfer
        bed.kill(bed.await_pair()[0])
    bed.read_extremes("c2")


def _failover_to_a_former_primary(bed: _Service) -> None:
    """Catch a former primary that merges a transfer into its old state, and a transfer that leaves out the entries of gets.

    The primary is deposed with calls of which no other server knows. It gets them again as the backup, and takes over.
    """
    old, new = bed.await_pair()
    bed.call("c2", "append", 0)
    for function in ("append", "get"):  # only the entry of the get shows that the append has run
        bed.call("c4", function, 0)

    # Only the old primary gets these calls, and their clients stop retrying.
    bed.split([old], [new])
    for client, key in UNCONFIRMED:
        bed.begin(client, "append", key)
    bed.run(0.5)  # c1 has to find the primary first
    bed.clocks(STOPPED, *CLIENTS)
    bed.isolate(old)
    for function in ("append", "put"):
        bed.call("c3", function, 0)

    # It returns as the backup, and gets the calls again before the transfer.
    bed.delay((new, old))
    bed.heal()
    bed.await_pair()
    bed.deliver_copies(distinct(bed.messages(CLIENTS, [old])))
    bed.undelay((new, old))
    bed.run(1)

    # It takes over, and must not run the old append of c4 again.
    bed.kill(new)
    bed.call("c3", "get", 0)
    bed.deliver_copies(distinct(bed.messages(["c4"], [old])))
    bed.clocks(1, *CLIENTS)
    bed.finish(*CLIENTS)
    for key in (0, 1):
        bed.call("c3", "get", key)


# --- clients remember the primary -------------------------------------------------------------------------


def _few_queries(node: Any, seed: int) -> None:
    """Catch a client that asks the view service for every call, or polls it.

    The queries are counted before and after a failover, which a client cannot follow by guessing.
    """
    bed = _Service(node, seed, 2)
    primary, _ = bed.await_pair()
    _count_queries(bed)
    bed.kill(primary)
    _count_queries(bed)


def _count_queries(bed: _Service) -> None:
    bed.call("c1", "put", 0)
    before = len(bed.sent)
    for _ in range(20):
        bed.call("c1", "get", 0)
    bed.run(2)
    count = len(bed.messages(["c1"], ["v"], before))
    bed.require(
        count < 5, f"c1 asked the view service {count} times during and after 20 calls to a healthy primary"
    )


# --- a deposed primary does not reply ---------------------------------------------------------------------


def _deposed(node: Any, seed: int) -> None:
    # The last two are writes that do not change the value that the deposed primary has.
    for function, text in (("get", None), ("append", None), ("append", ""), ("put", "x")):
        _call_at_a_deposed_primary(_Service(node, seed), function, text)
    _lonely_primary(_Service(node, seed, 2))
    _deposed_during_transfer(_Service(node, seed))


def _call_at_a_deposed_primary(bed: _Service, function: str, text: str | None) -> None:
    """Catch a primary that answers some kind of call without its backup, and a backup that accepts calls of an old view."""
    old, new, _ = bed.await_pair()
    bed.call("c1", "put", 0, "x")
    bed.call("c2", "get", 0)

    # Neither the old primary nor c2 learns of the next view, in which c1 changes the value.
    bed.clocks(STOPPED, old)
    bed.split([old, "c2"], ["v"])
    bed.await_pair(old)
    bed.sim.cut("c1", old)
    bed.call("c1", "append", 0)

    bed.begin("c2", function, 0, text)
    bed.run(1)
    bed.require(
        bed.waiting,
        f"c2 got a result although it knows only {old}, which {new} has replaced",
        NO_SPLIT_BRAIN,
    )
    bed.clocks(1, old)
    bed.heal()
    bed.finish("c2")
    bed.call("c1", "get", 0)


def _deposed_during_transfer(bed: _Service) -> None:
    """Catch a new primary that still accepts a call forwarded in the old view, so that the deposed primary replies.

    The old primary gets the call while its successor waits for the receipt of a transfer.
    """
    old, new, idle = bed.await_pair()
    for client in CLIENTS:
        bed.call(client, "append", 0)
    bed.delay((idle, new))
    bed.clocks(STOPPED, old)
    bed.split([old, "c2"], ["v"])
    bed.await_pair(old)
    bed.begin("c2", "append", 0)
    bed.run(0.5)
    bed.deliver(bed.undelay((idle, new)))
    bed.sim.cut("c1", old)
    bed.call("c1", "get", 0)


def _lonely_primary(bed: _Service) -> None:
    """Catch a primary that gives up on its backup after many retries or a long time, and replies alone.

    It is alone with a client for a day, and cannot tell whether it has been replaced.
    """
    old, _ = bed.await_pair()
    for client in CLIENTS:
        bed.call(client, "append", 0)
    bed.split([old, "c2"], bed.without(old, "c2"))
    bed.begin("c2", "append", 0)
    bed.call("c1", "append", 0)
    # Only the old primary counts its retries for over a minute, which saves most of the events.
    with clocks_stopped(bed.sim, bed.without(old)):
        bed.run(65)
    bed.skip(DAY_SECS)
    bed.run(1.1)
    bed.require(
        bed.waiting, f"c2 got a result from {old}, which can reach neither its backup nor v", NO_SPLIT_BRAIN
    )
    bed.heal()
    bed.finish("c2")
    bed.call("c1", "get", 0)


# --- messages may arrive late -----------------------------------------------------------------------------


def _late_messages(node: Any, seed: int) -> None:
    for link in (("s1", "s2"), ("s2", "s1")):
        _late_messages_on(_Service(node, seed, 2), link)
    _concurrent_calls(_Service(node, seed, 2))
    _long_view(_Service(node, seed, 2))
    _backup_ahead(_Service(node, seed, 2, [*CLIENTS, "c3"]))
    _backup_ahead_of_the_next_primary(_Service(node, seed))


def _late_messages_on(bed: _Service, link: tuple[str, str]) -> None:
    """Catch a backup that installs a late transfer again, or a primary that counts an old acknowledgement for a new call.

    The first needs the link from the primary s1 to the backup s2, and the second the link back.
    """
    bed.isolate("s2")
    bed.call("c1", "append", 0)
    bed.heal()
    late = []
    for client in CLIENTS:
        bed.delay(link)
        bed.await_backup()
        bed.begin(client, "append", 0)
        bed.run(0.5)
        late += bed.undelay(link)
        bed.finish(client)
    bed.call("c1", "append", 0)
    bed.await_pair()
    bed.crash_during_call("s1", "s2", late)


def _concurrent_calls(bed: _Service) -> None:
    """Catch a backup that runs two concurrent calls in another order than its primary.

    Of the messages about the two calls, each in turn is the only one that reaches the backup.
    """
    primary, backup = bed.await_pair()
    for client in CLIENTS:
        bed.call(client, "get", 0)
    for key in range(4):
        bed.delay((primary, backup))
        for client in CLIENTS:
            bed.begin(client, "append", key)
        bed.run(0.02)
        bed.deliver(bed.undelay((primary, backup))[key : key + 1])
        bed.finish(*CLIENTS)
    bed.kill(primary)
    for key in range(4):
        bed.call("c1", "get", key)


def _long_view(bed: _Service) -> None:
    """Catch sequence numbers that wrap around, and a backup that installs a transfer again after many calls or a long time.

    The messages of a view with many calls are repeated a day later, while the backup lacks the next call.
    """
    primary, backup = bed.await_pair()
    for number in range(MANY):
        bed.call("c1", "append", number // 10)  # many keys keep each history short
    bed.clocks(STOPPED, "v")  # so that it takes no server for dead
    bed.skip(DAY_SECS)
    bed.clocks(1, "v")
    bed.call("c1", "append", 0)
    late = distinct(bed.messages([primary, backup], [primary, backup]))
    bed.crash_during_call(primary, backup, [*older_half(late), *late[-4:]][::-1])


def _backup_ahead(bed: _Service) -> None:
    """Catch a returning backup that merges a transfer into its old state, and so keeps a call that its primary has dropped.

    The backup accepts a call, and is removed before the primary hears of that. It returns, and takes over.
    """
    primary, backup = bed.await_pair()
    bed.call("c2", "append", 0)
    for client, key in UNCONFIRMED:
        bed.delay((backup, primary))
        bed.begin(client, "append", key)
        bed.run(0.5)
        bed.clocks(STOPPED, client)
        bed.isolate(backup)
        bed.undelay((backup, primary))
        bed.await_removal(backup)
        for function in ("append", "put"):
            bed.call("c3", function, 0)
        bed.heal()
        bed.await_pair()
    bed.run(1)
    bed.kill(primary)
    bed.clocks(1, *CLIENTS)
    bed.finish(*CLIENTS)
    for key in (0, 1):
        bed.call("c3", "get", key)


def _backup_ahead_of_the_next_primary(bed: _Service) -> None:
    """Catch a returning backup that refuses a transfer because its own state has run more calls.

    The backup is removed with a call that the next primary never gets. It returns, and takes over.
    """
    primary, backup, idle = bed.await_pair()
    bed.call("c1", "append", 0)

    # The backup accepts a call whose acknowledgement never arrives, and the idle server replaces it.
    bed.delay((backup, primary), (idle, primary))
    bed.begin("c1", "append", 0)
    bed.clocks(STOPPED, "c1")
    bed.split([backup], ["v"])
    bed.await_pair(backup)

    # The transfer completes, but the call does not follow it. Then the idle server becomes the primary.
    bed.delay((primary, idle))
    bed.deliver(bed.undelay((idle, primary)))
    bed.run(0.2)
    bed.split([primary], ["v"])
    if not bed.until(lambda: bed.view[1:] == (idle, backup), 2):
        return  # a transfer may take more than one round trip, so the view need not be acknowledged
    bed.kill(primary)
    bed.call("c2", "append", 0)
    bed.run(1)
    bed.kill(idle)
    bed.call("c2", "get", 0)


# --- views may arrive late --------------------------------------------------------------------------------


def _late_view(node: Any, seed: int) -> None:
    _view_without_backup(_Service(node, seed, 2))
    _many_views(_Service(node, seed, 2))
    _late_pings(_Service(node, seed))
    _uninformed_backup(_Service(node, seed, 2))
    _replaced_backup(_Service(node, seed))


def _view_without_backup(bed: _Service) -> None:
    """Catch a primary that goes back to an older view, in which it has no backup, and so replies alone."""
    bed.isolate("s2")
    bed.call("c1", "append", 0)
    bed.delay(("v", "s1"))
    bed.run(0.2)
    late = bed.undelay(("v", "s1"))
    bed.heal()
    bed.await_pair()
    bed.deliver(late)
    bed.sim.cut("v", "s1")  # or the reply to its next ping would correct the view
    bed.call("c1", "append", 0)
    bed.kill("s1")
    bed.call("c1", "get", 0)


def _many_views(bed: _Service) -> None:
    """Catch view numbers that wrap around or are compared as text, and an acknowledgement that does not name its view.

    A backup is removed and added many times. The messages of those views are repeated before and after a transfer.
    """
    primary, backup = bed.await_pair()
    for _ in range(MANY_VIEWS // 2):
        bed.heal()
        bed.await_pair()
        bed.call("c1", "append", 0)
        bed.split([backup], ["v"])
        bed.await_removal(backup)
        bed.call("c1", "append", 0)
    bed.run(0.5)
    # Old calls would run in the next view, and so move its numbers past those of the earlier views.
    late = [each for each in bed.old_messages("v", primary, backup) if each.source not in CLIENTS]

    # The backup misses a write, and returns. Only old messages reach it, so it must not take over.
    bed.isolate(backup)
    bed.call("c1", "append", 0)
    bed.delay((primary, backup))
    bed.heal()
    bed.await_backup()
    bed.run(0.5)
    bed.deliver_copies(late)
    bed.run(0.5)
    bed.isolate(primary)
    bed.require_same_view("its backup has got only messages of earlier views", view_rules.name)

    # The transfer completes. Then the old views arrive, and the old messages between the servers.
    bed.undelay((primary, backup))
    bed.heal()
    bed.run(2)
    bed.deliver_copies(each for each in late if each.source == "v")
    bed.sim.cut("v", primary)
    bed.crash_during_call(
        primary, backup, [each for each in late if "v" not in (each.source, each.destination)]
    )


def _late_pings(bed: _Service) -> None:
    """Catch a view service that takes an old ping for a restart, or lets it undo the acknowledgement of the view.

    Old pings of live servers must change nothing, and those of a crashed primary must not prevent the failover.
    """
    primary, *_ = bed.await_pair()
    bed.call("c1", "append", 0)
    pings = bed.old_messages("v")
    with bed.unchanged_view("all servers are alive, and only old pings were repeated"):
        bed.deliver_copies(pings)
        bed.run(0.5)
    bed.kill(primary)
    bed.run(0.01)
    bed.deliver_copies(pings)
    bed.call("c2", "get", 0)


def _uninformed_backup(bed: _Service) -> None:
    """Catch a backup that confuses two views with the same primary: it accepts calls of the wrong one, or skips the transfer.

    It is removed and added again without its knowledge, and gets old and new calls before it learns of the view.
    """
    primary, backup = bed.await_pair()
    for client in CLIENTS:
        bed.call(client, "append", 0)

    # The backup hears neither of this call nor of its removal.
    before = len(bed.sent)
    bed.delay((primary, backup), ("v", backup))
    bed.begin("c2", "append", 0)
    bed.clocks(STOPPED, "c2")
    bed.sim.cut(backup, "v")
    bed.await_removal(backup)
    bed.run(0.5)
    calls = bed.messages([primary], [backup], before)

    # It is added again, and the transfer and another call are held up too.
    before = len(bed.sent)
    bed.heal()
    bed.await_backup()
    bed.run(0.5)
    transfer = distinct(bed.messages([primary], [backup], before))
    bed.begin("c1", "append", 0)
    bed.run(0.02)

    # The primary's messages reach it first, then the view, and at last a copy of the transfer.
    bed.undelay((primary, backup))
    bed.run(0.5)
    bed.deliver(calls)
    bed.undelay(("v", backup))
    bed.finish("c1")
    bed.run(1)
    bed.deliver_copies(transfer)
    bed.kill(primary)
    bed.call("c1", "get", 0)


def _replaced_backup(bed: _Service) -> None:
    """Catch a primary that counts an acknowledgement from its former backup for a call that the new backup lacks.

    It gets the call and the old replies while it waits for the receipt of a transfer.
    """
    primary, backup, idle = bed.await_pair()
    bed.call("c1", "append", 0)
    bed.delay((idle, primary))
    bed.kill(backup)
    bed.await_pair()
    bed.begin("c1", "append", 0)
    bed.run(0.02)
    bed.deliver_copies(distinct(bed.messages([backup], [primary])))
    bed.deliver(bed.undelay((idle, primary)))
    bed.finish("c1")
    bed.run(1)
    bed.kill(primary)
    bed.call("c2", "get", 0)


# --- random faults, and other orders of events ------------------------------------------------------------


def _churn(node: Any, seed: int) -> None:
    """Look for bugs that no script aims at, with busy clients, an unreliable network, silent servers and old messages."""
    bed = _Service(node, seed)
    bed.keep_busy(CLIENTS, [0])
    for _ in range(4):
        bed.unreliable()
        if seed % 2:
            bed.uneven()
        bed.run(1.5)
        bed.isolate(bed.rng.choice([bed.view[1], bed.view[1], bed.view[2]]) or "s1")
        bed.run(1.5)
        bed.repair()
        late = bed.old_messages(*bed.names)
        bed.deliver_copies(bed.rng.sample(late, min(len(late), 15)))
    bed.read_back()


def _every_order(node: Any, seed: int) -> None:
    """Catch a stale read at a deposed primary, in any order of events that a bounded search reaches.

    The search is steered through a failover stage by stage. Each begins in the state that met the previous `goal`.
    """

    def view(state: Any) -> tuple[Any, ...]:
        return view_of(state["v"])

    def after(number: int) -> Any:
        return lambda state: view(state)[0] > number

    quiet = [("v", "s1"), ("v", "s2"), ("s1", "s2"), ("s2", "s1")]
    stale = [("v", "s1"), ("v", "c2"), ("c2", "v")]
    calm = {"timers": ["v"]}
    stages: list[dict[str, Any]] = [
        # s1 becomes the primary and s2 its backup, and c2 writes.
        {"goal": after(0), "off": {"nodes": ["s2"]}},
        {"goal": lambda state: view(state) == (2, "s1", "s2"), "prune": after(1)},
        {"do": [("c2", ("put", 0, "first"))], "goal": has_replies(1), "off": calm},
        {"goal": lambda state: "first" in repr(vars(state["s2"])), "off": calm},
        # The primary knows of its backup, so its next reply shows that the transfer is complete.
        {"do": [("c2", ("append", 0, "x"))], "goal": has_replies(2), "off": calm},
        # s2 takes over without the knowledge of s1 and c2. Then c1 writes, and both clients read.
        {
            "goal": lambda state: view(state)[1] == "s2",
            "prune": after(2),
            "off": {"nodes": CLIENTS, "links": quiet},
        },
        {"do": [("c1", ("append", 0, "y"))], "goal": has_replies(3), "off": {"nodes": ["s1", "c2"], **calm}},
        {"do": [[("c2", ("get", 0)), ("c1", ("get", 0))]], "off": {"links": stale, **calm}},
    ]
    nodes = {name: untimed(each) for name, each in _nodes(node, 2).items()}
    begin: dict[str, Any] = {"nodes": nodes, "seed": seed}
    for each in stages:
        found = stage(LINEARIZABLE, 3000, timeouts=6, **begin, **each)
        if not found.reached:  # a solution that measures time may not get further without time passing
            return
        begin = {"start": found}


EXERCISE = Exercise(
    name="primary_backup",
    statement=STATEMENT,
    skeleton=SKELETON,
    limits=LIMITS,
    tests=[
        Test(
            "views follow the live servers",
            _views,
            points=2,
            seeds=range(2),
            hint=looks_for("a view that is wrong or overdue as servers fall silent and return"),
        ),
        Test(
            "a view waits for its acknowledgement",
            _acknowledgement,
            seeds=[0],
            hint=looks_for("a backup that takes over without the current state"),
        ),
        Test("clients remember the primary", _few_queries, seeds=[0]),
        Test(
            "a call survives two failovers",
            _failover,
            points=2,
            seeds=[0],
            hint=looks_for(
                "a call that is lost or runs twice when its client has no result yet and the primary changes twice"
            ),
        ),
        Test(
            "a deposed primary does not reply",
            _deposed,
            points=2,
            seeds=[0],
            hint=looks_for("a result from a primary that has been replaced without knowing it"),
        ),
        Test(
            "messages may arrive late",
            _late_messages,
            points=2,
            seeds=[0],
            hint=looks_for(
                "a backup that differs from its primary after messages between them were late or lost"
            ),
        ),
        Test(
            "views may arrive late",
            _late_view,
            seeds=[0],
            hint=looks_for(
                "an old view, ping or other message of an earlier view that does harm in a later one"
            ),
        ),
        Test(
            "random faults",
            _churn,
            points=2,
            seeds=range(5),
        ),
        Test(
            "other orders of events",
            _every_order,
            seeds=[0],
        ),
    ],
)
EXERCISE.tests = with_rules(EXERCISE.tests, view_rules, LINEARIZABLE)
