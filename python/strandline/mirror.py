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
from typing import TYPE_CHECKING, Any, Literal

from strandline._base.arguments import convert
from strandline._jobs.job import BaseJob
from strandline._jobs.runner import BaseRunner
from strandline._jobs.status import PipelineStatus
from strandline._strandline import NativeMirror, connect
from strandline.errors import MirrorError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._strandline import Client, Cluster
    from strandline.typing import Duration, Moment, Topics

__all__ = ["Mirror", "MirrorError", "MirrorStatus"]

_LOG = logging.getLogger("strandline")
# How often a run reads the counts of the copy, in seconds.
_TICK = 0.05


class MirrorStatus(PipelineStatus):
    """How far a mirror is.

    ``lag`` is the number of offsets that the copies lack, up to the source's high watermarks. ``read`` and ``written``
    count the records that this run has copied. Only `Mirror.status` fills ``failovers``, ``groups`` and ``left_out``.
    """

    __module__ = "strandline"

    topics: dict[str, str]
    """Each topic's state: "pending" (not created yet), "mirroring", "stopping", "stopped" (writable) or "failed"."""
    lags: dict[str, int]
    """The lag of each topic."""
    failures: dict[str, str]
    """Why each failed topic cannot be copied."""
    failovers: dict[str, list[int]]
    """The end offset of each partition at the failover, for the topics that had one. The copy lacks later records."""
    groups: dict[str, bool]
    """The groups of the source, each with whether the target has it."""
    left_out: list[str]
    """What is not copied, such as users or a config, each with the reason."""

    def __repr__(self) -> str:
        """Show the lag, and the state of each topic."""
        details = {"failures": self.failures, "failovers": self.failovers, "left_out": self.left_out}
        shown = "".join(f", {name}={value}" for name, value in details.items() if value)
        return f"MirrorStatus(lag={self.lag}, written={self.written}, topics={self.topics}{shown})"


def _handle(cluster: Any) -> Any:
    """Return the native handle of a cluster or a client, which the stub leaves out."""
    return cluster._source()


def _status(topics: dict[str, tuple[str, int, str | None]], copied: int) -> MirrorStatus:
    status = MirrorStatus(copied, copied, lag=sum(lag for _, lag, _ in topics.values()))
    status.topics = {name: state for name, (state, _, _) in topics.items()}
    status.lags = {name: lag for name, (_, lag, _) in topics.items()}
    status.failures = {name: failure for name, (_, _, failure) in topics.items() if failure}
    status.failovers = {}
    status.groups = {}
    status.left_out = []
    return status


class _Runner(BaseRunner[MirrorStatus]):
    """Waits for a run. The copy itself is in Rust, and waits out outages by itself."""

    kind = "mirror"

    def __init__(self, mirror: Mirror, until: str | None) -> None:
        super().__init__(mirror.name, mirror._client, until, _status({}, 0))
        self._mirror = mirror

    def prepare(self) -> None:
        self._native = self._mirror._native()
        self._native.begin(self.until is not None)

    def saved_status(self) -> MirrorStatus:
        counts, details = self._mirror._native().status()
        status = _status(*counts)
        status.failovers, status.groups, status.left_out = details
        return status

    def attempt(self) -> None:
        try:
            while True:
                counts, is_last = self._native.progress()
                self.status = _status(*counts)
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


class Mirror(BaseJob[MirrorStatus]):
    """A live copy of topics of any Kafka, with the same offsets; created by `Cluster.mirror` or `Client.mirror`.

    The copies are read-only until `promote` or `failover`. A mirror has no state of its own: each run continues at the
    ends of the copies, and several runs at once do no harm. `run(until="latest")` copies all that exists, with the
    offsets of groups, and then raises `MirrorError` if a topic has failed. Otherwise a run ends when all its topics
    are writable.

    Parameters
    ----------
    client : Cluster or Client
        The Strandline cluster that gets the copies.
    source : Client, Cluster or str
        Any Kafka cluster from version 2.3 on, or its address. It is only read.
    topics : str, Topic or list of those, optional
        By default all but internal ones, also those that are created later.
    start : {"earliest", "latest"}, a time, or a duration back from now such as "1h", default "earliest"
        Where the topics begin that a run creates at its beginning.
    config : dict, optional
        Topic configs for the copies, which override those that they take from the source.
    groups : bool, default True
        Whether the offsets of groups are copied.
    schemas : bool, default True
        Whether the topic `_schemas` is copied, so that the registry here has the same ids.
    acls : bool, default False
        Whether all ACLs and quotas are copied.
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
    ) -> None:
        """Describe it; sends no request yet."""
        if not (isinstance(source, str) or hasattr(source, "_source")):
            raise TypeError(f"source is a {type(source).__name__}: it must be a Client, a Cluster or 'host:port'")
        self._target, self._source = client, source
        self._address = source if isinstance(source, str) else source.bootstrap_servers
        self._topics = None if topics is None else convert.topics("topics", topics)
        self._options: tuple[Any, Any, tuple[bool, bool, bool]] = (
            start,
            config and dict(config),
            (groups, schemas, acls),
        )

    @property
    def name(self) -> str:
        """The address of its source, and its topics."""
        return self._address if self._topics is None else f"{self._address}/{','.join(self._topics)}"

    @property
    def _client(self) -> Cluster | Client:
        return self._target

    def _writes(self, topic: str) -> bool:
        return self._topics is None or topic in self._topics

    def _new_runner(self, until: str | None) -> _Runner:
        return _Runner(self, until)

    def _native(self) -> NativeMirror:
        start, *options = self._options
        if isinstance(start, timedelta) or (isinstance(start, str) and re.fullmatch(r"[\d.]+ ?[a-z]+", start)):
            start = round((time.time() - convert.duration("start", start)) * 1000)
        with ExitStack() as stack:
            source = stack.enter_context(connect(self._source)) if isinstance(self._source, str) else self._source
            return NativeMirror((_handle(source), _handle(self._target)), self._topics, start, *options)

    def run(self, until: Literal["latest", "end"] | None = None) -> MirrorStatus:
        """Copy until Ctrl-C, or until all topics are writable. A topic that fails is logged, and the others go on.

        Parameters
        ----------
        until : {"latest"}, optional
            Returns once all records and offsets of groups that exist now are copied.

        Raises
        ------
        MirrorError
            If a cluster cannot be reached at the beginning, or the target has all topics from elsewhere; with `until`,
            also if a topic has failed.
        """
        return super().run(until)

    def status(self) -> MirrorStatus:
        """Ask both clusters for the state and the lag of each topic. This changes nothing, and needs no run."""
        return self._new_runner(None).saved_status()

    def promote(self, timeout: Duration = 30.0) -> list[str]:
        """Copy the rest, make the topics writable, and return their names. Stop the clients of the source first.

        It logs a warning for each thing that is not copied, such as users.

        Parameters
        ----------
        timeout : float, str or timedelta, default 30.0
            How long to wait until the copy has had the source's ends for two seconds.

        Raises
        ------
        MirrorError
            If a topic has failed, is still written, has an open transaction or is behind: then all stay read-only. Or
            if the source got records during the promotion: then all are writable, and it names the offsets.
        """
        topics, left_out = self._native().promote(convert.duration("timeout", timeout))
        for sentence in left_out:
            _LOG.warning("not copied: %s", sentence)
        return topics

    def failover(self) -> list[str]:
        """Make the topics writable as they are, and return their names. It never contacts the source.

        It records the end of each partition, which `status` returns as `failovers`.
        """
        return NativeMirror.failover(_handle(self._target), self._topics)

    def __repr__(self) -> str:
        """Show the source and the topics."""
        return f"<Mirror of {self.name}>"
