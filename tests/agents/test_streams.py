"""Answers that are read while they are being given, wherever agents live."""

import asyncio
import threading
from itertools import count

import pytest

import agentflow as af
from agentflow.agents.consumer import READER_TIMEOUT_SECS


class Counting:
    """A handler that counts for ever, or to what it is told; it notes how far it came and whether it ended."""

    def __init__(self):
        self.given, self.ended = [], 0

    async def __call__(self, message):
        try:
            for number in count() if message.content is None else range(message.content):
                self.given.append(number)
                yield number
        finally:
            self.ended += 1


@pytest.fixture
def pair(home):
    a, b = home.agents("a", "b")
    b.on("task_request")(counting := Counting())
    return a, b, counting


def test_a_part_is_read_before_the_next_one_is_given(home):
    a, b = home.agents("a", "b")
    gate = []

    @b.on("task_request")
    async def write(message):
        yield {"word": "first"}
        while not gate:
            await asyncio.sleep(0.01)
        yield {"word": "second"}

    answer = a.stream("b", timeout_ms=60_000)
    assert next(answer) == {"word": "first"}
    gate.append(True)
    assert list(answer) == [{"word": "second"}]
    assert list(answer) == []
    assert b.stats().handled == 1


@pytest.mark.ci_cases(2)
def test_all_parts_come_in_order_and_the_handler_does_not_run_far_ahead_of_the_reader(home, pair):
    a, _, counting = pair
    answer = a.stream("b", 1000, timeout_ms=60_000)
    assert [next(answer) for _ in range(10)] == list(range(10))
    home.let_pass(0.05)
    assert len(counting.given) < 100
    assert list(answer) == list(range(10, 1000))
    assert a.stats().pending_requests == 0
    assert {letter.subject for letter in a.get_history()} == {""}, (
        "how parts are asked for is nobody's business"
    )


def test_who_leaves_the_loop_stops_the_handler(home, pair):
    a, b, counting = pair

    @a.on("task_request")
    async def read(message):
        async for number in a.stream("b", timeout_ms=60_000):
            if number == message.content:
                return number

    assert b.request("a", 5, timeout_ms=60_000).result(60) == 5
    assert home.until(lambda: counting.ended == 1)
    answer = a.stream("b", timeout_ms=60_000)
    next(answer)
    answer.close()
    assert list(answer) == []
    assert home.until(lambda: counting.ended == 2)
    assert home.until(lambda: b.stats().handling == 0)
    assert a.stats().pending_requests == 0


def test_a_plain_generator_is_stopped_though_it_was_at_work_and_cleans_up_in_its_own_thread(home):
    a, b = home.agents("a", "b")
    given, ended, closed = [], [], threading.Event()

    @b.on("task_request")
    def write(message):
        given.append(threading.current_thread())
        try:
            yield "read"
            if not home.virtual:
                closed.wait(60)
            while True:
                yield "not read"
        finally:
            ended.append(threading.current_thread())

    answer = a.stream("b", timeout_ms=60_000)
    assert next(answer) == "read"
    answer.close()
    a.request("b", msg_type="heartbeat").ignore()  # it comes after the word that stops the handler
    assert home.until(lambda: b.stats().mailbox == 1 or ended)
    home.let_pass(0.05)
    closed.set()
    assert home.until(lambda: ended == given)
    assert home.until(lambda: b.stats().dead_letters.get("cancelled") == 1)


def test_a_stream_may_be_collected_as_garbage_while_a_part_of_it_comes(kernel):
    a, b = kernel.agents("a", "b")
    b.on("task_request")(counting := Counting())
    answer = a.stream("b", timeout_ms=60_000)
    next(answer)
    with answer._parts._guard:
        del answer
    assert kernel.until(lambda: counting.ended == 1)


def test_an_error_comes_after_the_parts_that_were_given_before_it(home):
    a, b = home.agents("a", "b")

    @b.on("task_request")
    def half(message):
        yield "one"
        raise LookupError("no more words")

    answer = a.stream("b", timeout_ms=60_000)
    assert next(answer) == "one"
    with pytest.raises(af.RemoteError, match="no more words"):
        next(answer)
    with pytest.raises(af.NoResponders):
        next(a.stream("nobody"))


def test_a_handler_may_yield_or_return_whatever_its_asker_calls(home, pair):
    a, b, _ = pair
    assert a.request("b", 3, timeout_ms=60_000).result(60) == [0, 1, 2]
    assert list(a.stream("b", 0, timeout_ms=60_000)) == []
    b.on("resource_query")(lambda message: None)
    assert list(a.stream("b", msg_type="resource_query", timeout_ms=60_000)) == [None]
    assert b.handle_message(af.AgentMessage("task_request", 2)).result(60) == [0, 1]


def test_time_runs_while_somebody_waits_for_a_part_and_not_while_it_is_read(sim):
    a, b = sim.agent("a"), sim.agent("b")
    ended = []

    @b.on("task_request")
    async def slower_and_slower(message):
        try:
            for seconds in (1, 1, 1, 1, 3, 1):
                await asyncio.sleep(seconds)
                yield seconds
        finally:
            ended.append(sim.now)

    answer = a.stream("b", timeout_ms=2000)
    assert next(answer) == 1
    sim.run_for(1.5)
    assert [next(answer) for _ in range(3)] == [1, 1, 1]
    with pytest.raises(af.RequestTimeout, match="within 2 s"):
        next(answer)
    sim.run_for(1)
    assert ended == [pytest.approx(6.01, abs=0.02)]


def test_what_a_handler_asks_for_a_later_part_has_its_time_too(sim):
    a, b, c = sim.agent("a"), sim.agent("b"), sim.agent("c")
    c.on("task_request")(lambda message: message.content)

    @b.on("task_request")
    async def pass_on(message):
        for number in range(4):
            await asyncio.sleep(1.5)
            yield await b.request("c", number)

    assert list(a.stream("b", timeout_ms=2000)) == [0, 1, 2, 3]


def test_a_handler_stops_when_its_reader_falls(sim):
    a, b = sim.agent("a"), sim.agent("b")
    b.on("task_request")(counting := Counting())
    answer = a.stream("b")
    next(answer)
    sim.kill("a")
    sim.run_for(1)
    assert (counting.ended, b.stats().handling) == (1, 0)


def test_a_handler_whose_reader_is_silent_does_not_wait_for_ever(sim):
    a, b = sim.agent("a"), sim.agent("b")
    b.on("task_request")(counting := Counting())
    next(a.stream("b"))
    sim.partition(["a"], ["b"])
    sim.run_for(READER_TIMEOUT_SECS - 10)
    assert b.stats().handling == 1
    sim.run_for(20)
    assert (counting.ended, b.stats().handling) == (1, 0)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("faults", [{"loss": 0.02}, {"duplicate": 0.3}, {"reorder": 0.05}])
def test_on_a_bad_network_parts_are_missing_only_at_the_end_and_that_is_an_error(faults):
    ends = set()
    for seed in range(20):
        sim = af.Simulation(masters=0, seed=seed, network=af.Network(latency_ms=(1, 10), **faults))
        a, b = sim.agent("a"), sim.agent("b")
        b.on("task_request")(Counting())
        read = []
        try:
            read += [part for part in a.stream("b", 100) if read.append(part)]
            ends.add("all")
            assert len(read) == 100
        except af.RequestTimeout:
            ends.add("too late")
        assert read == list(range(len(read)))
        assert sim.check()
    assert "all" in ends
    assert ends == {"all", "too late"} if "loss" in faults else {"all"}


@pytest.mark.slow
def test_a_simulation_with_a_stream_is_one_history_and_comes_out_as_python(sim):
    a, b = sim.agent("a"), sim.agent("b")
    b.on("task_request")(give)
    assert len(list(a.stream("b", 200))) == 200
    sim.run_for(1)
    sim.prove_deterministic()
    scope = {"give": give}
    exec(sim.script(), scope)
    assert scope["sim"].trace.digest() == sim.trace.digest()


def give(message):
    yield from range(message.content)
