"""Publishes a run's status to `NAME-state`: after each state change, and as a heartbeat.

A separate thread sends the heartbeats, so they continue during a long query or transaction. Publishing is best effort
and never fails the job.
"""

from __future__ import annotations

import logging
import threading
import time
from typing import TYPE_CHECKING

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import registry, topics
from strandline._jobs.identity import AFTER_RENAME
from strandline._jobs.topic_configs import STATE_CHECK, STATE_CONFIGS, configs_for_check, create_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId
    from strandline._jobs.registry import Published, Update

LOG = logging.getLogger("strandline")
# In seconds: the heartbeat interval, the minimum interval between background updates, and the update timeout.
HEARTBEAT = 10.0
_MIN_INTERVAL = 0.5
_TIMEOUT = 5.0
# Replication factor for a state topic that is created before the job's inputs exist, capped at the broker count.
_REPLICAS = 3


class Publisher:
    """Publishes the status of one run."""

    def __init__(self, client: Connected, job: JobId, snapshot: Callable[[], Update]) -> None:
        """Create a publisher that stays silent until `start`. `snapshot` returns the current status."""
        self._client = client
        self._job = job
        self._snapshot = snapshot

        # Serializes updates, so that the final status is written last.
        self._lock = threading.Lock()
        self._changed = threading.Event()
        self._closed = threading.Event()

        self._is_started = False
        self._is_takeover_pending = False
        self._has_checked_topic = False
        self._has_warned = False
        self._last_contact_at = monotonic()
        self.records_written = 0
        # The first and the latest response from an existing state topic.
        self.first: Published | None = None
        self.latest: Published | None = None

    def start(self) -> None:
        """Start the heartbeats."""
        self._is_started = True
        threading.Thread(target=self._send_heartbeats, name="strandline-heartbeat", daemon=True).start()

    def close(self, *, may_create: bool) -> None:
        """Publish the final status. `may_create` allows creating the state topic for it."""
        self._closed.set()
        self._changed.set()
        # A cluster that has stopped responding must not delay a shutdown for long.
        if self._lock.acquire(timeout=_TIMEOUT):
            try:
                self._try_publish(may_create=may_create)
            finally:
                self._lock.release()

    def take_over(self) -> None:
        """Publish that this run owns the job, which stops earlier runs from publishing."""
        with self._lock:
            self._is_takeover_pending = True
        self.note_change()
        self.flush()

    def skip_topic_check(self) -> None:
        """Skip validating the state topic, because the job has already found it empty and compacted."""
        self._has_checked_topic = True

    def note_change(self) -> None:
        """Schedule an update."""
        self._changed.set()

    def flush(self) -> None:
        """Publish a scheduled update before returning."""
        with self._lock:
            if self._is_started and self._changed.is_set() and not self._closed.is_set():
                self._changed.clear()
                self._try_publish(may_create=True)

    @property
    def is_superseded(self) -> bool:
        """Whether the last update found that another run or a reset has taken over."""
        return self.latest is not None and self.latest.outcome == "superseded"

    @property
    def is_cluster_unreachable(self) -> bool:
        """Whether the cluster has been unreachable for so long that it lists the job as lost."""
        return self._is_started and monotonic() - self._last_contact_at > 3 * HEARTBEAT

    def _send_heartbeats(self) -> None:
        while not self._closed.is_set():
            if not self._changed.wait(HEARTBEAT - _MIN_INTERVAL):
                self.note_change()
            self.flush()
            self._closed.wait(min(_MIN_INTERVAL, HEARTBEAT))

    def _try_publish(self, *, may_create: bool) -> None:
        """Publish the status without raising. A transient error schedules another attempt, and any other is logged."""
        try:
            self._publish(may_create=may_create)
        except errors.ClosedError:
            return
        except errors.KafkaError as error:
            if error.retriable:
                # Warn only if the cluster has been unreachable for a while.
                if self.is_cluster_unreachable:
                    self._warn(error)
                self.note_change()
                return
            self._warn(error)
        except Exception as error:  # it must neither end the heartbeats nor hide the job's own error
            self._warn(repr(error))
        self._last_contact_at = monotonic()

    def _publish(self, *, may_create: bool) -> None:
        """Send the job's current status to its state topic, and record the response."""
        update = self._snapshot()
        if not self._has_checked_topic and not self._prepare_topic(update["report"]["inputs"], may_create=may_create):
            return

        update["report"]["heartbeat_ms"] = round(HEARTBEAT * 1000)
        update["takes_over"] = self._is_takeover_pending
        published = registry.publish(self._client, self._job.name, update, _TIMEOUT)
        if published.outcome == "missing":
            if self.first is None:
                # Not every broker knows a new topic yet.
                self.note_change()
            return

        self._is_takeover_pending = False
        self.first = self.first or published
        self.latest = published
        self.records_written += published.outcome == "written"
        if published.outcome == "foreign":
            # The topic exists, but is not this job's state topic.
            self._warn_of_foreign_topic()

    def _prepare_topic(self, inputs: Sequence[str], *, may_create: bool) -> bool:
        """Create the state topic if necessary, and return whether it is suitable for status records."""
        topic = self._job.state_topic
        # This request has a short timeout, unlike the following ones.
        if not registry.read(self._client, [self._job.name], timeout=_TIMEOUT).jobs:
            exists = topics.exists(self._client, topic)
            configs = configs_for_check(self._client, topic, STATE_CHECK) if exists else {}
            policy = configs.get("cleanup.policy", "compact")
            # A state topic is compacted and uses one partition. Anything else is a user's topic of the same name.
            if topic in inputs or policy != "compact" or (exists and self._has_other_partitions_in_use()):
                self._warn_of_foreign_topic()
                return False

            if not exists:
                if not may_create:
                    return False
                replication_factor = self._replication_factor(inputs)
                create_topic(self._client, topic, partitions=1, replicas=replication_factor, configs=STATE_CONFIGS)
                topics.once_known(lambda: self._client.topic(topic).num_partitions, time.sleep)
        self._has_checked_topic = True
        return True

    def _has_other_partitions_in_use(self) -> bool:
        return any(self._client.topic(self._job.state_topic).latest_offsets()[1:])

    def _replication_factor(self, inputs: Sequence[str]) -> int | None:
        names = [name for name in inputs if topics.is_topic_name(name)]
        if all(topics.exists(self._client, name) for name in names):
            return topics.replicas_like(self._client, names)
        brokers = len(self._client.admin().describe_cluster().brokers)
        return min(brokers, _REPLICAS) if brokers > 1 else None

    def _warn_of_foreign_topic(self) -> None:
        problem = f"topic {self._job.state_topic} is used for another purpose"
        self._warn(f"{problem}, so rename the job. {AFTER_RENAME}")

    def _warn(self, cause: object) -> None:
        if not self._has_warned and not self._closed.is_set():
            self._has_warned = True
            LOG.warning("%s cannot publish its status: %s", self._job.title, cause)
