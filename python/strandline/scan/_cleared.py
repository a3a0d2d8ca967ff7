"""The marker record that `Pipeline.reset` writes when it deliberately deletes an output topic's records.

The marker is stored in the compacted topic `OUTPUT-watermarks`, where watermark readers skip it. Its value is a JSON
object with the output topic's `id`, and the log start `offsets` of its partitions.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from strandline.errors import KafkaError

if TYPE_CHECKING:
    from strandline._strandline import NativeScan, Topic

# The marker's record key. This is not a valid pipeline name, so it cannot collide with a watermark's key.
KEY = "(cleared)"


def value(records: NativeScan) -> str:
    """Return the marker's value, given a full scan of the topic that was just cleared."""
    return json.dumps({"id": records.state()["topic_id"], "offsets": [start for _, start, _ in records.ranges]})


def offsets(topic: Topic, records: NativeScan) -> dict[int, int]:
    """Return the offset in each partition up to which a reset cleared the topic, or an empty dict if unknown."""
    try:
        marks = topic._sibling(f"{topic.name}-watermarks").scan(columns=["key", "value"]).to_pyarrow()
        values = [text for key, text in zip(*marks.to_pydict().values(), strict=True) if key == KEY.encode()]
    except KafkaError, ImportError:
        return {}

    marker = json.loads(values[-1]) if values and values[-1] else {}
    if marker.get("id") != records.state()["topic_id"]:
        return {}
    return dict(enumerate(marker["offsets"]))
