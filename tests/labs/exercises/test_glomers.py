"""The challenges of Gossip Glomers: a reference solution earns all points, and typical mistakes lose them."""

import json
from pathlib import Path

import pytest
import workload_solutions as solutions
from slow_cases import with_slow
from workload_solutions import ok

from agentflow.labs import exercises
from agentflow.labs.exercises.exercise import GLOMERS

long = pytest.mark.long

RIGHT = {
    "glomers_echo": solutions.Echo,
    "glomers_ids": solutions.Ids,
    "glomers_broadcast": solutions.Star,
    "glomers_counter": solutions.StoredCounter,
    "glomers_log": solutions.LogsAtOneServer,
    "glomers_transactions": solutions.AvailableRegisters,
}


class IdsFromN1(solutions.Ids):
    async def on_generate(self, msg, source, ctx):
        if ctx.id == "n1":
            return super().on_generate(msg, source, ctx)
        ctx.reply(await ctx.call("n1", msg))


class IdsFromTheOracle:
    async def on_generate(self, msg, source, ctx):
        ctx.reply(ok(msg, id=(await ctx.call("lin-tso", {"type": "ts"}))["ts"]))


class FloodToMany(solutions.Flood):
    """Sends a little more than the trial of one second allows."""

    def on_topology(self, msg, source, ctx):
        self.neighbours = sorted(ctx.peers, key=lambda peer: peer < ctx.id)[:12]
        ctx.reply(ok(msg))


class StarWithoutRetries(solutions.Star):
    def on_timer(self, name, ctx):
        super().on_timer(name, ctx)
        self.acknowledged = dict.fromkeys(ctx.peers, len(self.stable["log"]))

    def on_gossip(self, msg, source, ctx):
        self.learn(msg["messages"])


class FastGossip(solutions.Gossip):
    period = 0.15


class SlowStar(solutions.Star):
    period = 1.5


class PollsOnlyTheStart(solutions.LogsAtOneServer):
    def page(self, entries):
        return [entry for entry in entries if entry[0] < 3]


class ForgetsCommits(solutions.Logs):
    def on_commit_offsets(self, msg, source, ctx):
        ctx.reply(ok(msg))


class LogsWithoutCas(solutions.Logs):
    async def update(self, key, default, change, ctx):
        old = await self.get(key, default, ctx)
        await ctx.call(self.store, {"type": "write", "key": key, "value": change(old)})
        return old


class NeverReplicates(solutions.AvailableRegisters):
    def on_update(self, msg, source, ctx):
        if source == ctx.id:
            super().on_update(msg, source, ctx)


class ReplicatesEachWrite(solutions.AvailableRegisters):
    """Read uncommitted: the versions order whole transactions, but each write travels by itself."""

    def on_txn(self, msg, source, ctx):
        ctx.reply(solutions.execute(msg, dict(self.values)))
        self.clock += 1
        for position, (f, key, value) in enumerate(msg["txn"]):
            if f == "w":
                update = {
                    "type": "update",
                    "version": (self.clock, ctx.id, position),
                    "written": {str(key): value},
                }
                self.on_update(update, ctx.id, ctx)
                ctx.broadcast(update)


WRONG = [
    ("echo", "1", solutions.ShoutingEcho, "n1 echoed 'Please echo", ()),
    ("ids", "2", solutions.ClockIds, "duplicate", long),
    ("ids", "2", IdsFromN1, "operations were not served", ()),
    ("ids", "2", IdsFromTheOracle, "the servers call lin-tso, but this challenge allows no service", ()),
    ("broadcast", "3a", solutions.InventiveGossip, "unexpected", ()),
    ("broadcast", "3c", solutions.Flood, "lost", ()),
    (
        "broadcast",
        "3d",
        solutions.Gossip,
        r"the median stable latency is [\d,]+ ms; the target is under 400 ms",
        (),
    ),
    ("broadcast", "3d", FloodToMany, r"\d+ messages per operation in the first second", ()),
    ("broadcast", "3d", StarWithoutRetries, "lost", long),
    ("broadcast", "3e", solutions.Flood, r"^2\d\.\d messages per operation; the target is under 20\b", long),
    ("broadcast", "3e", SlowStar, r"worst stable latency is [\d,]+ ms; the target is under 2,000 ms", long),
    ("counter", "4", solutions.TrustingCounter, "the additions sum to", long),
    ("counter", "4", solutions.RacingCounter, "the additions sum to", long),
    ("counter", "4", solutions.Counter, "no server calls seq-kv", ()),
    ("log", "5a", PollsOnlyTheStart, r"no poll returned \d+ acknowledged messages", ()),
    ("log", "5a", ForgetsCommits, "stale-commit", long),
    ("log", "5b", solutions.LogsInLww, "call lww-kv, but this challenge allows only lin-kv and seq-kv", long),
    ("log", "5b", LogsWithoutCas, "inconsistent-offsets", long),
    ("log", "5c", solutions.Logs, "messages per operation; the target is under 4", ()),
    ("transactions", "6b", NeverReplicates, "had replaced that by", ()),
    ("transactions", "6b", solutions.Primary, "operations were not served", long),
    ("transactions", "6c", ReplicatesEachWrite, "G1b", long),
]


def part(name, number):
    """Return an exercise, and the name of its test that begins with a number."""
    exercise = exercises.get(f"glomers_{name}")
    return exercise, next(test.name for test in exercise.tests if test.name.startswith(f"{number}:"))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", with_slow(GLOMERS, *(name for name in GLOMERS if name != "glomers_echo")))
def test_a_submitted_reference_solution_earns_all_points_with_hidden_seeds_too(name, tmp_path):
    exercise, folder = exercises.get(name), tmp_path / "submissions"
    folder.mkdir()
    own = f"\n\nclass {exercise.class_name}({RIGHT[name].__name__}):\n    pass\n"
    (folder / "ada.py").write_text(Path(solutions.__file__).read_text() + own)
    (tmp_path / "seeds.txt").write_text("7001")
    table = exercises.grade(folder, name, seeds=tmp_path / "seeds.txt")
    assert dict(zip(table.test[~table.passed], table.hint[~table.passed], strict=True)) == {}
    assert table.points.sum() > sum(test.points for test in exercise.tests)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "number", "node"),
    [
        ("ids", "2", solutions.Ids),
        ("broadcast", "3c", solutions.Gossip),
        ("log", "5b", solutions.Logs),
        ("transactions", "6b", ReplicatesEachWrite),
        pytest.param("broadcast", "3b", solutions.Flood, marks=long),
        pytest.param("broadcast", "3e", FastGossip, marks=long),
    ],
)
def test_a_solution_that_is_good_enough_for_one_part_passes_it(name, number, node):
    exercise, test = part(name, number)
    result = exercise.replay(node, test, 0)
    assert result.valid, str(result)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("name", "number", "node", "hint"),
    [pytest.param(*case, marks=marks, id=f"{case[1]}-{case[2].__name__}") for *case, marks in WRONG],
)
def test_a_mistake_loses_the_points_and_its_hint_says_why(name, number, node, hint):
    exercise, test = part(name, number)
    table = exercise.check(node, test=test)
    assert table.score == 0
    assert table.hint.str.contains(hint).all(), table.hint[0]
    assert "messages per operation" in table._repr_html_(), "the report shows the result of the workload"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", GLOMERS)
def test_a_skeleton_says_what_is_missing_and_an_assignment_has_every_part(name, tmp_path):
    exercise, space = exercises.get(name), {}
    exec(exercise.skeleton, space)
    result = exercise.replay(space[exercise.class_name], exercise.tests[0].name, 0)
    assert "NotImplementedError" in result.explanation.partition("\n")[0]
    assert f"`{exercise.class_name}`" in exercise.statement
    cells = json.loads(exercise.notebook(tmp_path / "source.ipynb").read_text())["cells"]
    points = [cell["metadata"].get("nbgrader", {}).get("points") for cell in cells]
    assert [each for each in points if each] == [test.points for test in exercise.tests]
