"""Tables and values of a backup fit each other, whatever clients do while it is taken."""

import io
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from agentflow.backup.tables import TablesSnapshot, read_index
from agentflow.backup.taking import copy_values
from agentflow.core.control.commands import (
    Batch,
    ClientOp,
    Completion,
    ForgetRun,
    RegisterWorker,
    Report,
    Settlement,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES
from agentflow.core.control.snapshot import load, save
from agentflow.core.raft import ConfState


class Members(dict):
    """A backup in memory."""

    def add(self, member, contents):
        self[member] = contents.read()


class BusyCluster:
    """Tables and a store; its clients take some steps before each access of the backup."""

    def __init__(self, before, during):
        self.plane, self.store, self.commands, self.during = Plane(), {}, 0, iter(during)
        self.plane.apply(Batch(0.0, (RegisterWorker("w", 1, slots=100),)))
        self.take(before)

    def read(self):
        self.take(next(self.during, ()))
        return TablesSnapshot(load(save(self.plane)), 0)

    def open_packed(self, key):
        self.take(next(self.during, ()))
        if key not in self.store:
            raise FileNotFoundError(key)
        return io.BytesIO(self.store[key])

    def take(self, steps):
        for step, choice in steps:
            getattr(self, step)(choice)

    def command(self, command):
        self.commands += 1
        return self.plane.apply(Batch(0.0, (ClientOp("c", self.commands, 0, command),)))[0][2]

    def submit(self, choice, sources=()):
        key = f"key-{choice}"
        if key not in self.plane.run_of_key:
            command = SubmitRun(
                key,
                "flow",
                ("a", "b"),
                ((), (0,)),
                (TaskOptions(),),
                payload=key,
                sources=sources,
                rules=RULES,
            )
            self.store["payload", key] = self.command(command).encode()

    def submit_taker(self, choice):
        for run in list(self.plane.runs)[-1:]:
            self.submit(choice, ((0, run, "b"),))

    def finish(self, choice):
        run = self.plane.runs.get(self.plane.run_of_key.get(f"key-{choice}"))
        while attempts := [attempt for attempt, live in self.plane.live.items() if live.run is run]:
            self.store["value", attempts[0]] = b"%d" % attempts[0]
            done = Completion(attempts[0], Settlement.COMPLETED, 0.0, 0.0)
            self.plane.apply(Batch(0.0, (Report("w", 1, (done,)),)))
        return run if run is not None and run.done else None

    def finish_and_drop_calls(self, choice):
        if run := self.finish(choice):
            self.store.pop(("payload", run.payload), None)

    def finish_and_release(self, choice):
        if (run := self.finish(choice)) and self.command(ForgetRun(run.id)) is None:
            self.store.pop(("payload", run.payload), None)
            for attempt in set(run.value).difference(*(each.value for each in self.plane.runs.values())):
                self.store.pop(("value", attempt), None)


STEPS = st.tuples(
    st.sampled_from(
        ["submit", "submit", "submit_taker", "finish", "finish_and_drop_calls", "finish_and_release"]
    ),
    st.integers(0, 3),
)


@given(st.lists(STEPS, max_size=8), st.lists(st.lists(STEPS, max_size=3), max_size=30))
@example([("submit", 0)], [[], [("finish_and_release", 0), ("submit", 0)]])
@example([("submit", 0)], [[], [("finish_and_drop_calls", 0)]])
@example([("submit", 0), ("finish", 0)], [[], [], [("finish_and_release", 0)]])
@example(
    [("submit", 0)], [[], [("finish_and_release", 0), ("submit", 1)], [], [("finish_and_drop_calls", 1)]]
)
def test_a_backup_has_every_earlier_run_that_was_not_released_and_all_that_its_runs_need(before, during):
    cluster, backup = BusyCluster(before, during), Members()
    earlier = set(cluster.plane.runs)
    plane = copy_values(cluster.read, cluster, backup)[0].plane
    plane.check_invariants()
    assert earlier & cluster.plane.runs.keys() <= plane.runs.keys()
    for run in plane.runs.values():
        assert not run.cancelled
        if not run.done or f"calls/{run.id}" in backup:
            assert backup[f"calls/{run.id}"] == run.id.encode()
        for attempt in set(run.value) - {-1}:
            assert backup[f"results/{attempt}"] == b"%d" % attempt


def test_a_backup_that_lacks_a_released_run_has_the_run_that_took_its_result():
    steps = [("submit_taker", 1), ("finish", 1), ("finish_and_release", 0)]
    cluster = BusyCluster([("submit", 0), ("finish", 0)], [[], steps])
    reading, absent = copy_values(cluster.read, cluster, Members())
    assert (list(reading.plane.runs), absent) == (["run-2"], {})


def test_a_value_that_the_cluster_has_lost_is_reported_and_its_run_kept():
    cluster = BusyCluster([("submit", 0), ("finish", 0)], [])
    del cluster.store["value", 2]
    reading, absent = copy_values(cluster.read, cluster, Members())
    assert list(reading.plane.runs) == ["run-1"]
    assert [item.key for item in absent["run-1"]] == [("value", 2)]


@pytest.mark.parametrize(
    ("outgoing", "others", "found"),
    [
        ("", {"b": (3, "a"), "c": (9, None)}, (17, ("a", "b"))),
        ("", {}, None),
        ("", {"b": (4, "c"), "c": (4, "c")}, None),
        ("", {"b": (0, None)}, None),
        ("", {"learner": (3, "a")}, None),
        ("ade", {"b": (3, "a")}, None),
    ],
)
def test_a_leader_is_believed_only_if_a_majority_follows_it_in_its_term(outgoing, others, found):
    conf = ConfState(tuple("abc"), voters_outgoing=tuple(outgoing))
    leader = SimpleNamespace(id="a", leader="a", term=3, commit=17, conf=conf)
    reports = [SimpleNamespace(id=name, term=term, leader=whom) for name, (term, whom) in others.items()]
    assert read_index([leader], [leader, *reports]) == found
