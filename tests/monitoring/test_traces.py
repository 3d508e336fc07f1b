"""Spans of runs, attempts and messages, over the processes of a cluster."""

import contextlib

import msgspec
import pytest
from opentelemetry import context, propagate, trace
from opentelemetry.trace import StatusCode

import agentflow as af
from agentflow.monitoring.traces import node_resource
from agentflow.transport.codec import MessageCodec

TRACER = trace.get_tracer("the user's")


def query(value):
    with trace.get_tracer("the user's").start_as_current_span("query"):
        return 1 / value


def lineage(spans, name):
    """Name a span, its parent, that one's, and so on; all of one trace."""
    known = {each.context.span_id: each for each in spans}
    span = next(each for each in spans if each.name == name)
    names, trace_id = [], span.context.trace_id
    while span is not None:
        assert span.context.trace_id == trace_id
        names.append(span.name)
        span = known.get(span.parent.span_id) if span.parent else None
    return names


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share a cluster; nothing is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def cluster(nothing_left_behind):
    with contextlib.closing(af.Cluster(masters=1, workers=1)) as made:
        yield made


def test_a_users_span_is_a_child_of_the_attempt_and_that_of_the_run(cluster, spans):
    with TRACER.start_as_current_span("morning"):
        run = cluster.submit(query, 1).wait(60)
    assert lineage(spans("run query"), "query") == ["query", "task query", "run query", "morning"]
    (attempt,) = (each for each in spans("run query") if each.name == "task query")
    assert attempt.attributes["agentflow.run"] == run.id
    assert attempt.attributes["agentflow.worker"] == "worker-1"


def test_each_try_is_a_span_and_tells_its_error(cluster, spans):
    cluster.submit(query, 0, retries=1).wait(60)
    tries = [each for each in spans("run query") if each.name == "task query"]
    assert [each.attributes["agentflow.try"] for each in tries] == [1, 2]
    assert {each.status.status_code for each in tries} == {StatusCode.ERROR}
    assert tries[0].events[0].attributes["exception.type"] == "ZeroDivisionError"
    (run,) = (each for each in spans("run query") if each.name == "run query")
    assert run.status.description == "1 failed"


def test_a_task_that_is_too_early_or_has_nothing_to_do_has_not_failed(cluster, spans):
    def idle():
        if af.current_task().number == 1:
            raise af.NotYet("no file", wait_secs=0.01)
        raise af.TaskSkipped("no news")

    assert cluster.submit(idle).wait(60).ok
    tries = [each for each in spans("run idle") if each.name in ("task idle", "run idle")]
    assert {each.status.status_code for each in tries} == {StatusCode.UNSET}
    assert [event.name for each in tries for event in each.events] == ["NotYet", "TaskSkipped"]


def test_tasks_of_a_returned_workflow_and_a_run_within_a_task_belong_to_the_trace(cluster, spans):
    def grow():
        flow = af.Workflow("more")
        flow.add(query, 1, id="grown")
        return flow

    cluster.submit(grow).wait(60)
    assert lineage(spans("run grow"), "task grow/grown") == ["task grow/grown", "run grow"]
    cluster.submit(lambda: cluster.submit(query, 1).result(), id="outer").wait(60)
    assert lineage(spans("run query"), "run query")[1] == "task outer"


def test_a_submission_that_is_refused_ends_its_span(cluster, spans):
    flow = af.Workflow("none")
    flow.add(abs, -1, group="nowhere")
    cluster.submit(flow, idempotency_key="k").cancel()
    with pytest.raises(af.InvalidConfig):
        cluster.submit(abs, -2, idempotency_key="k")
    assert [
        each.status.description.partition(":")[0] for each in spans("run none") if "run" in each.name
    ] == [
        "1 cancelled",
        "InvalidConfig",
    ]


def test_a_message_carries_the_span_in_which_it_was_sent(cluster, spans):
    asker, answerer = cluster.agent("asker"), cluster.agent("answerer")

    @answerer.on("task_request")
    def answer(message):
        with TRACER.start_as_current_span("plain"):
            return 5

    @answerer.on("resource_query")
    async def look(message):
        with TRACER.start_as_current_span("async"):
            raise ValueError("none")

    with TRACER.start_as_current_span("morning"):
        assert asker.request("answerer").result(60) == 5
        with pytest.raises(af.RemoteError):
            asker.request("answerer", msg_type="resource_query").result(60)
    asker.request("answerer").result(60)
    assert lineage(spans("plain"), "plain") == ["plain", "process task_request", "morning"]
    assert lineage(spans("async"), "async") == ["async", "process resource_query", "morning"]
    untraced = [each for each in spans("plain") if each.name == "plain"][1]
    assert untraced.parent is None, "the context of one message is not that of the next"


def headers(*_):
    found = {}
    propagate.inject(found)
    return found["traceparent"].split("-")[1], found.get("tracestate")


@contextlib.contextmanager
def request(letter):
    """Be in the trace of an incoming request; yield what `headers` must find."""
    state = f"ot=th:c,vendor=two {letter}"
    parent = f"00-{letter * 32}-{'1' * 16}-01"
    token = context.attach(propagate.extract({"traceparent": parent, "tracestate": state}))
    yield letter * 32, state
    context.detach(token)


def test_tasks_and_handlers_have_the_tracestate_of_their_caller(cluster, spans):
    asker, answerer = cluster.agent("client"), cluster.agent("server")
    answerer.on("task_request")(lambda message: " ".join(headers()))
    with request("a") as expected:
        assert cluster.submit(headers).result(timeout=60) == expected
        assert cluster.submit(lambda: cluster.submit(headers).result()).result(timeout=60) == expected
        assert asker.request("server").result(60) == " ".join(expected)


def test_each_call_of_an_executor_belongs_to_the_trace_of_its_own_caller(cluster, spans):
    with cluster.as_executor() as pool:
        futures = {}
        for letter in "abcabcabcabc":
            with request(letter) as expected:
                futures[pool.submit(headers)] = expected
        outside = pool.submit(headers)
    assert [each.result() for each in futures] == list(futures.values())
    assert outside.result()[1] is None


@pytest.mark.slow
def test_one_trace_covers_the_notebook_and_the_process_of_a_worker(spans, collector, tmp_path, monkeypatch):
    url, got = collector
    monkeypatch.setenv("OTEL_TRACES_EXPORTER", "otlp")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", url)
    with af.Cluster(masters=1, workers=1, home=tmp_path / "home") as cluster:
        with request("d") as (_, state), TRACER.start_as_current_span("morning"):
            assert cluster.submit(query, 1).result(timeout=60) == 1
        cluster.shutdown()  # a worker sends its last spans before it ends
    (mine,) = (each for each in spans("run query") if each.name == "run query")
    theirs = {span.name: span for _, span in got}
    assert theirs["task query"].parent_span_id == mine.context.span_id.to_bytes(8, "big")
    assert theirs["query"].parent_span_id == theirs["task query"].span_id
    assert {span.trace_id for _, span in got} == {mine.context.trace_id.to_bytes(16, "big")}
    assert {span.trace_state for _, span in got} == {state}
    about = {each.key: each.value.string_value for each in got[0][0]}
    assert (about["service.name"], about["service.instance.id"]) == ("agentflow", "worker-1")


def test_a_message_that_nobody_traces_needs_no_fields_for_a_trace():
    codec = MessageCodec()
    with_it = codec.encode(af.AgentMessage("notification", 1, id="a/1"))
    fields = msgspec.msgpack.decode(with_it[2:])
    del fields["traceparent"], fields["tracestate"]
    without = with_it[:2] + msgspec.msgpack.encode(fields)
    assert len(without) < len(with_it)
    assert codec.decode(without) == codec.decode(with_it)


@pytest.mark.parametrize(
    ("name", "attributes", "expected"),
    [
        ("", "", ("agentflow", "w1")),
        ("etl", "", ("etl", "w1")),
        ("", "service.name=billing", ("billing", "w1")),
        ("etl", "service.name=billing,service.instance.id=pod-7", ("etl", "pod-7")),
    ],
)
def test_the_environment_overrides_the_names_that_a_node_gives_itself(
    monkeypatch, name, attributes, expected
):
    monkeypatch.setenv("OTEL_SERVICE_NAME", name)
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", attributes)
    found = node_resource("w1").attributes
    assert (found["service.name"], found["service.instance.id"]) == expected


def test_a_key_in_the_url_of_an_error_is_masked_in_its_span(cluster, spans):
    def fetch(key):
        raise OSError(f"404 for url: /oslo?api_key={key}")

    cluster.submit(fetch, "made-up-key").wait()
    exported = "".join(span.to_json() for span in spans("task fetch"))
    assert exported.count("/oslo?api_key=***") == 3, "the status, the message and the stack trace"
    assert "made-up-key" not in exported
