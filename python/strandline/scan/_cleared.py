"""The marker record that `Pipeline.reset` writes when it deliberately deletes an output topic's records.

The marker is stored in the compacted topic `OUTPUT-watermarks`, where watermark readers skip it. Its value is a JSON
object with the output topic's `id`, and the log start `offsets` of its partitions. Scans read it in Rust.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from strandline._strandline import NativeScan

# The marker's record key. This is not a valid pipeline name, so it cannot collide with a watermark's key.
KEY = "(cleared)"


def value(records: NativeScan) -> str:
    """Return the marker's value, given a full scan of the topic that was just cleared."""
    return json.dumps({"id": records.state()["topic_id"], "offsets": [start for _, start, _ in records.ranges]})
