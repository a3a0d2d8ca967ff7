"""Smoke-test a wheel on this machine: start a broker, round-trip a record, and scan a topic into a table."""

import platform

import strandline as sl

with sl.Cluster() as cluster:
    with cluster.producer() as producer:
        offset = producer.send("flights", key="UA", value='{"delay": 2.5}').result().offset
    with cluster.consumer("flights", auto_offset_reset="earliest", stop_at_end=True) as consumer:
        keys = [message.key for message in consumer]
    table = cluster.topic("flights").scan(value_format="json").to_pyarrow()
assert (offset, keys, table["delay"].to_pylist()) == (0, [b"UA"], [2.5]), (offset, keys, table)
print(f"strandline {sl.__version__} works on {platform.machine()}, Python {platform.python_version()}")
