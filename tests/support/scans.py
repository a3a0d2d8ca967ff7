"""Helpers that produce test records and convert scan results to transcripts."""

from confluent_kafka import Producer

from strandline import Scan

from .topics import at
from .transactions import until_complete

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
FIRST = 1_600_000_000_000

Headers = list[tuple[str, bytes | None]]


def plain(value: object) -> object:
    """Convert a value to a JSON-serializable form, decoding bytes as Latin-1."""
    if isinstance(value, bytes):
        return value.decode("latin-1")
    if isinstance(value, list):
        return [plain(item) for item in value]
    if isinstance(value, dict):
        return {key: plain(item) for key, item in value.items()}
    return value if value is None or isinstance(value, (bool, int, float, str)) else str(value)


def rows(scan: Scan) -> list[object]:
    """Return the rows of a scan."""
    return [plain(list(row.values())) for row in scan.to_pyarrow().to_pylist()]


def kinds(n: int) -> tuple[bytes | None, bytes | None, Headers | None]:
    """Return the key, value and headers of record `n`, cycling through null, empty, short and long variants."""
    key = (None, b"", b"k%d" % n, b"a key that is longer than twelve bytes")[n % 4]
    value = (b"v%d" % n, None, b"", b"value %d " % n * 20, b"\x00\xff\xfe")[n % 5]
    headers: Headers | None = ([("a", b"1"), ("a", None), ("", b"")], None, [("n", b"%d" % n)])[n % 3]
    return key, value, headers


def produce(bootstrap: str, topic: str, codec: str, count: int, partitions: int = 1) -> None:
    """Produce `count` varied records round-robin across the partitions, with timestamps one second apart."""
    producer = Producer({**at(bootstrap), "compression.type": codec, "linger.ms": 50})
    for n in range(count):
        key, value, headers = kinds(n)
        producer.produce(topic, value, key, partition=n % partitions, timestamp=FIRST + 1000 * n, headers=headers)
    assert producer.flush(60) == 0


def transact(bootstrap: str, topic: str) -> None:
    """Write a committed, an aborted and an open transaction, interleaved with non-transactional records."""
    plain = Producer(at(bootstrap))
    for turn, end in enumerate(("commit", "abort", "open")):
        # Use a long timeout, so that the broker does not abort the open transaction during the tests.
        ids = {"transactional.id": f"{topic}-{end}", "transaction.timeout.ms": 900_000}
        producer = Producer({**at(bootstrap), **ids})
        producer.init_transactions(60)
        producer.begin_transaction()
        for n in range(3):
            producer.produce(topic, f"{end} {n}".encode(), timestamp=FIRST + turn)
        assert producer.flush(60) == 0
        plain.produce(topic, f"plain {turn}".encode(), timestamp=FIRST + turn)
        assert plain.flush(60) == 0
        if end == "commit":
            producer.commit_transaction(60)
        elif end == "abort":
            producer.abort_transaction(60)
        else:
            OPEN.append(producer)
        until_complete(bootstrap, f"{topic}-{end}")


# Producers with open transactions. They must not be garbage collected, because that would end the transactions.
OPEN: list[Producer] = []
