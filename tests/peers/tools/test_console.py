"""The console against both brokers: its JSON API, and its metrics."""

import json
import re
from urllib.request import urlopen

from confluent_kafka import Consumer, TopicPartition

import strandline as sl
from support.compare import Transcript, side_by_side
from support.topics import at, create, fill


@side_by_side
def test_records_groups_and_metrics(bootstrap: str) -> Transcript:
    topic = create(bootstrap, "console", 2)
    fill(bootstrap, topic, 20)
    fill(bootstrap, topic, 5, 1)
    consumer = Consumer({**at(bootstrap), "group.id": "console-readers", "enable.auto.commit": False})
    consumer.commit(offsets=[TopicPartition(topic, 0, 12)], asynchronous=False)
    consumer.close()
    with sl.connect(bootstrap).console() as console:

        def get(path: str) -> str:
            with urlopen(console.url + path) as response:
                return str(response.read().decode())

        found = json.loads(get(f"api/topics/{topic}/records?key=k7"))
        group = json.loads(get("api/group?id=console-readers"))
        lines = [line for line in get("metrics").splitlines() if 'topic="console"' in line]
    return {
        "records": [[record["partition"], record["offset"]] for record in found["records"]],
        "group": [group["lag"], [row["lag"] for row in group["partitions"]["rows"]]],
        # The brokers have different node ids.
        "metrics": sorted(line for line in lines if not re.match("kafka_topic_partition_leader{", line)),
    }
