"""What a cluster at a home is made with: settings that cannot work leave no folder, and some can be changed later."""

import dataclasses
import datetime
import math
import threading
from contextlib import ExitStack

import msgspec
import pytest

import agentflow as af
from agentflow.backends.worker_spec import MAX_TASKS, WORKERS
from agentflow.remote.homes.home import Home
from agentflow.remote.homes.home_settings import changed_settings, check_fixed, new_settings

USUAL = {
    "masters": 3,
    "workers": 4,
    "max_tasks": 4,
    "config": None,
    "health": None,
    "seed": 0,
    "linger_secs": None,
    "executor": "threads",
    "max_result_bytes": None,
    "locks": None,
    "lock_ttl_secs": 10.0,
}


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("masters", 0),
        ("workers", -1),
        ("workers", {"gpu": "many"}),
        ("max_tasks", 0),
        ("config", {}),
        ("health", 3),
        ("network", "slow"),
        ("name", ""),
        ("seed", "x"),
        ("linger_secs", 0),
        ("linger_secs", math.inf),
        ("executor", "inline"),
        ("max_result_bytes", -1),
        ("lock_ttl_secs", 0),
        ("objects", "/tmp"),
        ("codec_check", True),
        ("speed", 0.5),
    ],
)
def test_a_setting_that_cannot_work_is_refused_before_the_folder_is_made(tmp_path, field, value):
    home = tmp_path / "home"
    with pytest.raises(af.InvalidConfig) as caught:
        af.Cluster(home=home, **{field: value})
    assert field in str(caught.value)
    assert not home.exists()


@pytest.mark.parametrize("home", ["", b"home", 3])
def test_a_home_is_a_folder(home):
    with pytest.raises(af.InvalidConfig, match="home must be a folder"):
        af.Cluster(home=home)


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("masters", 5),
        ("workers", {"gpu": 4}),
        ("max_tasks", 1),
        ("seed", 1),
        ("locks", "sqlite:///other.db"),
    ],
)
def test_a_home_refuses_another_setting_than_its_cluster_has(tmp_path, field, value):
    Home(tmp_path).found(lambda: new_settings(**USUAL))
    with pytest.raises(af.InvalidConfig, match=f"made with {field}=.* Leave {field}= out to open it"):
        af.Cluster(home=tmp_path, **{field: value})


@pytest.mark.slow
@pytest.mark.parametrize("name", [None, "open already"])
def test_a_number_that_equals_the_default_is_refused_like_any_other(tmp_path, name):
    made = {"masters": 1, "workers": 0, "max_tasks": 1, "seed": 1}
    Home(tmp_path).found(lambda: new_settings(**{**USUAL, **made}))
    with af.Cluster(home=tmp_path, name=name) as cluster, ExitStack() as stack:
        stack.callback(cluster.shutdown)
        for field in made:
            with pytest.raises(af.InvalidConfig, match=f"made with {field}={made[field]}, not"):
                af.Cluster(home=tmp_path, name=name, **{field: USUAL[field]})


def test_a_home_records_the_numbers_that_the_defaults_came_to(monkeypatch):
    monkeypatch.setattr("agentflow.backends.checks.core_count", lambda: 2)
    made = new_settings(**{**USUAL, "executor": "processes", "workers": WORKERS, "max_tasks": MAX_TASKS})
    assert (made.asked["workers"], made.asked["max_tasks"]) == (2, 1)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("health", af.HealthCheckConfig(offline_after_secs=60)),
        ("config", af.RaftConfig.fast()),
        ("executor", "processes"),
        ("linger_secs", 60),
        ("max_result_bytes", 1000),
        ("lock_ttl_secs", datetime.timedelta(minutes=1)),
    ],
)
def test_a_changed_home_has_the_settings_of_one_that_was_made_so(tmp_path, field, value):
    there, wanted = new_settings(**USUAL), new_settings(**{**USUAL, field: value})
    changed, fields = changed_settings(tmp_path, there, wanted, {field: value})
    assert fields == (field,)
    assert changed == msgspec.structs.replace(wanted, cluster=there.cluster, began=there.began)
    assert changed_settings(tmp_path, changed, there, {}) == (changed, ())


@pytest.mark.slow
def test_settings_of_a_running_home_change_unless_a_run_would_be_interrupted(tmp_path):
    health = af.HealthCheckConfig(heartbeat_interval_secs=0.5, suspect_after_secs=1.5, offline_after_secs=77)
    with af.Cluster(masters=1, workers=1, home=tmp_path, executor="processes") as first, ExitStack() as stack:
        stack.callback(first.shutdown)
        waiting = first.submit(int, group="nobody")
        with pytest.raises(af.InvalidConfig, match=r"changing health= restarts .* still work on 'run-1'"):
            af.Cluster(home=tmp_path, health=health)
        assert first.home.settings().health["offline_after_secs"] == 10
        waiting.cancel()
        with af.Cluster(home=tmp_path, health=health, executor="threads") as second:
            thread = second.submit(lambda: threading.current_thread().name).result(timeout=90)
            assert thread.startswith("worker-1/")  # a pool process calls it on its main thread
            assert second.home.node("master-1").life == 2
            assert first.read(lambda: first._backend.deployment.health) == health
            assert first.submit(abs, -1).result(timeout=90) == 1


def test_a_home_takes_the_settings_that_its_cluster_was_made_with(tmp_path):
    made = {
        **USUAL,
        "workers": {"gpu": 2},
        "executor": "processes",
        "lock_ttl_secs": datetime.timedelta(seconds=5),
    }
    there, _ = Home(tmp_path).found(lambda: new_settings(**made))
    assert changed_settings(tmp_path, there, new_settings(**made), made) == (there, ())
    with pytest.raises(af.InvalidConfig, match=r"workers=.*gpu"):
        changed_settings(tmp_path, there, new_settings(**USUAL), USUAL)


def without_raft_defaults(settings):
    """Return the settings as release 0.9 stored them."""
    defaults = dataclasses.asdict(af.RaftConfig())
    chosen = {name: value for name, value in settings.raft.items() if value != defaults[name]}
    return msgspec.structs.replace(settings, raft=chosen)


@pytest.mark.parametrize("has_every_field", [False, True])
def test_a_home_changes_only_for_other_raft_settings_however_it_stores_them(tmp_path, has_every_field):
    config = af.RaftConfig(election_timeout_ms=700, heartbeat_interval_ms=70, election_spread=(0.5, 0.8))
    made = new_settings(**{**USUAL, "config": config})
    home = Home(tmp_path)
    home.found(lambda: made if has_every_field else without_raft_defaults(made))
    there = home.settings()
    assert af.RaftConfig(**there.raft) == config.replace(peers=made.masters)
    assert changed_settings(tmp_path, there, made, {"config": config}) == (there, ())

    other = config.replace(pre_vote=False)
    wanted = new_settings(**{**USUAL, "config": other})
    changed, fields = changed_settings(tmp_path, there, wanted, {"config": other})
    assert fields == ("config",)
    assert af.RaftConfig(**changed.raft) == other.replace(peers=made.masters)


@pytest.mark.slow
def test_a_home_that_leaves_out_the_raft_defaults_opens(tmp_path):
    Home(tmp_path).found(lambda: without_raft_defaults(new_settings(**{**USUAL, "masters": 1, "workers": 1})))
    with af.Cluster(home=tmp_path) as cluster, ExitStack() as stack:
        stack.callback(cluster.shutdown)
        assert cluster.submit(abs, -1).result(timeout=90) == 1


def test_the_raft_defaults_that_older_homes_leave_out_do_not_change():
    # Another default would change the homes that were stored without that setting. Add new fields here.
    assert dataclasses.asdict(af.RaftConfig()) == {
        "election_timeout_ms": 5000,
        "heartbeat_interval_ms": 2000,
        "replication_timeout_ms": 3000,
        "peers": (),
        "pre_vote": True,
        "check_quorum": True,
        "lease_reads": False,
        "max_clock_drift": 0.1,
        "max_size_per_message": 1048576,
        "max_inflight_messages": 256,
        "max_inflight_bytes": None,
        "max_uncommitted_bytes": None,
        "max_committed_bytes_per_ready": None,
        "commit_notice_ms": 0,
        "snapshot_timeout_ms": None,
        "disable_proposal_forwarding": False,
        "disable_config_validation": False,
        "step_down_on_removal": True,
        "commit_by_votes": True,
        "apply_before_durable": False,
        "join": False,
        "election_spread": (0.5, 1.0),
        "seal_changes": True,
        "thrifty": False,
    }


def test_masters_draw_time_outs_of_which_two_fit_into_twice_the_greatest(tmp_path):
    raft = af.RaftConfig(**new_settings(**USUAL).raft)
    assert 2 * raft.election_spread[1] * raft.election_timeout <= 2 * raft.election_timeout - 0.2


@pytest.mark.parametrize("given", ["sqlite:///locks.db?password=sesame", "host=db password=sesame"])
def test_another_lock_database_is_refused_without_the_secrets_of_either(tmp_path, given):
    current = msgspec.structs.replace(new_settings(**USUAL), locks="postgresql://ann:sesame@host/db")
    with pytest.raises(af.InvalidConfig) as caught:
        check_fixed(tmp_path, current, {"locks": given})
    assert "sesame" not in str(caught.value)


def test_the_repr_of_the_settings_hides_the_password_of_the_lock_database():
    settings = msgspec.structs.replace(new_settings(**USUAL), locks="postgresql://ann:sesame@host/db")
    assert "locks='postgresql://ann:***@host/db'" in repr(settings)
