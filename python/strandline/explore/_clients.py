"""In the program's process: wraps the polls of the Python clients, so that the explorer learns what they return.

In a run with faults each consumer's timer for commits is short. A stall of a few intervals then stands for a stall of
any length. For the same reason `flush(timeout)` of confluent-kafka times out at once while a Produce is held.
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

# In seconds: the interval of the clients' timers.
INTERVAL = 0.05
# The iterator of kafka-python calls its `poll`, and only the outer call counts.
_IS_POLLING = ContextVar("is_polling", default=False)


class Watch:
    """What an instance sets for the wrappers, which its fork server has installed."""

    tracer: Tracer | None = None


def _short_timer(key: str) -> dict[str, int]:
    """Return the config that shortens the interval of auto-commit, unless the instance keeps its timers."""
    return {key: 50} if Watch.tracer and not Watch.tracer.order.keeps_timers else {}


def _record_labels(value: Any) -> list[str]:
    """Return the partition and the offset of each record in the result of a poll."""
    # A stream returns a plain tuple, and a record of kafka-python is a named one.
    if isinstance(value, Mapping | list) or type(value) is tuple:
        return [
            name for item in (value.values() if isinstance(value, Mapping) else value) for name in _record_labels(item)
        ]
    parts = (getattr(value, name, None) for name in ("topic", "partition", "offset", "error"))
    topic, partition, offset, error = (part() if callable(part) else part for part in parts)
    if isinstance(value, _strandline.NativeBatch):
        return [f"a batch of {len(value)} rows"]
    return [] if error or not isinstance(offset, int) else [f"{topic}[{partition}] offset {offset}"]


def _watched(poll: Callable[..., Any]) -> Callable[..., Any]:
    async def later(tracer: Tracer, consumer: object, result: Awaitable[object], inbox: object) -> object:
        tracer.polled(consumer, _record_labels([value := await result, inbox]))
        return value

    @functools.wraps(poll)
    def watched(consumer: object, /, *arguments: Any, **options: Any) -> Any:
        if (tracer := Watch.tracer) is None or _IS_POLLING.get():
            return poll(consumer, *arguments, **options)
        # The poll of `process` appends the records to its first argument.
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
        setattr(consumer_class, name, _watched(getattr(consumer_class, name)))


def _wrap_keyword_consumer(consumer_class: Any, *polls: str) -> None:
    """Wrap the consumer of kafka-python or aiokafka."""
    original_init = consumer_class.__init__

    def hastened(self: object, *topics: str, **config: Any) -> None:
        original_init(self, *topics, **config | _short_timer("auto_commit_interval_ms"))

    consumer_class.__init__ = functools.wraps(original_init)(hastened)
    _watch(consumer_class, *polls)


def _wrap_confluent(module: Any) -> None:
    """Replace the classes of confluent-kafka, which cannot be changed, by subclasses."""

    class Consumer(module.Consumer):  # type: ignore[misc]
        def __init__(self, config: Any = (), /, **options: Any) -> None:
            super().__init__(dict(config, **options) | _short_timer("auto.commit.interval.ms"))

    class Producer(module.Producer):  # type: ignore[misc]
        def flush(self, timeout: float | None = -1) -> Any:
            if timeout is None or timeout <= 0 or Watch.tracer is None:
                return super().flush(timeout)
            deadline, held = monotonic() + timeout, Watch.tracer.order.file("held")
            while (unsent := super().flush(min(timeout, INTERVAL))) and not held.exists():
                if monotonic() >= deadline:
                    break
            return unsent

    _watch(Consumer, "poll", "consume")
    module.Consumer, module.Producer = Consumer, Producer


def _patch_uvloop(module: Any) -> None:
    """Make uvloop create the event loop of asyncio, because only that loop can run inside a stalled task."""
    module.Loop = asyncio.SelectorEventLoop
    if sys.version_info < (3, 14):
        # That loop cannot start a subprocess under the policy of uvloop.
        module.EventLoopPolicy, module.install = asyncio.DefaultEventLoopPolicy, lambda: None


_WRAPPERS: dict[str, Callable[[Any], None]] = {
    "confluent_kafka.cimpl": _wrap_confluent,
    "kafka": lambda module: _wrap_keyword_consumer(module.KafkaConsumer, "poll", "__next__"),
    "aiokafka": lambda module: _wrap_keyword_consumer(module.AIOKafkaConsumer, "getone", "getmany"),
    "uvloop": _patch_uvloop,
}


class _Finder:
    """Wraps a client as soon as it is imported."""

    def find_spec(self, name: str, path: Sequence[str] | None, _target: object = None, /) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _WRAPPERS else None
        if spec is None or spec.loader is None:
            return None
        loader: Any = spec.loader
        load = loader.exec_module

        def load_and_wrap(module: Any) -> None:
            load(module)
            # The program may have a module of its own with the name `kafka`.
            if name != "kafka" or hasattr(module, "KafkaClient") or hasattr(module, "KafkaAdminClient"):
                _WRAPPERS[name](module)

        loader.exec_module = load_and_wrap
        return spec


def install() -> None:
    """Wrap Strandline's client, and the others when the program imports them."""
    sys.meta_path.insert(0, _Finder())
    _watch(_strandline.Consumer, "poll", "_poll", "__next__")
    _watch(_strandline.AsyncConsumer, "poll", "_poll", "__anext__")
    _watch(_strandline.NativeQueue, "next", "next_later")
    _watch(_strandline.NativeJobs, "__next__")
    _watch(_strandline.NativeAsyncJobs, "__anext__")
    _watch(_strandline.NativeStream, "next")
