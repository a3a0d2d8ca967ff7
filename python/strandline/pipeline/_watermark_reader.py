"""Reads the watermark topics of a pipeline's inputs."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from strandline import errors
from strandline._jobs.origins import topic_id
from strandline.pipeline._watermarks import Upstream, topic_of

if TYPE_CHECKING:
    from strandline.pipeline._inputs import Reader
    from strandline.pipeline._specs import Spec

LOG = logging.getLogger("strandline")


class WatermarkReader:
    """Reads the watermarks of the upstream pipelines that write a `rows` input."""

    def __init__(self, reader: Reader, column: str) -> None:
        """Create a reader. `column` is the input's time column, as named by the upstream pipelines."""
        self.reader = reader
        self.upstream = Upstream(column)
        self.topic = reader.client.topic(topic_of(reader.input.topic))
        self.exists = False
        self._is_denied = False
        self._topic_id: str | None = None
        self.next_offset = 0

    def read(self) -> bool:
        """Read new watermarks. Return `False` if some are written but not yet readable, as in an open transaction."""
        if self._is_denied:
            return True

        try:
            return self._read_new_records()
        except errors.UnknownTopicOrPartitionError, errors.InvalidTopicError:
            pass
        except errors.TopicAuthorizationFailedError:
            self._is_denied = True
            self._log_denial()

        # The watermark topic is missing or unreadable, so forget what was read from it.
        self.upstream = Upstream(self.upstream.column, self.topic.name if self._is_denied else None)
        self.exists = False
        self.next_offset = 0
        return True

    def _read_new_records(self) -> bool:
        """Read new committed watermark records, and return whether that reached the end of the log."""
        written = self.topic.scan(columns=["offset"], isolation_level="read_uncommitted")
        # Start over if the topic has been recreated.
        if (current_id := topic_id(written)) != self._topic_id:
            self.upstream = Upstream(self.upstream.column)
            self._topic_id = current_id
            self.next_offset = 0

        first, end = written._ranges[0]
        self.exists = True
        if self.next_offset < end:
            scan = self.topic._job_scan(max(self.next_offset, first), partitions=[0], columns=["offset", "value"])
            for offset, value in zip(*scan.to_pyarrow().to_pydict().values(), strict=True):
                self.upstream.add(offset, value, self.reader.cursor.known_lineage)
            self.next_offset = scan._ranges[0][1]
        return bool(self.next_offset >= end)

    def _log_denial(self) -> None:
        # Without DESCRIBE permission, the broker does not reveal whether the topic exists. Most inputs have no
        # watermarks, so in that case the warning is deferred until the first late row.
        level = logging.WARNING if self.exists else logging.INFO
        message = (
            "pipeline %r is not authorized to read topic %s, so it receives no watermarks from pipelines that write %s"
        )
        LOG.log(level, message, self.reader.spec.name, self.topic.name, self.reader.input.topic)


def watermark_readers(spec: Spec, readers: dict[str, Reader]) -> dict[str, WatermarkReader]:
    """Return a watermark reader for each input whose event time is a value field.

    Watermarks do not apply to record timestamps, which only tell when a result was written.
    """
    times = {name: rows.time_source for name, rows in spec.rows.items() if not readers[name].has_record_time()}
    return {name: WatermarkReader(readers[name], column.removeprefix("value.")) for name, column in times.items()}
