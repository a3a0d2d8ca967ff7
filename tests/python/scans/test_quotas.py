"""Tests that a quota slows down sending and reading tables, but does not make them fail."""

import socket
import struct

import pyarrow as pa

import strandline as sl

#: The quota in bytes per second. Bursts of up to one second's worth are allowed.
RATE = 250_000


def set_quota(address: str, key: str) -> None:
    """Set the default client ID quota with a raw AlterClientQuotas request (API key 49, version 0)."""
    name = key.encode()
    body = struct.pack(">iih9sh", 1, 1, 9, b"client-id", -1)
    body += struct.pack(f">ih{len(name)}sd??", 1, len(name), name, RATE, False, False)
    request = struct.pack(">hhih", 49, 0, 1, -1) + body
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port))) as broker:
        broker.sendall(struct.pack(">i", len(request)) + request)
        assert broker.recv(4096)[16:18] == b"\0\0"


def test_quota_throttles_table_copy_without_failing_it() -> None:
    rows = pa.table({"text": [str(number) * 250 for number in range(1000, 4000)]})
    # The timeouts are shorter than the pauses that the quotas cause.
    with (
        sl.Cluster(quota_window_num=2) as cluster,
        sl.connect(cluster.bootstrap_servers, request_timeout_ms=1500) as client,
        cluster.producer() as producer,
    ):
        producer.send_table("texts", rows, value="text")
        for key in ("consumer_byte_rate", "producer_byte_rate"):
            set_quota(cluster.bootstrap_servers, key)
        with client.producer(delivery_timeout_ms=3000, max_block_ms=2500, buffer_memory=1_000_000, linger_ms=0) as slow:
            sent = slow.send_table(
                "copy", client.topic("texts").scan(value_format="text", columns=["value"]), value="value"
            )
        assert (sent.rows, sent.failed) == (len(rows), [])
