"""The testbed of the lab on a linearizable store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from agentflow.core.record import Record
from agentflow.labs.exercises.long_waits import STOPPED
from agentflow.labs.exercises.testbed import HEARTBEAT_SECS, Testbed

CLIENTS: Final = ("c1", "c2", "c3")


class StoreTestbed(Testbed):
    """Servers, and clients that have each made a call."""

    def __init__(self, node: Any, seed: int, size: int = 3, clients: Sequence[str] = CLIENTS) -> None:
        self.servers = [f"s{number}" for number in range(1, size + 1)]
        nodes = dict.fromkeys(self.servers, node.Server) | dict.fromkeys(clients, node.Client)
        super().__init__(seed, nodes, [self.servers])
        for client in clients:
            self.call(client, "append", 0)
        self.servers = self.elect(self.servers)
        """The first leader, then the others."""
        self._types_before_reads = {each.type for each in self.sent}

    def hold(self, sources: Sequence[str], destinations: Sequence[str]) -> None:
        """Let the next messages on these links arrive only through `deliver_copies`."""
        self.delay(*_links(sources, destinations))

    def separate(self, side: Sequence[str], other: Sequence[str]) -> None:
        """Hold the messages between two sides, and stop the clocks of the first, so that it does not notice."""
        self.clocks(STOPPED, *side)
        self.hold(side, other)
        self.hold(other, side)

    def connect(self, side: Sequence[str], other: Sequence[str]) -> None:
        """Let the next messages between two sides pass, and start the clocks of the first."""
        self.clocks(1, *side)
        links = {*_links(side, other), *_links(other, side)}
        self.undelay(*(link for link in self._delayed if link in links))

    def held_call(self, client: str, function: str, *servers: str) -> list[Record]:
        """Start an operation, and return its attempts at these servers. No attempt arrives until `connect`."""
        since = len(self.sent)
        self.hold([client], self.servers)
        self.begin(client, function, 0)
        self.until(lambda: all(self.messages([client], [name], since) for name in servers), 3)
        self.clocks(STOPPED, client)
        return self.messages([client], servers, since)

    def is_for_reads(self, message: Record) -> bool:
        """Return whether a message has a type that the first election and writes did not need."""
        return message.type not in self._types_before_reads

    def let_reads_overtake(self, source: str, destination: str) -> None:
        """For a while, deliver on a link only the messages for reads; then the others."""
        link = (source, destination)
        overtaken = []
        for _ in range(3):
            self.delay(link)
            self.run(HEARTBEAT_SECS / 2)
            for each in self.undelay(link):
                if self.is_for_reads(each):
                    self.deliver_copies([each])
                else:
                    overtaken.append(each)
        self.deliver_copies(overtaken)

    def promote(self, name: str, voters: Sequence[str]) -> None:
        """Run until a server or one of its voters is elected. It is very likely the server, but need not be."""
        self.connect([name], voters)
        self.clocks(0.1, *voters)  # with PreVote, a voter whose clock stands still never gives up its leader
        self.until(lambda: self.raft.leader([name, *voters]), 12)
        self.clocks(1, *voters)

    def recover(self) -> None:
        """End all faults, and wait for the operations in progress."""
        self.connect(self.names, self.names)
        self.repair()
        self.finish(*CLIENTS)
        self.separate_operations()

    def expect_short_logs(self) -> None:
        """Fail if a log is too long, and stays so while the servers are idle."""
        replicas = self.raft.replicas
        self.until(lambda: all(len(each.log) <= 20 for each in replicas.values()), 1)
        for name, replica in replicas.items():
            self.require(len(replica.log) <= 20, f"the log of {name} has {len(replica.log)} entries")


def _links(sources: Sequence[str], destinations: Sequence[str]) -> list[tuple[str, str]]:
    return [
        (source, destination) for source in sources for destination in destinations if source != destination
    ]
