"""Queues: each message of a topic goes to one of the workers, which says what became of it.

>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     with cluster.producer() as producer:
...         for name in ("ada", "grace", "edith"):
...             _ = producer.send("emails", name)
...     for job in cluster.queue("emails", group_id="senders", acknowledgement="explicit", idle_timeout=1):
...         with job:
...             print("to", job.value.decode())
to ada
to grace
to edith
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._base.arguments import convert
from strandline.errors import InvalidRequestError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
    from types import TracebackType

    from typing_extensions import Self

    from strandline._strandline import Job, NativeQueue
    from strandline.queue._runner import JobRunner
    from strandline.scan import Progress
    from strandline.types import Worked
    from strandline.typing import Duration, TopicName

__all__ = ["AsyncQueue", "Queue"]

# How long `close` waits for the jobs that `process` has in work, in seconds.
_CLOSING = 30.0


class Counts(NamedTuple):
    """How many jobs were decided. The broker has not taken the ``late`` decisions, so those jobs may come again."""

    accepted: int
    released: int
    rejected: int
    late: int


class _Base:
    """What both kinds of queues have."""

    __slots__ = ("_native", "_runner")

    def __init__(self, native: NativeQueue) -> None:
        """Wrap the result of `Cluster.queue`."""
        self._native = native
        self._runner: JobRunner | None = None

    @property
    def topics(self) -> list[str]:
        """The names of its topics."""
        return self._native.names[0]

    @property
    def group_id(self) -> str:
        """The id of its share group."""
        return self._native.names[1]

    @property
    def counts(self) -> Counts:
        """How many jobs this queue has decided so far."""
        return Counts(*self._native.counts)

    def stop(self) -> None:
        """End loops over the queue, and `process`, after the jobs in work. Any thread may call it."""
        self._native.stop()
        if self._runner is not None:
            self._runner.control.stop()

    def _begin(self, handler: Callable[[Job], object], *numbers: Any, is_async: bool) -> JobRunner:
        """Return the runner for a call of `process`, with the numbers of workers and retries and the backoff."""
        # Workers need modules that take longer to import than the rest of the package.
        from strandline._workers.pool import Rules
        from strandline.queue._runner import JobRunner

        if self._runner is not None and self._runner.has_begun and not self._runner.ended.is_set():
            sentence = f"process is running on {self!r} already: give that call more workers, or create another queue"
            raise InvalidRequestError(sentence)
        self._runner = JobRunner(self._native, Rules(handler, *numbers), is_async=is_async)
        return self._runner

    def _hand_back(self) -> None:
        """Hand the undecided jobs back before `close`, unless an error is the reason: it may belong to one of them."""
        error = sys.exc_info()[1]
        if error is None:
            self._native.release_unfinished()
        if not isinstance(error, Exception):
            self._native.hand_back()

    def __repr__(self) -> str:
        """Name the topics and the group."""
        return f"<{type(self).__name__} of {', '.join(self.topics)} for group {self.group_id!r}>"


class Queue(_Base):
    """A member of a share group, which gets messages one by one; created by `Cluster.queue` and `Client.queue`.

    The group's members share all partitions: each message is locked for one of them until it is accepted, released or
    rejected, and a slow message holds up no other. Use `process`, or a loop with `acknowledgement="explicit"` whose
    body is in `with job:`. If the body raises, the job is released, and a member gets it again. Each thread may have
    its own loop. Ctrl-C ends the wait for a job.

    Without that argument, a loop also accepts a job at its next turn and at `break` or `return`, even if the work on it
    is not done. If such a loop ends for another or an unknown reason, its last job is released.

    The cluster must support share groups: this one does, and Apache Kafka from 4.2 on.
    """

    __slots__ = ()

    def __iter__(self) -> Iterator[Job]:
        """Return an iterator that waits for jobs."""
        return self._native.jobs()

    def next(self, timeout: Duration | None = None) -> Job | None:
        """Wait for the next job, which you accept, release or reject. If you drop it without that, it is released.

        Parameters
        ----------
        timeout : float, optional
            In seconds; by default it waits as long as a loop would.

        Returns
        -------
        Job or None
            `None` if there is none in time, or if the queue was stopped or closed.
        """
        return self._native.next(timeout)

    def process(
        self,
        handler: Callable[[Job], object],
        *,
        workers: int = 1,
        retries: int = 5,
        backoff: Duration = 1.0,
        dead_letter: TopicName | None = None,
        progress: Progress = False,
    ) -> Worked:
        """Call `handler` with each job, in several threads, until Ctrl-C or `stop`. Then the queue is closed.

        A job is accepted when the handler returns, unless the handler has decided about it. If it raises, the job is
        tried again later. After the last try the job is rejected, or sent to the topic `dead_letter`.

        Ctrl-C, SIGTERM, `stop` and `close` let the jobs in work end, and hand the others back, which uses up none of
        their deliveries. A second Ctrl-C does not wait for the jobs in work, and hands them back as well.

        Parameters
        ----------
        handler : function
            It gets the job. An `async def` is refused with a `TypeError`: use `AsyncQueue.process`.
        workers : int, default 1
            The number of threads.
        retries : int, default 5
            How often a failed job is tried again.
        backoff : float, default 1.0
            The seconds before the second try. This doubles with each further one, up to a minute.
        dead_letter : str, optional
            A topic for the jobs that failed to the end, were rejected, or have come with their last delivery. The
            headers `__dlq.errors.*` say where they came from, and why.
        progress : bool or function, default False
            `True` shows tqdm's bar. A function is called after each job, with the numbers of jobs that are done
            and that were given up. A job that its handler rejects is given up, and one that it releases is neither.

        Returns
        -------
        Worked
            The same two numbers, as `done` and `failed`.

        Examples
        --------
        >>> import strandline as sl
        >>> def send(job):
        ...     if b"@" not in job.value:
        ...         raise ValueError("no address")
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for address in ("ada@example.com", "grace", "edith@example.com"):
        ...             _ = producer.send("emails", address)
        ...     queue = cluster.queue("emails", group_id="senders", idle_timeout=1)
        ...     queue.process(send, workers=4, retries=1, backoff=0.1, dead_letter="emails.failed")
        ...     [failed] = cluster.consumer("emails.failed", start="earliest", stop_at_end=True)
        ...     failed.value, dict(failed.headers)["__dlq.errors.message"]
        Worked(done=2, failed=1)
        (b'grace', b"ValueError('no address')")
        """
        dead_letter = None if dead_letter is None else convert.topic("dead_letter", dead_letter)
        runner = self._begin(handler, workers, retries, convert.seconds("backoff", backoff), is_async=False)
        return runner.run(dead_letter, self._native.producer, progress, ", ".join(self.topics), "jobs")

    run = process
    """Another name for `process`."""

    def close(self) -> None:
        """Report the finished jobs, hand the others back, and leave the group; a second call does nothing.

        During `process` it first waits up to 30 seconds for the jobs in work.
        """
        if (runner := self._runner) is not None and runner.has_begun:
            runner.control.stop()
            if runner.control.is_inside and not runner.ended.is_set():
                return
            runner.ended.wait(_CLOSING)
        self._hand_back()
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
    """A `Queue` for asyncio: `async for` iterates, and the other methods are awaited.

    Created by `Cluster.async_queue` and `Client.async_queue`. Cancelling a wait for a job loses none.

    Examples
    --------
    >>> import asyncio
    >>> import strandline as sl
    >>> async def main():
    ...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
    ...         await producer.send("emails", "ada")
    ...         async for job in cluster.async_queue("emails", group_id="senders", acknowledgement="explicit"):
    ...             with job:
    ...                 return job.value
    >>> asyncio.run(main())
    b'ada'
    """

    __slots__ = ()

    def __aiter__(self) -> AsyncIterator[Job]:
        """Return an iterator that waits for jobs."""
        return self._native.jobs_later()

    async def next(self, timeout: Duration | None = None) -> Job | None:
        """Wait for the next job: see `Queue.next`."""
        return await self._native.next_later(timeout)

    async def process(
        self,
        handler: Callable[[Job], Awaitable[object]],
        *,
        workers: int = 1,
        retries: int = 5,
        backoff: Duration = 1.0,
        dead_letter: TopicName | None = None,
        progress: Progress = False,
    ) -> Worked:
        """Await `handler` with each job, several at once, until `stop`. Then the queue is closed.

        If the task that runs this is cancelled, for example by Ctrl-C, the handlers are cancelled too, and their jobs
        are handed back. SIGTERM, `stop` and `close` let the jobs in work end.

        Parameters
        ----------
        handler : async function
            It gets the job. A plain function is called in the event loop.
        workers : int, default 1
            How many jobs are in work at once.
        retries, backoff, dead_letter, progress
            As in `Queue.process`.

        Returns
        -------
        Worked
            As in `Queue.process`.
        """
        dead_letter = None if dead_letter is None else convert.topic("dead_letter", dead_letter)
        runner = self._begin(handler, workers, retries, convert.seconds("backoff", backoff), is_async=True)
        return await runner.run_later(
            dead_letter, self._native.producer_later, progress, ", ".join(self.topics), "jobs"
        )

    run = process
    """Another name for `process`."""

    async def close(self) -> None:
        """Report the finished jobs, hand the others back, and leave the group: see `Queue.close`."""
        if (runner := self._runner) is not None and runner.has_begun:
            runner.control.stop()
            if runner.control.is_inside and not runner.ended.is_set():
                return
            await runner.wait_later(_CLOSING)
        self._hand_back()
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
