"""What a person has of a cluster at a home beside its runs: other clients, the end, what tasks log, and what is refused."""

import importlib
import logging
import os
import pickle

import psutil
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.remote.homes import home_site
from agentflow.remote.homes.home import Home


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """One with a worker of each executor."""
    with af.Cluster(masters=1, workers=1, home=tmp_path_factory.mktemp("home")) as cluster:
        cluster.add_worker("processes", executor="processes")
        yield cluster
        cluster.shutdown()


@pytest.fixture
def clients(cluster):
    """Two clients of it."""
    with af.Cluster(home=cluster.home) as one, af.Cluster(home=cluster.home) as other:
        yield one, other


# --- several clients ----------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_two_clients_share_runs_keys_and_locks(clients):
    one, other = clients
    run = one.submit(pow, 2, 3, idempotency_key="cube").wait(SOON)
    assert other.attach(run.id).result() == 8
    assert other.submit(pow, 2, 3, idempotency_key="cube").id == run.id
    mine = other.submit(pow, 3, 2)
    assert mine.id != run.id
    assert f"{len(one.runs)} runs>" in repr(other)
    assert list(one.runs)[-1] == mine.id
    one.client("me").set("x", [1, 2])
    assert other.client("me").get("x") == [1, 2]
    with one.lock("etl"):
        assert list(other.frames.locks().key) == ["etl"]
        with pytest.raises(af.LockHeld), other.lock("etl"):
            pass


def test_a_run_that_another_client_released_says_so_and_advises_no_retry(clients):
    one, other = clients
    flow = af.Workflow("two")
    first = flow.add(bytes, 10_000)
    last = flow.add(bytes, first)
    run = one.submit(flow, keep=[last]).wait(SOON)
    other.attach(run.id).release()
    for task in (first, last):
        with pytest.raises(
            af.ObjectLost, match=r"another program has released the run; submit the workflow again$"
        ):
            run.result(task)
    for again in (lambda: run.retry(tasks=[last]), lambda: run.rerun(last)):
        with pytest.raises(af.NoSuchTask, match="was released by another program"):
            again()


@pytest.mark.slow
def test_a_run_that_has_ended_does_not_look_unfinished_to_a_new_client(cluster):
    runs = [cluster.map(abs, range(100)).wait(SOON) for _ in range(3)]
    with af.Cluster(home=cluster.home) as other:
        shown = other.runs
        assert [repr(shown[run.id]) for run in runs] == [repr(run) for run in runs]


def test_a_run_is_found_though_the_masters_that_were_asked_first_are_behind(clients, monkeypatch):
    one, other = clients
    other.runs  # noqa: B018 - what it knows now is old in a moment
    run = one.submit(pow, 2, 5)
    refresh, asked = other._backend._refresh_all, []

    async def refresh_later():
        asked.append("masters")
        if len(asked) > 1:
            await refresh()

    monkeypatch.setattr(other._backend, "_refresh_all", refresh_later)
    assert other.attach(run.id).result(timeout=SOON) == 32
    with pytest.raises(af.NoSuchTask, match="there is no run 'run-999'"):
        other.attach("run-999")


def test_a_run_that_another_client_tries_again_is_followed_again(clients, tmp_path):
    one, other = clients
    run = one.submit(os.path.getsize, str(tmp_path / "late")).wait(SOON)
    assert not run.ok
    (tmp_path / "late").write_text("here")
    assert other.attach(run.id).retry().result(timeout=SOON) == 4
    assert one.attach(run.id).wait(SOON).result() == 4


def test_a_client_that_leaves_its_block_disturbs_nobody(cluster):
    with af.Cluster(home=cluster.home) as other:
        run = other.submit(pow, 2, 5)
        assert run.result(timeout=SOON) == 32
    assert repr(other) == f"<Cluster {cluster.name!r} closed, 1 run>"
    assert run.result() == 32, "what it knew it still knows"
    again = rf"is closed; af\.Cluster\(home='{cluster.home.folder}'\) opens it again"
    with pytest.raises(af.Closed, match=again):
        other.submit(pow, 2, 5)
    with pytest.raises(af.Closed, match=r"\.shutdown\(\) ends it"):
        other.shutdown()
    assert "opens it again" in other.diagnose()
    assert cluster.attach(run.id).result() == 32
    assert cluster.submit(pow, 2, 6).result(timeout=SOON) == 64


def test_a_client_lets_go_of_no_value_that_another_one_may_hold(cluster):
    run = cluster.submit(pow, 2, 7).wait(SOON)
    with af.Cluster(home=cluster.home, keep_bytes=0) as other:
        assert other.runs[run.id].result() == 128
        mine = other.submit(pow, 2, 8).wait(SOON).id
        assert other.memory().set_index("run")["released"][mine] == 1
        with pytest.raises(af.ObjectLost, match="no variable held the run"):
            other.attach(mine).result()
    assert run.result() == 128


def test_tasks_are_judged_and_of_the_masters_it_says_why_not(cluster):
    cluster.map(pow, range(5), range(5)).wait(SOON)
    verdict = cluster.check()
    assert {part.promise: part.outcome.value for part in verdict.parts} == {"tasks": "ok", "raft": "unknown"}
    assert "a cluster without a home is checked completely" in verdict.explanation


# --- where tasks run ---------------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("group", ["default", "processes"])
def test_a_module_beside_the_program_is_imported_by_the_workers(cluster, group, tmp_path, monkeypatch):
    name = f"beside_{group}"
    (tmp_path / f"{name}.py").write_text("class Odd(Exception): pass\ndef fail(): raise Odd('mine')\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module(name)
    with pytest.raises(af.TaskFailed) as caught:
        cluster.submit(module.fail, group=group).result(timeout=SOON)
    assert type(caught.value.__cause__) is module.Odd


@pytest.mark.parametrize("group", ["default", pytest.param("processes", marks=pytest.mark.slow)])
def test_a_module_that_was_edited_is_imported_anew_for_the_next_run(cluster, group, tmp_path, monkeypatch):
    name = f"edited_{group}"
    file = tmp_path / f"{name}.py"
    file.write_text("class Reading(int): pass\ndef read(*before): return Reading(1)\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module(name)
    first = cluster.submit(module.read, group=group)
    assert first.result(timeout=SOON) == 1

    file.write_text("class Reading(int): pass\ndef read(value): return isinstance(value, Reading)\n")
    importlib.reload(module)
    flow = af.Workflow("after")
    flow.add(module.read, first.result(timeout=SOON), group=group)
    assert cluster.submit(flow).result(timeout=SOON) is True


@pytest.mark.parametrize("group", ["default", pytest.param("processes", marks=pytest.mark.slow)])
def test_what_a_process_made_once_is_there_for_the_next_run(cluster, group):
    @af.once_per_process
    def model():
        return object()

    def use(_):
        return os.getpid(), id(model())

    runs = [cluster.map(use, range(4), group=group) for _ in range(2)]
    found = {each for run in runs for each in run.result(timeout=SOON)}
    assert len(found) == len({pid for pid, _ in found})


# --- what tasks say -----------------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("group", ["default", "processes"])
def test_a_task_logs_what_its_program_would(cluster, group, caplog):
    def work():
        logging.getLogger("mine").info("mine")
        logging.getLogger("client").info("a URL")

    def output():
        return cluster.submit(work, group=group).wait(SOON).frames.attempts().stdout.fillna("").item()

    assert output() == ""
    with caplog.at_level("INFO"), caplog.at_level("WARNING", "client"):
        assert output() == "mine\n"
    assert output() == ""
    with caplog.at_level("INFO", "client"):
        assert output() == "a URL\n"
    assert output() == ""


@pytest.mark.parametrize("group", ["default", "processes"])
def test_what_a_task_logs_stays_with_its_attempt(cluster, group, caplog):
    caplog.set_level("INFO", "etl")

    def work():
        log = logging.getLogger("etl")
        log.debug("too much")
        log.info("3 rows dropped")
        print("printed")
        logging.basicConfig(format="%(levelname)s %(message)s", force=True)
        log.warning("careful")
        logging.root.handlers.clear()

    run = cluster.submit(work, group=group).wait(SOON)
    assert run.frames.attempts().stdout.item() == "3 rows dropped\nprinted\nWARNING careful\n"


@pytest.mark.parametrize("group", ["default", "processes"])
def test_a_task_that_asks_its_user_is_told_that_nobody_is_there(cluster, group):
    run = cluster.submit(input, "name? ", group=group).wait(SOON)
    with pytest.raises(af.TaskFailed, match="EOF when reading a line") as caught:
        run.result()
    [note] = caught.value.__cause__.__notes__
    assert "run.rerun(task, debug=True)" in note


def test_tasks_of_one_lock_run_one_at_a_time_in_whatever_process(cluster, tmp_path):
    def visit():
        os.close(os.open(inside, os.O_CREAT | os.O_EXCL))
        with open(tokens, "a") as file:
            print(af.current_task().token, file=file)
        os.unlink(inside)

    inside, tokens = tmp_path / "inside", tmp_path / "tokens"
    flow = af.Workflow("locked")
    for number in range(12):
        flow.add(visit, id=f"t{number}", locks=["one"], group="processes" if number % 2 else "default")
    assert cluster.submit(flow).wait(SOON).results()
    seen = list(map(int, tokens.read_text().split()))
    assert seen == sorted(set(seen))
    assert len(seen) == 12


# --- what cannot be -----------------------------------------------------------------------------------------------------


def test_what_this_kind_cannot_do_is_refused_with_the_reason(cluster):
    with pytest.raises(af.Refused, match="their time is the machine's"):
        cluster.speed = 0.5
    with pytest.raises(af.InvalidConfig, match="cannot be sent to another process"):
        cluster.add_worker(executor="inline")
    with pytest.raises(af.Unpicklable, match="Let the task return a Workflow"):
        cluster.submit(lambda: cluster.submit(int))
    with pytest.raises(af.Unpicklable):
        pickle.dumps(cluster)


def test_an_argument_that_no_cluster_has_is_a_type_error(cluster):
    with pytest.raises(TypeError, match="colour"):
        af.Cluster(home=cluster.home, colour="red")


# --- opening what is broken ---------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_cluster_that_lost_its_majority_gets_it_back_when_it_is_opened(tmp_path):
    with af.Cluster(masters=3, workers=1, home=tmp_path) as first:
        run = first.submit(pow, 2, 3).wait(SOON)
        first.kill("master-1")
        first.pause("master-2")
    with af.Cluster(home=tmp_path) as second:
        assert second.leader
        assert second.attach(run.id).result() == 8
        assert second.submit(pow, 2, 4).result(timeout=SOON) == 16
        second.shutdown()
    assert not Home(tmp_path).living()

    def left():
        processes = psutil.process_iter(["cmdline"])
        return [each.pid for each in processes if str(tmp_path) in (each.info["cmdline"] or ())]

    until(lambda: not left(), left)  # a supervisor exits after its last node


@pytest.mark.slow
def test_a_cluster_whose_masters_are_cut_off_can_be_opened_and_healed(tmp_path, monkeypatch):
    monkeypatch.setattr(home_site, "ELECTION_SECS", 2.0)
    with af.Cluster(masters=3, workers=1, home=tmp_path) as first:
        first.partition(*({master} for master in first.masters))
        first.wait(None, lambda: first.leader is None, SOON)
    with af.Cluster(home=tmp_path) as second:
        assert second.leader is None
        second.heal()
        assert second.submit(pow, 2, 4, commit_timeout=SOON).result(timeout=SOON) == 16
        second.shutdown()
