"""The process that runs programs, each first on the oracle and then on a cluster; `campaign.Interpreter` starts it.

It reads one JSON request per line, and answers with null or with the kind and the details of a failure.
"""

import builtins
import contextlib
import faulthandler
import gc
import json
import logging
import os
import sys
import tempfile
import threading
import time
import traceback
import types
import warnings
from pathlib import Path
from unittest import mock

import leaks
import probes
import sequential
import thresholds
from comparing import Wrong, require
from programs import SEPARATOR

import agentflow as af


def main(mode):
    # Programs print, and start processes that must not inherit the two pipes.
    requests, answers = os.fdopen(os.dup(0)), os.fdopen(os.dup(1), "w")
    for descriptor in (0, 1):
        os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
    faulthandler.enable()
    execute = {"script": as_script, "ipython": in_ipython}[mode]
    for line in requests:
        request = json.loads(line)
        with watchdog(request["timeout"]):
            failure = judge(request["source"], execute)
        print(json.dumps(failure), file=answers, flush=True)
        # A collection of all imported modules would take longer than a program.
        gc.collect()
        gc.freeze()


@contextlib.contextmanager
def watchdog(secs):
    """Print the stacks of all threads and exit, if the block takes too long."""

    def give_up():
        os.write(2, b"Timeout (the program has not ended)\n")
        faulthandler.dump_traceback(2)
        os._exit(1)

    timer = threading.Timer(secs, give_up)
    timer.start()
    # This one needs no GIL, but can crash on the stack of a thread that is running.
    faulthandler.dump_traceback_later(secs + 10, exit=True, file=2)
    try:
        yield
    finally:
        timer.cancel()
        faulthandler.cancel_dump_traceback_later()


def judge(source, execute):
    trial = probes.trial = probes.Trial()
    if "dask_client()" in source:
        probes.dask_client()
    try:
        with surroundings():
            on_oracle(source)
    except Exception:
        return "invalid program", traceback.format_exc()
    trial.is_oracle, trial.started = False, time.monotonic()
    try:
        with no_internal_errors(), no_leaks(), surroundings(), contextlib.redirect_stderr(trial.stderr):
            with warnings.catch_warnings(record=True) as trial.warned:
                warnings.simplefilter("always")
                execute(source)
            for each in trial.warned:
                require(is_deserved(each, source), "warning", f"{each.category.__name__}: {each.message}")
    except Wrong as error:
        return error.kind, "\n".join([str(error), *getattr(error, "__notes__", ())])
    except Exception as error:
        return type(error).__name__, f"{error}\n{traceback.format_exc(-8)}"
    return None


def is_deserved(warning, source):
    """Return whether a program has given the cause for a warning."""
    if "it uses an agent or the key-value store" in str(warning.message):
        return "cluster.agent(" in source
    if str(warning.message).startswith("<warned "):
        return True
    match warning.category.__name__:
        case "FreedResult":
            return thresholds.ALLOWANCE in source
        case "NotCached":
            causes = {"uuid4": "random", "initializer=": "initializer=", "put_on_dask": "future"}
            return any(code in source and word in str(warning.message) for code, word in causes.items())
        case "ChangedCopy":
            return "BUFFERS.setdefault" in source and " writes to `BUFFERS`, but" in str(warning.message)
        case "ComputedAgain":
            causes = ("which connection() reads", "has no record of them", "when its files were not observed")
            return any(cause in str(warning.message) for cause in causes)
        case "LeftRunning":
            return any(
                cause in source for cause in ("wait_for", "/gate-", ".cancel()", ".kill(", ".mark_unhealthy(")
            )
        case "DeprecationWarning":
            return "os.fork()" in source and "fork()" in str(warning.message)
        case "ResourceWarning":
            return "interrupt(" in source
    return False


@contextlib.contextmanager
def surroundings():
    """Give a program an empty folder, and afterwards undo its changes to the process."""
    with contextlib.ExitStack() as stack:
        stack.enter_context(
            contextlib.chdir(stack.enter_context(tempfile.TemporaryDirectory(dir=os.getcwd())))
        )
        stack.enter_context(mock.patch.dict(os.environ))
        stack.callback(sys.setswitchinterval, sys.getswitchinterval())
        stack.callback(thresholds.restore)
        yield


@contextlib.contextmanager
def no_leaks():
    """Fail if a thread, a process, a port or a temporary file is left."""
    with contextlib.chdir(tempfile.gettempdir()):
        before = leaks.Resources()
    yield
    with contextlib.chdir(tempfile.gettempdir()):
        # The shared Dask client starts this thread on demand.
        probes.require_gone(lambda: set(leaks.Resources().since(before)) - {"thread Dask-Offload_0"})


@contextlib.contextmanager
def no_internal_errors():
    """Fail if an exception is logged, ends a thread, or is raised where nothing can catch it."""
    errors = []

    class Handler(logging.Handler):
        def emit(self, record):
            if record.exc_info or record.levelno >= logging.ERROR:
                errors.append(self.format(record))

    def note(event):
        if event.exc_type is not KeyboardInterrupt:
            errors.append("".join(traceback.format_exception(event.exc_value)))

    threading.excepthook = sys.unraisablehook = note
    logging.root.handlers = [Handler()]
    try:
        yield
    finally:
        require(not errors, "internal error", "\n".join(errors[:1]))


def on_oracle(source):
    def load(name, *args, **kwargs):
        if name == "agentflow":
            return sequential
        if name == "time":
            return types.SimpleNamespace(sleep=lambda secs: None)
        return __import__(name, *args, **kwargs)

    exec(source, {"__name__": "oracle", "__builtins__": {**vars(builtins), "__import__": load}})


def as_script(source):
    module, path = types.ModuleType("__main__"), Path("program.py").resolve()
    module.__file__ = str(path)
    path.write_text(source)
    sys.modules["__main__"] = module
    run_cells(
        source, vars(module), lambda cell, line: exec(compile("\n" * line + cell, path, "exec"), vars(module))
    )


def in_ipython(source):
    from IPython.core.interactiveshell import InteractiveShell
    from traitlets.config import Config

    shell = InteractiveShell.instance(config=Config(HistoryManager={"enabled": False}), xmode="Minimal")
    try:
        run_cells(
            source, shell.user_ns, lambda cell, line: shell.run_cell(cell, store_history=True).raise_error()
        )
    finally:
        shell.reset()


def run_cells(source, namespace, run):
    line = 0
    try:
        for cell in source.split(SEPARATOR):
            run(cell, line)
            line += (cell + SEPARATOR).count("\n")
    except Exception as error:
        error.add_note(f"in the cell at line {line + 1}: {cell:.300}")
        if isinstance(namespace.get("cluster"), af.Cluster):
            namespace["cluster"].shutdown()
        raise


if __name__ == "__main__":
    main(sys.argv[1])
