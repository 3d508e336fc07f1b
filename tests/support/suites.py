"""A pytest plugin that selects a suite of tests and orders it for parallel runs.

`standard` and `extended` are disjoint, and together they are `full`, the default. `quick` is a sample of `standard`.
"""

import gc
from pathlib import Path

import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings

ROOT = Path(__file__).resolve().parents[2]
TESTS = ROOT / "tests"

SHARED_BROWSER = "e2e_live"
"""The folder whose tests share one JupyterLab and one page, which take 10 s of CPU time to start."""

SLOWEST = (
    SHARED_BROWSER,
    "test_notebooks.py",
    "generated/test_campaigns.py",
    "e2e/test_quickstart.py",
    "locks/test_faults.py",
    "cluster/failures/test_survival.py",
    "server/test_survival.py",
    "cli/test_fuzz.py",
    "cli/test_commands.py",
    "agents/test_promises.py",
)
"""These run first. At the end of a run, one of them would keep a core busy and leave the others idle."""

EXTENDED = {
    *SLOWEST,
    "agents/test_activities.py",
    "agents/test_audit.py",
    "agents/test_contract.py",
    "agents/test_identity.py",
    "agents/test_nats.py",
    "agents/test_proxy_owners.py",
    "agents/test_streams.py",
    "agents/test_two_processes.py",
    "backup/test_stopped_homes.py",
    "check/test_linearizable.py",
    "cli/test_backups.py",
    "cli/test_exit_status.py",
    "cli/test_heavy_work.py",
    "cli/test_histories.py",
    "cli/test_home_commands.py",
    "cli/test_lab.py",
    "cli/test_lock.py",
    "cli/test_maelstrom.py",
    "cli/test_monitoring.py",
    "cli/test_node_pages.py",
    "cli/test_replacing_masters.py",
    "cli/test_several_machines.py",
    "cli/test_workload.py",
    "cluster/same_answer/test_items.py",
    "cluster/same_answer/test_notebook_state.py",
    "cluster/runs/test_again.py",
    "cluster/dataframes/test_apply.py",
    "cluster/integrations/test_as_executor.py",
    "cluster/integrations/test_as_dask.py",
    "cluster/integrations/test_as_joblib.py",
    "cluster/integrations/test_as_joblib_sklearn.py",
    "cluster/cache/test_cache_kinds.py",
    "cluster/failures/test_changing_masters.py",
    "cluster/test_data.py",
    "cluster/runs/test_edge_cases.py",
    "cluster/test_executors.py",
    "cluster/failures/test_faults.py",
    "cluster/failures/test_forks.py",
    "cluster/failures/test_interrupts.py",
    "cluster/runs/test_like_futures.py",
    "cluster/test_locks.py",
    "cluster/failures/test_machine_limits.py",
    "cluster/test_membership.py",
    "cluster/test_objects.py",
    "cluster/test_private_names.py",
    "cluster/runs/test_runs.py",
    "cluster/runs/test_shown_errors.py",
    "cluster/test_steering.py",
    "cluster/streams/test_stream.py",
    "cluster/runs/test_traces.py",
    "core/control/test_ranks.py",
    "core/control/test_tables.py",
    "core/raft/test_chaos.py",
    "core/scheduling/test_graph.py",
    "core/scheduling/test_queue.py",
    "core/scheduling/formats/test_workflow_dict.py",
    "e2e",
    "execution/cache/test_fingerprint.py",
    "execution/cache/test_folder.py",
    "execution/cache/test_folder_watch.py",
    "execution/cache/test_keys.py",
    "execution/cache/test_memos.py",
    "execution/cache/test_models.py",
    "execution/cache/test_observing.py",
    "execution/cache/test_patches.py",
    "executors/test_contract.py",
    "execution/engines/test_adapters.py",
    "executors/test_engines.py",
    "task_output/test_log_records.py",
    "executors/test_nesting.py",
    "executors/test_processes.py",
    "external/test_dask_suite.py",
    "external/test_joblib_suite.py",
    "generated/test_planted_faults.py",
    "git/test_commits.py",
    "git/test_service.py",
    "git/test_workflows.py",
    "labs/algorithms/test_textbook.py",
    "labs/exercises/test_course.py",
    "labs/exercises/test_glomers.py",
    "labs/exercises/test_graded_as_it_runs.py",
    "labs/exercises/test_grading.py",
    "labs/exercises/test_labs.py",
    "labs/exercises/test_nbgrader.py",
    "labs/exercises/isolation/test_student_notebook.py",
    "labs/programs/test_run.py",
    "locks/test_autorenew.py",
    "locks/test_blocking.py",
    "locks/test_contract.py",
    "locks/test_errors.py",
    "locks/test_fenced.py",
    "locks/test_fenced_table.py",
    "locks/test_formats.py",
    "locks/test_notebook.py",
    "locks/test_permits.py",
    "locks/test_pgbouncer.py",
    "locks/test_retries.py",
    "locks/test_settings.py",
    "manifests/test_composed.py",
    "manifests/test_control_plane.py",
    "manifests/test_pods.py",
    "manifests/test_sandboxed.py",
    "manifests/test_schemas.py",
    "model_checker/test_against_the_simulator.py",
    "model_checker/test_explore.py",
    "model_checker/test_stages.py",
    "model_checker/test_system_models.py",
    "monitoring/test_alerts.py",
    "monitoring/test_traces.py",
    "notebook/live/test_home.py",
    "notebook/live/runs/test_run.py",
    "notebook/pictures/test_details.py",
    "notebook/pictures/runs/test_graphs.py",
    "notebook/pictures/test_pictures.py",
    "notebook/pictures/test_readme.py",
    "notebook/pictures/test_shown.py",
    "notebook/test_bundles.py",
    "objects/test_files.py",
    "objects/test_remote_files.py",
    "objects/test_url_files.py",
    "observe/explaining/test_causes.py",
    "observe/explaining/test_without_a_leader.py",
    "observe/tables/test_export.py",
    "observe/tables/test_frames.py",
    "observe/test_inside_tasks.py",
    "remote/homes/test_home_cluster.py",
    "remote/homes/test_home_repair.py",
    "remote/test_large_tables.py",
    "remote/test_lost_values.py",
    "remote/test_shared_nodes.py",
    "remote/test_starting_over.py",
    "server/test_copied_disks.py",
    "server/test_guard.py",
    "server/test_launcher.py",
    "server/test_projects.py",
    "server/test_survival_machine.py",
    "server/test_task_programs.py",
    "simulation/test_acts.py",
    "simulation/test_callback_guard.py",
    "simulation/test_check.py",
    "simulation/replaying/test_determinism.py",
    "simulation/test_fuzzing.py",
    "simulation/test_in_a_browser.py",
    "simulation/test_manual_control.py",
    "simulation/test_own_nodes.py",
    "simulation/test_patience.py",
    "simulation/replaying/test_rewind.py",
    "simulation/test_trimmed.py",
    "storage/test_contract.py",
    "test_architecture.py",
    "test_guides.py",
    "test_readme.py",
    "test_surface.py",
    "transport/tcp/test_guards.py",
    "transport/test_codec_fuzz.py",
    "introspection/test_cells.py",
    "web/test_secrets.py",
}
"""Files and folders that are slow, or need a program or a package that the `dev` extra does not install."""

PURE = {"check", "core", "labs", "mit_labs", "model_checker", "simulation"}
"""The packages, and their test folders, that run in virtual time."""


def pytest_addoption(parser):
    parser.addoption(
        "--suite",
        choices=["quick", "standard", "extended", "full"],
        default="full",
        help="quick: a sample of the pure code's tests; standard: every package; extended: the rest of full",
    )
    parser.addoption("--long", action="store_true", help="also run larger sizes and more seeds")
    parser.addoption(
        "--brief",
        action="store_true",
        help="skip property tests and all but the first parameters of pure code",
    )


def pytest_configure(config):
    config.addinivalue_line(
        "markers", "long: a larger size or more cases of a test that CI runs; needs --long"
    )
    # By default a commit gets the same examples on every run; --long searches for new ones.
    is_long = config.getoption("--long")
    settings.register_profile(
        "agentflow",
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
        derandomize=not is_long,
        max_examples=1_000 if is_long else 40,
        print_blob=True,
    )
    settings.load_profile("agentflow")
    # pytest-xdist would start with the files that have the most tests.
    config.option.loadscopereorder = False


def pytest_ignore_collect(collection_path, config):
    """Skip the files of other suites without importing them: their packages may not be installed."""
    # A folder may hold files of several suites, unless it is extended as a whole. Then its conftest must not be imported.
    is_whole = collection_path.is_file() or collection_path in {TESTS / name for name in EXTENDED}
    if is_whole and collection_path.is_relative_to(ROOT):
        # False would also override pytest's own reasons to ignore a file.
        return config.getoption("--suite") not in suites_of(collection_path.relative_to(ROOT)) or None
    return None


def suites_of(path):
    """Return the suites that contain a file, given by its path in the checkout."""
    if {each.as_posix() for each in (path, *path.parents)} & {f"tests/{name}" for name in EXTENDED}:
        return {"extended", "full"}
    return {"quick", "standard", "full"} if is_pure(path) else {"standard", "full"}


def is_pure(path):
    return len(path.parts) > 2 and path.parts[1] in PURE


@pytest.fixture(scope="module", autouse=True)
def rare_collections(request):
    """Collect garbage less often in tests of pure code, which allocate many small objects. It saves a tenth of their time."""
    before = gc.get_threshold()
    if is_pure(request.path.relative_to(ROOT)):
        gc.set_threshold(30_000, *before[1:])
    yield
    gc.set_threshold(*before)


def pytest_collection_modifyitems(config, items):
    ranks = {TESTS / name: rank for rank, name in enumerate(SLOWEST)}
    items.sort(key=lambda item: ranks.get(item.path, ranks.get(item.path.parent, len(SLOWEST))))
    if config.getoption("--brief") or config.getoption("--suite") == "quick":
        items[:] = sample(items)
    if not config.getoption("--long"):
        for item in items:
            if "long" in item.keywords:
                item.add_marker(pytest.mark.skip(reason="CI runs fewer or smaller cases; run with --long"))


def sample(items):
    """Drop the property tests of pure code, and all but the first parameters of its other tests."""
    kept = {}
    for item in items:
        if not is_pure(Path(item.nodeid.partition("::")[0])):
            kept[item.nodeid] = item
        elif not is_hypothesis_test(getattr(item, "obj", None)):
            kept.setdefault(item.nodeid.partition("[")[0], item)
    return list(kept.values())


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Give all tests that share the browser to one worker, as if they were one file."""
    from xdist.scheduler import LoadFileScheduling

    class Scheduling(LoadFileScheduling):
        def _split_scope(self, nodeid):
            path = super()._split_scope(nodeid)
            return SHARED_BROWSER if Path(path).parent.name == SHARED_BROWSER else path

    return Scheduling(config, log) if config.getoption("dist") in ("load", "loadfile") else None
