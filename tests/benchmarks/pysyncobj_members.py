"""PySyncObj as three processes on loopback, without a journal.

Commands are submitted either from a process that is not a member, as for agentflow and etcd, or from the
leader's process, where they are cheapest. Each window uses the faster of PySyncObj's two ways to send
entries: immediately for a single command, and in batches for many.

As a program it runs one member, which reads one command per line from its standard input and prints one
line in reply:

    python tests/benchmarks/pysyncobj_members.py at-once|batches OWN-ADDRESS ADDRESS ADDRESS
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Callable, Iterator

from bench_raft import commits_at, ports, pysyncobj_member, wait
from paired_rounds import Measures, needs


class Members:
    """Three members that live as long as the `with`."""

    def __init__(self, sending: str) -> None:
        self.sending = sending

    def __enter__(self) -> Members:
        self.addresses = addresses = ports(3)
        self._running = [
            subprocess.Popen(
                [sys.executable, __file__, self.sending, own, *(each for each in addresses if each != own)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,  # it warns of its own log there
                text=True,
            )
            for own in addresses
        ]
        try:
            wait(lambda: sorted(self._roles()) == ["follower", "follower", "leader"])
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        for member in self._running:
            member.communicate()

    def _roles(self) -> list[str]:
        return [ask(member, "role") for member in self._running]

    def commits_at_leader(self, window: int, seconds: float) -> float:
        """Commits a second for a client in the leader's process with so many commands open."""
        leader = self._running[self._roles().index("leader")]
        return float(ask(leader, f"commits {window} {seconds}"))


def ask(member: subprocess.Popen[str], request: str) -> str:
    """Give a member a line, and wait for its answer."""
    assert member.stdin is not None
    assert member.stdout is not None
    member.stdin.write(f"{request}\n")
    member.stdin.flush()
    return member.stdout.readline().strip()


@contextlib.contextmanager
def from_outside(members: Members) -> Iterator[Callable[[int, float], float]]:
    """Commits a second for a client in this process, which takes no part in elections and counts for no majority."""
    client = pysyncobj_member(None, members.addresses, batch=members.sending == "batches")
    try:
        wait(client._isReady)
        yield lambda window, seconds: commits_at(client, window, seconds).wall
    finally:
        client.destroy()


@contextlib.contextmanager
def pysyncobj(seconds: float, *, at_leader: bool) -> Iterator[Measures]:
    """Commits a second."""
    needs("pysyncobj")
    with contextlib.ExitStack() as stack:
        single, many = [
            members.commits_at_leader if at_leader else stack.enter_context(from_outside(members))
            for members in (stack.enter_context(Members(sending)) for sending in ("at-once", "batches"))
        ]
        yield {"commits 1": lambda: single(1, seconds), "commits many": lambda: many(20_000, seconds)}


def main() -> None:
    """Be a member, and answer until the input ends."""
    sending, own, *others = sys.argv[1:]
    member = pysyncobj_member(own, others, batch=sending == "batches")
    for line in sys.stdin:
        match line.split():
            case ["role"] if not member._isReady():
                answer: object = "starting"
            case ["role"]:
                answer = "leader" if member._isLeader() else "follower"
            case ["commits", window, seconds]:
                answer = commits_at(member, int(window), float(seconds)).wall
            case _:
                raise SystemExit(f"there is no such request: {line!r}")
        print(answer, flush=True)
    member.destroy()


if __name__ == "__main__":
    main()
