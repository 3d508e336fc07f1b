"""The runs of the three notebooks on Raft do what their texts say. Each check follows the sentence that it is for."""

import ast
import json
from pathlib import Path

import pandas as pd
import pytest

from agentflow.labs.algorithms.algorithm import Experiment
from agentflow.notebook.log_reader import logs_of

FOLDER = Path(__file__).resolve().parents[1] / "notebooks"


class Reader:
    """Runs a notebook in this process. Its variables are attributes, and `shown` is the value of the latest cell."""

    def __init__(self, name):
        self._cells = json.loads((FOLDER / f"{name}.ipynb").read_text("utf-8"))["cells"]

    def read(self, sentence):
        """Run the cells up to the one that contains a sentence."""
        while sentence not in (source := "".join(self._cells[0]["source"])):
            if self._cells.pop(0)["cell_type"] == "code":
                *body, last = ast.parse(source).body
                keep = "shown = " if isinstance(last, ast.Expr) else ""
                exec("\n".join([*map(ast.unparse, body), keep + ast.unparse(last)]), vars(self))
            assert self._cells, f"the notebook does not say {sentence!r}"


def logs(sim):
    """Write each log as its terms, with a bar after the committed entries."""
    return [
        "|".join(
            "".join(str(each.term) for each in log.cells if each.committed == part) for part in (True, False)
        )
        for log in logs_of(sim)
    ]


def sent(sim, query):
    return sim.frames.messages().query(query)


def voters(sim, term):
    replies = sent(sim, "type == 'MsgVoteResp'").itertuples()
    return {each.source for each in replies if each.payload.term == term and not each.payload.reject}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:masters=4 is even")
def test_the_elections_go_as_the_text_says():
    book = Reader("01_elections")
    book.read("With its own and two others the candidate has three of five")
    assert book.sim.frames.elections()[["term", "votes"]].values.tolist() == [[1, 3]]
    book.read("so this one is `1/1`")
    assert logs(book.sim) == 5 * ["1|"]
    book.read("both have two of four")
    book.read("here `master-3`, which was not even a candidate in term 1")
    assert book.shown[["term", "candidate", "outcome", "votes"]].values.tolist() == [
        [1, "master-1", "lost", 2],
        [1, "master-2", "lost", 2],
        [2, "master-3", "won", 3],
    ]
    book.read("candidates hardly ever collide; if it is 0.5 ms wide, they usually do")
    narrow, *_, wide = (book.found.terms > 1).groupby(book.found.spread).mean()
    assert (narrow > 0.5, wide < 0.1) == (True, True)
    book.read("(1.5 to 4 s). The mean is low")
    assert 1.5 < book.gaps.min() < book.gaps.mean() < 2.25 < book.gaps.max() < 4
    book.read("there are **two leaders**")
    assert sorted(book.roles(book.sim).query("role == 'leader'").term) == [1, 2]
    book.read("the thick line ends, long before the partition is healed")
    assert book.roles(book.later.as_of(book.sim.now + 5)).role[book.old] == "follower"
    book.read("has run through many terms by itself, while the two others stayed in term 1")
    assert book.roles(book.without).term.tolist() == [6, 1, 1]
    healed, leader = book.without.now, book.without.leader
    book.read("The others ignored its first vote request, but its reply to a heartbeat")
    assert sent(book.without, f"time_s > {healed} and source == '{book.lonely}'").type.tolist()[:3] == [
        *("MsgVote", "MsgVote", "MsgAppResp")
    ]
    assert not voters(book.without, 7)
    assert book.with_rule.leader == leader != book.without.leader
    book.read("and ignored once it was back")
    assert set(sent(book.with_rule, f"time_s > {healed} and type.str.contains('Vote')").type) == {
        "MsgPreVote"
    }


def test_the_logs_are_replicated_as_the_text_says():
    book = Reader("02_log_replication")
    for section in (one_command, a_partition, figure_7, figure_8, a_safe_read):
        section(book)


def one_command(book):
    book.read("Index 2, at the leader only, is our command")
    assert logs(book.sim) == ["1|", "1|", "1|1"]
    book.read("the client gets its reply. The third master has heard nothing")
    assert (logs(book.sim), book.write.result) == (["1|1", "1|", "11|"], None)
    book.read("which `master-1` redirects to the leader")
    assert sent(book.sim, "type == 'Redirect' and destination == 'c1'").source.tolist() == ["master-1"]
    book.read("With one copy lost, the client notices nothing")
    for lost in (1, 2):
        sim = book.yours.branch()
        for number in sim.pending().query("type == 'MsgApp'").message[:lost]:
            sim.drop(number)
        assert logs(sim.run_for(0.1))[2] == ("11|" if lost == 1 else "1|1")
        assert logs(sim.run_for(2))[2].startswith("11")


def a_partition(book):
    book.read("The old leader has the command twice, as `1/3` and `1/4`")
    assert logs(book.sim) == ["1122|", "1122|", "11|11"]
    assert [each.text for each in logs_of(book.sim)[2].cells[2:]] == 2 * ["set x = 99"]
    book.read("The 99 is gone, everywhere")
    assert not book.sim.frames.log().summary.str.contains("99").any()
    book.read("The second message starts where both logs have the same term")
    assert book.shown.entries.tolist() == ["3/5", "", "2/3 2/4 3/5", ""]
    assert book.shown.refused.tolist() == [False, True, False, False]


def figure_7(book):
    book.read("`L`, `a`, `c` and `d` can win")
    assert "".join(book.shown.query("wins").index) == "Lacd"
    book.read("with the votes of `b`, `e` and `f`. `f` gets only its own vote")
    assert book.shown.voters[["a", "f"]].tolist() == ["a b e f", "f"]
    book.read("`a` accepts `6/10`. `b`, `e` and `f` lack `6/9` and reject it")
    same = "111445566|6"
    assert logs(book.repair) == [same, same, "|1114", same + "6", same + "77", "|1114444", "|11122233333"]
    book.read("But `c` and `d` keep their extra entries")
    assert logs(book.repair) == [same, same, same, same + "6", same + "77", same, same]
    book.read("`8/11` has replaced them, and all seven logs are equal")
    assert logs(book.repair) == 7 * ["11144556668|"]


def figure_8(book):
    book.read("`master-5` is elected by 3, 4 and itself")
    assert logs(book.sim) == ["1|1", "1|1", "1|", "1|", "1|"]
    book.read("(3 and 4 gave theirs to 5)")
    assert voters(book.sim, 2) == {"master-3", "master-4"}
    book.read("The entry `1/2` is on **four of five** masters")
    assert logs(book.sim) == ["1|13", "1|1", "1|1", "1|1", "1|2"]
    book.read("its command is back as a new entry, `4/4`")
    assert logs(book.sim) == 5 * ["1244|"]
    assert logs_of(book.sim)[0].cells[3].text == "set x = 1"
    book.read("for attempt in range(5)")
    assert logs(book.sim) == ["113|", "1|1", "1|13", "1|13", "1|2"]
    book.read("`master-3` and `master-4` have an entry of term 3 now and refuse their votes")
    assert voters(book.sim, 7) == {"master-2"}


def a_safe_read(book):
    book.read("The answer goes out as soon as the majority has answered; the last reply comes too late")
    assert " ".join(book.shown.type) == "Ask MsgHeartbeat MsgHeartbeat MsgHeartbeatResp Tell MsgHeartbeatResp"


COUNTEREXAMPLES = [
    ("`c` times out and leads term 1. `a` has not heard of it yet", "ca", {"a": 1, "c": 1}),
    ("has an honest majority: `a` and `c`, `b` and `c`", "cbcb", {"a": 1, "b": 1}),
    ("`b` votes for `c`, and `c` leads with an empty log", "cbc", {"c": 2}),
    ("`c` obeys, and replaces the settled `y` by `x`", "ac", {"a": 1, "b": 2}),
    ("`a` is elected by `c`, for term 3", "acacabab", {"b": 4}),
    ("`a` itself has to vote for it. `b` leads without `x`", "acacabab", {"b": 4}),
    ("`a` leads term 1, and `c` stands for term 2. In step 5 `a` hears", "acacac", {"a": 2, "c": 2}),
    ("Then `b` asks for votes in the same term, and in step 5 `c` says yes", "acabcb", {"a": 1, "b": 1}),
]
"""A sentence, the node that acts in each step of the counterexample above it, and the final leaders with their terms."""


@pytest.mark.slow
def test_the_text_on_rafts_rules_names_the_nodes_that_act(monkeypatch):
    book, found, explore = Reader("10_why_raft_has_this_rule"), [], Experiment.explore

    def recording(lesson, **options):
        found.append(explore(lesson, **options))
        return found[-1]

    monkeypatch.setattr(Experiment, "explore", recording)
    with pd.option_context("display.max_colwidth", None):  # the notebook changes it
        for sentence, actors, leaders in COUNTEREXAMPLES:
            book.read(sentence)
            nodes = found[-1].sim.state.items()
            assert "".join(step.node for step in found[-1].steps) == actors, sentence
            assert {name: node.stable["term"] for name, node in nodes if node.role == "leader"} == leaders
