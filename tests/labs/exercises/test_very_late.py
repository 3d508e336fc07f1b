"""The exercises meet very old messages, long partitions and slow links. `lab_mutation.py` grades all other mutants."""

import importlib

import pytest
from source_mutants import class_of, edited

from agentflow.labs import exercises
from agentflow.labs.exercises.schedules import Counterexample

STALE = "not linearizable"
NO_MAJORITY = "no majority has it"
CAUGHT = {
    "at_most_once": [
        ("the server knows a client's last 250 calls", "the server forgets old results", STALE),
        ("a result has only the last byte of its number", "the server forgets old results", STALE),
        ("the server knows 16 clients", "messages may arrive late", STALE),
        ("a session expires after an hour", "messages may arrive late", STALE),
        ("the client gives up after 100 attempts", "a client retries", "made 0 attempts"),
        ("only the result of one of the last four attempts counts", "a client retries", "no reply"),
        ("any other life is a new one", "nodes may restart", STALE),
        ("lives are compared as texts", "nodes may restart", "no reply"),
        ("a life has room for 100 calls", "the server forgets old results", "no reply"),
        ("a call must have the next number", "nodes may restart", "no reply"),
        ("an empty text is not written", "get, put and append work", STALE),
        ("the client skips a put that equals its last operation", "get, put and append work", STALE),
        ("only the length of a result is kept", "a client retries", STALE),
        ("a put of the current value is not recorded", "messages may arrive late", STALE),
        ("each key has its own numbers", "messages may arrive late", STALE),
        ("a life counts only if it had a result", "nodes may restart", STALE),
    ],
    "primary_backup": [
        ("a server is dead after 0.2 s", "views follow the live servers", "less than 0.3 s"),
        (
            "a view needs no acknowledgement after an hour",
            "a view waits for its acknowledgement",
            "cannot have acknowledged",
        ),
        (
            "a ping of the previous view acknowledges this one",
            "a view waits for its acknowledgement",
            r"from \(2, 's1', 's2'\) to \(3, ",
        ),
        ("a copy is merged into the values", "a call survives two failovers", STALE),
        ("a copy is merged into the results", "a call survives two failovers", STALE),
        ("a transfer is merged into both tables", "messages may arrive late", STALE),
        ("the primary replies alone after an hour", "a deposed primary does not reply", STALE),
        ("the primary replies alone after 500 attempts", "a deposed primary does not reply", STALE),
        ("a forwarded call has its place modulo 128", "messages may arrive late", STALE),
        ("a transfer has the view's number modulo 16", "views may arrive late", "earlier views"),
        ("a confirmation has no view", "views may arrive late", STALE),
        ("a late ping takes the acknowledgement back", "views may arrive late", "no reply"),
        ("a transfer leaves out the puts of the duplicate table", "a call survives two failovers", STALE),
        ("a transfer leaves out the gets of the duplicate table", "a call survives two failovers", STALE),
        ("the primary answers an empty append alone", "a deposed primary does not reply", STALE),
        (
            "a server installs a state only if that has run as many calls as its own",
            "messages may arrive late",
            STALE,
        ),
    ],
    "raft": [
        ("a follower that was silent for an hour is no member", "only a majority commits", NO_MAJORITY),
        ("an acknowledgement has its index modulo 128", "acknowledgements may arrive late", NO_MAJORITY),
    ],
    "store": [
        ("an echo has its round modulo 128", "a minority does not reply", STALE),
        ("a call gets a new number after an hour", "a minority does not reply", STALE),
        ("a server knows a client's last 100 calls", "a call may arrive after the next", STALE),
        ("the leader answers a put of the current value alone", "a minority does not reply", STALE),
    ],
}

OF_CHALLENGES = [
    ("glomers_broadcast", "the pause between attempts grows without a limit", "3c", "lost"),
    ("glomers_broadcast", "the number 0 is not sent by itself", "3b", "n1 still lacks [0]"),
    ("glomers_broadcast", "sets of equal size count as equal", "3c", "each side got one"),
    ("glomers_transactions", "a server that is silent for 100 attempts is dead", "6b", "had replaced that"),
    ("glomers_transactions", "a batch has at most three keys", "6b", "over a second after n1 wrote"),
    ("glomers_transactions", "the value 0 is read as None", "6b", "n1 read None from key 0"),
    ("glomers_transactions", "each write has its own stamp", "6b", "each has overwritten the other (G0)"),
    ("glomers_log", "a log keeps its last 50 messages", "5a", "but the sends from there were"),
    ("glomers_log", "commits stay at their server", "5b", "n2 still lists None"),
    ("glomers_log", "a message that equals the last is taken for a retry", "5a", "after a send of 7"),
    ("glomers_log", "a commit of the other server replaces a higher one", "5b", "highest committed offset"),
    ("glomers_log", "a commit is limited to the server's copy of the log", "5b", "highest committed offset"),
    ("glomers_ids", "an id is the time", "2", "duplicate"),
    ("glomers_counter", "a read is repeated in place of a write", "4", "the additions sum to"),
]


def mistake(name, title):
    solutions = importlib.import_module(f"mutated.{name}").SOLUTIONS
    solution = next(each for each in solutions if title in each.mistakes)
    return class_of(
        edited(solution.source, solution.class_name, *solution.mistakes[title]), solution.class_name
    )


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "title", "test_name", "claim"),
    [
        pytest.param(name, *case, marks=pytest.mark.slow if name == "store" else ())
        for name, cases in CAUGHT.items()
        for case in cases
    ],
)
def test_a_mistake_that_needs_a_rare_history_fails_with_its_harm(name, title, test_name, claim):
    node = mistake(name, title)
    test = next(each for each in exercises.get(name).tests if each.name == test_name)

    def run():
        for seed in test.seeds:
            test.scenario(node, seed)

    with pytest.raises(Counterexample, match=claim):
        run()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "title", "part", "claim"),
    [pytest.param(*case, marks=() if case[2] == "5a" else pytest.mark.slow) for case in OF_CHALLENGES],
)
def test_a_mistake_that_the_published_workload_misses_loses_the_points(name, title, part, claim):
    test = next(each for each in exercises.get(name).tests if each.name.startswith(f"{part}:"))
    table = exercises.check(name, mistake(name, title), test=test.name)
    assert table.score == 0
    assert claim in table.hint[0]
