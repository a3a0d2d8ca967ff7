"""Wrappers that run in the program's process and report the result of each consumer poll to the explorer.

Runs with faults shorten each consumer's auto-commit interval, so a stall of a few intervals is equivalent to an
arbitrarily long stall. For the same reason, confluent-kafka's `flush(timeout)` times out immediately while a Produce
request is held.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from importlib.machinery import ModuleSpec, PathFinder
from typing import TYPE_CHECKING, Any

from strandline import _strandline
from strandline._base.clock import monotonic

if TYPE_CHECKING:
    from strandline.explore._tracer import Tracer

# The shortened interval of the client timers, in seconds.
INTERVAL = 0.05
# Prevents double counting: kafka-python's iterator calls `poll`, and only the outer call is reported.
_IS_POLLING = ContextVar("is_polling", default=False)


class Watch:
    """Holds the instance's tracer for the wrappers, which the fork server installs before forking."""

    tracer: Tracer | None = None


def _short_timer(key: str) -> dict[str, int]:
    """Return the config that shortens the auto-commit interval, unless this instance keeps its own timers."""
    return {key: 50} if Watch.tracer and not Watch.tracer.launch.keeps_timers else {}


def _record_labels(value: Any) -> list[str]:
    """Describe each record in a poll result by its partition and offset."""
    # Streams return plain tuples, whereas kafka-python records are named tuples.
    if isinstance(value, Mapping | list) or type(value) is tuple:
        items = value.values() if isinstance(value, Mapping) else value
        return [label for item in items for label in _record_labels(item)]

    parts = (getattr(value, name, None) for name in ("topic", "partition", "offset", "error"))
    topic, partition, offset, error = (part() if callable(part) else part for part in parts)
    if isinstance(value, _strandline.NativeBatch):
        return [f"a batch of {len(value)} rows"]
    return [] if error or not isinstance(offset, int) else [f"{topic}[{partition}] offset {offset}"]


def _reporting_poll(poll: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a consumer's blocking or asyncio poll method, so that it reports the returned records to the tracer."""

    async def later(tracer: Tracer, consumer: object, result: Awaitable[object], inbox: object) -> object:
        value = await result
        tracer.polled(consumer, _record_labels([value, inbox]))
        return value

    @functools.wraps(poll)
    def watched(consumer: object, /, *arguments: Any, **options: Any) -> Any:
        # One poll method may call another, and only the outer call is reported.
        if (tracer := Watch.tracer) is None or _IS_POLLING.get():
            return poll(consumer, *arguments, **options)

        # `_poll`, which `process` uses, appends the records to its first argument.
        inbox = arguments[0] if poll.__name__ == "_poll" else None
        tracer.work.polls(consumer)
        token = _IS_POLLING.set(True)
        try:
            result = poll(consumer, *arguments, **options)
        finally:
            _IS_POLLING.reset(token)

        if inspect.isawaitable(result):
            return later(tracer, consumer, result, inbox)
        tracer.polled(consumer, _record_labels([result, inbox]))
        return result

    return watched


def _watch(consumer_class: type, *names: str) -> None:
    for name in names:
        setattr(consumer_class, name, _reporting_poll(getattr(consumer_class, name)))


def _wrap_keyword_consumer(consumer_class: Any, *polls: str) -> None:
    """Wrap the consumer of kafka-python or aiokafka."""
    original_init = consumer_class.__init__

    def hastened(self: object, *topics: str, **config: Any) -> None:
        original_init(self, *topics, **config | _short_timer("auto_commit_interval_ms"))

    consumer_class.__init__ = functools.wraps(original_init)(hastened)
    _watch(consumer_class, *polls)


def _wrap_confluent(module: Any) -> None:
    """Replace confluent-kafka's immutable extension classes with subclasses."""

    class Consumer(module.Consumer):  # type: ignore[misc]
        def __init__(self, config: Any = (), /, **options: Any) -> None:
            super().__init__(dict(config, **options) | _short_timer("auto.commit.interval.ms"))

    class Producer(module.Producer):  # type: ignore[misc]
        def flush(self, timeout: float | None = -1) -> Any:
            if timeout is None or timeout <= 0 or Watch.tracer is None:
                return super().flush(timeout)
            deadline = monotonic() + timeout
            # The test creates this file when the broker holds a request. Waiting any longer would not help, so the
            # flush then returns as if it had timed out.
            held = Watch.tracer.launch.file("held")
            while (unsent := super().flush(min(timeout, INTERVAL))) and not held.exists():
                if monotonic() >= deadline:
                    break
            return unsent

    _watch(Consumer, "poll", "consume")
    module.Consumer = Consumer
    module.Producer = Producer


def _patch_uvloop(module: Any) -> None:
    """Make uvloop create a standard asyncio loop, the only kind that can run inside a stalled task."""
    module.Loop = asyncio.SelectorEventLoop


_WRAPPERS: dict[str, Callable[[Any], None]] = {
    "confluent_kafka.cimpl": _wrap_confluent,
    "kafka": lambda module: _wrap_keyword_consumer(module.KafkaConsumer, "poll", "__next__"),
    "aiokafka": lambda module: _wrap_keyword_consumer(module.AIOKafkaConsumer, "getone", "getmany"),
    "uvloop": _patch_uvloop,
}


class _Finder:
    """An import hook that wraps a client library as soon as it is imported."""

    def find_spec(self, name: str, path: Sequence[str] | None, _target: object = None, /) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _WRAPPERS else None
        if spec is None or spec.loader is None:
            return None

        loader: Any = spec.loader
        load = loader.exec_module

        def load_and_wrap(module: Any) -> None:
            load(module)
            # The program may have its own module named `kafka`.
            if name != "kafka" or hasattr(module, "KafkaClient") or hasattr(module, "KafkaAdminClient"):
                _WRAPPERS[name](module)

        loader.exec_module = load_and_wrap
        return spec


def install() -> None:
    """Wrap Strandline's client immediately, and other client libraries when the program imports them."""
    sys.meta_path.insert(0, _Finder())
    _watch(_strandline.Consumer, "poll", "_poll", "__next__")
    _watch(_strandline.AsyncConsumer, "poll", "_poll", "__anext__")
    _watch(_strandline.NativeQueue, "next", "next_later")
    _watch(_strandline.NativeQueueMessages, "__next__")
    _watch(_strandline.NativeAsyncQueueMessages, "__anext__")
    _watch(_strandline.NativeStream, "next")
