"""Which push starts which run: a forge, a cluster and a service that crash, lose, repeat and mix up what they say."""

import random

from hypothesis import example, given
from hypothesis import strategies as st

from agentflow.git.ledger import REPORT_SECS, Ledger, Poll, Release, Report, SendReport, Start, Watch

REPOSITORY = "data/flows"
KEPT = 5
OUTCOMES = ("success", "failure", "error")


def wanted(repository, branch):
    """`etl` runs on main, `check` on each branch but `draft`."""
    return [] if branch == "draft" else ["etl", "check"] if branch == "main" else ["check"]


def ledger(records=()):
    return Ledger(wanted, [REPOSITORY], 60.0, KEPT, records)


class World:
    """All that is around a ledger, and what became of it."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.now = 1_000.0
        self.branches = {"main": "0", "old": "1", "draft": "2"}
        self.commits = 3
        self.pushed = set()
        self.listed_first = None
        """The branches of the first list of which the ledger has received no news since."""
        self.hooks = []
        self.effects = []
        self.stored = {}
        self.runs = {}
        self.noted = set()
        self.released = set()
        self.reported = {}
        self.is_kind = False
        self.ledger = ledger()

    def save(self):
        for key, record in self.ledger.changes.items():
            if record is None:
                del self.stored[key]
            else:
                self.stored[key] = record
        self.ledger.changes.clear()

    def fails(self):
        return not self.is_kind and self.chance.random() < 0.3

    # --- what happens -----------------------------------------------------------------------------------------

    def push(self):
        branch = self.chance.choice(["main", "main", "old", "draft", "new"])
        if self.chance.random() < 0.1:
            self.branches.pop(branch, None)
            self.hooks.append((branch, ""))
            return
        if self.chance.random() < 0.8:
            self.commits += 1
            commit = str(self.commits)
        else:
            commit = str(self.chance.randint(0, self.commits))
        if self.branches.get(branch) != commit:
            self.branches[branch] = commit
            if (REPOSITORY, "") in {key for _, key in self.stored}:  # it was looked at before
                self.pushed.add((branch, commit))
            if not self.fails():
                self.hooks.append((branch, commit))

    def hear(self):
        if self.hooks:
            # Forges send in order; what is repeated comes whenever somebody likes.
            branch, commit = self.hooks[0] if self.fails() else self.hooks.pop(0)
            self.ledger.push(REPOSITORY, branch, commit, self.now)
            if self.listed_first:
                self.listed_first.pop(branch, None)
            self.save()

    def turn(self):
        self.now += self.chance.choice([0.1, 1.0, 30.0])
        self.effects += [(effect, None) for effect in self.ledger.due(self.now)]

    def act(self):
        if not self.effects:
            return
        effect, have = self.effects.pop(self.chance.randrange(len(self.effects)))
        if isinstance(effect, Poll) and have is None and not self.fails():
            self.effects.append((effect, dict(self.branches)))  # the answer is on its way
            return
        if (isinstance(effect, Poll) and have is None) or (not isinstance(effect, Poll) and self.fails()):
            self.ledger.postpone(effect, self.now)
        else:
            self.succeed(effect, have)
        self.save()

    def succeed(self, effect, heads):
        match effect:
            case Poll():
                self.ledger.polled(effect, heads, self.now)
                before = heads if self.listed_first is None else self.listed_first
                self.listed_first = dict(before.items() & heads.items())
            case Start(job):
                assert job.key not in self.noted, "what has a run is not submitted again"
                run = self.runs.setdefault(
                    job.key, (f"run-{len(self.runs) + 1}", self.chance.choice(OUTCOMES))
                )
                if self.fails():
                    self.crash()  # before it could note the run
                else:
                    self.ledger.started(job, run[0], self.now)
                    self.noted.add(job.key)
            case Watch(job):
                run, outcome = self.runs[job.key]
                assert run == job.run, "one commit has one run"
                if self.chance.random() < 0.5:
                    self.ledger.ended(job, outcome, "", self.now)
                else:
                    self.ledger.postpone(effect, self.now)
            case Release(job):
                report = self.stored.get((Report, job.key))
                known = self.reported[job.key] if report is None else report.state
                assert known == self.runs[job.key][1], "a run is released only after its outcome is stored"
                self.released.add(job.key)
                self.ledger.released(job)
            case SendReport(report):
                self.reported[report.key] = report.state
                if self.fails():
                    self.ledger.postpone(effect, self.now)  # its answer got lost
                else:
                    self.ledger.reported(report)

    def crash(self):
        self.effects.clear()
        self.ledger = ledger(self.stored.values())

    def settle(self):
        """Let everything work, until nothing is left to do."""
        self.is_kind = True
        for _ in range(30):
            while self.hooks:
                self.hear()
            self.now += 400.0
            self.turn()
            while self.effects:
                self.act()


@given(st.integers(0, 2**32))
@example(135794)
@example(215)
def test_each_pushed_commit_runs_once_and_the_forge_learns_how_it_ended(seed):
    world = World(seed)
    steps = [world.push, world.hear, world.turn, world.turn, world.act, world.act, world.act]
    for _ in range(150):
        world.chance.choice(steps)()
        if world.chance.random() < 0.02:
            world.crash()
    world.settle()
    # A branch that moved and came back between two lists, with both web hooks lost, looks as if it never moved.
    newest = (world.branches.items() & world.pushed) - world.listed_first.items()
    for branch, commit in newest:
        for workflow in wanted(REPOSITORY, branch):
            assert (workflow, commit) in world.runs, f"{commit} of {branch} was missed"
    assert world.reported == {key: outcome for key, (_, outcome) in world.runs.items()}
    assert len(world.runs) - len(world.released) == min(KEPT, len(world.runs))
    assert not world.ledger._reports
    assert not world.ledger._open
    now, after_a_crash = world.ledger, ledger(world.stored.values())
    for table in ("_heads", "_jobs", "_reports", "_open", "_kept"):
        assert getattr(after_a_crash, table) == getattr(now, table), "what is stored is what there is"


PUSHES = st.tuples(st.sampled_from(["main", "old", "draft"]), st.sampled_from(["", "1", "2", "3"]))
LISTS = st.dictionaries(st.sampled_from(["main", "old", "draft"]), st.sampled_from(["1", "2", "3"]))


def last_word(events, branch):
    """Go back to where a branch was heard of last."""
    for at, event in reversed([*enumerate(events)]):
        if isinstance(event, tuple) and event[0] == branch:
            return event[1]
        if isinstance(event, dict) and not pushed_since_asked(events[:at], branch):
            return event.get(branch, "")
    return ""


def pushed_since_asked(events, branch):
    """Say whether a branch was pushed to while the list of all branches was on its way."""
    asked = max(at for at, event in enumerate(events) if event == "ask")
    return any(isinstance(event, tuple) and event[0] == branch for event in events[asked:])


def commits_of(before, event):
    """Say which branches have a commit to be run, from all that happened before."""
    if isinstance(event, tuple):
        return [event]
    if not isinstance(event, dict):
        return []
    is_first = not any(isinstance(each, dict) for each in before)
    return [
        (branch, commit)
        for branch, commit in event.items()
        if commit != (known := last_word(before, branch)) and not pushed_since_asked(before, branch)
        if known or not is_first
    ]


@given(st.lists(st.one_of(PUSHES, st.just("ask"), LISTS), max_size=20))
def test_it_runs_what_a_reader_of_the_whole_story_would_run(events):
    book, look, story, ran = ledger(), None, [], set()
    for at, event in enumerate(events):
        now = at * 100.0
        if event == "ask":
            if look is not None:
                continue
            (look,) = (each for each in book.due(now) if isinstance(each, Poll))
            jobs = []
        elif isinstance(event, dict):
            if look is None:
                continue
            jobs, look = book.polled(look, event, now), None
        else:
            jobs = book.push(REPOSITORY, *event, now)
        wished = {
            (each, commit) for branch, commit in commits_of(story, event) for each in wanted("", branch)
        }
        expected = {key for key in wished if key[1]} - ran
        assert {job.key for job in jobs} == expected
        ran |= expected
        story.append(event)


def test_what_was_there_before_the_service_is_not_run():
    book = ledger()
    (look,) = book.due(0.0)
    assert book.polled(look, {"main": "a", "draft": "b"}, 0.0) == []
    (look,) = book.due(60.0)
    assert [job.key for job in book.polled(look, {"main": "b", "new": "c"}, 60.0)] == [
        ("etl", "b"),
        ("check", "b"),
        ("check", "c"),
    ]


def test_a_push_that_is_newer_than_a_list_of_branches_stands():
    book = ledger()
    (look,) = book.due(0.0)
    book.polled(look, {"main": "a"}, 0.0)
    (look,) = book.due(60.0)
    book.push(REPOSITORY, "main", "b", 60.0)
    assert book.polled(look, {"main": "a"}, 61.0) == []
    assert book.push(REPOSITORY, "main", "b", 62.0) == []


def test_a_forge_that_takes_no_status_is_given_up_after_a_week():
    book = ledger()
    book.push(REPOSITORY, "new", "a", 0.0)
    now, last, tries = 0.0, 0.0, 0
    while now < 2 * REPORT_SECS:
        for effect in book.due(now):
            if isinstance(effect, SendReport):
                tries, last = tries + 1, now
            book.postpone(effect, now)
        now += 300.0
    assert tries > 1_000
    assert REPORT_SECS < last < REPORT_SECS + 600.0
