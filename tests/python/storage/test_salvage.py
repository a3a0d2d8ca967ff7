"""On a single node, log corruption raises an error whose suggested recovery steps work."""

import re
from pathlib import Path

import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

import strandline as sl
from strandline.errors import CorruptMessageError
from support.disk_faults import FAULTS, verify

VALUES = [b"%08d" % number * 20_000 for number in range(20)]


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    with sl.Cluster(tmp_path / "data") as cluster, cluster.producer(compression_type="none") as producer:
        cluster.create_topic("ledger", 1, config={"segment.bytes": 1 << 20})
        for value in VALUES:
            producer.send("ledger", value).result()
    return tmp_path / "data"


def scanned(source: sl.Client | sl.Cluster, **options: bool) -> list[bytes]:
    return source.topic("ledger").scan(**options).to_pyarrow()["value"].to_pylist()


@pytest.mark.parametrize(
    ("fault", "start", "end"), [("record-bit", 9, 10), ("middle-gone", 6, 12), ("last-gone", 18, 20)]
)
def test_readers_can_resume_and_verify_salvages_the_rest(data_dir: Path, fault: str, start: int, end: int) -> None:
    assert verify(data_dir).returncode == 0
    segment = FAULTS[fault].inject(data_dir / "ledger-0")
    originals = [segment.read_bytes()] if segment.exists() else []
    surviving = VALUES[:start] + VALUES[end:]
    advice = f"{segment.name}.*Resume reading at offset {end},.*strandline verify {re.escape(str(data_dir))}"

    with pytest.raises(CorruptMessageError, match=advice):
        scanned(sl.open_log(data_dir))
    with sl.Cluster(data_dir) as cluster, sl.connect(cluster.bootstrap_servers) as client:
        for source in (cluster, client):
            with pytest.raises(CorruptMessageError, match=advice):
                scanned(source)

        received: list[bytes] = []
        consumer = client.consumer("ledger", start="earliest", stop_at_end=True)
        with pytest.raises(CorruptMessageError, match=advice):
            received.extend(message.value for message in consumer)
        consumer.seek(sl.TopicPartition("ledger", 0), end)
        received.extend(message.value for message in consumer)
        assert received == surviving

        [finding] = [finding for finding in client.doctor().findings if finding.code == "log-damaged"]
        assert finding.severity == "problem"
        assert re.search(advice, finding.text)

    report = verify(data_dir)
    assert report.returncode == 1
    assert f"ledger-0: offsets {start} to {end - 1} are damaged in {segment}" in report.stdout
    assert verify(data_dir, "--drop-damaged").returncode == 0
    assert verify(data_dir).returncode == 0
    assert [file.read_bytes() for file in segment.parent.glob("*.damaged")] == originals

    with sl.Cluster(data_dir) as cluster, cluster.producer() as producer:
        assert scanned(cluster) == surviving
        assert [
            message.value for message in cluster.consumer("ledger", start="earliest", stop_at_end=True)
        ] == surviving
        assert producer.send("ledger", b"next").result().offset == len(VALUES)


def test_a_scan_can_skip_crc_checks(data_dir: Path) -> None:
    segment = min(data_dir.glob("ledger-0/*.log"))
    segment.write_bytes(segment.read_bytes().replace(b"00000001", b"00000009", 1))

    assert scanned(sl.open_log(data_dir), check_crcs=False)[1].startswith(b"00000009")


def test_snapshot_detects_damage_that_no_reader_has_hit(data_dir: Path, tmp_path: Path) -> None:
    FAULTS["epoch-bit"].inject(data_dir / "ledger-0")

    with sl.Cluster(data_dir) as cluster, pytest.raises(sl.KafkaError, match="offsets 9 to 9 are damaged"):
        cluster.snapshot(tmp_path / "backup")


def test_deleting_the_oldest_segment_by_hand_only_warns(data_dir: Path) -> None:
    FAULTS["first-gone"].inject(data_dir / "ledger-0")

    with sl.Cluster(data_dir, isolation="process") as cluster:
        assert scanned(cluster) == VALUES[6:]
        cluster.brokers[0].stop()
        assert any("offsets 0 to 5: treating them as deleted" in line for line in cluster.brokers[0].log)


def test_verify_reports_an_unfinished_repair(data_dir: Path) -> None:
    (data_dir / "ledger-0").rename(data_dir / f"ledger-0.damaged_20_{'0' * 32}-stray")
    (data_dir / "ledger-0").mkdir()

    report = verify(data_dir, "--drop-damaged", "--force")
    assert report.returncode == 1
    assert "the repair of ledger-0 is unfinished" in report.stderr


def test_dropping_schemas_needs_force(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, schema_registry=True) as cluster:
        registry = SchemaRegistryClient({"url": cluster.schema_registry_url})
        registry.register_schema("ledger-value", Schema('"string"', "AVRO"))
    [segment] = tmp_path.glob("_schemas-0/*.log")
    segment.write_bytes(segment.read_bytes().replace(b"ledger", b"Ledger", 1))

    report = verify(tmp_path, "--drop-damaged")
    assert report.returncode == 1
    assert "their IDs are assigned again" in report.stderr
    assert verify(tmp_path, "--drop-damaged", "--force").returncode == 0
