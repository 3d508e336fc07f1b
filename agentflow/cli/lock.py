"""`agentflow lock`: runs a command under a lock, lists locks, or releases one by force."""

from __future__ import annotations

import json
import signal
import sys
import threading
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from agentflow._util.text import visible
from agentflow.cli.exit_status import exits_with_status, report_error
from agentflow.cli.output import TextConsole, table_of

if TYPE_CHECKING:
    from agentflow.locks import LockInfo


BUSY: Final = 75
"""EX_TEMPFAIL of sysexits.h: try again later."""
JSON_FIELDS: Final = ("key", "owner", "pid", "token", "acquired_at", "expires_at", "metadata")

lock = typer.Typer(
    help="Run a command under a lock, list locks, or release one by force.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
)

_KEY = typer.Argument(metavar="KEY", help="Name of the lock.")
_LOCKS = typer.Option(
    "--locks",
    metavar="URL",
    envvar="AGENTFLOW_LOCKS",
    help="Lock database: sqlite:///locks.db, postgresql+psycopg://..., mysql+pymysql://...",
)


@lock.command("run")
@exits_with_status
def run(
    key: Annotated[str, _KEY],
    command: Annotated[list[str], typer.Argument(metavar="COMMAND", help="The command and its arguments.")],
    locks: Annotated[str, _LOCKS],
    wait: Annotated[
        float, typer.Option(metavar="SECONDS", help="How long to wait if the lock is held.")
    ] = 0.0,
    keep: Annotated[
        float,
        typer.Option(
            metavar="SECONDS",
            help="Minimum time to hold the lock, so that a machine with a slow clock does not repeat the job.",
        ),
    ] = 0.0,
    holders: Annotated[int, typer.Option(metavar="N", help="Maximum number of concurrent holders.")] = 1,
    ttl: Annotated[
        float,
        typer.Option(metavar="SECONDS", help="Lease duration: how long the lock outlives a crashed holder."),
    ] = 30.0,
    quiet: Annotated[bool, typer.Option("--quiet", help="Print nothing if the lock is held.")] = False,
) -> int:
    """Run COMMAND while holding the lock KEY. Exit with status 75 if the lock is held.

    The fencing token is in AGENTFLOW_LOCK_TOKEN. If the lock is lost, the command is terminated.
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
        guarded.send_signal(number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, relay)
    from agentflow.locks import BlockingLock, DistributedLock, LockTable
    from agentflow.locks.request import margin

    database = DistributedLock(locks, ttl_secs=ttl)

    def end(_: str) -> None:
        # The lease is still valid for a moment, unless it was released by force, so allow a clean exit.
        guarded.send_signal(signal.SIGTERM)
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
            report_error(LockHeld(str(error).replace("max_duration=", "--wait SECONDS")))
        return BUSY
    finally:
        guarded.kill()
        database.shutdown()


@lock.command("list")
@exits_with_status
def list_locks(
    locks: Annotated[str, _LOCKS],
    as_json: Annotated[bool, typer.Option("--json", help="Print a JSON list.")] = False,
) -> int:
    """List the held locks and their owners."""
    from agentflow.locks import DistributedLock, LockTable

    database = DistributedLock(locks)
    try:
        held = LockTable(database).list_locks()
    finally:
        database.shutdown()
    if as_json:
        print(json.dumps([{name: getattr(info, name) for name in JSON_FIELDS} for info in held], default=str))
    elif held:
        TextConsole(highlight=False).print(table_of([_shown(info) for info in held]))
    else:
        print("no lock is held")
    return 0


def _shown(info: LockInfo) -> dict[str, Any]:
    # All three values come from the database's clock, so the local clock does not matter.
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
@exits_with_status
def free(
    key: Annotated[str, _KEY],
    locks: Annotated[str, _LOCKS],
    reason: Annotated[str | None, typer.Option(help="A reason to store with the lock.")] = None,
) -> int:
    """Release the lock KEY by force. The holder's token is rejected from then on."""
    from agentflow.locks import DistributedLock
    from agentflow.runtime.loops import run_sync

    database = DistributedLock(locks)
    try:
        forced = run_sync(database.force_release(key, reason))
    finally:
        database.shutdown()
    print(visible(f"{key} was released by force" if forced else f"{key} is not held"))
    return 0
