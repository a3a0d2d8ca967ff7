"""OpenTelemetry tracing. Spans go to an in-memory exporter."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import entry_points
from itertools import islice
from types import MappingProxyType
from typing import Any

import pyarrow as pa
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from opentelemetry import baggage, context, propagate, trace
from opentelemetry.instrumentation.aiokafka import AIOKafkaInstrumentor
from opentelemetry.instrumentation.distro import DefaultDistro
from opentelemetry.sdk.trace import ReadableSpan, Span, Tracer, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import strandline as sl
from strandline.opentelemetry import StrandlineInstrumentor, process_span
from support.sending import try_send_table


class Traces:
    """A tracer provider, and the spans that it has finished."""

    def __init__(self) -> None:
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))

    def named(self, word: str, scope: str = "strandline") -> list[ReadableSpan]:
        spans = sorted(self.exporter.get_finished_spans(), key=lambda span: span.start_time)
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


def linked_ids(span: ReadableSpan) -> list[int]:
    return [link.context.span_id for link in span.links]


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
    assert [linked_ids(span) for span in traces.named("process")] == [[sender] for sender in sent]
    assert {span.attributes["messaging.consumer.group.name"] for span in traces.named("process")} == {topic.name}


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
    assert [link.attributes["messaging.kafka.offset"] for link in span.links] == [0, 1]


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
    assert [span.attributes["messaging.batch.message_count"] for span in traces.named("send")] == [2, 2]
    assert stored(topic) == [[]] * 4


@pytest.mark.parametrize("stage", ["start_span", "end", "inject"])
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

    owner = {"start_span": Tracer, "end": Span, "inject": propagate}[stage]
    monkeypatch.setattr(owner, stage, fail)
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


# Attributes, kinds and links


def test_spans_name_their_client_and_record(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(client_id="shop") as producer:
        producer.send(topic, None, key="atlas").result()
        [send] = traces.named("send")
    with cluster.consumer(topic, group_id=topic.name, start="earliest", client_id="shop") as consumer:
        message = next(consumer)
    with process_span(message):
        pass
    [receive] = traces.named("receive")
    [process] = traces.named("process")

    host, _, port = cluster.bootstrap_servers.partition(":")
    common = {
        "messaging.system": "kafka",
        "messaging.client.id": "shop",
        "messaging.destination.name": topic.name,
        "messaging.destination.partition.id": "0",
        "messaging.kafka.offset": 0,
        "messaging.kafka.message.key": "atlas",
        "messaging.kafka.message.tombstone": True,
        "server.address": host,
        "server.port": int(port),
    }
    group = {"messaging.consumer.group.name": topic.name}
    for span, name, extra in [(send, "send", {}), (receive, "receive", group), (process, "process", group)]:
        operation = {"messaging.operation.name": name, "messaging.operation.type": name}
        assert dict(span.attributes) == common | operation | extra
    assert [span.kind.name for span in (send, receive, process)] == ["PRODUCER", "CLIENT", "CONSUMER"]


@pytest.mark.parametrize("key", [b"\xff", b"\x00\x00\x00\x00\x01\x02", "k" * 257], ids=["binary", "avro", "long"])
def test_key_without_a_text_is_omitted(traces: Traces, cluster: sl.Cluster, topic: sl.Topic, key: Any) -> None:
    with cluster.producer() as producer:
        producer.send(topic, "tea", key=key)
    [span] = traces.named("send")
    assert "messaging.kafka.message.key" not in span.attributes


@pytest.mark.parametrize("container", [dict, MappingProxyType])
def test_supplied_context_is_kept(traces: Traces, cluster: sl.Cluster, topic: sl.Topic, container: Any) -> None:
    headers = {"traceparent": f"00-{'5a' * 16}-{'7c' * 8}-01".encode(), "tracestate": b"shop=1"}
    with cluster.producer() as producer, traces.provider.get_tracer("app").start_as_current_span("relay") as relay:
        producer.send(topic, "tea", headers=container(headers))

    [span] = traces.named("send")
    assert stored(topic) == [list(headers.items())]
    assert span.kind == trace.SpanKind.CLIENT
    assert span.parent == relay.get_span_context()
    assert linked_ids(span) == [int("7c" * 8, 16)]


def test_enclosing_span_stays_connected(traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int]) -> None:
    tracer = traces.provider.get_tracer("app")
    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer, tracer.start_as_current_span("app"):
        request = current_span_id()
        next(consumer)
        for _ in consumer:
            pass
        assert current_span_id() == request

    assert traces.parents("receive") == [request]
    assert [linked_ids(span) for span in traces.named("process")] == [[sent[1], request]]


def test_jobs_and_mappings_create_no_spans(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    inputs = {"orders": sl.rows(topic.name)}
    copy = cluster.pipeline(f"{topic.name}-copy", "FROM orders", inputs=inputs, output=f"{topic.name}-copies")
    with cluster.producer() as producer:
        producer.send(topic, {"item": "tea"}, key="1").result()
        with copy.start() as run:
            run.catch_up(timeout=60)
            producer.send(topic, {"item": "cake"}, key="2").result()
            assert run.catch_up(timeout=60).written == 2
    with topic.mapping() as orders:
        assert len(orders) == 2

    assert [span.name for span in traces.exporter.get_finished_spans()] == [f"send {topic.name}"] * 2


# Errors


@pytest.fixture
def small_topic(cluster: sl.Cluster, topic: sl.Topic) -> sl.Topic:
    """A topic whose broker rejects records over 1,000 bytes."""
    return cluster.create_topic(f"{topic.name}-small", config={"max.message.bytes": "1000"})


def errors_of(traces: Traces, operation: str) -> list[str]:
    failed = [span for span in traces.named(operation) if span.status.status_code == trace.StatusCode.ERROR]
    return [span.attributes["error.type"] for span in failed]


@pytest.mark.parametrize("size", [2000, 2 << 20], ids=["broker", "client"])
@pytest.mark.parametrize("is_async", [False, True])
def test_awaited_send_reports_its_error(
    traces: Traces, cluster: sl.Cluster, small_topic: sl.Topic, is_async: bool, size: int
) -> None:
    async def send() -> None:
        async with cluster.async_producer() as async_producer:
            await async_producer.send(small_topic, bytes(size))

    with cluster.producer() as producer:
        with pytest.raises(sl.errors.MessageTooLargeError):
            asyncio.run(send()) if is_async else producer.send(small_topic, bytes(size)).result()
        assert errors_of(traces, "send") == ["MessageTooLargeError"]


@pytest.mark.parametrize("is_async", [False, True])
def test_unchecked_send_reports_its_error_and_is_still_raised(
    traces: Traces, cluster: sl.Cluster, small_topic: sl.Topic, is_async: bool
) -> None:
    async def send() -> None:
        async with cluster.async_producer() as async_producer:
            is_done = asyncio.Event()
            async_producer.send(small_topic, bytes(2000)).add_done_callback(lambda _: is_done.set())
            await is_done.wait()

    def send_blocking() -> None:
        with cluster.producer() as producer:
            producer.send(small_topic, bytes(2000))

    with pytest.raises(sl.errors.MessageTooLargeError):
        asyncio.run(send()) if is_async else send_blocking()
    assert errors_of(traces, "send") == ["MessageTooLargeError"]


def test_cancelled_send_is_not_reported_as_successful(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def send() -> None:
        async with cluster.async_producer(linger_ms=60_000) as producer:
            assert producer.send(topic, "tea").cancel()
            await asyncio.sleep(0)

    asyncio.run(send())
    assert errors_of(traces, "send") == ["CancelledError"]


def test_table_with_a_failed_row_reports_its_error(traces: Traces, cluster: sl.Cluster, small_topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        assert try_send_table(producer, small_topic, [{"text": "x" * 2000}]).failed
    assert errors_of(traces, "send") == ["MessageTooLargeError"]


def test_failed_poll_reports_its_error(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        assert next(consumer, None) is None
    with pytest.raises(sl.errors.ClosedError):
        consumer.poll()
    assert errors_of(traces, "receive") == ["ClosedError"]


def test_span_of_an_unflushed_record_is_exported_at_exit(cluster: sl.Cluster, topic: sl.Topic) -> None:
    program = f"""
import strandline as sl
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter
from strandline.opentelemetry import StrandlineInstrumentor

producer = sl.Producer({cluster.bootstrap_servers!r}, linger_ms=60_000)
provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(ConsoleSpanExporter(formatter=lambda span: span.name)))
StrandlineInstrumentor().instrument(tracer_provider=provider)
producer.send({topic.name!r}, "tea")
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == f"send {topic.name}"


# The context of a message


@pytest.mark.usefixtures("sent")
@pytest.mark.parametrize("is_loop", [False, True])
@pytest.mark.parametrize("base", [None, context.Context()], ids=["derived", "unrelated"])
def test_attached_baggage_ends_with_its_message(
    cluster: sl.Cluster, topic: sl.Topic, is_loop: bool, base: context.Context | None
) -> None:
    inherited = []

    def handle(_message: sl.Message) -> None:
        inherited.append(baggage.get_baggage("customer"))
        context.attach(baggage.set_baggage("customer", "north", base))

    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        if is_loop:
            for message in consumer:
                handle(message)
        else:
            consumer.process(handle)

    assert inherited == [None, None]
    assert baggage.get_all() == {}


@pytest.mark.parametrize("source", ["consumer", "queue"])
def test_stored_iterator_has_one_span_per_message(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int], source: str
) -> None:
    with getattr(cluster, source)(topic, group_id=topic.name, start="earliest") as client:
        messages = iter(client)
        next(messages)
        for _ in islice(messages, 1):
            assert traces.parents("process") == sent[:1]
        assert current_span_id() == 0

    assert traces.parents("process") == sent
    assert traces.named("receive") == []


def test_undecided_job_has_one_span(traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int]) -> None:
    queue = cluster.queue(topic, group_id=topic.name, start="earliest", acknowledgement="explicit")
    with queue, pytest.raises(ValueError, match="is undecided"):
        list(queue)
    assert traces.parents("process") == sent[:1]


@pytest.mark.parametrize("source", ["async_consumer", "async_queue"])
def test_break_from_async_generators_ends_the_span(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int], source: str
) -> None:
    async def forward(messages: Any) -> AsyncIterator[sl.Message]:
        async for message in messages:
            yield message

    async def consume() -> None:
        async with getattr(cluster, source)(topic, group_id=topic.name, start="earliest") as client:
            async for _ in forward(forward(client)):
                in_body = current_span_id()
                break
            assert current_span_id() == 0
            assert traces.ids("process") == [in_body]

    asyncio.run(consume())
    assert traces.parents("process") == sent[:1]


def test_interleaved_loops_share_no_context(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        producer.send_table(topic, [{"id": 1}, {"id": 2}])

    options: dict[str, Any] = {"start": "earliest", "stop_at_end": True}
    with cluster.consumer(topic, **options) as left, cluster.consumer(topic, **options) as right:
        for _ in zip(left, right, strict=True):
            assert current_span_id() != 0

    assert [span.parent for span in traces.named("process")] == [None] * 4
    assert current_span_id() == 0


@pytest.mark.usefixtures("sent")
def test_stored_iterator_does_not_restore_a_finished_span(traces: Traces, cluster: sl.Cluster, topic: sl.Topic) -> None:
    tracer = traces.provider.get_tracer("app")
    with cluster.consumer(topic, start="earliest") as consumer:
        messages = iter(consumer)
        with tracer.start_as_current_span("request"):
            next(messages)
        del messages
    assert current_span_id() == 0


def test_iterator_dropped_by_another_thread_ends_the_context(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic, sent: list[int]
) -> None:
    with cluster.consumer(topic, start="earliest") as consumer, ThreadPoolExecutor(1) as executor:
        iterators = [iter(consumer)]
        next(iterators[0])
        executor.submit(iterators.clear).result()
    assert current_span_id() == 0
    assert traces.parents("process") == sent[:1]


@pytest.mark.usefixtures("sent")
def test_task_keeps_the_span_of_the_message_that_started_it(
    traces: Traces, cluster: sl.Cluster, topic: sl.Topic
) -> None:
    async def consume() -> list[int]:
        finished = asyncio.Event()

        async def work() -> int:
            await finished.wait()
            return current_span_id()

        async with cluster.async_consumer(topic, start="earliest", stop_at_end=True) as consumer:
            tasks = [asyncio.create_task(work()) async for _ in consumer]
        finished.set()
        return await asyncio.gather(*tasks)

    assert asyncio.run(consume()) == traces.ids("process")
