"""The record with which a pipeline's `reset` says that it has deleted the records of an output on purpose.

It is in the compacted topic `OUTPUT-watermarks`, beside the watermarks, whose readers skip it. Its value is a JSON
object with the `id` of the output, and in `offsets` the first offset of each partition.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from strandline.errors import KafkaError

if TYPE_CHECKING:
    from strandline._strandline import NativeScan, Topic

# No pipeline has this name, which is the key of its watermarks.
KEY = "(cleared)"


def value(records: NativeScan) -> str:
    """Return the value of the record for a topic that was just cleared, from a scan of all of it."""
    return json.dumps({"id": records.state()["topic_id"], "offsets": [start for _, start, _ in records.ranges]})


def offsets(topic: Topic, records: NativeScan) -> dict[int, int]:
    """Return the offsets before which a reset has deleted the records of a scan's topic; none if that is not known."""
    try:
        marks = topic._sibling(f"{topic.name}-watermarks").scan(columns=["key", "value"]).to_pyarrow()
        values = [text for key, text in zip(*marks.to_pydict().values(), strict=True) if key == KEY.encode()]
    except (KafkaError, ImportError):
        return {}
    last = json.loads(values[-1]) if values and values[-1] else {}
    return dict(enumerate(last["offsets"])) if last.get("id") == records.state()["topic_id"] else {}
