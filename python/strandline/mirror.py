"""A live copy of another cluster's topics, with the same offsets: the result of `Cluster.mirror`.

>>> import strandline as sl
>>> with sl.Cluster() as old, sl.Cluster() as new:
...     with old.producer() as producer:
...         _ = producer.send("orders", "tea")
...     status = new.mirror(old).run(until="latest")
...     print(status.topics, len(new.diff(old)))
{'orders': 'mirroring'} 0
"""

from __future__ import annotations

import logging
import re
import time
from contextlib import ExitStack
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._jobs.description import Description
from strandline._jobs.job import BaseJob
from strandline._jobs.runner import BaseRunner
from strandline._jobs.status import PipelineStatus
from strandline._strandline import NativeMirror, connect
from strandline.errors import MirrorError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from strandline._strandline import Client, Cluster
    from strandline.typing import Duration, Moment, Topics

__all__ = ["Mirror", "MirrorError", "MirrorStatus"]

_LOG = logging.getLogger("strandline")
# How often a run polls the mirror's progress, in seconds.
_TICK = 0.05
# A mirror counts as retrying after this many seconds without completing a round or copying a record.
_STALL_TIMEOUT = 30.0

# A topic's state, lag and failure message, as the native mirror reports them.
type _TopicProgress = tuple[str, int, str | None]


class MirrorStatus(PipelineStatus):
    """The progress of a mirror.

    ``lag`` is the number of offsets between the copies and the source's high watermarks. ``read`` and ``written`` count
    the records copied by this run. Only `Mirror.status` populates ``failovers``, ``groups`` and ``left_out``.
    """

    __module__ = "strandline"

    topics: dict[str, str]
    """Each topic's state: "pending" (not created yet), "mirroring", "stopping", "stopped" (writable) or "failed"."""
    lags: dict[str, int]
    """The lag of each topic."""
    failures: dict[str, str]
    """Why each failed topic cannot be copied."""
    failovers: dict[str, list[int]]
    """The end offset of each partition at failover, for topics that failed over. Later records were not copied."""
    groups: dict[str, bool]
    """Whether each of the source's consumer groups exists on the target."""
    left_out: list[str]
    """The items that are not copied, such as users or configs, and the reason for each."""

    def __repr__(self) -> str:
        """Show the lag, and the state of each topic."""
        details = {"failures": self.failures, "failovers": self.failovers, "left_out": self.left_out}
        shown = "".join(f", {name}={value}" for name, value in details.items() if value)
        return f"MirrorStatus(lag={self.lag}, written={self.written}, topics={self.topics}{shown})"


def _handle(cluster: Any) -> Any:
    """Return the native handle of a cluster or client, which the type stub omits."""
    return cluster._source()


def _status(topics: dict[str, _TopicProgress], copied: int) -> MirrorStatus:
    status = MirrorStatus(copied, copied, lag=sum(lag for _, lag, _ in topics.values()))
    status.topics = {name: state for name, (state, _, _) in topics.items()}
    status.lags = {name: lag for name, (_, lag, _) in topics.items()}
    status.failures = {name: failure for name, (_, _, failure) in topics.items() if failure}
    status.failovers = {}
    status.groups = {}
    status.left_out = []
    return status


class _Runner(BaseRunner[MirrorStatus]):
    """Monitors a mirror run. The replication itself runs in Rust, which retries through outages."""

    kind = "mirror"
    publishes_status = False

    def __init__(self, mirror: Mirror, until: str | None) -> None:
        super().__init__(mirror.name, mirror._client, until, _status({}, 0))
        self._mirror = mirror
        self._last_progress = (0, 0.0, 0)
        self._progressed_at = monotonic()

    @property
    def state(self) -> str:
        return "failed" if self.final_state is None and self.status.failures else super().state

    def _check_progress(self) -> None:
        progress = (self._native.last_round(), self._native.last_transfer(), self.status.written)
        if progress != self._last_progress:
            self._last_progress = progress
            self._progressed_at = monotonic()
            self.note_success()
        elif self.health.error is None and monotonic() - self._progressed_at > _STALL_TIMEOUT:
            self.health.note_error("a cluster is unreachable, or a transaction remains open", monotonic())

    def describe(self) -> Description:
        return Description(outputs=list(self.status.topics))

    def own_gauges(self) -> dict[str, int]:
        lag = self.status.lag
        return {"lag": lag} if lag is not None and self.state == "running" else {}

    def catch_up(self, pause: Callable[[float], object]) -> None:
        # Concurrent runs are safe, and this one ends at the source's current offsets.
        native = self._mirror._native()
        native.begin(is_once=True)
        try:
            while not native.progress()[1]:
                pause(_TICK)
        finally:
            native.end()

    def prepare(self) -> None:
        self._native = self._mirror._native()
        self._native.begin(self.until is not None)

    def saved_status(self) -> MirrorStatus:
        counts, details = self._mirror._native().status()
        status = _status(*counts)
        status.failovers, status.groups, status.left_out = details
        return status

    def attempt(self) -> None:
        """Report the native mirror's progress until it ends, and release it however the attempt exits."""
        try:
            while True:
                counts, is_last = self._native.progress()
                self.status = _status(*counts)
                self._check_progress()
                self.note_begun()
                if is_last:
                    return
                self.pause(_TICK)
                # This raises once the cluster or the client is closed.
                _handle(self.client)
        finally:
            native = self._native
            del self._native
            native.end()


class _CopiedMetadata(NamedTuple):
    """What a mirror copies in addition to records."""

    groups: bool
    schemas: bool
    acls: bool


class _MirrorOptions(NamedTuple):
    start: Any
    config: dict[str, Any] | None
    metadata: _CopiedMetadata
    skip_deleted: bool


class Mirror(BaseJob[MirrorStatus]):
    """A live copy of any Kafka cluster's topics that preserves offsets; see `Cluster.mirror` and `Client.mirror`.

    The copies are read-only until `promote` or `failover`. A mirror keeps no checkpoint: each run resumes at the end
    of the copies, and concurrent runs are safe.

    Parameters
    ----------
    client : Cluster or Client
        The Strandline cluster that receives the copies.
    source : Client, Cluster or str
        The cluster to copy (Kafka 2.3 or later), or its address. It is never modified.
    topics : str, Topic or list of those, optional
        The topics to copy. The default is all non-internal topics, including those created later.
    start : {"earliest", "latest"}, time or duration, default "earliest"
        Where to start copying. A duration such as "1h" means one hour ago. Applies only to topics that the mirror
        creates at startup.
    config : dict, optional
        Topic configs that override those copied from the source.
    groups : bool, default True
        Whether to copy consumer group offsets.
    schemas : bool, default True
        Whether to copy the `_schemas` topic, which preserves schema ids.
    acls : bool, default False
        Whether to copy all ACLs and quotas.
    skip_deleted : bool, default False
        Whether to resume after records that the source deleted before they were copied, instead of failing.
    """

    __module__ = "strandline"
    _kind = "mirror"

    def __init__(
        self,
        client: Cluster | Client,
        source: Cluster | Client | str,
        *,
        topics: Topics | None = None,
        start: Literal["earliest", "latest"] | Moment | timedelta = "earliest",
        config: Mapping[str, Any] | None = None,
        groups: bool = True,
        schemas: bool = True,
        acls: bool = False,
        skip_deleted: bool = False,
    ) -> None:
        """Create the mirror without sending a request."""
        if not (isinstance(source, str) or hasattr(source, "_source")):
            raise TypeError(f"source is a {type(source).__name__}: it must be a Client, a Cluster or 'host:port'")
        try:
            overrides = dict(config) if config else None
        except TypeError:
            raise TypeError(f"config is {type(config).__name__}: it must be a dict of topic configs") from None

        self._target = client
        self._source = source
        self._address = source if isinstance(source, str) else source.bootstrap_servers
        self._topics = None if topics is None else convert.topics("topics", topics)
        self._options = _MirrorOptions(start, overrides, _CopiedMetadata(groups, schemas, acls), skip_deleted)

    @property
    def name(self) -> str:
        """The source's address, followed by the selected topics."""
        return self._address if self._topics is None else f"{self._address}/{','.join(self._topics)}"

    @property
    def _client(self) -> Cluster | Client:
        return self._target

    def _writes(self, topic: str) -> bool:
        return self._topics is None or topic in self._topics

    def _new_runner(self, until: str | None) -> _Runner:
        return _Runner(self, until)

    def _native(self) -> NativeMirror:
        start, config, metadata, skip_deleted = self._options
        if isinstance(start, timedelta) or (isinstance(start, str) and re.fullmatch(r"[\d.]+ ?[a-z]+", start)):
            started_at = time.time() - convert.duration("start", start)
            start = round(started_at * 1000)

        with ExitStack() as stack:
            source = stack.enter_context(connect(self._source)) if isinstance(self._source, str) else self._source
            clusters = (_handle(source), _handle(self._target))
            return NativeMirror(clusters, self._topics, start, config, metadata, skip_deleted)

    def run(self, until: Literal["latest", "end"] | None = None) -> MirrorStatus:
        """Copy until Ctrl-C, or until every topic is writable. Topic failures are logged and do not stop other topics.

        Parameters
        ----------
        until : {"latest"}, optional
            Return once all existing records and consumer group offsets are copied.

        Returns
        -------
        MirrorStatus
            The state and lag of each topic.

        Raises
        ------
        MirrorError
            If a cluster is unreachable at startup, or every topic already exists on the target and is not a copy of
            this source. With `until`, a failure in any topic also raises this error.
        """
        return super().run(until)

    def status(self) -> MirrorStatus:
        """Query both clusters. This call is read-only, and works whether or not the mirror is running.

        Returns
        -------
        MirrorStatus
            The state and lag of each topic.
        """
        return self._new_runner(None).saved_status()

    def delete(self, *, outputs: bool = False) -> None:
        """Raise `MirrorError`: a mirror has no state to delete. End it with `promote` or `failover` instead.

        Parameters
        ----------
        outputs : bool, default False
            Accepted for compatibility with other jobs.
        """
        raise MirrorError("a mirror has no state to delete: call promote() or failover(), or delete its topics")

    def promote(self, timeout: Duration = 30.0) -> list[str]:
        """Finish copying and make the topics writable. Stop the source's clients first.

        A warning is logged for anything that is not copied, such as users.

        Parameters
        ----------
        timeout : float, str or timedelta, default 30.0
            The maximum time to wait for the copy to catch up. The copy must match the source for two consecutive
            seconds.

        Returns
        -------
        list of str
            The promoted topics.

        Raises
        ------
        MirrorError
            If a topic has failed, is behind, is still receiving writes or has an open transaction. All topics then stay
            read-only. Also raised if the source received records during the promotion. In that case, the topics are
            writable, and the error lists the offsets.
        """
        topics, left_out = self._native().promote(convert.duration("timeout", timeout))
        for message in left_out:
            _LOG.warning("not copied: %s", message)
        return topics

    def failover(self) -> list[str]:
        """Make the topics writable immediately, without contacting the source.

        Each partition's end offset is recorded, and `status` reports it in `failovers`.

        Returns
        -------
        list of str
            The topics that became writable.
        """
        return NativeMirror.failover(_handle(self._target), self._topics)

    def __repr__(self) -> str:
        """Show the source and the topics."""
        return f"<Mirror of {self.name}>"
