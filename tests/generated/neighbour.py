"""A second program, which uses the same home or Dask while a generated program does.

It has its own folder and variables, and its own module called `toolbox`. It keeps submitting calls that report all three.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import probes
from comparing import require

TOOLBOX = """\
import os, time

def whereabouts():
    time.sleep(0.005)
    import only_next_door, toolbox
    return [toolbox.OWNER, os.path.isfile("only_next_door.py"), os.environ.get("GENERATED_RATE")]

OWNER = "neighbour"
"""

PROGRAM = """\
import contextlib, sys, threading
import agentflow as af, only_next_door, toolbox

def answers(cluster, count):
    run = cluster.map(lambda _: toolbox.whereabouts()[:count], range(4))
    try:
        return run.result()
    finally:
        run.release()

kind, place = sys.argv[1:]
(reader := threading.Thread(target=sys.stdin.read, daemon=True)).start()
with contextlib.ExitStack() as stack:
    if kind == "home":
        settings, wanted = {"home": place}, ["neighbour", True, "next door"]
    else:
        from distributed import Client
        settings, wanted = {"masters": 1, "executor": stack.enter_context(Client(place))}, ["neighbour"]
    cluster = stack.enter_context(af.Cluster(**settings))
    while True:
        if (got := answers(cluster, len(wanted))) != [wanted] * 4:
            sys.exit(f"the second program got {got}, not {wanted}")
        if not reader.is_alive():
            break
        print(flush=True)
"""


@contextlib.contextmanager
def neighbour(cluster):
    """Run the second program for the duration of the block, and require that it gets its own answers."""
    if probes.trial.is_oracle:
        yield
        return
    is_home = hasattr(cluster, "home")
    place = ["home", cluster.home.folder] if is_home else ["dask", probes.dask_client().scheduler.address]
    with tempfile.TemporaryDirectory() as folder:
        for name, text in {"toolbox": TOOLBOX, "only_next_door": "", "program": PROGRAM}.items():
            Path(folder, f"{name}.py").write_text(text)
        process = subprocess.Popen(
            [sys.executable, "program.py", *place],
            cwd=folder,
            env=os.environ | {"GENERATED_RATE": "next door"},
            text=True,
            **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
        )
        try:
            process.stdout.readline()  # it has had its first answers
            yield
        finally:
            _, errors = process.communicate()
    require(process.returncode == 0, "second program", errors[-1000:])
