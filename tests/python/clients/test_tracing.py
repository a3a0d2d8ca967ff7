"""OpenTelemetry tracing. Spans go to an in-memory exporter."""

import asyncio
from collections.abc import Iterator
from importlib.metadata import entry_points
from typing import Any

import pyarrow as pa
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from opentelemetry import propagate, trace
from opentelemetry.instrumentation.aiokafka import AIOKafkaInstrumentor
from opentelemetry.instrumentation.distro import DefaultDistro
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import strandline as sl
from strandline.opentelemetry import StrandlineInstrumentor, process_span


class Traces:
    """A tracer provider, and the spans that it has finished."""

    def __init__(self) -> None:
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))

    def named(self, word: str, scope: str = "strandline") -> list[ReadableSpan]:
        spans = self.exporter.get_finished_spans()
        return [span for span in spans if word in span.name.split() and scope in span.instrumentation_scope.name]

    def ids(self, word: str, scope: str = "strandline") -> list[int]:
        return [span.context.span_id for span in self.named(word, scope)]

    def parents(self, word: str, scope: str = "strandline") -> list[int]:
        return [span.parent.span_id for span in self.named(word, scope)]


@pytest.fixture
def traces() -> Iterator[Traces]:
    """Enable tracing the way `opentelemetry-instrument` does."""
    traces = Traces()
    [entry_point] = entry_points(group="opentelemetry_instrumentor", name="strandline")
    DefaultDistro().load_instrumentor(entry_point, skip_dep_check=True, tracer_provider=traces.provider)
    yield traces
    StrandlineInstrumentor().uninstrument()


@pytest.fixture
def sent(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> list[int]:
    """The span IDs of two records in `topic`."""
    with cluster.producer() as producer:
        producer.send(topic, "tea")
        producer.send(topic, "cake")
    return traces.ids("send")


def current_span_id() -> int:
    return trace.get_current_span().get_span_context().span_id


def stored(topic: sl.Topic) -> list[list[tuple[str, Any]]]:
    """Return the headers of each record, without creating spans."""
    column = topic.scan(columns=["headers"]).to_pyarrow()["headers"].to_pylist()
    return [[(header["key"], header["value"]) for header in headers or []] for headers in column]


def test_traces_continue_to_and_from_aiokafka(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def exchange() -> None:
        async with cluster.async_producer() as producer:
            await producer.send(topic, "ours")
        async with AIOKafkaProducer(bootstrap_servers=cluster.bootstrap_servers) as their_producer:
            await their_producer.send_and_wait(topic.name, b"theirs")
        options = {"bootstrap_servers": cluster.bootstrap_servers, "auto_offset_reset": "earliest"}
        async with AIOKafkaConsumer(topic.name, **options) as their_consumer:
            await their_consumer.getone()
        async with cluster.async_consumer(topic, start="earliest", stop_at_end=True) as consumer:
            async for _ in consumer:
                pass

    AIOKafkaInstrumentor().instrument(tracer_provider=traces.provider)
    try:
        asyncio.run(exchange())
    finally:
        AIOKafkaInstrumentor().uninstrument()

    [ours] = traces.ids("send")
    [theirs] = traces.ids("send", "aiokafka")
    assert traces.parents("receive", "aiokafka") == [ours]
    assert traces.parents("process") == [ours, theirs]


def test_send_adds_its_context_to_a_copy_of_the_headers(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    headers = {"source": b"shop", "traceparent": b"stale"}
    with cluster.producer() as producer, traces.provider.get_tracer("app").start_as_current_span("request") as request:
        producer.send(topic, "tea", headers=headers)
    [span] = traces.named("send")
    [[source, (name, value)]] = stored(topic)

    assert headers == {"source": b"shop", "traceparent": b"stale"}
    assert source == ("source", b"shop")
    assert name == "traceparent"
    assert value.startswith(f"00-{span.context.trace_id:032x}-{span.context.span_id:016x}-".encode())
    assert span.parent == request.get_span_context()
    assert span.attributes["messaging.destination.name"] == topic.name


@pytest.mark.parametrize("source", ["consumer", "queue"])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_loop", [False, True])
def test_application_code_runs_in_the_span_of_its_message(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int], source: str, is_async: bool, is_loop: bool
) -> None:
    current = []
    options: dict[str, Any] = {"group_id": topic.name, "start": "earliest"}
    options |= {"acknowledgement": "explicit"} if source == "queue" else {"stop_at_end": True}
    client = getattr(cluster, f"async_{source}" if is_async else source)(topic, **options)

    def handle(message: Any) -> None:
        current.append(current_span_id())
        if source == "queue":
            message.accept()
            if len(current) == len(sent):
                client.stop()

    async def consume() -> None:
        async with client:
            if is_loop:
                async for message in client:
                    handle(message)
            else:
                await client.process(handle, workers=1)
        assert current_span_id() == 0

    if is_async:
        asyncio.run(consume())
    else:
        with client:
            if is_loop:
                for message in client:
                    handle(message)
            else:
                client.process(handle, workers=1)

    assert traces.ids("process") == current
    assert traces.parents("process") == sent
    assert traces.named("receive") == []
    assert current_span_id() == 0


@pytest.mark.parametrize("source", ["consumer", "queue"])
def test_span_ends_with_its_loop(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int], source: str
) -> None:
    with getattr(cluster, source)(topic, group_id=topic.name, start="earliest") as client:
        for _ in client:
            break
        assert current_span_id() == 0
        assert traces.parents("process") == sent[:1]


@pytest.mark.usefixtures("sent")
def test_message_whose_loop_raised_is_not_committed(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.consumer(topic, group_id=topic.name, start="earliest") as consumer:
        try:
            for message in consumer:
                if message.offset == 1:
                    raise ValueError
        except ValueError:
            pass
    with cluster.consumer(topic, group_id=topic.name, stop_at_end=True) as consumer:
        assert [message.offset for message in consumer] == [1]


def test_failed_handler_and_its_dead_letter_stay_in_the_trace(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int]
) -> None:
    with cluster.consumer(topic, group_id=topic.name, start="earliest", stop_at_end=True) as consumer:
        consumer.process(lambda _: 1 / 0, workers=1, retries=0, dead_letter=f"{topic.name}-dead")
    assert [span.attributes["error.type"] for span in traces.named("process")] == ["ZeroDivisionError"] * 2
    assert traces.parents(f"{topic.name}-dead") == sent


@pytest.mark.parametrize("is_async", [False, True])
def test_batch_has_one_span_that_links_to_its_senders(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int], is_async: bool
) -> None:
    current = []

    def handle(_batch: object) -> None:
        current.append(current_span_id())

    if is_async:
        queue = cluster.async_queue(topic, group_id=topic.name)
        asyncio.run(queue.process_batches(handle, max_records=2, max_wait=30, progress=lambda *_: queue.stop()))
    else:
        with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
            consumer.process_batches(handle, max_records=2, max_wait=30)

    [span] = traces.named("process")
    assert current == [span.context.span_id]
    assert [link.context.span_id for link in span.links] == sent
    assert span.attributes["messaging.batch.message_count"] == 2


def test_poll_has_one_span(traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int]) -> None:
    with cluster.consumer(topic, start="earliest") as consumer:
        messages = consumer.poll(timeout=30)
        assert consumer.poll(timeout=0) == []
    with process_span(messages[1]):
        pass
    [span] = traces.named("receive")
    assert [link.context.span_id for link in span.links] == sent
    assert traces.parents("process") == sent[1:]


def test_single_message_continues_its_trace(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int]
) -> None:
    async def receive() -> None:
        async with cluster.async_consumer(topic, start="earliest") as consumer:
            await anext(consumer)
            await asyncio.create_task(consumer.poll(timeout=30))

    asyncio.run(receive())
    assert traces.parents("receive") == sent


def test_table_has_one_span_and_unchanged_records(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    table = pa.table({"id": [1, 2]})

    async def send() -> None:
        async with cluster.async_producer() as async_producer:
            await async_producer.send_table(topic, table)

    with cluster.producer() as producer:
        producer.send_table(topic, table)
    asyncio.run(send())
    assert len(traces.named("send")) == 2
    assert stored(topic) == [[]] * 4


@pytest.mark.parametrize("stage", ["on_start", "on_end", "inject"])
def test_tracing_failure_does_not_fail_a_send(
    traces: Traces,
    cluster: sl.Cluster,
    topic: sl.Topic,
    stage: str,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    class BrokenError(Exception):
        pass

    def fail(*_arguments: object, **_options: object) -> None:
        raise BrokenError

    processor = SpanProcessor()
    traces.provider.add_span_processor(processor)
    monkeypatch.setattr(propagate if stage == "inject" else processor, stage, fail)
    with cluster.producer() as producer:
        for _ in range(2):
            producer.send(topic, "tea", headers=iter([("source", b"shop")])).result()
    assert [headers[0] for headers in stored(topic)] == [("source", b"shop")] * 2
    assert caplog.text.count("tracing failed") == 1


def test_send_raises_its_own_errors(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        with pytest.raises(TypeError, match="headers is int"):
            producer.send(topic, "tea", headers=5)
        with pytest.raises(sl.errors.MessageTooLargeError):
            producer.send(topic, bytes(2 << 20))
    [span] = traces.named("send")
    assert span.status.status_code == trace.StatusCode.ERROR


def test_uninstrument_restores_the_native_methods() -> None:
    native = (sl.Producer.send, sl.Consumer.__next__)
    StrandlineInstrumentor().instrument()
    StrandlineInstrumentor().instrument()
    assert sl.Producer.send is not native[0]
    StrandlineInstrumentor().uninstrument()
    assert (sl.Producer.send, sl.Consumer.__next__) == native
