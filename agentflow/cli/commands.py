"""Declares the commands with their options and help. Each imports its implementation late, to keep `--help` fast."""

from __future__ import annotations

import importlib
import os
import sys
from pathlib import Path
from typing import Annotated, Any

import typer

from agentflow import __version__
from agentflow.cli.deploy import deploy, monitoring
from agentflow.cli.exit_status import exits_with_status
from agentflow.cli.help import RootGroup
from agentflow.cli.lock import lock
from agentflow.cli.maelstrom import maelstrom
from agentflow.errors import InvalidConfig

app = typer.Typer(
    name="agentflow",
    cls=RootGroup,
    help="A cluster you can hold in a notebook.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


_LEARN = "Commands to learn and teach"
_SET_UP = "Commands to set up a cluster"
_OPERATE = "Commands to operate a cluster"
_BACK_UP = "Commands to back up and recover"
_AUTOMATE = "Commands to automate jobs"

_JSON = typer.Option("--json", help="Print JSON.")
_LOG_JSON = typer.Option(
    "--log-json", help="Log one JSON object per line, including the log records of tasks."
)


def _version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"agentflow {__version__}")
        raise typer.Exit


@app.callback()
def options(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Print the version and exit.")
    ] = False,
) -> None:
    """A cluster you can hold in a notebook."""


@app.command(rich_help_panel=_LEARN)
@exits_with_status
def demo(
    faults: Annotated[bool, typer.Option(help="Kill the leader and a worker while it runs.")] = True,
    seed: Annotated[
        int, typer.Option(help="Seed for the election timeouts and the choice of worker to kill.")
    ] = 0,
    masters: Annotated[int, typer.Option(help="Number of masters.")] = 3,
    workers: Annotated[int, typer.Option(help="Number of workers.")] = 4,
    json: Annotated[bool, _JSON] = False,
    report: Annotated[
        Path | None, typer.Option(help="Write a self-contained HTML report to this file.")
    ] = None,
) -> int:
    """Analyse the standard library's imports on a cluster while the leader and a worker are killed."""
    from agentflow.cli.demo import run_demo

    return run_demo(faults=faults, seed=seed, masters=masters, workers=workers, as_json=json, report=report)


@app.command(rich_help_panel=_LEARN, context_settings={"ignore_unknown_options": True})
@exits_with_status
def lab(
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DIR] [JUPYTERLAB OPTIONS]...",
            help="Folder for the notebooks, and options for JupyterLab.",
        ),
    ] = None,
) -> int:
    """Copy the notebooks to DIR (default: agentflow-notebooks) and open them in JupyterLab.

    Files that you changed are not overwritten. Other options, such as --no-browser, are passed to JupyterLab.
    """
    from agentflow.cli.lab import run_lab, split_words

    return run_lab(*split_words(words or []))


@app.command(rich_help_panel=_LEARN)
@exits_with_status
def fuzz(
    seeds: Annotated[str, typer.Option(help="Range of seeds; A:B excludes B.")] = "0:100",
    masters: Annotated[
        int | None, typer.Option(help="Number of masters; by default 3 or 5, depending on the seed.")
    ] = None,
    seconds: Annotated[float, typer.Option(help="Virtual seconds per run.")] = 30.0,
    nemesis: Annotated[
        str, typer.Option(help="Comma-separated kinds of fault to inject, all, or none.")
    ] = "all",
    processes: Annotated[
        int | None, typer.Option(help="Number of processes; by default one per CPU.")
    ] = None,
    nightly: Annotated[bool, typer.Option("--nightly", help="Run 20,000 seeds.")] = False,
    shrink: Annotated[
        bool, typer.Option("--shrink", help="Look for fewer faults that cause the same violation.")
    ] = False,
    json: Annotated[bool, _JSON] = False,
) -> int:
    """Run simulated clusters under random faults, one per seed, and check their invariants."""
    from agentflow.cli.fuzz import run_fuzz
    from agentflow.labs.fuzzing import Fuzz

    settings = Fuzz(masters, seconds, nemesis)
    return run_fuzz(
        seeds=seeds, fuzz=settings, processes=processes, nightly=nightly, shrink=shrink, as_json=json
    )


@app.command(rich_help_panel=_LEARN)
@exits_with_status
def workload(
    name: Annotated[
        str,
        typer.Argument(
            metavar="WORKLOAD",
            help="echo, unique-ids, broadcast, g-set, g-counter, pn-counter, kafka, lin-kv, txn-list-append or "
            "txn-rw-register.",
        ),
    ],
    command: Annotated[
        list[str],
        typer.Argument(metavar="COMMAND", help="After --, the program of a node and its arguments."),
    ],
    nodes: Annotated[
        int | None, typer.Option(help="Number of processes, named from n1; by default 5.")
    ] = None,
    node_count: Annotated[int | None, typer.Option(help="The same, but named from n0.")] = None,
    seconds: Annotated[
        float, typer.Option("--seconds", "--time-limit", help="How long the clients invoke operations.")
    ] = 20,
    rate: Annotated[float, typer.Option(help="Operations per second of all clients together.")] = 50,
    concurrency: Annotated[
        int | None, typer.Option(help="Number of clients; by default one per node.")
    ] = None,
    latency: Annotated[
        str | None,
        typer.Option(
            metavar="MS", help="Milliseconds between nodes, such as 100 or 50:150; by default 1:10."
        ),
    ] = None,
    topology: Annotated[
        str | None,
        typer.Option(help="For broadcast: grid (the default), line, total, tree2, tree3 or tree4."),
    ] = None,
    faults: Annotated[
        str | None, typer.Option(help="Comma-separated kinds of fault, such as partition,kill,pause,loss.")
    ] = None,
    consistency: Annotated[
        str | None, typer.Option(help="The model for transactions; by default strict-serializable.")
    ] = None,
    availability: Annotated[
        float | None, typer.Option(help="Fraction of the operations that must be served; 1 requires all.")
    ] = None,
    timeout: Annotated[
        float | None,
        typer.Option(help="Seconds that a client waits for a reply; by default 5, or 1 for lin-kv."),
    ] = None,
    recovery: Annotated[float, typer.Option(help="Seconds without faults before the final reads.")] = 10,
    seed: Annotated[int, typer.Option(help="Seed for the operations, the faults and the latencies.")] = 0,
    report: Annotated[
        Path | None, typer.Option(help="Write a self-contained .html report, or .json, to this file.")
    ] = None,
    store: Annotated[
        Path | None,
        typer.Option(help="Leave a folder with the nodes' stderr, the history and the report here."),
    ] = None,
    json: Annotated[bool, _JSON] = False,
) -> int:
    """Test a program that speaks Maelstrom's protocol, with one process for each node.

    The exit status is 0 if the run is valid, 1 if it violates a property, and 2 if it could not be judged.
    """
    from agentflow.cli.workload import run_workload

    return run_workload(
        name,
        command,
        nodes=nodes,
        node_count=node_count,
        store=store,
        seconds=seconds,
        rate=rate,
        concurrency=concurrency,
        latency=latency,
        topology=topology,
        faults=faults,
        consistency=consistency,
        availability=availability,
        timeout=timeout,
        recovery=recovery,
        seed=seed,
        report=report,
        as_json=json,
    )


@app.command(rich_help_panel=_LEARN)
@exits_with_status
def grade(
    folder: Annotated[
        Path,
        typer.Argument(metavar="DIR", help="A notebook, .py file, .zip archive or folder for each student."),
    ],
    exercise: Annotated[
        str, typer.Option(help="Name of an exercise, such as paxos, or MODULE:NAME for a custom one.")
    ],
    out: Annotated[
        Path | None, typer.Option(help="Write a row for each student and test to this .csv file.")
    ] = None,
    seeds: Annotated[
        Path | None,
        typer.Option(help="File of hidden seeds; by default AGENTFLOW_SEEDS, if set."),
    ] = None,
    json: Annotated[bool, _JSON] = False,
) -> int:
    """Grade the submissions in DIR, each in a separate process with resource limits."""
    from agentflow.cli.grade import run_grade

    return run_grade(folder, exercise=exercise, out=out, seeds=seeds, as_json=json)


@app.command(rich_help_panel=_SET_UP)
@exits_with_status
def certs(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="Folder of the certificates.")],
    nodes: Annotated[
        str, typer.Option(help="Masters (names starting with m) and workers (with w): m1,m2,m3,w1.")
    ] = "",
    masters: Annotated[str, typer.Option(help="Masters with other names.")] = "",
    workers: Annotated[str, typer.Option(help="Workers with other names.")] = "",
    clients: Annotated[str, typer.Option(help="Names of the clients.")] = "",
    name: Annotated[str, typer.Option(help="Name of a new cluster.")] = "cluster",
    days: Annotated[float, typer.Option(help="Validity of the certificates in days.")] = 365.0,
    replace_authority: Annotated[
        bool,
        typer.Option(
            "--replace-authority",
            help="Perform the next of the three steps that replace the certificate authority.",
        ),
    ] = False,
    secrets: Annotated[
        bool, typer.Option("--secrets", help="Print the existing certificates as Kubernetes secrets.")
    ] = False,
) -> int:
    """Create or renew the TLS certificates of a cluster on several machines."""
    from agentflow.cli.certs import run_certs, show_secrets

    if secrets:
        return show_secrets(folder)
    return run_certs(
        folder,
        nodes=nodes,
        masters=masters,
        workers=workers,
        clients=clients,
        name=name,
        days=days,
        replace_authority=replace_authority,
    )


_METRICS = typer.Option(
    metavar="[HOST:]PORT", help="Address for /metrics, /live and /ready; a port alone binds to localhost."
)


@app.command(rich_help_panel=_SET_UP)
@exits_with_status
def master(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the node, as in its certificate.")],
    peers: Annotated[
        str, typer.Option(help="Addresses of all masters, including this one: m1=host:port,m2=host:port,...")
    ],
    data: Annotated[Path, typer.Option(help="Folder for the Raft log, on a local disk.")],
    tls: Annotated[Path, typer.Option(help="Folder with the node's certificate.")],
    listen: Annotated[str, typer.Option(help="Address to listen on.")] = "0.0.0.0:6767",
    join: Annotated[
        bool, typer.Option("--join", help="Join an existing cluster; admit it with cluster.add_master().")
    ] = False,
    founders: Annotated[
        str,
        typer.Option(
            help="The initial masters of the cluster; any other master joins. By default all of --peers."
        ),
    ] = "",
    election_timeout_ms: Annotated[
        float,
        typer.Option(help="Time without a heartbeat before an election starts; the same for all masters."),
    ] = 1000.0,
    metrics: Annotated[str | None, _METRICS] = None,
    log_json: Annotated[bool, _LOG_JSON] = False,
) -> int:
    """Run a master of a cluster on several machines."""
    from agentflow.cli.certs import names_in
    from agentflow.server.standalone import run_master
    from agentflow.transport.tcp.addresses import named_addresses, read_address

    return run_master(
        name,
        listen=read_address(listen, free=True),
        peers=named_addresses(peers),
        data=data,
        tls=tls,
        join=join,
        founders=names_in(founders),
        election_timeout_ms=election_timeout_ms,
        metrics=metrics,
        ready=_print_line,
        log_json=log_json,
    )


@app.command(rich_help_panel=_SET_UP)
@exits_with_status
def worker(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the node, as in its certificate.")],
    masters: Annotated[str, typer.Option(help="Addresses of the masters: host:port,...")],
    objects: Annotated[
        str,
        typer.Option(help="Object store shared by all machines: s3://bucket/values, file:///mnt/shared, ..."),
    ],
    tls: Annotated[Path, typer.Option(help="Folder with the node's certificate.")],
    listen: Annotated[
        str,
        typer.Option(help="Address for clients; by default the local address that reaches a master."),
    ] = "",
    group: Annotated[
        str, typer.Option(help="Worker group; tasks of a group run only on its workers.")
    ] = "default",
    dedicated: Annotated[bool, typer.Option("--dedicated", help="Run only the tasks of its group.")] = False,
    slots: Annotated[
        int | None,
        typer.Option(
            min=1, help="Concurrent tasks; by default 4, or one per core with --executor processes."
        ),
    ] = None,
    gpus: Annotated[int, typer.Option(min=0, help="Number of GPUs, offered as the resource gpu.")] = 0,
    cores: Annotated[float, typer.Option(help="Cores for its load, offered as the resource cpu.")] = 4.0,
    resource: Annotated[
        list[str] | None, typer.Option(metavar="NAME=AMOUNT", help="For tasks with resources=; repeatable.")
    ] = None,
    attribute: Annotated[
        list[str] | None, typer.Option(metavar="NAME=VALUE", help="For tasks with requires=; repeatable.")
    ] = None,
    executor: Annotated[
        str,
        typer.Option(help="threads, processes, or MODULE:NAME of an executor or Dask client."),
    ] = "threads",
    locks: Annotated[
        str | None,
        typer.Option(
            envvar="AGENTFLOW_LOCKS", help="Lock database: postgresql+psycopg://..., mysql+pymysql://..."
        ),
    ] = None,
    wait: Annotated[
        float,
        typer.Option(
            metavar="SECONDS",
            help="How long to wait for a master to respond. With it, an unavailable store is awaited for 5 minutes.",
        ),
    ] = 0.0,
    metrics: Annotated[str | None, _METRICS] = None,
    log_json: Annotated[bool, _LOG_JSON] = False,
) -> int:
    """Run a worker of a cluster on several machines."""
    from agentflow.backends.checks import checked_spec, slots_of
    from agentflow.backends.worker_spec import WorkerSpec
    from agentflow.cli.worker_options import read_attributes, read_resources
    from agentflow.server.standalone import run_worker
    from agentflow.transport.tcp.addresses import read_address, read_addresses

    # A console script lacks this entry, unlike `python -m`. Tasks and --executor import from it.
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    spec = WorkerSpec(
        group,
        slots or slots_of(executor),
        cpu_cores=cores,
        gpu_count=gpus,
        resources=read_resources(resource or (), has_gpus=gpus > 0),
        attributes=read_attributes(attribute or ()),
        executor=named_executor(executor),
        dedicated=dedicated,
    )
    return run_worker(
        name,
        masters=read_addresses(masters),
        listen=read_address(listen, free=True) if listen else None,
        spec=checked_spec(spec),
        objects=objects,
        locks=locks,
        tls=tls,
        wait_secs=wait,
        metrics=metrics,
        ready=_print_line,
        log_json=log_json,
    )


app.command(rich_help_panel=_SET_UP)(deploy)
app.command(rich_help_panel=_SET_UP)(monitoring)


_PLACE = typer.Argument(
    metavar="HOME-OR-ADDRESS", help="Home folder of the cluster, or addresses of its masters."
)
_TLS = typer.Option(help="Folder with your certificate; required with addresses.")


@app.command(rich_help_panel=_OPERATE)
@exits_with_status
def status(
    place: Annotated[str, _PLACE],
    tls: Annotated[Path | None, _TLS] = None,
    json: Annotated[bool, _JSON] = False,
) -> int:
    """Show the nodes of a running cluster and diagnose problems."""
    from agentflow.cli.operate import run_status

    return run_status(place, tls, as_json=json)


@app.command(rich_help_panel=_OPERATE)
@exits_with_status
def runs(
    place: Annotated[str, _PLACE],
    tls: Annotated[Path | None, _TLS] = None,
    json: Annotated[bool, _JSON] = False,
) -> int:
    """List the runs of a running cluster."""
    from agentflow.cli.operate import run_runs

    return run_runs(place, tls, as_json=json)


@app.command(rich_help_panel=_OPERATE)
@exits_with_status
def logs(
    place: Annotated[str, _PLACE],
    run: Annotated[str | None, typer.Argument(metavar="[RUN]", help="Id of a run; by default all.")] = None,
    task: Annotated[
        str | None, typer.Argument(metavar="[TASK]", help="Id of a task; by default all.")
    ] = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing until RUN finishes, or until interrupted.")
    ] = False,
    tls: Annotated[Path | None, _TLS] = None,
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object per line.")] = False,
) -> int:
    """Print what tasks have printed or logged, including those that are still running."""
    from agentflow.cli.logs import run_logs

    return run_logs(place, run, task, tls, follow=follow, as_json=json)


@app.command(rich_help_panel=_OPERATE)
@exits_with_status
def watch(
    place: Annotated[str, _PLACE],
    tls: Annotated[Path | None, _TLS] = None,
    listen: Annotated[
        str | None,
        typer.Option(
            metavar="[HOST:]PORT",
            help="Address to listen on; by default localhost:6768, or a free port.",
        ),
    ] = None,
    control: Annotated[
        bool, typer.Option("--control", help="Allow browsers to kill nodes and cancel or retry runs.")
    ] = False,
    values: Annotated[
        bool, typer.Option("--values", help="Show the arguments and results of tasks, and what agents send.")
    ] = False,
    public_host: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="Public host name, for example that of a proxy."),
    ] = None,
    no_browser: Annotated[bool, typer.Option("--no-browser", help="Only print the address.")] = False,
) -> int:
    """Serve a live dashboard of a running cluster."""
    from agentflow.cli.operate import run_watch

    return run_watch(
        place,
        tls,
        listen=listen,
        control=control,
        values=values,
        public_host=public_host,
        open_browser=not no_browser,
    )


@app.command(rich_help_panel=_OPERATE)
@exits_with_status
def metrics(
    place: Annotated[str, _PLACE],
    tls: Annotated[Path | None, _TLS] = None,
    listen: Annotated[
        str | None,
        typer.Option(metavar="[HOST:]PORT", help="Serve the metrics at this address until interrupted."),
    ] = None,
) -> int:
    """Print or serve the Prometheus metrics of a running cluster."""
    from agentflow.cli.operate import run_metrics

    return run_metrics(place, tls, listen=listen)


@app.command(rich_help_panel=_OPERATE)
@exits_with_status
def stop(place: Annotated[str, _PLACE], tls: Annotated[Path | None, _TLS] = None) -> int:
    """Stop all nodes of a cluster. Its runs and results stay on disk."""
    from agentflow.cli.stop import run_stop

    return run_stop(place, tls)


@app.command(rich_help_panel=_OPERATE)
@exits_with_status
def prune(
    place: Annotated[str, _PLACE],
    older_than: Annotated[
        str | None,
        typer.Option(metavar="AGE", help="Delete runs and rotated logs older than this: 12h, 30d, 2w."),
    ] = None,
    keep_bytes: Annotated[
        str | None,
        typer.Option(metavar="SIZE", help="Keep only the latest runs that fit in this: 500MB, 2GB."),
    ] = None,
    keep_runs: Annotated[
        int | None, typer.Option(min=0, help="Keep only this many of the latest runs.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List the runs, and delete nothing.")] = False,
    tls: Annotated[Path | None, _TLS] = None,
) -> int:
    """Delete old finished runs, with their results.

    At a home, the runs that open programs have submitted or attached are kept. A stopped home stays stopped.
    """
    from agentflow.cli.prune import run_prune

    return run_prune(
        place, tls, older_than=older_than, keep_bytes=keep_bytes, keep_runs=keep_runs, is_dry=dry_run
    )


@app.command(rich_help_panel=_BACK_UP)
@exits_with_status
def backup(
    place: Annotated[str, _PLACE],
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The new file to write.")],
    tls: Annotated[Path | None, _TLS] = None,
    objects: Annotated[
        str | None,
        typer.Option(help="Object store, with addresses; by default the one that the workers report."),
    ] = None,
) -> int:
    """Back up the runs, values and keys of a cluster without stopping it."""
    from agentflow.cli.backups import run_backup

    return run_backup(place, file, tls=tls, objects=objects)


@app.command(rich_help_panel=_BACK_UP)
@exits_with_status
def restore(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file written by `agentflow backup`.")],
    target: Annotated[
        Path,
        typer.Argument(metavar="DIR", help="A new or empty folder for the home, or for the masters' disks."),
    ],
    masters: Annotated[
        str | None, typer.Option(help="For several machines: the masters to write disks for, m1,m2,m3.")
    ] = None,
    objects: Annotated[
        str | None, typer.Option(help="For several machines: a new object store for the values.")
    ] = None,
) -> int:
    """Create a cluster from a backup."""
    from agentflow.cli.backups import run_restore

    return run_restore(file, target, masters=masters, objects=objects)


@app.command(rich_help_panel=_BACK_UP)
@exits_with_status
def recover(
    place: Annotated[
        Path, typer.Argument(metavar="DIR", help="A stopped home, or the --data folder of a stopped master.")
    ],
    yes: Annotated[
        bool, typer.Option("--yes", help="Recover. Without this option, only print what may be lost.")
    ] = False,
) -> int:
    """Rebuild a cluster from a surviving disk after a majority of masters is lost."""
    from agentflow.cli.backups import run_recover

    return run_recover(place, is_confirmed=yes)


git = typer.Typer(
    help="Run workflows from git repositories.", no_args_is_help=True, pretty_exceptions_enable=False
)
app.add_typer(maelstrom, name="maelstrom", rich_help_panel=_LEARN)
app.add_typer(git, name="git", rich_help_panel=_AUTOMATE)
app.add_typer(lock, name="lock", rich_help_panel=_AUTOMATE)


@git.command("serve")
@exits_with_status
def git_serve(
    config: Annotated[
        Path, typer.Option(help="TOML file that configures the git server, secrets and workflows.")
    ],
    home: Annotated[Path | None, typer.Option(help="Home folder of the cluster.")] = None,
    masters: Annotated[
        str, typer.Option(help="Addresses of the masters, instead of --home: host:port,...")
    ] = "",
    tls: Annotated[Path | None, _TLS] = None,
    listen: Annotated[
        str, typer.Option(help="Address for webhooks: HOST:PORT, or PORT for localhost.")
    ] = "9419",
) -> int:
    """Run workflows on pushes to Gitea or Forgejo, and report a status for each commit."""
    from agentflow.cli.git import run_service

    return run_service(config=config, home=home, masters=masters, tls=tls, listen=listen, say=_print_line)


def named_executor(text: str) -> Any:
    """Return the executor that `--executor` names: a built-in name, or an object imported from a module.

    Parameters
    ----------
    text : str
        "threads", "processes", or "module:name".

    Examples
    --------
    >>> named_executor("threads"), named_executor("os:getpid")
    ('threads', <built-in function getpid>)
    """
    module, colon, name = text.partition(":")
    if not colon:
        return text
    try:
        return getattr(importlib.import_module(module), name)
    except Exception as error:  # the module is the user's, and may raise anything
        raise InvalidConfig(
            f"--executor {text} cannot be used: {error}; write MODULE:NAME", field="executor"
        ) from error


def _print_line(line: str) -> None:
    """Print a line and flush it, because the parent process may be waiting for it on a pipe."""
    typer.echo(line)
    sys.stdout.flush()
