"""The commands, with their options and what `--help` says of them."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from agentflow import __version__
from agentflow.cli.deploy import deploy
from agentflow.cli.ending import ending
from agentflow.cli.lock import lock
from agentflow.cli.monitoring import monitoring

__all__ = ["app"]

app = typer.Typer(
    name="agentflow",
    help="A cluster you can hold in a notebook.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


_JSON = typer.Option("--json", help="Print one JSON object.")
_LOG_JSON = typer.Option("--log-json", help="Write the log as one JSON object a line, with what tasks log.")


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


@app.command()
@ending
def demo(
    faults: Annotated[bool, typer.Option(help="Kill the leader and a worker while it runs.")] = True,
    seed: Annotated[int, typer.Option(help="Decides the election time-outs and which worker dies.")] = 0,
    masters: Annotated[int, typer.Option(help="How many masters.")] = 3,
    workers: Annotated[int, typer.Option(help="How many workers.")] = 4,
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object and nothing else.")] = False,
    report: Annotated[
        Path | None, typer.Option(help="Write a report to this .html file, which needs no network.")
    ] = None,
) -> int:
    """Find out what this interpreter's standard library leans on, and survive a killed leader on the way."""
    from agentflow.cli.demo import run_demo

    return run_demo(faults=faults, seed=seed, masters=masters, workers=workers, as_json=json, report=report)


@app.command(context_settings={"ignore_unknown_options": True})
@ending
def lab(
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DIR] [OPTIONS OF JUPYTERLAB]...",
            help="Folder for the notebooks, and options for JupyterLab.",
        ),
    ] = None,
) -> int:
    """Put the notebooks into DIR (`agentflow-notebooks` unless given) and open JupyterLab on them.

    What you changed there stays. Options, such as --no-browser, are passed on to JupyterLab.
    """
    from agentflow.cli.lab import run_lab, split_words

    return run_lab(*split_words(words or []))


@app.command()
@ending
def fuzz(
    seeds: Annotated[str, typer.Option(help="Seeds to try: A:B is A up to B - 1.")] = "0:100",
    masters: Annotated[
        int | None, typer.Option(help="Number of masters; by default 3 or 5, depending on the seed.")
    ] = None,
    seconds: Annotated[float, typer.Option(help="Virtual seconds of each run.")] = 30.0,
    nemesis: Annotated[
        str, typer.Option(help="What breaks: kinds of fault separated by commas, all, or none.")
    ] = "all",
    processes: Annotated[
        int | None, typer.Option(help="Number of processes; by default one for each processor.")
    ] = None,
    nightly: Annotated[
        bool, typer.Option("--nightly", help="Try 20,000 seeds, as a run for a night.")
    ] = False,
    shrink: Annotated[
        bool, typer.Option("--shrink", help="Look for fewer faults that cause the same violation.")
    ] = False,
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object and nothing else.")] = False,
) -> int:
    """Let simulated clusters run under faults, a seed each, and judge everything that was promised."""
    from agentflow.cli.fuzz import run_fuzz
    from agentflow.labs.fuzzing import Fuzz

    settings = Fuzz(masters, seconds, nemesis)
    return run_fuzz(
        seeds=seeds, fuzz=settings, processes=processes, nightly=nightly, shrink=shrink, as_json=json
    )


@app.command()
@ending
def grade(
    folder: Annotated[
        Path,
        typer.Argument(metavar="DIR", help="A notebook, .py file, .zip archive or folder for each student."),
    ],
    exercise: Annotated[
        str, typer.Option(help="Name of an exercise, such as paxos, or one of your own as MODULE:NAME.")
    ],
    out: Annotated[
        Path | None, typer.Option(help="Write a row for each student and test to this .csv file.")
    ] = None,
    seeds: Annotated[
        Path | None,
        typer.Option(help="File of hidden seeds; by default the one that AGENTFLOW_SEEDS names, if any."),
    ] = None,
    json: Annotated[bool, _JSON] = False,
) -> int:
    """Grade the submissions in DIR: each runs in a process of its own, with limits."""
    from agentflow.cli.grade import run_grade

    return run_grade(folder, exercise=exercise, out=out, seeds=seeds, as_json=json)


@app.command()
@ending
def certs(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="Folder of the certificates.")],
    nodes: Annotated[
        str, typer.Option(help="Masters, whose names begin with m, and workers, with w: m1,m2,m3,w1.")
    ] = "",
    masters: Annotated[str, typer.Option(help="Masters with other names.")] = "",
    workers: Annotated[str, typer.Option(help="Workers with other names.")] = "",
    clients: Annotated[str, typer.Option(help="People and programs that use the cluster.")] = "",
    name: Annotated[str, typer.Option(help="What a new cluster is called.")] = "cluster",
    days: Annotated[float, typer.Option(help="How long the certificates are valid.")] = 365.0,
    replace_authority: Annotated[
        bool, typer.Option("--replace-authority", help="Take the next of three steps to another authority.")
    ] = False,
    secrets: Annotated[
        bool, typer.Option("--secrets", help="Only print those that are there, as secrets of Kubernetes.")
    ] = False,
) -> int:
    """Make certificates for the nodes of a cluster on several machines, or new ones in their place."""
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
    metavar="[HOST:]PORT", help="Where to serve /metrics, /live and /ready; a port alone is for this machine."
)


@app.command()
@ending
def master(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Its name, as its certificate has it.")],
    peers: Annotated[
        str, typer.Option(help="Where every master listens, this one too: m1=host:port,m2=host:port,...")
    ],
    data: Annotated[Path, typer.Option(help="Folder for its log, on a disk of this machine.")],
    tls: Annotated[Path, typer.Option(help="Folder of its certificate.")],
    listen: Annotated[str, typer.Option(help="Where to listen.")] = "0.0.0.0:6767",
    join: Annotated[
        bool, typer.Option("--join", help="Join masters that are there; cluster.add_master() admits it.")
    ] = False,
    founders: Annotated[
        str,
        typer.Option(
            help="The masters that the cluster began with; another one joins. By default all --peers."
        ),
    ] = "",
    election_timeout_ms: Annotated[
        float, typer.Option(help="Silence of the leader until another is elected; the same for all masters.")
    ] = 1000.0,
    metrics: Annotated[str | None, _METRICS] = None,
    log_json: Annotated[bool, _LOG_JSON] = False,
) -> int:
    """Run a master of a cluster on several machines until it is told to end."""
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
        ready=_say,
        log_json=log_json,
    )


@app.command()
@ending
def worker(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Its name, as its certificate has it.")],
    masters: Annotated[str, typer.Option(help="Where the masters listen: host:port,...")],
    objects: Annotated[
        str, typer.Option(help="Where all machines keep values: s3://bucket/values, file:///mnt/shared, ...")
    ],
    tls: Annotated[Path, typer.Option(help="Folder of its certificate.")],
    listen: Annotated[
        str,
        typer.Option(
            help="Where clients can ask it; by default at the address by which it reaches a master."
        ),
    ] = "",
    group: Annotated[str, typer.Option(help="Tasks of a group run only on its workers.")] = "default",
    slots: Annotated[
        int | None,
        typer.Option(
            min=1, help="How many tasks it runs at once: 4, or one for each core with --executor processes."
        ),
    ] = None,
    gpus: Annotated[int, typer.Option(min=0, help="How many GPUs it offers, as the resource gpu.")] = 0,
    executor: Annotated[
        str,
        typer.Option(
            help="What runs its tasks: threads, processes, or an engine's executor or client as MODULE:NAME."
        ),
    ] = "threads",
    locks: Annotated[
        str | None, typer.Option(help="Database of the locks: postgresql+psycopg://..., mysql+pymysql://...")
    ] = None,
    wait: Annotated[
        float, typer.Option(metavar="SECONDS", help="How long to look for a master that answers.")
    ] = 0.0,
    metrics: Annotated[str | None, _METRICS] = None,
    log_json: Annotated[bool, _LOG_JSON] = False,
) -> int:
    """Run a worker of a cluster on several machines until it is told to end."""
    from agentflow.cli.named_executor import named_executor
    from agentflow.deploy.checks import places_of
    from agentflow.deploy.worker_spec import WorkerSpec
    from agentflow.server.standalone import run_worker
    from agentflow.transport.tcp.addresses import read_address, read_addresses

    return run_worker(
        name,
        masters=read_addresses(masters),
        listen=read_address(listen, free=True) if listen else None,
        spec=WorkerSpec(
            group, slots or places_of(executor), gpu_count=gpus, executor=named_executor(executor)
        ),
        objects=objects,
        locks=locks,
        tls=tls,
        wait_secs=wait,
        metrics=metrics,
        ready=_say,
        log_json=log_json,
    )


app.command()(deploy)
app.command()(monitoring)


_PLACE = typer.Argument(
    metavar="HOME-OR-ADDRESS", help="Folder of a cluster at a home, or where masters listen."
)
_TLS = typer.Option(help="Folder of your certificate, if you name masters.")


@app.command()
@ending
def status(
    place: Annotated[str, _PLACE],
    tls: Annotated[Path | None, _TLS] = None,
    json: Annotated[bool, _JSON] = False,
) -> int:
    """Show the nodes of a cluster that runs, and what is wrong."""
    from agentflow.cli.operate import run_status

    return run_status(place, tls, as_json=json)


@app.command()
@ending
def runs(
    place: Annotated[str, _PLACE],
    tls: Annotated[Path | None, _TLS] = None,
    json: Annotated[bool, _JSON] = False,
) -> int:
    """Show the runs of a cluster that runs."""
    from agentflow.cli.operate import run_runs

    return run_runs(place, tls, as_json=json)


@app.command()
@ending
def watch(
    place: Annotated[str, _PLACE],
    tls: Annotated[Path | None, _TLS] = None,
    listen: Annotated[
        str | None,
        typer.Option(
            metavar="[HOST:]PORT",
            help="Where browsers find it; by default port 6768 of this machine, or a free one.",
        ),
    ] = None,
    control: Annotated[
        bool, typer.Option("--control", help="Let browsers change the cluster: kill nodes, cancel runs.")
    ] = False,
    public_host: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="Name by which others reach it, such as that of a proxy."),
    ] = None,
    no_browser: Annotated[bool, typer.Option("--no-browser", help="Only print the address.")] = False,
) -> int:
    """Show a cluster that runs in a browser, live, until interrupted."""
    from agentflow.cli.watch import run_watch

    return run_watch(
        place,
        tls,
        listen=listen,
        control=control,
        public_host=public_host,
        open_browser=not no_browser,
    )


@app.command()
@ending
def metrics(
    place: Annotated[str, _PLACE],
    tls: Annotated[Path | None, _TLS] = None,
    listen: Annotated[
        str | None,
        typer.Option(metavar="[HOST:]PORT", help="Serve them there for Prometheus, until interrupted."),
    ] = None,
) -> int:
    """Print the metrics of a cluster that runs, in Prometheus' text format."""
    from agentflow.cli.metrics import run_metrics

    return run_metrics(place, tls, listen=listen)


@app.command()
@ending
def stop(place: Annotated[str, _PLACE], tls: Annotated[Path | None, _TLS] = None) -> int:
    """End every node of a cluster; what it has done stays on disk."""
    from agentflow.cli.stop import run_stop

    return run_stop(place, tls)


@app.command()
@ending
def backup(
    place: Annotated[str, _PLACE],
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The new file to write.")],
    tls: Annotated[Path | None, _TLS] = None,
    objects: Annotated[
        str | None,
        typer.Option(help="Where the values are, if you name masters; by default the workers tell it."),
    ] = None,
) -> int:
    """Write the runs, values and keys of a cluster to a file, while it goes on working."""
    from agentflow.cli.backups import run_backup

    return run_backup(place, file, tls=tls, objects=objects)


@app.command()
@ending
def restore(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file of `agentflow backup`.")],
    target: Annotated[
        Path,
        typer.Argument(metavar="DIR", help="A new or empty folder: the home, or for the masters' disks."),
    ],
    masters: Annotated[
        str | None, typer.Option(help="For several machines: the masters to write disks for, m1,m2,m3.")
    ] = None,
    objects: Annotated[
        str | None, typer.Option(help="For several machines: a new place for the values.")
    ] = None,
) -> int:
    """Make a cluster from a backup."""
    from agentflow.cli.backups import run_restore

    return run_restore(file, target, masters=masters, objects=objects)


@app.command()
@ending
def recover(
    place: Annotated[
        Path, typer.Argument(metavar="DIR", help="A stopped home, or the --data folder of a stopped master.")
    ],
    yes: Annotated[
        bool, typer.Option("--yes", help="Do it. Without this, only say what may be lost.")
    ] = False,
) -> int:
    """Make a working cluster from a surviving disk, when a majority of the masters is lost for good."""
    from agentflow.cli.backups import run_recover

    return run_recover(place, is_confirmed=yes)


git = typer.Typer(
    help="Run workflows from git repositories.", no_args_is_help=True, pretty_exceptions_enable=False
)
app.add_typer(git, name="git")
app.add_typer(lock, name="lock")


@git.command("serve")
@ending
def git_serve(
    config: Annotated[
        Path, typer.Option(help="TOML file with the forge, the secrets' files and the workflows.")
    ],
    home: Annotated[Path | None, typer.Option(help="Folder of the cluster, if it is at a home.")] = None,
    masters: Annotated[str, typer.Option(help="Where the masters listen otherwise: host:port,...")] = "",
    tls: Annotated[Path | None, _TLS] = None,
    listen: Annotated[
        str, typer.Option(help="Where to take web hooks: PORT for this machine alone, or HOST:PORT.")
    ] = "9419",
) -> int:
    """Run what is pushed to Gitea or Forgejo, and report the status of each commit."""
    from agentflow.cli.git import run_service

    return run_service(config=config, home=home, masters=masters, tls=tls, listen=listen, say=_say)


def _say(line: str) -> None:
    """Tell whoever started the node, who may read a pipe."""
    typer.echo(line)
    sys.stdout.flush()
