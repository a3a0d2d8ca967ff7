"""Work queues, which deliver each message to one worker and track it until it is acknowledged.

Examples
--------
>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     with cluster.producer() as producer:
...         for name in ("ada", "grace", "edith"):
...             _ = producer.send("emails", name)
...     for message in cluster.queue("emails", group_id="senders", acknowledgement="explicit", idle_timeout=1):
...         with message:
...             print("to", message.value.decode())
to ada
to grace
to edith
"""

from __future__ import annotations

import operator
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._base.arguments import convert
from strandline.errors import InvalidRequestError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
    from types import TracebackType
    from typing import Self

    from strandline._strandline import NativeQueue, QueueMessage
    from strandline.queue._runner import QueueRunner
    from strandline.scan import Progress
    from strandline.types import ProcessResult
    from strandline.typing import Duration, ExceptionClasses, TopicName

__all__ = ["AsyncQueue", "Queue"]

# How long `close` waits for the in-flight messages of `process`, in seconds.
_CLOSE_TIMEOUT = 30.0


class Counts(NamedTuple):
    """The number of messages that a queue has acknowledged, by outcome.

    Attributes
    ----------
    accepted : int
        Messages marked as successfully processed.
    released : int
        Messages returned for redelivery.
    rejected : int
        Messages marked as permanently failed.
    late : int
        Acknowledgements that came too late for the broker to apply. These messages may be redelivered.
    """

    accepted: int
    released: int
    rejected: int
    late: int


class _Batching(NamedTuple):
    max_records: int
    max_wait_seconds: float


def _batching(max_records: int, max_wait: Duration) -> _Batching:
    """Convert the arguments that `process_batches` adds to those of `process`."""
    if not hasattr(max_records, "__index__"):
        error_message = f"max_records is {max_records!r}: it must be an integer"
        raise TypeError(error_message)
    return _Batching(operator.index(max_records), convert.seconds("max_wait", max_wait))


class _Base:
    """The base class of `Queue` and `AsyncQueue`."""

    __slots__ = ("__weakref__", "_native", "_runner")

    def __init__(self, native: NativeQueue) -> None:
        """Wrap the result of `Cluster.queue`."""
        self._native = native
        self._runner: QueueRunner | None = None

    @property
    def topics(self) -> list[str]:
        """The names of the subscribed topics."""
        return self._native.names[0]

    @property
    def group_id(self) -> str:
        """The share group ID."""
        return self._native.names[1]

    @property
    def counts(self) -> Counts:
        """The number of messages that this queue has accepted, released, rejected or acknowledged too late."""
        return Counts(*self._native.counts)

    def metrics(self) -> dict[str, float]:
        """Return the metrics of the queue and its handlers.

        This method makes no request, and any thread can call it.

        Returns
        -------
        dict
            Values by metric name. Averages and maximums cover the last 30 to 60 seconds, and are NaN if no
            handler has run.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster, cluster.queue("emails", group_id="senders") as queue:
        ...     queue.metrics()["handler-call-total"]
        0
        """
        return self._native.metrics()

    def stop(self) -> None:
        """Stop iteration and `process` once in-flight messages finish. Safe to call from any thread."""
        self._native.stop()
        if self._runner is not None:
            self._runner.control.stop()

    def _new_runner(self, handler: Callable[[Any], object], *settings: Any, is_async: bool) -> QueueRunner:
        """Create the runner for `process` or `process_batches`. `settings` are the next fields of `Rules`."""
        # Import lazily, because the worker modules take longer to load than the rest of the package.
        from strandline._workers.rules import Rules
        from strandline.queue._runner import QueueRunner

        if self._runner is not None and self._runner.has_begun and not self._runner.detached_event.is_set():
            error_message = (
                f"process is already running on {self!r}: give that call more workers, or create another queue"
            )
            raise InvalidRequestError(error_message)
        self._runner = QueueRunner(self._native, Rules(handler, *settings), is_async=is_async)
        return self._runner

    def _return_unacknowledged(self) -> None:
        """Return unacknowledged messages to the group before `close`.

        Skip this while an `Exception` is being handled, because one of the messages may have caused it.
        """
        error = sys.exc_info()[1]
        if error is None:
            self._native.release_unfinished()
        if not isinstance(error, Exception):
            self._native.hand_back()

    def __repr__(self) -> str:
        """Name the topics and the group."""
        return f"<{type(self).__name__} of {', '.join(self.topics)} for group {self.group_id!r}>"


class Queue(_Base):
    """A work queue backed by a Kafka share group.

    Create one with `Cluster.queue` or `Client.queue`. Share groups require Strandline or Apache Kafka
    4.2 or later.

    All group members read from all partitions. Each message is locked for one member until it is
    accepted, released or rejected, so other workers continue past a slow message. They can get at most
    `share.partition.max.record.locks` offsets ahead of it, 2,000 by default.

    To handle messages, call `process`, or create the queue with `acknowledgement="explicit"` and wrap the
    loop body in `with message:`. If the body raises an exception, the message is released for redelivery.
    Multiple threads can iterate over the same queue, and Ctrl-C interrupts the wait for a message.

    With the default implicit acknowledgement, the current message is accepted when the loop advances,
    even if your code has not finished processing the message. A loop that ends early, as with `break`,
    releases its unacknowledged message.
    """

    __slots__ = ()

    def __iter__(self) -> Iterator[QueueMessage]:
        """Return an iterator that waits for messages."""
        return self._native.jobs()

    def next(self, timeout: Duration | None = None) -> QueueMessage | None:
        """Wait for the next message.

        You must accept, release or reject the message. If you discard it without doing so, it is released.

        Parameters
        ----------
        timeout : float, str or timedelta, optional
            Maximum time to wait, in seconds. Defaults to the queue's `idle_timeout`, or no limit if that is
            not set.

        Returns
        -------
        QueueMessage or None
            The message, or `None` if the timeout expired or the queue was stopped or closed.
        """
        return self._native.next(timeout)

    def process(
        self,
        handler: Callable[[QueueMessage], object],
        *,
        workers: int = 1,
        retries: int | None = None,
        backoff: Duration = 1.0,
        dead_letter: TopicName | None = None,
        reject_on: ExceptionClasses | None = None,
        pause_on: ExceptionClasses | None = None,
        progress: Progress = False,
    ) -> ProcessResult:
        """Process messages in a thread pool until stopped, then close the queue.

        A message is accepted when `handler` returns, unless the handler has already acknowledged it. If the
        handler raises an exception, the message is retried. After the last retry, it is sent to
        `dead_letter`. Without a dead-letter topic, the exception is re-raised and the message is returned to
        the group. So is a fatal client error, such as `ProducerFencedError`.

        On Ctrl-C, SIGTERM, `stop` or `close`, in-flight messages finish, and the rest are returned to the
        group without increasing their delivery count. A second Ctrl-C returns the in-flight messages too,
        without waiting.

        Parameters
        ----------
        handler : callable
            Function to call with each `QueueMessage`. Passing an `async` function raises `TypeError`; use
            `AsyncQueue.process` instead.
        workers : int, default 1
            Number of worker threads.
        retries : int, optional
            Maximum number of retries for a failed message. By default, there are 5, and failures
            count only while other calls succeed, so that an outage pauses the workers instead.
        backoff : float, str or timedelta, default 1.0
            Delay before the first retry, in seconds. The delay doubles with each retry, up to one minute.
        dead_letter : str or Topic, optional
            Dead-letter topic for messages that exhaust their retries, are rejected, or reach the group's
            delivery limit. The `__dlq.errors.*` headers record each message's origin and error.
        reject_on : type or tuple of type, optional
            Exceptions that mean that a message is bad. The message is dead-lettered or rejected
            immediately, without retries.
        pause_on : type or tuple of type, optional
            Exceptions that mean that a dependency is down. The workers pause, and probe with one call at a
            time until a call succeeds. The message stays locked, and is never dead-lettered.
        progress : bool or callable, default False
            Pass `True` to show a tqdm progress bar, or a function to be called as `progress(done, failed)`
            after each message.

        Returns
        -------
        ProcessResult
            The number of messages that succeeded (`done`) and that exhausted their retries or were rejected
            (`failed`). Released messages are not counted.

        Examples
        --------
        >>> import strandline as sl
        >>> def send(message):
        ...     if b"@" not in message.value:
        ...         raise ValueError("no address")
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for address in ("ada@example.com", "grace", "edith@example.com"):
        ...             _ = producer.send("emails", address)
        ...     queue = cluster.queue("emails", group_id="senders", idle_timeout=1)
        ...     queue.process(send, workers=4, retries=1, backoff=0.1, dead_letter="emails.failed")
        ...     [failed] = cluster.consumer("emails.failed", start="earliest", stop_at_end=True)
        ...     failed.value, dict(failed.headers)["__dlq.errors.message"]
        ProcessResult(done=2, failed=1)
        (b'grace', b"ValueError('no address')")
        """
        dead_letter = None if dead_letter is None else convert.topic("dead_letter", dead_letter)
        backoff = convert.seconds("backoff", backoff)
        runner = self._new_runner(handler, workers, retries, backoff, reject_on, pause_on, is_async=False)
        return runner.run(dead_letter, self._native.producer, progress, ", ".join(self.topics), "messages")

    def process_batches(
        self,
        handler: Callable[[list[QueueMessage]], object],
        *,
        max_records: int = 100,
        max_wait: Duration = 0.1,
        workers: int = 1,
        retries: int | None = None,
        backoff: Duration = 1.0,
        dead_letter: TopicName | None = None,
        reject_on: ExceptionClasses | None = None,
        pause_on: ExceptionClasses | None = None,
        progress: Progress = False,
    ) -> ProcessResult:
        """Process batches of messages in a thread pool until stopped, then close the queue.

        This works like `process`, but `handler` receives a list of messages. When it returns, all messages
        that it has not acknowledged itself are accepted.

        If the handler raises an exception, the unacknowledged messages are split repeatedly to find those
        that fail alone. Only those are retried, and then fail as they do in `process`.

        Parameters
        ----------
        handler : callable
            Function to call with each non-empty list of `QueueMessage` objects. Passing an `async` function
            raises `TypeError`; use `AsyncQueue.process_batches` instead.
        max_records : int, default 100
            Maximum number of messages in a batch. A batch also ends once it contains 32 MiB.
        max_wait : float, str or timedelta, default 0.1
            How long an idle worker waits for a partial batch to fill, in seconds.
        workers : int, default 1
            Number of worker threads.
        retries : int, optional
            Maximum number of retries for each message that fails alone. By default, there are 5, and
            failures count only while other calls succeed, so that an outage pauses the workers instead.
        backoff : float, str or timedelta, default 1.0
            Delay before the first retry, in seconds. The delay doubles with each retry, up to one minute.
        dead_letter : str or Topic, optional
            Dead-letter topic for messages that exhaust their retries, are rejected, or reach the group's
            delivery limit. The `__dlq.errors.*` headers record each message's origin and error.
        reject_on : type or tuple of type, optional
            Exceptions that mean that a message is bad. The message is dead-lettered or rejected
            immediately, without retries.
        pause_on : type or tuple of type, optional
            Exceptions that mean that a dependency is down. The workers pause, and probe with one call at a
            time until a call succeeds. The message stays locked, and is never dead-lettered.
        progress : bool or callable, default False
            Pass `True` to show a tqdm progress bar, or a function to be called as `progress(done, failed)`
            after each batch.

        Returns
        -------
        ProcessResult
            The number of messages that succeeded (`done`) and that exhausted their retries or were rejected
            (`failed`). Released messages are not counted.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for name in ("ada", "grace", "edith"):
        ...             _ = producer.send("emails", name)
        ...     queue = cluster.queue("emails", group_id="senders", idle_timeout=1)
        ...     queue.process_batches(lambda batch: print(len(batch)), max_records=2, max_wait="5s")
        2
        1
        ProcessResult(done=3, failed=0)
        """
        dead_letter = None if dead_letter is None else convert.topic("dead_letter", dead_letter)
        backoff = convert.seconds("backoff", backoff)
        batching = _batching(max_records, max_wait)
        runner = self._new_runner(handler, workers, retries, backoff, reject_on, pause_on, *batching, is_async=False)
        return runner.run(dead_letter, self._native.producer, progress, ", ".join(self.topics), "messages")

    def close(self) -> None:
        """Send pending acknowledgements, return unfinished messages and leave the group.

        During `process`, this first waits up to 30 seconds for in-flight messages. Calling this method again
        has no effect.
        """
        if (runner := self._runner) is not None and runner.has_begun:
            runner.control.stop()
            if runner.control.would_deadlock and not runner.detached_event.is_set():
                return
            runner.detached_event.wait(_CLOSE_TIMEOUT)
        self._return_unacknowledged()
        self._native.close()

    def __enter__(self) -> Self:
        """Return the queue itself."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close the queue."""
        self.close()


class AsyncQueue(_Base):
    """The asyncio version of `Queue`.

    Create one with `Cluster.async_queue` or `Client.async_queue`, and iterate with `async for`.
    Cancelling a task that is waiting for a message never loses the message.

    Examples
    --------
    >>> import asyncio
    >>> import strandline as sl
    >>> async def main():
    ...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
    ...         await producer.send("emails", "ada")
    ...         async for message in cluster.async_queue("emails", group_id="senders", acknowledgement="explicit"):
    ...             with message:
    ...                 return message.value
    >>> asyncio.run(main())
    b'ada'
    """

    __slots__ = ()

    def __aiter__(self) -> AsyncIterator[QueueMessage]:
        """Return an iterator that waits for messages."""
        return self._native.jobs_later()

    async def next(self, timeout: Duration | None = None) -> QueueMessage | None:
        """Wait for the next message.

        You must accept, release or reject the message. If you discard it without doing so, it is released.

        Parameters
        ----------
        timeout : float, str or timedelta, optional
            Maximum time to wait, in seconds. Defaults to the queue's `idle_timeout`, or no limit if that is
            not set.

        Returns
        -------
        QueueMessage or None
            The message, or `None` if the timeout expired or the queue was stopped or closed.
        """
        return await self._native.next_later(timeout)

    async def process(
        self,
        handler: Callable[[QueueMessage], Awaitable[object]],
        *,
        workers: int = 1,
        retries: int | None = None,
        backoff: Duration = 1.0,
        dead_letter: TopicName | None = None,
        reject_on: ExceptionClasses | None = None,
        pause_on: ExceptionClasses | None = None,
        progress: Progress = False,
    ) -> ProcessResult:
        """Process messages concurrently until stopped, then close the queue.

        On SIGTERM, `stop` or `close`, in-flight messages finish first. Cancelling the calling task, for
        example with Ctrl-C, cancels the running handlers and returns their messages to the group.

        Parameters
        ----------
        handler : callable
            Coroutine function to await with each `QueueMessage`. A regular function also works, but blocks the event
            loop.
        workers : int, default 1
            Maximum number of messages to process concurrently.
        retries : int, optional
            Maximum number of retries for a failed message. By default, there are 5, and failures
            count only while other calls succeed, so that an outage pauses the workers instead.
        backoff : float, str or timedelta, default 1.0
            Delay before the first retry, in seconds. The delay doubles with each retry, up to one minute.
        dead_letter : str or Topic, optional
            Dead-letter topic for messages that exhaust their retries, are rejected, or reach the group's
            delivery limit. The `__dlq.errors.*` headers record each message's origin and error.
        reject_on : type or tuple of type, optional
            Exceptions that mean that a message is bad. The message is dead-lettered or rejected
            immediately, without retries.
        pause_on : type or tuple of type, optional
            Exceptions that mean that a dependency is down. The workers pause, and probe with one call at a
            time until a call succeeds. The message stays locked, and is never dead-lettered.
        progress : bool or callable, default False
            Pass `True` to show a tqdm progress bar, or a function to be called as `progress(done, failed)`
            after each message.

        Returns
        -------
        ProcessResult
            The number of messages that succeeded (`done`) and that exhausted their retries or were rejected
            (`failed`). Released messages are not counted.
        """
        dead_letter = None if dead_letter is None else convert.topic("dead_letter", dead_letter)
        backoff = convert.seconds("backoff", backoff)
        runner = self._new_runner(handler, workers, retries, backoff, reject_on, pause_on, is_async=True)
        return await runner.run_later(
            dead_letter, self._native.producer_later, progress, ", ".join(self.topics), "messages"
        )

    async def process_batches(
        self,
        handler: Callable[[list[QueueMessage]], Awaitable[object]],
        *,
        max_records: int = 100,
        max_wait: Duration = 0.1,
        workers: int = 1,
        retries: int | None = None,
        backoff: Duration = 1.0,
        dead_letter: TopicName | None = None,
        reject_on: ExceptionClasses | None = None,
        pause_on: ExceptionClasses | None = None,
        progress: Progress = False,
    ) -> ProcessResult:
        """Process batches of messages concurrently until stopped, then close the queue.

        This is the asyncio version of `Queue.process_batches`. Cancelling the calling task cancels the
        running handlers and returns their messages to the group.

        Parameters
        ----------
        handler : callable
            Coroutine function to await with each non-empty list of `QueueMessage` objects. A regular
            function also works, but blocks the event loop.
        max_records : int, default 100
            Maximum number of messages in a batch. A batch also ends once it contains 32 MiB.
        max_wait : float, str or timedelta, default 0.1
            How long an idle worker waits for a partial batch to fill, in seconds.
        workers : int, default 1
            Maximum number of batches to process concurrently.
        retries : int, optional
            Maximum number of retries for each message that fails alone. By default, there are 5, and
            failures count only while other calls succeed, so that an outage pauses the workers instead.
        backoff : float, str or timedelta, default 1.0
            Delay before the first retry, in seconds. The delay doubles with each retry, up to one minute.
        dead_letter : str or Topic, optional
            Dead-letter topic for messages that exhaust their retries, are rejected, or reach the group's
            delivery limit. The `__dlq.errors.*` headers record each message's origin and error.
        reject_on : type or tuple of type, optional
            Exceptions that mean that a message is bad. The message is dead-lettered or rejected
            immediately, without retries.
        pause_on : type or tuple of type, optional
            Exceptions that mean that a dependency is down. The workers pause, and probe with one call at a
            time until a call succeeds. The message stays locked, and is never dead-lettered.
        progress : bool or callable, default False
            Pass `True` to show a tqdm progress bar, or a function to be called as `progress(done, failed)`
            after each batch.

        Returns
        -------
        ProcessResult
            The number of messages that succeeded (`done`) and that exhausted their retries or were rejected
            (`failed`). Released messages are not counted.
        """
        dead_letter = None if dead_letter is None else convert.topic("dead_letter", dead_letter)
        backoff = convert.seconds("backoff", backoff)
        batching = _batching(max_records, max_wait)
        runner = self._new_runner(handler, workers, retries, backoff, reject_on, pause_on, *batching, is_async=True)
        return await runner.run_later(
            dead_letter, self._native.producer_later, progress, ", ".join(self.topics), "messages"
        )

    async def close(self) -> None:
        """Send pending acknowledgements, return unfinished messages and leave the group.

        During `process`, this first waits up to 30 seconds for in-flight messages. Calling this method again
        has no effect.
        """
        if (runner := self._runner) is not None and runner.has_begun:
            runner.control.stop()
            if runner.control.would_deadlock and not runner.detached_event.is_set():
                return
            await runner.wait_later(_CLOSE_TIMEOUT)
        self._return_unacknowledged()
        await self._native.close_later()

    async def __aenter__(self) -> Self:
        """Return the queue itself."""
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close the queue."""
        await self.close()
