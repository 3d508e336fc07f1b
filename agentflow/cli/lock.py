"""`agentflow lock`: runs a command under a lock, shows the locks that are held, and frees one."""

from __future__ import annotations

import json
import signal
import sys
import threading
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from agentflow._util.text import visible
from agentflow.cli.ending import Screen, complain, ending
from agentflow.cli.tables import table_of

if TYPE_CHECKING:
    from agentflow.locks import LockInfo

__all__ = ["lock"]

BUSY: Final = 75
"""EX_TEMPFAIL of sysexits.h: try again later."""
FACTS: Final = ("key", "owner", "pid", "token", "acquired_at", "expires_at", "metadata")

lock = typer.Typer(
    help="Run a command under a lock, show the locks that are held, or free one.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
)

_KEY = typer.Argument(metavar="KEY", help="Name of the lock.")
_LOCKS = typer.Option(
    "--locks",
    metavar="URL",
    envvar="AGENTFLOW_LOCKS",
    help="Its database: sqlite:///locks.db, postgresql+psycopg://..., mysql+pymysql://...",
)


@lock.command("run")
@ending
def run(
    key: Annotated[str, _KEY],
    command: Annotated[list[str], typer.Argument(metavar="COMMAND", help="What to run.")],
    locks: Annotated[str, _LOCKS],
    wait: Annotated[
        float, typer.Option(metavar="SECONDS", help="How long to wait for a lock that another has.")
    ] = 0.0,
    keep: Annotated[
        float,
        typer.Option(
            metavar="SECONDS",
            help="Keep the lock at least so long, so that a machine whose clock is late does not run the job again.",
        ),
    ] = 0.0,
    holders: Annotated[int, typer.Option(metavar="N", help="How many may hold the lock at once.")] = 1,
    ttl: Annotated[
        float, typer.Option(metavar="SECONDS", help="How long the lock outlives a machine that dies.")
    ] = 30.0,
    quiet: Annotated[bool, typer.Option("--quiet", help="Say nothing if another has the lock.")] = False,
) -> int:
    """Run COMMAND while holding the lock KEY; if another has it, end with status 75.

    AGENTFLOW_LOCK_TOKEN tells the command its fencing token. If the lock is lost, the command is ended.
    """
    from agentflow.errors import LockHeld, Refused

    if sys.platform == "win32":
        raise Refused(
            "`agentflow lock run` needs fork and signals to end the command when the lock is lost, and Windows has "
            "neither; nothing was run. Use WSL, or hold a lock in Python with af.BlockingLock"
        )
    from agentflow.cli import guarded_command

    guarded = guarded_command.GuardedCommand(command)
    has_begun = False

    def relay(number: int, _: Any) -> None:
        if not has_begun:
            raise SystemExit(128 + number)
        guarded.tell(number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, relay)
    from agentflow.locks import BlockingLock, DistributedLock, LockTable
    from agentflow.locks.request import margin

    database = DistributedLock(locks, ttl_secs=ttl)

    def end(_: str) -> None:
        # Until the lease ends nobody else can have the lock, unless it was taken away.
        guarded.tell(signal.SIGTERM)
        last = threading.Timer(margin(ttl), guarded.kill)
        last.daemon = True
        last.start()

    try:
        LockTable(database).init_schema()
        with BlockingLock(
            database,
            key,
            {"command": command[0]},
            max_duration=wait,
            on_lost=end,
            holders=holders,
            keep_secs=keep,
        ) as held:
            has_begun = True
            return guarded.run({"AGENTFLOW_LOCK": held.key, "AGENTFLOW_LOCK_TOKEN": str(held.token)})
    except LockHeld as error:
        if not quiet:
            complain(LockHeld(str(error).replace("max_duration=", "--wait SECONDS")))
        return BUSY
    finally:
        guarded.kill()
        database.shutdown()


@lock.command("list")
@ending
def list_locks(
    locks: Annotated[str, _LOCKS],
    as_json: Annotated[bool, typer.Option("--json", help="Print a JSON list.")] = False,
) -> int:
    """Show the locks that are held, and who has them."""
    from agentflow.locks import DistributedLock, LockTable

    database = DistributedLock(locks)
    try:
        held = LockTable(database).list_locks()
    finally:
        database.shutdown()
    if as_json:
        print(json.dumps([{name: getattr(info, name) for name in FACTS} for info in held], default=str))
    elif held:
        Screen(highlight=False).print(table_of([_shown(info) for info in held]))
    else:
        print("no lock is held")
    return 0


def _shown(info: LockInfo) -> dict[str, Any]:
    # By the database's clock alone: the two instants are its own, and so is what is left.
    held_s = (info.expires_at - info.acquired_at).total_seconds() - info.remaining_s
    return {
        "key": info.key,
        "owner": info.owner,
        "pid": info.pid,
        "token": info.token,
        "held for": f"{held_s:.0f} s",
        "lease": f"{info.remaining_s:.0f} s left",
        "metadata": "" if info.metadata is None else json.dumps(info.metadata, ensure_ascii=False),
    }


@lock.command("free")
@ending
def free(
    key: Annotated[str, _KEY],
    locks: Annotated[str, _LOCKS],
    reason: Annotated[str | None, typer.Option(help="Why; it is stored beside the lock.")] = None,
) -> int:
    """Take the lock KEY from its holder, whose token is refused from then on."""
    from agentflow.locks import DistributedLock
    from agentflow.runtime.loops import run_sync

    database = DistributedLock(locks)
    try:
        forced = run_sync(database.force_release(key, reason))
    finally:
        database.shutdown()
    print(visible(f"{key} was taken from its holder" if forced else f"nobody holds {key}"))
    return 0
