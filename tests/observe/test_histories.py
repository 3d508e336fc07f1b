"""`check_history` reads lists, tables and files, and refuses what it cannot read."""

import copy
import io
import json
import random

import pandas as pd
import pytest
from conformance import conformance_files
from transaction_stores import run_store

import agentflow as af
from agentflow.check.jepsen.models import MODELS


def events(*operations):
    return [
        {"type": kind, "process": 0, "f": f, "value": value}
        for f, *values in operations
        for kind, value in zip(("invoke", "ok"), values, strict=True)
    ]


COUNTER = events(("add", 2, 2), ("read", None, 3))
NEMESIS = {"type": "info", "process": "nemesis", "f": "start", "time": 5}


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(
    ("name", "model", "is_valid"),
    [
        ("list_append", "list-append", False),
        ("counter", "counter", True),
        ("set_full", "set-full", False),
        ("mutex", "mutex", False),
        ("cas_register", "cas-register", True),
    ],
)
def test_jepsens_histories_get_their_published_verdicts(name, model, is_valid):
    path = conformance_files(f"jepsen/{name}.json")
    for history in (path, pd.read_json(path)):
        assert af.check_history(history, model).outcome == ("ok" if is_valid else "violated")


def test_every_form_of_a_history_gets_the_same_verdict(tmp_path):
    given = [*COUNTER, NEMESIS]
    (tmp_path / "array.json").write_text(json.dumps(given, indent=2), encoding="utf-16")
    (tmp_path / "lines.json").write_text("\r\n\r\n".join(map(json.dumps, given)), encoding="utf-8-sig")
    shuffled = [{**event, "index": at} for at, event in enumerate(given)][::-1]
    for history in (
        iter(given),
        pd.DataFrame(given),
        shuffled,
        tmp_path / "array.json",
        f"{tmp_path}/lines.json",
    ):
        verdict = af.check_history(history, "counter")
        assert verdict.explanation == "out-of-bounds: read #3 by process 0 returned 3, but the counter was 2"


@pytest.mark.parametrize(
    ("history", "model", "consistency", "message"),
    [
        ("missing.json", "bank", None, "no model 'bank'; choose one of list-append"),
        ([], "counter", "serializable", "no consistency 'serializable'; choose one of bounded, eventual"),
        ("missing.json", "counter", None, "cannot read the history 'missing.json"),
        (COUNTER[0], "counter", None, "the history is a dict"),
        ([COUNTER[0] | {"key": "x"}, COUNTER[1] | {"key": "X"}], "counter", None, "its invocation has 'x'"),
        ([3], "counter", None, "event 0 is 3"),
        (COUNTER, "mutex", None, "event 0 has f='add'; this model has only acquire, release"),
        (COUNTER[1:], "counter", None, "process 0 has no operation in progress"),
        (COUNTER[::2], "counter", None, "process 0 has add #0 in progress"),
        ([{**each, "index": 0} for each in COUNTER], "counter", None, "two events have index=0"),
        ([pd.DataFrame(COUNTER).to_dict()], "counter", None, "Give one object per event"),
        (events(("add", None, 1)), "set", None, "the invocation must have the value to add"),
        (events(("cas", [1, 2], False)), "cas-register", None, "ends with 'fail'"),
        (events(("read", [1, None], [2, None])), "kv", None, "the key that it asked for"),
        ([{**COUNTER[0], "type": "done"}], "counter", None, "type='done'"),
        ([{**COUNTER[0], "time": "noon"}], "counter", None, "time='noon'"),
        (events(("add", "x", "x")), "counter", None, "add #1 by process 0 has the value 'x'.*integers"),
        (events(("txn", [["w", 1, 1]], [["w", 1, 1]])), "list-append", None, "a micro-operation is"),
        (events(("txn", [], []))[1:], "list-append", "strict-serializable", "no operation in progress"),
    ],
)
def test_bad_input_is_refused_with_its_place(history, model, consistency, message):
    with pytest.raises(af.InvalidConfig, match=message):
        af.check_history(history, model, consistency=consistency)


@pytest.mark.parametrize(
    ("text", "message"),
    [("[{:type :ok]", "as EDN: line 1"), ('{}\n{"type"', "line 2"), ("[" * 100_000, "not valid JSON")],
    ids=["edn", "truncated", "deep"],
)
def test_a_file_that_is_not_json_is_refused(tmp_path, text, message):
    (tmp_path / "history").write_text(text, encoding="utf-8")
    with pytest.raises(af.InvalidConfig, match=message):
        af.check_history(tmp_path / "history", "counter")


def test_keywords_may_keep_their_colons():
    skew = [
        {":type": ":ok", ":f": ":txn", ":value": [[":r", read, []], [":append", written, 1]]}
        for read, written in ((":x", ":y"), (":y", ":x"))
    ]
    history = [*skew, {":type": ":info", ":process": ":nemesis", ":f": ":start"}]
    for given in (history, pd.DataFrame(history)):
        assert af.check_history(given, "list-append").facts["anomalies"] == {"G2": 1}


@pytest.mark.ci_cases(11)
@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("separator", ",;\t")
def test_an_untidy_csv_file_and_its_table_get_the_same_verdict(model, separator, tmp_path):
    text = pd.DataFrame(SAMPLES[model]).rename(columns=str.title).to_csv(sep=separator) + separator * 3
    path = tmp_path / "history.csv"
    path.write_bytes(f"Monday's run\n\n{text}".encode("utf-16"))
    for history in (path, pd.read_csv(io.StringIO(text), sep=separator)):
        assert af.check_history(history, model).facts == af.check_history(SAMPLES[model], model).facts


def test_a_cell_that_may_be_a_number_or_a_string_is_refused():
    text = pd.DataFrame(events(("add", "1", "1"), ("read", None, ["1"]))).to_csv()
    with pytest.raises(af.InvalidConfig, match="lists as text, as in a CSV file"):
        af.check_history(pd.read_csv(io.StringIO(text)), "set")


@pytest.mark.parametrize(
    ("between", "offset", "anomalies"),
    [
        (None, 1, []),
        (None, 0, ["nonmonotonic-poll"]),
        (None, 2, ["lost-write"]),
        ("assign", 0, []),
        ("seek", 0, []),
        ("seek", 1, ["poll-skip"]),
    ],
)
def test_a_poll_in_jepsens_form_continues_where_its_client_stopped(between, offset, anomalies):
    sends = events(*(("send", [["send", "k", at + 7]], [["send", "k", [at, at + 7]]]) for at in range(3)))
    first, second = (events(("poll", [["poll"]], [["poll", {"k": [[at, at + 7]]}]])) for at in (0, offset))
    assign = [
        each | {"seek-to-beginning?": between == "seek"}
        for each in events(("assign", ["k"], ["k"]))
        if between
    ]
    assert list(af.check_history(sends + first + assign + second, "kafka").facts["anomalies"]) == anomalies


SENT = events(("send", [["send", "k", 7]], [["send", "k", [0, 7]]]))
POLLED = events(("poll", [["poll"]], [["poll", {"k": [[0, 7]]}]]))


@pytest.mark.parametrize("nothing", [[], [None], [{}], [{"k": []}], [{"k": None}]])
def test_an_empty_poll_in_any_of_jepsens_forms_leaves_its_client_where_it_was(nothing):
    empty = events(("poll", [["poll"]], [["poll", *nothing]]), ("debug-topic-partitions", ["k"], {}))
    assert af.check_history(SENT + empty + POLLED + empty, "kafka")
    again = af.check_history(SENT + POLLED + empty + POLLED, "kafka")
    assert again.facts["anomalies"] == {"nonmonotonic-poll": 1}


@pytest.mark.parametrize("outcome", ["ok", "fail", "info"])
@pytest.mark.parametrize("f", ["send", "poll"])
@pytest.mark.parametrize(
    "steps", [[["send", "k", 7], ["send", "j", 8]], [["poll"], ["send", "k", 7]], [["poll"], ["poll"]]]
)
def test_a_call_with_several_micro_operations_is_refused_however_it_ends(steps, f, outcome):
    call = [{"type": kind, "process": 1, "f": f, "value": steps} for kind in ("invoke", outcome)]
    with pytest.raises(af.InvalidConfig, match="transactions are not checked"):
        af.check_history(call + POLLED, "kafka")


@pytest.mark.parametrize("answer", [["k", [3, 4]], ["k", [None, [3, 4]]], ["j", [0, [3, 4]]]])
def test_a_send_that_does_not_return_its_message_with_an_offset_is_refused(answer):
    with pytest.raises(af.InvalidConfig, match="a send has"):
        af.check_history(events(("send", [["send", "k", [3, 4]]], [["send", *answer]])), "kafka")


def test_a_message_that_the_final_polls_miss_leaves_the_verdict_unknown():
    seek = [each | {"seek-to-beginning?": True} for each in events(("assign", ["k"], ["k"]))]
    empty = events(("poll", [["poll"]], [["poll"]]))
    assert af.check_history(SENT + seek + empty, "kafka").outcome == "unknown"
    assert af.check_history(SENT + seek + POLLED, "kafka")
    assert af.check_history(seek + SENT + empty, "kafka")


def test_ids_that_a_table_has_rounded_are_not_called_duplicates():
    history = events(("generate", None, 2**60), ("generate", None, 2**60 + 1))
    with pytest.raises(af.InvalidConfig, match="rounded its large integers"):
        af.check_history(pd.DataFrame(history), "unique-ids")
    assert af.check_history(pd.DataFrame(history, dtype=object), "unique-ids")


def test_a_counter_that_nobody_read_is_valid_as_in_jepsen_and_says_why():
    verdict = af.check_history(COUNTER[:2], "counter")
    assert verdict
    assert "never read" in verdict.explanation


@pytest.mark.parametrize(("model", "asked", "read"), [("cas-register", None, 0), ("kv", [1, None], [1, 0])])
def test_a_linearizable_register_begins_with_the_stated_value(model, asked, read):
    history = events(("read", asked, read))
    assert af.check_history(history, model).is_violated
    assert af.check_history(history, model, initial=0)


@pytest.mark.parametrize("model", MODELS)
def test_an_empty_history_is_not_called_valid(model):
    assert af.check_history([NEMESIS], model).outcome == "unknown"


SET = events(("add", 1, 1), ("read", None, [1]))
SAMPLES = {
    "list-append": run_store(1, 5),
    "rw-register": run_store(1, 5, model="rw-register"),
    "set": SET,
    "set-full": SET,
    "counter": COUNTER,
    "unique-ids": events(("generate", None, 1), ("generate", None, 2)),
    "kafka": events(
        ("send", ["k", 1], ["k", 1, 0]),
        ("poll", {"k": 0}, {"k": [[0, 1]]}),
        ("commit_offsets", {"k": 0}, None),
        ("list_committed_offsets", ["k"], {"k": 0}),
    ),
    "register": events(("write", 1, 1), ("cas", [1, 2], [1, 2]), ("read", None, 2)),
    "cas-register": events(("write", 1, 1), ("cas", [1, 2], [1, 2]), ("read", None, 2)),
    "kv": events(("write", [0, 1], [0, 1]), ("cas", [0, [1, 2]], None), ("read", [0, None], [0, 2])),
    "mutex": events(("acquire", None, None), ("release", None, None)),
}
JUNK = [
    None,
    True,
    0,
    1,
    -1,
    1.5,
    float("nan"),
    10**400,
    "",
    "r",
    "info",
    "fail",
    [],
    [[]],
    [1, 2],
    {},
    {"k": [1]},
]


def places(value):
    for key in range(len(value)) if isinstance(value, list) else value if isinstance(value, dict) else ():
        yield value, key
        yield from places(value[key])


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("seeds", [150, pytest.param(5000, marks=pytest.mark.long)])
def test_a_damaged_history_gets_a_verdict_or_a_refusal(model, seeds, tmp_path):
    results = set()
    for seed in range(seeds):
        rng = random.Random(seed)
        history = [{**event, "time": at, "final": True} for at, event in enumerate(SAMPLES[model])]
        history = json.loads(json.dumps(history))
        for _ in range(rng.randint(1, 3)):
            holder, key = rng.choice(list(places(history)))
            holder[key] = copy.deepcopy(rng.choice(JUNK))
            if rng.random() < 0.2:
                del holder[key]
        if seed % 10 == 0:
            data = bytearray(json.dumps(history).encode())
            data[rng.randrange(len(data))] = rng.randrange(256)
            history = tmp_path / "history.json"
            history.write_bytes(data)
        try:
            verdict = af.check_history(history, model, consistency=rng.choice(MODELS[model].consistencies))
        except af.InvalidConfig:
            results.add("refused")
        else:
            results.add("judged")
            assert "view failed" not in verdict._repr_mimebundle_()["text/plain"], seed
    assert results == {"refused", "judged"}


def test_a_string_does_not_mark_a_read_as_final():
    read = {"process": 0, "f": "read", "value": 0, "final": "false"}
    with pytest.raises(af.InvalidConfig, match="give true or false"):
        af.check_history([read | {"type": "invoke"}, read | {"type": "ok"}], "counter")
