"""Checks append-only logs in the style of Kafka, whose offsets may be sparse.

A poll may lag behind the sends for any length of time, but must not leave a gap between the offset that it asks for and
the last one that it returns. Keys are compared as strings, because those of a JSON object always are. The messages of a
poll that ended with `fail` or `info` count only towards `duplicate`, `inconsistent-offsets` and `garbage-read`.

Maelstrom records each call as one micro-operation. `[["send", key, message]]` returns `[["send", key, [offset, message]]]`,
and `[["poll"]]` returns `[["poll", {key: [[offset, message], ...]}]]`, or `[["poll"]]` if it found nothing. Such a poll
must continue where its client's last one ended. After `assign`, `crash` or a failed poll it may begin anywhere, and
after an `assign` with `seek-to-beginning?` it begins at offset 0.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate, pairwise
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from agentflow._util.text import plural
from agentflow.check.histories.history import brief
from agentflow.check.jepsen.anomalies import Anomaly, Findings
from agentflow.check.jepsen.calls import Call, frozen, is_list

_Entry = tuple[int, Hashable]
"""An offset and its message."""

_STEPS: Final = ("send", "poll", ":send", ":poll")
"""The names of Jepsen's micro-operations."""


class _Log(NamedTuple):
    """The operations on one key, in order of invocation."""

    sends: dict[Hashable, list[Call]]
    acknowledged: list[tuple[Call, _Entry]]
    polls: list[tuple[Call, int, list[_Entry]]]
    commits: list[tuple[Call, int]]
    listings: list[tuple[Call, int | None]]
    aborted_polls: list[tuple[Call, list[_Entry]]]
    """The polls that recorded messages, but ended with `fail` or `info`."""


def check_kafka(calls: Sequence[Call], consistency: str) -> Findings:
    """Check the offsets of sends, polls and commits, key by key."""
    logs: dict[str, _Log] = defaultdict(lambda: _Log(defaultdict(list), [], [], [], [], []))
    positions: dict[Any, dict[str, int]] = defaultdict(dict)
    for call in calls:
        _file(_as_request(call, positions[call.process]), logs)
    found = [
        Anomaly(name, f"key {brief(key)}: {text}", shown, key)
        for check in (_check_entries, _check_polls, _check_sends, _check_commits)
        for key, log in logs.items()
        for name, text, shown in check(log)
    ]
    unobserved = sum(len({entry[0] for _, entry in log.acknowledged} - _polled(log)) for log in logs.values())
    doubt = ""
    if unobserved and _has_final_polls(calls):
        doubt = f"the final polls did not return {plural(unobserved, 'acknowledged message')}, which Jepsen calls unseen"
    allowed = ["stale-commit"] if consistency == "eventual" else []
    return Findings(found, {"unobserved": unobserved}, allowed, doubt)


def _has_final_polls(calls: Sequence[Call]) -> bool:
    """Return whether a client went back to the beginning after the last send, as Jepsen's do to find every message."""
    last_send = max((call.invoked for call in calls if call.f == "send"), default=-1)
    return any(call.invoked > last_send and call.event.get("seek-to-beginning?") for call in calls)


def _as_request(call: Call, position: dict[str, int]) -> Call:
    """Translate a call in Jepsen's form, and update `position`, the offsets at which its client's next poll begins."""
    is_ok = call.outcome == "ok"
    asked, answer = _step(call, call.argument), _step(call, call.result)
    # An assignment may move the client anywhere, and so may a poll whose result was not recorded.
    if call.f in ("assign", "crash") or (call.f == "poll" and not is_ok):
        position.clear()
        if is_ok and call.event.get("seek-to-beginning?") and is_list(call.argument):
            position.update(dict.fromkeys(map(str, call.argument), 0))
        return call
    if asked is None:
        return call
    if call.f == "send":
        return _as_send(call, asked, answer)
    return _as_poll(call, answer, position)


def _step(call: Call, value: Any) -> Sequence[Any] | None:
    """Return the arguments in `[[f, *arguments]]`, or None if the value is not a list of micro-operations."""
    if call.f not in ("send", "poll") or not is_list(value) or not value:
        return None
    if not all(is_list(step) and step and step[0] in _STEPS for step in value):
        return None
    if len(value) > 1 or value[0][0].removeprefix(":") != call.f:
        call.refuse(f"a {call.f} has one {call.f!r} micro-operation, because transactions are not checked")
    arguments: Sequence[Any] = value[0][1:]
    return arguments


def _as_send(call: Call, asked: Sequence[Any], answer: Any) -> Call:
    form = "a send has [['send', key, message]] and returns [['send', key, [offset, message]]]"
    if len(asked) != 2:
        call.refuse(form)
    if call.outcome != "ok":
        return replace(call, argument=asked)
    if not (is_list(answer, 2) and is_list(answer[1], 2)):
        call.refuse(form)
    key, (offset, message) = answer
    if type(offset) is not int or frozen([key, message]) != frozen(asked):
        call.refuse(form)
    return replace(call, argument=asked, result=[key, message, offset])


def _as_poll(call: Call, answer: Sequence[Any] | None, position: dict[str, int]) -> Call:
    if answer is None or len(answer) > 1:
        call.refuse("a poll has [['poll']] and returns [['poll', {key: [[offset, message], ...]}]]")
    # A poll that found nothing may be recorded as it was invoked.
    is_empty = not answer or answer[0] is None
    call = replace(call, argument=dict(position), result={} if is_empty else answer[0])
    position.update({key: entries[-1][0] + 1 for key, entries in _entries(call).items()})
    return call


def _file(call: Call, logs: dict[str, _Log]) -> None:
    """Validate a call and add it to the logs of its keys."""
    is_ok = call.outcome == "ok"
    if call.f == "send":
        if not is_list(call.argument, 2) or (
            is_ok and not (is_list(call.result, 3) and type(call.result[2]) is int)
        ):
            call.refuse("a send has [key, message] and returns [key, message, offset]")
        log, message = logs[str(frozen(call.argument[0]))], frozen(call.argument[1])
        log.sends[message].append(call)
        if is_ok:
            log.acknowledged.append((call, (call.result[2], message)))
    elif call.f == "commit_offsets" and call.outcome != "fail":
        for key, offset in _offsets(call, call.argument).items():
            logs[key].commits.append((call, offset))
    elif call.f == "list_committed_offsets" and is_ok:
        if not is_list(call.argument):
            call.refuse("list_committed_offsets has a list of keys")
        listed = _offsets(call, call.result)
        for key in dict.fromkeys([*(str(frozen(each)) for each in call.argument), *listed]):
            logs[key].listings.append((call, listed.get(key)))
    elif call.f == "poll" and is_ok:
        starts = _offsets(call, call.argument)
        for key, pairs in _entries(call).items():
            entries = _frozen_entries(pairs)
            logs[key].polls.append((call, starts.get(key, entries[0][0]), entries))
    elif call.f == "poll":
        for key, entries in _partial_entries(call).items():
            logs[key].aborted_polls.append((call, entries))


def _offsets(call: Call, value: Any) -> dict[str, int]:
    if not isinstance(value, Mapping) or not all(type(offset) is int for offset in value.values()):
        call.refuse("offsets are given as {key: integer}")
    return {str(key): offset for key, offset in value.items()}


def _entries(poll: Call) -> dict[str, Any]:
    """Return the offsets and messages of each key for which a poll returned some."""
    if not isinstance(poll.result, Mapping) or not all(map(_are_entries, poll.result.values())):
        poll.refuse("a poll returns {key: [[offset, message], ...]}")
    return {str(key): pairs for key, pairs in poll.result.items() if pairs}


def _partial_entries(poll: Call) -> dict[str, list[_Entry]]:
    """Return the messages that an aborted poll recorded. Most record their request or an error instead."""
    step = _step(poll, poll.partial_result)
    value = step[0] if step else poll.partial_result
    if not isinstance(value, Mapping):
        return {}
    return {str(key): _frozen_entries(pairs) for key, pairs in value.items() if pairs and _are_entries(pairs)}


def _frozen_entries(pairs: Sequence[Any]) -> list[_Entry]:
    return [(offset, frozen(message)) for offset, message in pairs]


def _are_entries(value: Any) -> bool:
    # Go encodes an empty list as null, and Maelstrom records that.
    return value is None or (
        is_list(value) and all(is_list(pair, 2) and type(pair[0]) is int for pair in value)
    )


def _polled(log: _Log) -> set[int]:
    return {offset for _, _, entries in log.polls for offset, _ in entries}


_Found = Iterator[tuple[str, str, tuple[Call, ...]]]
"""The name of each anomaly, its explanation and its calls."""


def _check_entries(log: _Log) -> _Found:
    """Each offset has one message, and a message has at most one offset for each time that it was sent."""
    witnesses: dict[_Entry, Call] = {}
    for send, entry in log.acknowledged:
        if (other := witnesses.setdefault(entry, send)) is not send:
            yield (
                "inconsistent-offsets",
                f"{other} and {send} were both given offset {entry[0]}",
                (other, send),
            )
    for poll, _, entries in sorted(log.polls, key=lambda each: each[0].completed):
        for entry in entries:
            witnesses.setdefault(entry, poll)
    # Aborting a poll does not change where its messages are in the log (Jepsen's `version-orders`).
    for poll, entries in log.aborted_polls:
        for entry in entries:
            witnesses.setdefault(entry, poll)
    messages: dict[int, Hashable] = {}
    offsets: dict[Hashable, list[int]] = defaultdict(list)
    for (offset, message), call in witnesses.items():
        seen = f"{call} has {brief(message)} at offset {offset}"
        if (first := messages.setdefault(offset, message)) != message:
            other = witnesses[offset, first]
            yield "inconsistent-offsets", f"{seen}, where {other} has {brief(first)}", (other, call)
        sends = log.sends.get(message, [])
        possible = sum(send.outcome != "fail" for send in sends)
        offsets[message].append(offset)
        if not sends or sends[0].invoked > call.completed:
            yield "garbage-read", f"{seen}, but nobody had sent it", (call,)
        elif not possible and call.outcome == "ok":  # G1a concerns only committed reads
            yield "aborted-read", f"{seen}, but {sends[0]} failed", (sends[0], call)
        elif len(offsets[message]) > max(possible, 1):
            other = witnesses[offsets[message][0], message]
            yield "duplicate", f"{seen}, and {other} has it at offset {offsets[message][0]}", (other, call)


def _check_polls(log: _Log) -> _Found:
    """A poll returns increasing offsets without gaps. Only the first gap of each poll is reported."""
    polled = _polled(log)
    witnesses = {offset: poll for poll, _, entries in log.polls for offset, _ in entries}
    witnesses |= {offset: send for send, (offset, _) in log.acknowledged}
    known = sorted(witnesses)
    for poll, start, entries in log.polls:
        offsets = [offset for offset, _ in entries]
        seen = f"{poll} asked from offset {start} and got the offsets {brief(offsets)}"
        if any(later <= earlier for earlier, later in pairwise([start - 1, *offsets])):
            yield "nonmonotonic-poll", seen, (poll,)
            continue
        at = bisect_left(known, start)
        expected = zip(known[at : at + len(offsets)], offsets, strict=True)
        if (gap := next((due for due, got in expected if due != got), None)) is not None:
            text = f"{seen}, but {witnesses[gap]} has a message at offset {gap}"
            yield "poll-skip" if gap in polled else "lost-write", text, (witnesses[gap], poll)


def _check_sends(log: _Log) -> _Found:
    """The sends of one process get increasing offsets."""
    last: dict[Any, tuple[Call, int]] = {}
    for send, (offset, _) in log.acknowledged:
        earlier, before = last.get(send.process, (send, offset))
        if offset < before:
            text = f"{earlier} got offset {before}, and then {send} got offset {offset}"
            yield "nonmonotonic-send", text, (earlier, send)
        last[send.process] = send, offset


def _check_commits(log: _Log) -> _Found:
    """A listed offset is at most one past the highest commit, or a consumer that starts there misses messages."""
    starts = [commit.invoked for commit, _ in log.commits]
    highest = [-1, *accumulate((offset for _, offset in log.commits), max)]
    done = sorted(
        (each for each in log.commits if each[0].outcome == "ok"), key=lambda each: each[0].completed
    )
    ends = [commit.completed for commit, _ in done]
    floors: list[tuple[Call, int]] = list(accumulate(done, partial(max, key=lambda each: each[1])))
    for listing, offset in log.listings:
        seen = f"{listing} returned {'no offset' if offset is None else f'offset {offset}'}"
        begun, finished = bisect_left(starts, listing.completed), bisect_left(ends, listing.invoked)
        if offset is not None and offset > highest[begun] + 1:
            limit = f"the highest commit was {highest[begun]}" if begun else "nothing was committed"
            yield "uncommitted-offset", f"{seen}, but {limit}", (listing,)
        elif finished and (offset is None or offset < floors[finished - 1][1]):
            commit, floor = floors[finished - 1]
            yield "stale-commit", f"{seen} after {commit} had committed {floor}", (commit, listing)
