"""Sends tables in which some rows are expected to fail."""

from typing import Any

import strandline as sl
from strandline.types import SentTable


def try_send_table(producer: sl.Producer, topic: Any, data: Any, **options: Any) -> SentTable:
    """Return the result of `send_table`, checking that the call raised exactly if a row failed."""
    try:
        sent = producer.send_table(topic, data, **options)
    except sl.KafkaError as error:
        if error.result is None:
            raise
        sent = error.result
        assert sent.failed
    else:
        assert not sent.failed
    return sent
