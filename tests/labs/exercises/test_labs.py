"""The labs that build one system: correct solutions earn all points, and classic mistakes lose some."""

import json
import re
import xml.etree.ElementTree as ET

import catalogue
import lab_mistakes
import pytest
import subtle  # noqa: F401 - adds its mutants to the catalogue
from lab_style_mistakes import MISTAKES
from lab_styles import STYLES, lab_of, settings, solution, source_of, tuned
from lab_tests import CAUGHT_BY
from source_mutants import class_of, edited

import agentflow as af
from agentflow.labs import algorithms, exercises
from agentflow.labs.exercises import reference
from agentflow.labs.exercises.exercise import LABS
from agentflow.labs.exercises.raft_monitor import Finding, Group, RaftMonitor, Replica
from agentflow.labs.exercises.runner import Grader
from agentflow.labs.exercises.schedules import Counterexample
from agentflow.labs.exercises.testbed import LIMITS, LINEARIZABLE, MOST
from agentflow.notebook.pictures.replicas import replicas_svg

LONG = pytest.mark.long
SAMPLE = {
    ("at_most_once", "a duplicate gets the current value"): "other orders of events",
    ("primary_backup", "the primary answers reads alone"): "other orders of events",
    ("primary_backup", "the transfer leaves out the duplicate table"): "a call survives two failovers",
    ("primary_backup", "a state of an earlier view is installed"): "a view waits for its acknowledgement",
    ("primary_backup", "a receipt of an earlier view counts"): "a view waits for its acknowledgement",
    ("raft", "current_term_commit"): "entries of earlier terms are not counted",
    ("raft", "a deposed leader has no timer"): "a deposed leader steps down",
    ("raft", "a batch from the commit index commits the whole log"): "conflicting entries are replaced",
    ("raft", "the whole log is sent each time"): "commands are applied in order",
    ("raft", "durable_vote"): "a node votes once in a term",
    ("raft", "acks_of_this_term"): "acknowledgements may arrive late",
    ("raft", "truncate_only_on_conflict"): "entries may arrive late",
    ("raft", "a_known_snapshot_cuts_nothing_off"): "snapshots may arrive late",
    ("store", "reads_ask_a_quorum"): "a minority does not reply",
    ("store", "sessions_are_in_the_snapshot"): "a call whose result is lost runs once",
    ("shards", "a shard moves without its duplicate table"): "a call whose result is lost runs once",
}
"""The mistakes that are also tried in a student process, and the test that finds each."""


def mistake(style, title):
    return solution(style, *MISTAKES[style][title])


def counterexample(lab, node, tests=None):
    """Return the first failure in some tests of a lab, or None. This is several times faster than a student process."""
    for name, test, seeds in lab.parts():
        # The searches are slow, and ignore the durations in which the settings differ.
        if name in tests if tests else name != "other orders of events":
            for seed in seeds:
                try:
                    test.scenario(node, seed)
                except Counterexample as found:
                    errors = [each.payload for each in found.sim.trace if each.kind == "error"]
                    return f"{name}, seed {seed}: {found} {errors}"
    return None


def case(*values, is_sampled):
    return pytest.param(*values, marks=() if is_sampled else LONG, id="-".join(map(str, values)))


@pytest.fixture(scope="module")
def failure():
    """Return the first test that a class fails, or None, from a process that all tests of this file share."""
    with Grader(LIMITS, lambda process: None) as grader:
        grader.open()

        def first(lab, node, test=""):
            grader.open().take(node)
            parts = [part for part in lab.parts() if test in ("", part[0])]
            assert parts
            return next(
                (each for part in parts if not (each := lab.outcomes(grader, [part])[0]).passed), None
            )

        yield first


# --- correct solutions --------------------------------------------------------------------------------------


OTHER_STYLES = [
    ["at_most_once_styles", "primary_backup"],
    ["primary_backup_styles"],
    ["at_most_once_ticking"],
    ["primary_backup_streaming"],
    ["store_batching"],
    ["shards_statuses"],
    *(["raft_styles", f"Raft = {style}", "#raft"] for style in ("Ticking", "Hasty", "Polite")),
    ["store_styles"],
    ["at_most_once_styles", "raft_styles", "Raft = Ticking", "store_rounds"],
    ["at_most_once_styles", "raft_styles", "Raft = Ticking", "store"],
    ["raft_styles", "Raft = Polite", "store_styles"],
    ["at_most_once_styles", "raft_styles", "Raft = Polite", "store_styles", "shards"],
    ["raft_styles", "Raft = Ticking", "store", "shards_styles"],
]


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "files",
    [
        *([name] for name in LABS),
        ["at_most_once_styles"],
        *(pytest.param(each, marks=LONG) for each in OTHER_STYLES),
    ],
    ids="+".join,
)
def test_solutions_in_several_styles_earn_all_points(files, failure):
    lab = lab_of(files[-1].lstrip("#"))
    assert failure(lab, class_of(source_of(*files), lab.class_name)) is None


def test_a_leader_may_announce_a_commit_at_once(failure):
    commit = "self.commit_to(index, ctx)"
    node = class_of(edited(source_of("raft"), "Raft", commit, f"{commit}; self.replicate(ctx)"), "Raft")
    assert failure(exercises.get("raft"), node, "commands are applied in order") is None


@pytest.mark.slow
@pytest.mark.parametrize("style", [style for style in STYLES if style not in LABS])
def test_another_style_passes_every_scenario(style):
    assert counterexample(lab_of(style), solution(style)) is None


@LONG
@pytest.mark.parametrize(
    ("style", "values"), [(style, each) for style in STYLES for each in settings(style)], ids=str
)
def test_a_solution_passes_with_every_setting_that_its_statement_allows(style, values):
    lab = lab_of(style)
    assert counterexample(lab, class_of(source_of(tuned(style, values)), lab.class_name)) is None


@LONG
@pytest.mark.parametrize(
    "style", [style for style in STYLES if style.startswith(("primary", "store", "shards"))]
)
@pytest.mark.parametrize(
    ("retry", "raft"), [(0.05, (0.15, "0.9, 1")), (0.2, (0.05, "0.3, 0.4")), (0.2, (0.15, "0.9, 1"))], ids=str
)
def test_a_solution_passes_with_extreme_settings_of_the_earlier_labs(style, retry, raft):
    lab, source = (
        lab_of(style),
        source_of(tuned("at_most_once", [retry]), tuned("raft", raft), "store", style),
    )
    assert counterexample(lab, class_of(source, lab.class_name)) is None


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("period", settings("shards_statuses"), ids=str)
def test_an_old_owner_may_serve_until_it_has_polled(period):
    node = class_of(source_of(tuned("shards_statuses", period)), "Shards")
    assert counterexample(exercises.get("shards"), node, ["groups join and leave"]) is None


# --- mistakes -----------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("file", "title"), SAMPLE)
def test_a_mistake_fails_the_test_that_is_made_for_it(file, title, failure):
    found = failure(lab_of(file), mistake(file, title), SAMPLE[file, title])
    assert re.search(
        "not linearizable|no place in any order|committed|both leader|deleted entry|not elect|entry again|earlier view",
        found.hint,
    )


PLANTED = [
    (style, title)
    for style in STYLES
    for title, edits in MISTAKES[style].items()
    if not isinstance(edits, str)
]


@pytest.mark.ci_cases(16)
@pytest.mark.parametrize(
    ("style", "title"),
    [
        case(style, title, is_sampled="shards" not in style or "checked only" in title)
        for style, title in PLANTED
    ],
)
def test_a_classic_mistake_loses_points_in_every_style(style, title):
    lab = lab_of(style)
    tests = [test for test, titles in CAUGHT_BY[lab.name].items() if title in titles]
    assert tests
    found = counterexample(lab, mistake(style, title), tests)
    assert found
    assert not re.search("NameError|AttributeError|TypeError", found)


@pytest.mark.parametrize(
    "title",
    ["ack_what_was_vouched_for", pytest.param("a snapshot has the current term", marks=pytest.mark.slow)],
)
def test_an_entry_at_the_start_of_a_term_does_not_hide_a_mistake(title):
    noop = (
        *("0)\n                self.replicate(ctx)", "0)\n                self.propose(None, ctx)"),
        *("self.commands.append(", "if command is None: return\n        self.commands.append("),
        *("retry=retry", "retry=self.commit + 1"),
    )
    lab, tests = (
        exercises.get("raft"),
        ["a follower acknowledges only what matches", "snapshots replace the log"],
    )
    assert counterexample(lab, solution("raft", *noop), tests) is None
    assert counterexample(lab, solution("raft", *noop, *MISTAKES["raft"][title]), tests)


def test_each_mistake_and_setting_still_fits_its_solution():
    for style, title in PLANTED:
        source = source_of(style.partition(".")[0])
        assert all(old in source for old in MISTAKES[style][title][::2]), (style, title)
    for style in STYLES:
        assert len({tuned(style, each) for each in settings(style)}) == len(settings(style))


def test_each_raft_mutant_is_planted_or_has_a_reason():
    of_raft = (
        "agentflow.core.raft.",
        "agentflow.core.nodes.pending_requests",
        "agentflow.core.control.sessions",
    )
    known = {
        name
        for name, each in catalogue.MUTANTS.items()
        if any(module.startswith(of_raft) for module in each.modules)
    }
    planted = {title for table in MISTAKES.values() for title in table}
    excused = {name for names in lab_mistakes.NOT_IN_THE_LABS.values() for name in names}
    assert known <= planted | excused
    assert excused <= catalogue.MUTANTS.keys() - planted
    assert {lab_mistakes.SAME_AS.get(rule, rule) for rule in algorithms.raft.rules} <= planted


def test_a_flood_of_messages_fails_in_virtual_time(monkeypatch):
    monkeypatch.setitem(MOST, "send", 1000)
    node = class_of(edited(source_of("raft"), "Raft", '"heartbeat", 0.1', '"heartbeat", 0.00001'), "Raft")
    with pytest.raises(AssertionError, match="1,000 send events"):
        exercises.get("raft").tests[0].scenario(node, 0)


# --- as students and teachers use them ----------------------------------------------------------------------


def test_a_failure_has_its_seed_and_a_picture_of_terms_and_logs():
    node, test = mistake("raft", "current_term_commit"), "entries of earlier terms are not counted"
    report = exercises.check("raft", node, test=test)
    assert "could still win an election" in report.hint[0]
    assert re.search(r"alt=.a: \w+, term \d+, committed \d+ of \d+; b: ", report._repr_html_())
    again = exercises.get("raft").replay(node, test, report.seed[0])
    assert af.diff(again, report.outcomes[0].sim).seq is None


@pytest.mark.slow
def test_a_search_is_replayed_for_a_view_service_that_reads_the_clock():
    lab, test = exercises.get("primary_backup"), "other orders of events"
    assert lab.replay(solution("primary_backup_styles"), test, 0) is None
    edits = (
        "self.on_QUERY(",
        "ctx.now; self.on_QUERY(",
        *MISTAKES["primary_backup"]["the primary answers reads alone"],
    )
    assert not lab.replay(solution("primary_backup", *edits), test, 0).check(LINEARIZABLE)


def test_the_picture_escapes_commands_and_shows_an_early_conflict():
    monitor = RaftMonitor(["abc"])
    for name, term in (("a", 1), ("b", 2)):
        node = reference.Raft()
        node.role, node.commit, node.stable = (
            "follower",
            0,
            {"term": 2, "base": 0, "log": 500 * [(term, "<x&")]},
        )
        assert monitor.see(name, node, 1.0).violation == ""
    titles = [
        each.text for each in ET.fromstring(replicas_svg(monitor, "abc")).iter() if each.tag.endswith("title")
    ]
    assert "entry 1, term 2, not known to be committed: '<x&'" in titles
    assert len(titles) < 60


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ('"follower"', '"Follower"', "self.role is 'Follower', but must be"),
        ('"log": []', '"log": [None]', 'self.stable["log"] contains None'),
        ('"log": []', '"log": [(0, None)]', "the dummy entry (0, None)"),
        ('"term": 0', '"term": 0.0', 'self.stable["term"] is 0.0'),
        ("self.commit ", "self.commit_index ", "self.commit is missing (the node has self.commit_index = 0)"),
        ("self.commands", "self.done", "self.commands is missing"),
    ],
)
def test_a_wrong_attribute_is_named_with_its_value(old, new, words, failure):
    source = """
class Raft:
    def on_start(self, ctx):
        self.stable = {"term": 0, "base": 0, "log": []}
        self.role = "follower"
        self.commit = 0
        self.commands = []
"""
    lab = exercises.get("raft")
    hint = failure(lab, class_of(source.replace(old, new), "Raft")).hint
    assert words in hint


def test_a_broken_rule_is_stated_without_a_guess_at_its_cause(failure):
    found = failure(exercises.get("raft"), mistake("raft", "the log is durable"), "snapshots replace the log")
    assert found.hint.partition(" in a crash. ")[2].startswith("This test looks for ")


CHANGED = "while its index and term stayed the same: 'x' became 'y'"


@pytest.mark.parametrize(
    ("name", "restarts", "log", "words"),
    [
        ("a", False, ((1, "y"),), f"a changed the command of entry 1, {CHANGED}"),
        ("b", False, ((1, "y"),), f"b changed the command of entry 1, {CHANGED}"),
        ("b", True, ((1, "y"),), f"b changed the command of entry 1 during a restart, {CHANGED}"),
        ("a", False, (), "a deleted entry 1 of its own log in term 1, in which it was elected leader"),
        ("b", False, (), "b deleted entry 1, which does not conflict with the log of its leader a"),
        ("b", True, (), "b lost entry 1 in a crash"),
    ],
)
def test_a_changed_entry_is_told_apart_from_a_deleted_one(name, restarts, log, words):
    group, roles = Group("abc", {}), {"a": "leader", "b": "follower"}
    group.step("b", Replica("follower", term=1))
    for each, role in roles.items():
        assert group.step(each, Replica(role, term=1, log=((1, "x"),))) == Finding()
    if restarts:
        group.step(name, None)
    violated = "leader append-only" if name == "a" else "durability"
    assert group.step(name, Replica(roles[name], term=1, log=log)) == Finding(words, violated=violated)


def with_one_test(name, test):
    lab = exercises.get(name)
    tests = [each for each in lab.tests if each.name == test]
    return exercises.Exercise(
        name="short", statement=lab.statement, skeleton=lab.skeleton, tests=tests, limits=lab.limits
    )


@pytest.mark.slow
def test_the_grades_flag_a_renamed_copy_of_our_solution(tmp_path):
    (tmp_path / "ada.py").write_text(source_of("raft_styles", "Raft = Ticking"))
    (tmp_path / "bob.py").write_text(source_of("raft").replace("msg", "message"))
    table = exercises.grade(tmp_path, with_one_test("raft", exercises.get("raft").tests[0].name))
    assert table.passed.all()
    assert ["resembles" in hint for hint in table.hint] == [False, True]


def hint_of(scenario):
    node = class_of("class N:\n    def on_start(self, ctx): self.hash = hash('a')", "N")
    tests = [exercises.Test("only", lambda node, seed: scenario(node))]
    return (
        exercises.Exercise(name="n", statement="Start.", skeleton="class N: ...", tests=tests)
        .check(node)
        .hint[0]
    )


def started(node):
    return af.Simulation(seed=0, nodes={"a": node}).run_for(1).node("a")


def test_hashes_are_the_same_in_every_check(monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "random")
    seen = set()
    for _ in range(2):
        hint_of(lambda node: seen.add(started(node).hash))
    assert len(seen) == 1


def test_our_own_solution_earns_nothing(failure):
    class Raft(reference.Raft):
        pass

    class Store:
        Client, Server = reference.Store.Client, reference.Store.Server

    for name, node in (("raft", Raft), ("store", Store)):
        assert failure(exercises.get(name), node).hint.endswith("write your own")


@pytest.mark.parametrize("name", LABS)
def test_a_skeleton_says_what_to_do_first(name, failure):
    lab = exercises.get(name)
    assert "NotImplementedError" in failure(lab, class_of(lab.skeleton, lab.class_name)).hint


def test_an_exported_lab_uses_the_students_raft_or_else_ours(tmp_path):
    cells = json.loads(exercises.get("store").notebook(tmp_path / "store.ipynb").read_text())["cells"]
    source = "".join(cells[1]["source"])
    assert class_of(source, "Store").Server.__bases__ == (reference.Raft,)
    assert class_of(f"class Raft: ...\n{source}", "Store").Server.__bases__[0].__module__ == "__main__"


@pytest.mark.slow
@pytest.mark.smoke
def test_grading_uses_each_students_own_raft(tmp_path):
    wrong = edited(source_of("raft"), "Raft", *lab_mistakes.RAFT["a majority settles"])
    (tmp_path / "ada.py").write_text(source_of("store"))
    (tmp_path / "bob.py").write_text(source_of(wrong, "store"))
    ada, bob = exercises.grade(tmp_path, with_one_test("store", "a minority does not reply")).itertuples()
    assert ada.points == ada.possible > bob.points
    assert "is committed, but no majority has it" in bob.hint


@pytest.mark.slow
def test_a_solution_that_first_needs_a_drawn_number_in_a_later_stage_keeps_its_points():
    base = solution("primary_backup")

    class Draws(base):
        class Client(base.Client):
            def on_start(self, ctx):
                self.patience = ctx.random.uniform(1, 2)
                return super().on_start(ctx)

            def on_local(self, msg, ctx):
                self.is_lucky = ctx.random.random() < 2
                return super().on_local(msg, ctx)

    assert exercises.check("primary_backup", Draws, test="other orders of events").hint[0] == ""
