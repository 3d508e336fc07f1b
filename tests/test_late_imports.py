"""Features are imported on first use. Each test runs a program in a new interpreter, which has imported none yet."""

import subprocess
import sys
import textwrap
from pathlib import Path

import agentflow

ROOT = Path(agentflow.__file__).parents[1]

PRELUDE = """
import sys, threading
import agentflow as af

class Echo:
    def on_local(self, message, ctx):
        ctx.reply(message)

FEATURES = [
    lambda cluster, run: not cluster.check().is_violated,
    lambda cluster, run: cluster.history() is not None,
    lambda cluster, run: af.linearizable,
    lambda cluster, run: cluster.agent("clerk") is not None,
    lambda cluster, run: af.AgentMessage,
    lambda cluster, run: str(cluster.diagnose()),
    lambda cluster, run: str(run.explain()),
    lambda cluster, run: cluster.queue_stats() is not None,
    lambda cluster, run: list(cluster.imap(abs, [-1])),
    lambda cluster, run: cluster.as_executor(),
    lambda cluster, run: list(cluster.workers),
    lambda cluster, run: cluster.submit(abs, run.output()).wait().retry(failed_only=False).result(),
    lambda cluster, run: isinstance(cluster.submit(int, "x").exception(), ValueError),
    lambda cluster, run: cluster.add_node("echo", Echo) or cluster.ask("echo", "hello"),
]

def use_features(cluster, run):
    assert all([feature(cluster, run) for feature in FEATURES])
    print("used")
"""

START = """
cluster = af.Cluster()
run = cluster.submit(abs, -1).wait()
"""


def output_of(*parts, **options):
    """Return what a program prints, which must have no errors."""
    code = "".join(map(textwrap.dedent, parts))
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=120, **options
    )
    assert (done.stderr, done.returncode) == ("", 0)
    return done.stdout.strip()


def test_features_load_after_a_change_of_directory_although_agentflow_has_a_relative_path(tmp_path):
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib" / "agentflow").symlink_to(ROOT / "agentflow")
    program = """
        assert "lib" in af.__file__.split(os.sep)[-3:]
        os.chdir(os.sep)
        importlib.invalidate_caches()
        use_features(cluster, run)
    """
    first = "import importlib, os, sys; sys.path.insert(0, 'lib')"
    assert output_of(first, PRELUDE, START, program, cwd=tmp_path) == "used"


def test_features_load_in_an_exit_handler():
    program = "import atexit; atexit.register(use_features, cluster, run)"
    assert output_of(PRELUDE, START, program) == "used"


def test_a_finalizer_can_close_and_show_what_it_holds_when_nothing_can_be_imported_any_more():
    program = """
        import os

        class Owner:
            def __del__(self, cluster=cluster, run=run, write=os.write):
                cluster.close()
                write(1, f"{cluster!r} {run!r}".encode())

        owner = Owner()
    """
    printed = output_of(PRELUDE, START, program)
    assert "<Cluster closed" in printed
    assert "<Run run-1" in printed


def test_the_event_loop_imports_no_more_than_a_few_small_modules():
    program = """
        loop = cluster.read(threading.get_ident)

        def report(event, args):
            if event == "import" and threading.get_ident() == loop:
                print(args[0])

        sys.addaudithook(report)
        use_features(cluster, run)
    """
    *imported, last = output_of(PRELUDE, START, program).split()
    of_custom_nodes = {"runtime.stable", "core.custom_nodes.system_model", "core.custom_nodes.fixed_draws"}
    assert {name.removeprefix("agentflow.") for name in imported} <= of_custom_nodes
    assert last == "used"


def test_threads_may_use_different_features_for_the_first_time_at_once():
    program = """
        from concurrent.futures import ThreadPoolExecutor

        together = threading.Barrier(len(FEATURES))

        def use(feature):
            together.wait()
            return feature(cluster, run)

        sys.setswitchinterval(1e-5)
        with ThreadPoolExecutor(len(FEATURES)) as pool:
            print(all(pool.map(use, FEATURES)))
    """
    assert output_of(PRELUDE, START, program) == "True"


def test_features_load_after_each_of_their_imports_was_interrupted():
    program = """
        interrupted = set()

        def interrupt(event, args):
            is_ours = event == "import" and args[0].startswith("agentflow")
            if is_ours and args[0] not in interrupted and threading.current_thread() is threading.main_thread():
                interrupted.add(args[0])
                raise KeyboardInterrupt

        def persistently(feature):
            while True:
                try:
                    return feature(cluster, run)
                except KeyboardInterrupt:
                    continue

        sys.addaudithook(interrupt)
        print(all(map(persistently, FEATURES)), len(interrupted) > 50)
    """
    assert output_of(PRELUDE, START, program) == "True True"


def test_a_feature_that_a_task_imports_is_not_among_its_files(tmp_path):
    program = """
        import os

        def explore():
            with open("data.txt") as file:
                return file.read(), af.linearizable.__name__, af.Simulation.__name__

        with af.Cluster(cache="cache") as cluster:
            cluster.submit(explore).result()
        for entry, *_ in cluster.cache._folder.results():
            print(*(os.path.basename(fact.path).decode() for fact in entry.facts))
    """
    (tmp_path / "data.txt").write_text("rows")
    assert output_of(PRELUDE, program, cwd=tmp_path) == "data.txt"


def test_importing_leaves_the_garbage_collector_as_the_program_has_set_it():
    program = """
        import gc, weakref

        gc.collect()
        gc.set_threshold(5000, 20, 30)
        garbage = Echo()
        garbage.itself, reference = garbage, weakref.ref(garbage)
        del garbage
        frozen = gc.get_freeze_count()
        af.Cluster
        gc.collect(1)
        assert (gc.get_threshold(), gc.isenabled(), reference()) == ((5000, 20, 30), True, None)
        assert gc.get_freeze_count() == frozen

        kept = Echo()
        gc.freeze()
        af.Simulation
        assert not any(each is kept for each in gc.get_objects())
    """
    output_of(PRELUDE, program)
