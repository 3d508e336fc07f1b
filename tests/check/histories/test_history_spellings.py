"""A history gets the verdict of its plain form however it is spelt, or a refusal that names the field."""

import csv
import enum
import io
from collections import namedtuple
from dataclasses import dataclass
from itertools import permutations

import pandas as pd
import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

import agentflow as af
from agentflow.check import ANY, Asked, History, KeyValue, Operation, State, check_linearizable
from agentflow.check.histories.node_history import history_of_trace
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig

# --- the obvious model --------------------------------------------------------------------------------

Call = namedtuple("Call", "function key old new result outcome start end")
"""`outcome` is ok, fail (it did not happen) or info (it may have)."""


def is_linearizable(calls):
    done = [each for each in calls if each.outcome == "ok"]
    maybe = [each for each in calls if each.outcome == "info" and each.function != "read"]
    return any(
        fits(order)
        for size in range(len(done), len(done) + len(maybe) + 1)
        for order in permutations(done + maybe, size)
        if all(each in order for each in done)
    )


def fits(order):
    values, latest = {}, -1
    for each in order:
        value, is_done = values.get(each.key), each.outcome == "ok"
        answer = {"read": value, "write": each.result, "cas": value == each.old}[each.function]
        if is_done and (each.end < latest or answer != each.result):
            return False
        if each.function == "write" or (each.function == "cas" and answer):
            values[each.key] = each.new
        latest = max(latest, each.start)
    return True


@st.composite
def histories(draw):
    count = draw(st.integers(2, 5))
    calls = []
    for number in range(count):
        function = draw(st.sampled_from(["write", "read", "cas"] if number else ["write"]))
        old, new = draw(st.sampled_from([None, 0, 2])), draw(st.sampled_from([0, 2]))
        result = {"read": old, "write": None, "cas": draw(st.booleans())}[function]
        outcome = draw(st.sampled_from(["ok", "ok", "ok", "fail", "info"]))
        end = 10 * (number + draw(st.integers(0, 1))) + number + 1
        calls.append(
            Call(function, draw(st.sampled_from("xxy")), old, new, result, outcome, 10 * number, end)
        )
    return calls


def check(calls, judge, refusable=None):
    """Compare a verdict with the obvious one. Only the field `refusable` may be refused."""
    try:
        is_ok = judge()
    except InvalidConfig as error:
        if refusable is None or refusable not in str(error):
            raise
    else:
        assert bool(is_ok) == is_linearizable(calls)


CAS_NAMES = [("from", "to"), ("old", "new"), ("Expected", "New"), ("old_value", "newValue")]
KEY_NAMES = {"key": None, "Key": None, "KEY ": None, "register": "register", "object_id": "object"}


# --- tables -------------------------------------------------------------------------------------------

OUTCOME_COLUMNS = {
    "status": {"ok": "ok", "fail": "fail", "info": "info"},
    "Outcome": {"ok": "Success", "fail": "REJECTED", "info": "timed out"},
    "error": {"ok": None, "fail": "connection refused", "info": "TimeoutError"},
    "result": {"fail": "error: refused", "info": "error: timeout"},
}


def as_csv(rows):
    return io.StringIO(pd.DataFrame(rows, dtype=object).to_csv(index=False))


READERS = [
    list,
    pd.DataFrame,
    lambda rows: pd.read_csv(as_csv(rows)),
    lambda rows: csv.DictReader(as_csv(rows)),
    lambda rows: list(csv.DictReader(as_csv(rows))),
]


@seed(1)
@settings(max_examples=100, deadline=None)
@given(
    histories(),
    st.sampled_from(sorted(KEY_NAMES)),
    st.sampled_from([None, *CAS_NAMES]),
    st.sampled_from(sorted(OUTCOME_COLUMNS)),
    st.sampled_from([str, str.title, " {} ".format]),
    st.sampled_from(READERS),
)
def test_a_table_gets_the_verdict_of_its_plain_form(calls, key, cas, outcome, spell, read):
    rows = []
    for number, each in enumerate(calls):
        argument = {"read": None, "write": each.new, "cas": None if cas else (each.old, each.new)}[
            each.function
        ]
        result = each.result if each.outcome == "ok" else None
        row = {"function": each.function, "argument": argument, "result": result}
        row |= {"invoked": each.start, "returned": each.end, "node": f"n{number}"}
        if each.outcome in OUTCOME_COLUMNS[outcome]:
            row[outcome] = OUTCOME_COLUMNS[outcome][each.outcome]
        if cas and each.function == "cas":
            row |= dict(zip(cas, (each.old, each.new), strict=True))
        rows.append({key: each.key, **{spell(name): cell for name, cell in row.items()}})
    check(calls, lambda: check_linearizable(read(rows)), KEY_NAMES[key])


@seed(2)
@settings(max_examples=40, deadline=None)
@given(histories(), st.sampled_from(["", ":"]), st.sampled_from(READERS))
def test_jepsens_events_get_the_verdict_of_their_operations(calls, colon, read):
    events = [{"process": "nemesis", "type": "info", "f": "start", "value": None, "key": None, "time": 0}]
    for process, each in enumerate(calls):
        value = {"read": None, "write": each.new, "cas": [each.old, each.new]}[each.function]
        event = {"process": process, "f": colon + each.function, "value": value, "key": each.key}
        events.append({**event, "type": f"{colon}invoke", "time": each.start})
        outcome = "fail" if each.outcome == "ok" and each.result is False else each.outcome
        value = each.result if each.function == "read" else value
        events.append({**event, "type": colon + outcome, "value": value, "time": each.end})
    # Jepsen records a cas that found another value as one that did not happen.
    calls = [each for each in calls if each.outcome != "ok" or each.result is not False]
    check(calls, lambda: check_linearizable(read(events)))


HEADER = "process,function,argument,result,invoked,returned"


@pytest.mark.parametrize(
    ("more", "rows", "field", "words"),
    [
        (",account", "a,write,1,,0,1,x|b,read,,1,2,3,y", "key", "'account' could be one"),
        (",key,key", "a,write,1,,0,1,x,x|b,read,,1,2,3,x,y", "history", "both 'key' and 'key.1'"),
        (",key,Key", "a,write,1,,0,1,x,x|b,read,,1,2,3,x,y", "history", "both 'key' and 'Key'"),
        (",key", "a,write,1,,0,1,x|b,read,,1,2,3,", "key", "row 1 has no 'key'"),
        (",ending", "a,write,1,,0,1,timeout|b,read,,,2,3,", "status", "'ending'.*'timeout'"),
        (",status", "a,write,1,,0,1,amber|b,read,,,2,3,ok", "status", "status='amber'"),
        (",ok", "a,write,1,,0,1,False|b,read,,1,2,3,True", "result", "does not say whether it may have"),
        (",to", "a,cas,,True,0,1,2", "argument", "takes a pair"),
        (",value", "a,write,,,0,1,5|b,read,,,2,3,", "argument", "row 0 is a write without"),
        ("", 'a,cas,"(1, 2)",,0,1', "result", "None does not say"),
        ("", "a,read,x,1,0,1|b,read,y,2,2,3", "argument", "a read takes none"),
    ],
)
def test_a_table_that_could_be_misread_is_refused_by_name(more, rows, field, words):
    table = pd.read_csv(io.StringIO("\n".join([HEADER + more, *rows.split("|")])))
    with pytest.raises(InvalidConfig, match=words) as refusal:
        check_linearizable(table)
    assert refusal.value.field == field


WRITE = {"function": "write", "argument": 1, "invoked": 0, "returned": 1}
READ = {"function": "read", "result": None, "invoked": 2, "returned": 3}
INVOKE = {"process": 0, "type": "invoke", "f": "read", "value": None}


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        (pd.DataFrame([WRITE, READ]).drop(columns="returned"), "no column 'returned'"),
        (pd.DataFrame([WRITE, READ]).drop(columns="result"), "no column 'result'"),
        ([{**WRITE, "key": "x", "Key": "y"}], "both 'key' and 'Key'"),
        ([{**WRITE, "key": ["x"]}], "key is not hashable"),
        ([{"function": "write", "invoked": 0}], "write without an 'argument'"),
        ([{"process": 0, "type": "invoke", "f": "write"}], "write without an 'argument'"),
        ([INVOKE, INVOKE], "has read #0 in progress"),
        ([{**INVOKE, "type": "ok"}], "has no operation in progress"),
        ([{**INVOKE, "type": "begin"}], "type='begin'"),
    ],
)
def test_rows_with_a_gap_are_refused(rows, words):
    with pytest.raises(InvalidConfig, match=words):
        check_linearizable(rows)


def test_events_that_were_read_with_the_wrong_separator_are_split_again():
    text = "process;type;f;value\n0;invoke;read;\n0;ok;read;1"
    assert check_linearizable(pd.read_csv(io.StringIO(text))).first_bad.result == 1


def test_columns_that_cannot_change_the_verdict_are_ignored():
    table = pd.DataFrame([WRITE, READ]).assign(
        Notes=["retry later", None], host=["h1", "h2"], latency_ms=[3, 4], run="monday", key="x", Key="x"
    )
    assert check_linearizable(table).is_violated
    assert check_linearizable(table.drop(columns=["key", "Key"])).is_violated
    assert check_linearizable([{**WRITE, "argument": None}, READ])


def test_the_fields_of_records_may_be_spelt_otherwise():
    def judged(write):
        told = [("invoke", write), ("return", {}), ("invoke", {"function": "read", "Key": "y"})]
        told.append(("return", {"value": 1}))
        trace = [Record(at, 0.0, "c", kind, payload=fields) for at, (kind, fields) in enumerate(told)]
        return check_linearizable(History.from_records(trace))

    assert judged({"function": "write", "Value": 1, "key": "y"})
    assert judged({"function": "write", "Value": 1, "key": "x"}).is_violated
    with pytest.raises(InvalidConfig, match="record 0 is a write without"):
        judged({"function": "write", "key": "y"})


# --- requests and answers of nodes --------------------------------------------------------------------


class Status(enum.Enum):
    OK = 1
    REFUSED = 2
    TIMEOUT = 3


@dataclass
class Reply:
    status: Status
    value: object = None


def flagged(each):
    return {"ok": each.result} if each.function == "cas" else {"ok": True, "Value": each.result}


def maelstrom(each):
    if each.function != "write" and each.result is (None if each.function == "read" else False):
        return {"type": "error", "code": 20 if each.function == "read" else 22}
    return {"type": f"{each.function}_ok", **({"value": each.result} if each.function == "read" else {})}


def in_words(each):
    return {"read": ("ok", each.result), "write": "done", "cas": "OK" if each.result else "failed"}[
        each.function
    ]


ANSWERS = [
    (lambda each: each.result, af.Refused("no"), af.Unknown("who knows")),
    (maelstrom, {"type": "error", "code": 11, "text": "later"}, {"type": "error", "code": 13}),
    (flagged, {"ok": False, "error": "rejected", "value": 2}, {"ok": False, "error": "ErrTimeout"}),
    (in_words, ("error", "access denied"), TimeoutError()),
    (lambda each: Reply(Status.OK, each.result), Reply(Status.REFUSED), Reply(Status.TIMEOUT)),
]


def request_of(call, key, cas):
    values = {"read": (), "write": (call.new,), "cas": (call.old, call.new)}[call.function]
    if cas is None:
        return (call.function, call.key, *values)
    names = cas if call.function == "cas" else ["value"]
    return {
        "type": call.function.upper(),
        key: call.key,
        "msg_id": call.start,
        **dict(zip(names, values, strict=False)),
    }


def trace_of(asked):
    events = [(each.began, "ask", number, each.message) for number, each in enumerate(asked)]
    events += [(each.ended, "answer", number, each.answers[0]) for number, each in enumerate(asked)]
    return [
        Record(at, 0.0, "a", kind, type=str(number), payload=said)
        for at, kind, number, said in sorted(events)
    ]


@seed(3)
@settings(max_examples=100, deadline=None)
@given(
    histories(),
    st.sampled_from(sorted(KEY_NAMES)),
    st.sampled_from([None, *CAS_NAMES]),
    st.sampled_from(ANSWERS),
)
def test_requests_and_answers_get_the_verdict_of_their_plain_form(calls, key, cas, answers):
    asked = []
    for each in calls:
        answer = {"ok": answers[0](each), "fail": answers[1], "info": answers[2]}[each.outcome]
        asked.append(Asked("a", request_of(each, key, cas), (answer,), each.start, each.end))
    check(calls, lambda: check_linearizable(history_of_trace(trace_of(asked), "a")), KEY_NAMES[key])
    check(calls, lambda: af.linearizable("kv").holds(State({}, asked=tuple(asked))), KEY_NAMES[key])


def judged(*exchanges, model="register", answer=None):
    """Judge requests that were answered one after another."""
    asked = [Asked("a", message, (said,), 2 * at, 2 * at + 1) for at, (message, said) in enumerate(exchanges)]
    return check_linearizable(history_of_trace(trace_of(asked), "a", answer=answer), model)


@pytest.mark.parametrize(
    "error",
    [
        "error: disk full",
        "not leader",
        False,
        (False, "busy"),
        {"ok": False},
        {"type": "ERROR", "value": 1},
        {"type": "error", "code": 1001},
        {"Err": "ErrWrongLeader"},
        {"status": 503},
        {"result": "failed"},
        ValueError("bad"),
    ],
    ids=repr,
)
def test_an_error_that_may_or_may_not_be_definite_is_refused_only_if_the_verdict_depends_on_it(error):
    assert judged((("write", 1), error), ("read", None))
    assert judged((("write", 1), error), ("read", 2)).is_violated
    with pytest.raises(InvalidConfig, match=r"write\(1\).*af.Unknown"):
        judged((("write", 1), error), ("read", 1))


@pytest.mark.parametrize("value", ["error", False, {"ok": False}, ("ok", 1), "none", {"result": 1}], ids=repr)
def test_a_stored_value_that_looks_like_an_error_is_data(value):
    assert judged((("write", value), value), ("read", value))
    assert judged((("write", value), value), ("read", None)).is_violated
    assert judged((("write", value), "ok"), (("write", 2), "ok"), ("read", value)).is_violated


def test_a_translation_of_answers_can_classify_an_error_but_does_not_hide_it():
    exchanges = (("write", 1), {"type": "error"}), ("read", {"value": None})
    assert judged(*exchanges, answer=lambda said: said.get("value"))
    seen = exchanges[0], ("read", {"value": 1})
    assert judged(*seen, answer=lambda said: said.get("value", af.Unknown("?")))
    assert judged(*seen, answer=lambda said: said.get("value", af.Refused("no"))).is_violated


@pytest.mark.parametrize(
    ("requests", "words"),
    [
        ([{"type": "write", "data": 1}], "it has no 'value'"),
        ([{"type": "cas", "to": 2}], "needs 'from' and 'to'"),
        ([{"type": "cas", "old": 1, "expected": 3, "new": 2}], "both 'expected' and 'old'"),
        ([{"type": "read", "key": "x", "Key": "y"}], "'Key' twice"),
        ([("write", "x", 1), "read"], "has a key and 'read' to a has none"),
        ([("get", 0), ("push", 3)], "has a key and .*push.* has none"),
        ([("add", 1)], "no function 'add', which needs a custom model"),
    ],
)
def test_a_request_that_could_be_misread_is_refused_by_name(requests, words):
    with pytest.raises(InvalidConfig, match=words):
        judged(*((each, True) for each in requests))


def test_a_cas_that_answers_with_a_value_is_refused():
    with pytest.raises(InvalidConfig, match="a cas answers whether it wrote, and 5 does not say"):
        judged((("cas", (1, 2)), 5))


# --- models of one's own ------------------------------------------------------------------------------


class Account:
    initial = 10

    def apply(self, state, function, argument):
        if function == "read":
            return state, state
        if function == "deposit":
            return ANY, state + argument
        amount = argument["amount"] + argument["bank_fee"] if function == "PAY" else argument
        return ("paid", state - amount) if amount <= state else (f"error: only {state} left", state)


@dataclass
class Withdraw:
    amount: int


def test_a_model_gets_its_own_functions_with_their_arguments():
    exchanges = [({"type": "deposit", "value": 5, "id": 9}, "ok"), (Withdraw(3), "paid")]
    exchanges.append(({"type": "PAY", "amount": 1, "bank_fee": 1, "msg_id": 7}, "paid"))
    assert judged(*exchanges, ("read", 10), model=Account)
    assert judged(*exchanges, ("read", 11), model=Account).is_violated


def test_errors_that_a_model_gives_are_judged_by_it_and_others_are_errors():
    assert judged((Withdraw(11), "error: only 10 left"), model=Account)
    assert judged((Withdraw(3), "error: only 2 left"), model=Account).is_violated
    assert judged((Withdraw(3), "timeout"), ("read", 7), model=Account)
    assert judged((("deposit", 5), "error: not leader"), ("read", 10), model=Account)


def test_a_function_added_to_keys_has_a_key_too():
    class Deleting(KeyValue):
        def apply(self, state, function, argument):
            return (ANY, None) if function == "delete" else super().apply(state, function, argument)

    exchanges = (("put", "x", 1), "ok"), (("delete", "x"), "ok")
    assert judged(*exchanges, (("get", "x"), None), model=Deleting)
    assert judged(*exchanges, (("get", "x"), 1), model=Deleting).is_violated


def test_a_false_that_a_model_can_give_is_an_answer():
    class Mutex:
        initial = False

        def apply(self, state, function, argument):
            return not state, True

    assert check_linearizable([Operation("a", "acquire", None, False, 0, 1)], Mutex).is_violated


class Branch:
    balance = 10

    def on_local(self, msg, ctx):
        self.balance += 0 if msg == "read" else msg[1]
        ctx.reply(self.balance)


def test_a_simulation_and_a_search_judge_by_a_model_of_ones_own():
    do = [("a", ("deposit", 2)), ("b", "read")]
    found = af.explore({"a": Branch, "b": Branch}, do, [af.linearizable(Account)])
    assert not found
    assert check_linearizable(found.sim.history(), Account).is_violated
    assert af.explore({"a": Branch}, [do[0], ("a", "read")], [af.linearizable(Account)])


@pytest.mark.parametrize(
    ("error", "may_have_happened"), [(af.Unknown("lost"), True), (af.errors.NotLeader("timeout"), False)]
)
def test_an_exception_as_an_answer_means_the_same_in_a_trace_and_in_a_search(error, may_have_happened):
    class Node:
        value = None

        def on_local(self, msg, ctx):
            self.value = self.value if msg == "read" else msg[1]
            ctx.reply(self.value if msg == "read" else error)

    do = [("a", ("write", 1)), ("a", "read")]
    sim = af.Simulation(nodes={"a": Node})
    for node, message in do:
        sim.tell(node, message)
        sim.run_for(1)
    assert bool(check_linearizable(sim.history())) == may_have_happened
    assert bool(af.explore({"a": Node}, do, [af.linearizable()])) == may_have_happened
