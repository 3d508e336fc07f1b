"""A task uses agents and the key-value store alike on threads, on processes and at a home."""

import asyncio
import dataclasses
import queue
import threading
import types
from concurrent.futures import ThreadPoolExecutor

import pytest
from polling import SOON, until

import agentflow as af

SOON_MS = SOON * 1000


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share their clusters, whose sockets and threads end with them."""
    with watched():
        yield


@pytest.fixture(scope="module", params=["threads", "processes", "home"])
def place(request):
    return request.param


@pytest.fixture(scope="module")
def cluster(nothing_left_behind, place, tmp_path_factory):
    where = {"home": tmp_path_factory.mktemp("home")} if place == "home" else {"executor": place}
    with af.Cluster(masters=1, workers=1, max_tasks=1, **where) as cluster:
        yield cluster
        cluster.shutdown()


@pytest.fixture
def call(cluster):
    return lambda fn, *args: cluster.submit(fn, *args).result(timeout=SOON)


@pytest.fixture
def store(cluster):
    return cluster.client("store")


@pytest.fixture
def log():
    return []


@pytest.fixture
def me(cluster, log):
    """An agent, and another named "you" that serves it."""
    with cluster.agent("me") as me, cluster.agent("you", parallel=8) as you:
        you.on("task_request")(lambda message: message.content)
        you.on("fail")(lambda message: 1 / 0)

        @you.on("log")
        async def keep(message):
            log.append(message.content)

        @you.on("count")
        async def count(message):
            try:
                for n in range(message.content):
                    yield n
            finally:
                log.append("ended")

        @you.on("hang")
        async def hang(message):
            try:
                yield "begun"
                await asyncio.Event().wait()
            finally:
                log.append("cancelled")

        yield me


@pytest.mark.ci_cases(1)
def test_handles_arrive_as_arguments_globals_closures_attributes_and_methods(call, me, store):
    def use(agent, client):
        return agent.request("you", client.get("x"), SOON_MS).result()

    store.set("x", 7)
    assert call(use, me, store) == 7
    assert call(lambda: use(me, store)) == 7
    assert call(eval("lambda: use(me, store)", {"use": use, "me": me, "store": store})) == 7
    assert call(lambda box: use(*box.parts), types.SimpleNamespace(parts=[me, store])) == 7
    assert call(store.get, "x") == 7


@pytest.mark.ci_cases(1)
def test_a_returned_agent_is_the_agent_itself_and_serves_the_next_task(cluster, call, me):
    run = cluster.submit(lambda: me)
    assert run.result(timeout=SOON) is me
    assert call(lambda agent: agent.peers, run) == ("you",)


@pytest.mark.ci_cases(1)
def test_methods_give_the_values_and_errors_that_they_give_in_the_program(call, me, store):
    point = dataclasses.make_dataclass("Point", ["x"])
    uses = [
        lambda: me.request("you", content=[point(1), (2, b"3")], timeout_ms=SOON_MS),
        lambda: me.request("you", "large" * 200_000, SOON_MS),
        lambda: me.request("you", threading.Lock()),
        lambda: me.request("you", timeout_ms=-1),
        lambda: me.request("you", timeout_ms=SOON_MS, subject="fail"),
        lambda: me.request("nobody"),
        lambda: me.request(),
        lambda: me.request_all((name for name in ["you"]), 1, SOON_MS),
        lambda: me.send_to_agent(af.AgentMessage("notification", to="you", from_="other")),
        lambda: me.send_to_agent(af.AgentMessage("notification", to="nobody")),
        lambda: me.broadcast(af.AgentMessage("heartbeat", point(1))),
        lambda: (me.subscribe("a.*").result(), me.subscriptions, me.unsubscribe().result()),
        lambda: (me.id, me.closed, me.get_history(1)[0].content, type(me.stats()), type(me.dead_letters)),
        lambda: me.explain(me.get_history()[0]).cause,
        lambda: list(me.stream("you", 100, SOON_MS, subject="count")),
        lambda: list(me.stream("you", None, SOON_MS, subject="fail")),
        lambda: me.tell,
        lambda: (store.set_many({"a": point(1), "b": 2}), store.get_many(key for key in "abc")),
        lambda: (store.cas("b", 2, 3), store.cas("b", 2, 4), store.get("b")),
        lambda: store.set("a", threading.Lock()),
        lambda: store.get("a", timeout=-1),
    ]

    def outcome(use):
        value = None
        try:
            value = use()
            return value.result() if hasattr(value, "result") else value
        except Exception as error:
            return value is None, type(error), type(error.__cause__), sorted(vars(error))

    assert call(lambda: list(map(outcome, uses))) == list(map(outcome, uses))


def test_a_coroutine_awaits_requests_and_streams(call, me):
    async def work():
        calls = [me.request("you", n, SOON_MS) for n in range(3)]
        parts = [part async for part in me.stream("you", 2, SOON_MS, subject="count")]
        return await asyncio.gather(*calls), calls[0].message.from_, parts

    assert call(work) == ([0, 1, 2], "you", [0, 1])


def test_messages_that_nothing_waits_for_arrive_in_order(call, me, log):
    assert call(lambda: all(me.publish("log", n).done for n in range(100)))
    until(lambda: log == list(range(100)))


@pytest.mark.ci_cases(1)
def test_each_thread_of_a_task_gets_its_own_replies(call, me, store):
    def echo(n):
        store.set(str(n), n)
        return me.request("you", store.get(str(n)), SOON_MS).result()

    def work():
        with ThreadPoolExecutor(8) as pool:
            return list(pool.map(echo, range(40)))

    assert call(work) == list(range(40))


def test_a_callback_can_send_the_next_request(call, me):
    def work():
        later = queue.Queue()
        me.request("you", 1, SOON_MS).add_done_callback(lambda _: later.put(me.request("you", 2, SOON_MS)))
        return later.get().result()

    assert call(work) == 2


def test_a_wait_that_times_out_leaves_the_request_for_cancelling(call, me, log):
    def work():
        pending = me.request("you", None, SOON_MS, subject="hang")
        me.request("you", None, SOON_MS).result()  # handlers start in order
        try:
            pending.result(timeout=0.01)
        except af.TimedOut:
            pending.cancel()

    call(work)
    until(lambda: log == ["cancelled"])


def test_a_request_times_out(call, me):
    with pytest.raises(af.TaskFailed) as caught:
        call(lambda: me.request("you", None, 50, subject="hang").result())
    assert isinstance(caught.value.__cause__, af.RequestTimeout | af.Expired)


def test_dropping_a_stream_cancels_its_handler(call, me, log):
    assert call(lambda: next(me.stream("you", None, SOON_MS, subject="hang"))) == "begun"
    until(lambda: log == ["cancelled"])


def test_a_closed_agent_says_so(call, me):
    me.close()
    with pytest.raises(af.TaskFailed, match="Closed: agent 'me' is closed"):
        call(lambda: me.request("you").result())


def test_only_its_own_process_can_give_an_agent_a_handler(call, me, place):
    if place == "threads":
        assert call(lambda: me.on(str)) is str
    else:
        with pytest.raises(af.TaskFailed, match=r"Refused: .* cannot use `on`; do that in the program"):
            call(lambda: me.on(str))


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("ignore:.*it uses an agent or the key-value store")
# The first `reuse=` on the shared cluster has no record of files.
@pytest.mark.filterwarnings("ignore:.* the earlier run has no record of them")
@pytest.mark.parametrize("key", [{}, {"ignore": "store"}, {"version": 1}], ids=str)
def test_a_call_that_reads_the_store_is_not_reused(cluster, store, key):
    def read():
        return store.get("x")

    fn, run = af.cache_key(**key)(read) if key else read, None
    for n in range(3):
        store.set("x", n)
        run = cluster.submit(fn, reuse=run)
        assert run.result(timeout=SOON) == n
