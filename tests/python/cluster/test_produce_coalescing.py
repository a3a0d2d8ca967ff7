"""Produce requests that arrive together are coalesced into fewer writes, without changing their responses."""

import random
import sys
import time
from pathlib import Path

import pytest

import strandline as sl
from support import wire

#: A Produce request: the API version, `acks`, and a list of (partition, batch) pairs.
Request = tuple[int, int, list[tuple[int, bytes]]]


def frame(topic: str, request: Request) -> bytes:
    version, acks, batches = request
    partitions = wire.array(wire.i32(partition) + wire.i32(len(batch)) + batch for partition, batch in batches)
    body = wire.string(None) + wire.i16(acks) + wire.i32(10_000) + wire.array([wire.string(topic) + partitions])
    return wire.request(wire.PRODUCE, version, body)


def numbered(topic: str, count: int, acks: int) -> list[bytes]:
    batches = (wire.batch([wire.record(0, None, b"%d" % number)]) for number in range(count))
    return [frame(topic, (7, acks, [(0, batch)])) for batch in batches]


def requests(rng: random.Random) -> list[Request]:
    """Generate mostly valid requests, plus duplicates, gaps, corrupt batches, bad partitions and time jumps."""
    now, sequences, sent, generated = int(time.time() * 1000) - 10**6, dict[tuple[int, int], int](), [], []
    faults = [{"crc": 1}, {"magic": 1}, {"attributes": 16}, {"sequence": 10**6}, {"producer_epoch": 0}]
    for _ in range(300):
        batches = []
        for partition in rng.choices([0, 1, 2], [20, 10, 1], k=rng.choice([1, 1, 2, 3])):
            producer, count = rng.choice([-1, 1, 2]), rng.randint(1, 4)
            now += rng.choices([0, 10_000], [50, 1])[0]
            fields = {"timestamp": now}
            if producer > 0:
                fields |= {"producer_id": producer, "producer_epoch": 1}
                fields["sequence"] = sequences.get((partition, producer), 0)
            roll = rng.random()
            if roll < 0.02 and sent:
                batches.append(rng.choice(sent[-8:]))
                continue
            if roll < 0.05:
                fields |= rng.choice(faults)
            else:
                sequences[partition, producer] = sequences.get((partition, producer), 0) + count
            records = [wire.record(offset, None, rng.randbytes(20)) for offset in range(count)]
            sent.append((partition, wire.batch(records, **fields)))
            batches.append(sent[-1])
        generated.append((rng.choices([7, 6], [30, 1])[0], rng.choices([-1, 1, 2], [60, 2, 1])[0], batches))
    return generated


@pytest.mark.parametrize("seed", range(6))
def test_burst_yields_same_responses_and_segments_as_single_requests(seed: int, tmp_path: Path) -> None:
    sent = requests(random.Random(seed))
    with sl.Cluster(data_dir=tmp_path) as cluster, wire.Connection(cluster.bootstrap_servers) as connection:
        for topic in ("single", "burst"):
            cluster.create_topic(topic, 2, config={"segment.ms": 25_000})
        expected = []
        for request in sent:
            connection.send(frame("single", request))
            expected.append(wire.produced(connection.read()))
        connection.send(*(frame("burst", request) for request in sent))
        assert [wire.produced(connection.read()) for _ in sent] == expected
    single, burst = (
        {(file.parent.name[-1], file.name): file.read_bytes() for file in tmp_path.rglob(f"{topic}-?/*.log")}
        for topic in ("single", "burst")
    )
    assert len(single) > 2
    assert burst == single


@pytest.mark.skipif(sys.platform != "linux", reason="it counts system calls in /proc")
def test_burst_is_coalesced_into_few_write_syscalls() -> None:
    with sl.Cluster(isolation="process") as cluster, wire.Connection(cluster.bootstrap_servers) as connection:
        cluster.create_topic("t")
        counters = Path(f"/proc/{cluster.brokers[0].pid}/io")

        def writes() -> int:
            return int(counters.read_text().split("syscw:")[1].split()[0])

        before = writes()
        connection.send(*numbered("t", 1000, acks=1))
        assert [wire.produced(connection.read()) for _ in range(1000)] == [[[0, 0, n, False, 0]] for n in range(1000)]
        assert writes() - before < 500


@pytest.mark.parametrize("count", [2, 1000])
def test_acks_zero_burst_is_appended_even_if_connection_closes(count: int) -> None:
    with sl.Cluster() as cluster, wire.Connection(cluster.bootstrap_servers) as connection:
        topic = cluster.create_topic("t")
        connection.write(b"".join(wire.i32(len(request)) + request for request in numbered("t", count, 0)) + b"\0")
        connection.end()
        assert connection.read() == "closed"
        assert topic.record_count == count
