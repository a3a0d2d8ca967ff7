"""With three replicas, a single disk fault never loses, changes or hides a record, and the node repairs itself."""

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import strandline as sl
from support.disk_faults import FAULTS, verify
from support.transactions import until_complete, values
from support.waiting import until

TOPIC = "ledger"
BATCHES = 24
CONFIG = {
    "min.insync.replicas": 2,
    "leader.imbalance.check.interval.seconds": 1,
    "broker.heartbeat.interval.ms": 300,
    "offsets.topic.num.partitions": 1,
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.replication.factor": 3,
    "log.flush.offset.checkpoint.interval.ms": 300,
    "log.cleaner.backoff.ms": 300,
    "log.retention.check.interval.ms": 300,
    "metadata.log.max.record.bytes.between.snapshots": 2000,
    "remote.log.storage.system.enable": True,
    "remote.log.manager.task.interval.ms": 300,
}
INTERNAL_TOPICS = {
    "offsets": "__consumer_offsets",
    "txn-state": "__transaction_state",
    "metadata": "__cluster_metadata",
}
IN_ANY_SEGMENT = ["record-bit", "length-bit", "offset-bit", "zero-block", "last-gone", "directory-gone"]
MATRIX = {
    ("plain", "stopped"): [name for name in FAULTS if name != "snapshot-bit"] + ["rollback"],
    ("plain", "killed"): ["record-bit", "middle-gone", "first-gone", "txnindex-gone"],
    ("plain", "running"): ["record-bit", "length-bit", "offset-bit", "zero-block"],
    ("compacted", "stopped"): ["record-bit", "offset-bit", "middle-gone", "first-gone"],
    ("tiered", "stopped"): ["record-bit", "middle-gone"],
    ("offsets", "stopped"): IN_ANY_SEGMENT,
    ("txn-state", "stopped"): IN_ANY_SEGMENT,
    ("metadata", "stopped"): ["tail-record-bit", "last-gone", "snapshot-bit", "epochs-gone", "directory-gone"],
}
IN_CI = {
    "plain/stopped/txnindex-gone",
    "plain/killed/first-gone",
    "plain/running/record-bit",
    "compacted/stopped/middle-gone",
    "tiered/stopped/record-bit",
    "offsets/stopped/offset-bit",
    "txn-state/stopped/record-bit",
    "metadata/stopped/snapshot-bit",
}


def cells() -> Iterator[object]:
    for (log, state), faults in MATRIX.items():
        for fault in faults:
            name = f"{log}/{state}/{fault}"
            yield pytest.param(log, state, fault, id=name, marks=() if name in IN_CI else pytest.mark.long)


class Ledger:
    """A replicated topic with known records in several segments."""

    def __init__(self, cluster: sl.Cluster, root: Path) -> None:
        self.cluster = cluster
        self.root = root
        self.admin = cluster.admin()
        self.start_time = int(time.time() - 3600) * 1000
        self.records: dict[int, bytes] = {}

    def write(self, numbers: range) -> None:
        """Write a transaction for each number, and abort every third one."""
        with self.cluster.producer(transactional_id="teller", compression_type="none") as producer:
            for number in numbers:
                value = b"%08d" % number * 20_000
                timestamp = self.start_time + number
                with producer.transaction() as transaction:
                    offset = producer.send(TOPIC, value, key=str(number), timestamp=timestamp).result().offset
                    if number % 3 == 1:
                        transaction.abort()
                    else:
                        self.records[offset] = value
                self.admin.alter_offsets("audit", {(TOPIC, 0): max(self.records)})
        until_complete(self.cluster.bootstrap_servers, "teller")

    def check(self) -> None:
        # Read with librdkafka, which skips CRC checks by default, so that corrupt data would show up as wrong values.
        *found, _ = values(self.cluster.bootstrap_servers, TOPIC, "read_committed")
        assert {offset: value.encode() for offset, value in found} == self.records
        assert self.admin.committed_offsets("audit")[TOPIC, 0].offset == max(self.records)
        assert self.admin.describe_transactions(["teller"])[0].state == "CompleteCommit"

    def check_disk(self, node: int) -> None:
        result = verify(self.data_dir(node))
        assert result.returncode == 0, result.stdout + result.stderr
        table = sl.open_log(self.data_dir(node)).topic(TOPIC).scan().to_pyarrow()
        assert dict(zip(table["offset"].to_pylist(), table["value"].to_pylist(), strict=True)) == self.records

    def data_dir(self, node: int) -> Path:
        return self.root / f"broker-{node}"

    def replicas(self, topic: str) -> list[int]:
        return self.admin.describe_topics([topic])[0].partitions[0].replicas

    def until_checkpointed(self, node: int, name: str) -> None:
        """Wait until the offset in a checkpoint file has reached the active segment."""
        active = int(max(self.data_dir(node).glob(f"{TOPIC}-0/*.log")).stem)
        file = self.data_dir(node) / name

        def has_reached() -> bool:
            lines = file.read_text().splitlines() if file.exists() else []
            return any(line.startswith(TOPIC) and int(line.split()[-1]) >= active for line in lines)

        until(f"{name} reaches the active segment", has_reached)

    def until_leads(self, node: int, topic: str) -> None:
        until(f"broker {node} leads {topic}", lambda: self.cluster.wait_leader(topic) == node)

    def repairs(self) -> int:
        metrics = self.cluster.metrics().to_pandas()
        return int(metrics[metrics["name"] == "strandline_replica_repairs_total"]["value"].sum())

    def until_repaired(self, count: int) -> None:
        until("the damaged logs are set aside", lambda: self.repairs() == count)
        until("the damaged logs are deleted", lambda: not list(self.root.glob("*/*.damaged_*-stray")))


@pytest.fixture
def ledger(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Ledger]:
    config = {**CONFIG, "object.store.url": str(tmp_path / "store"), **getattr(request, "param", {})}
    with sl.Cluster(tmp_path / "data", brokers=3, config=config) as cluster:
        cluster.create_topic(TOPIC, 1, 3, config={"segment.bytes": 1 << 20})
        ledger = Ledger(cluster, tmp_path / "data")
        ledger.write(range(BATCHES))
        cluster.wait_healthy()
        yield ledger


@pytest.mark.parametrize(("log", "state", "fault"), list(cells()))
def test_a_single_fault_is_invisible_to_readers(
    ledger: Ledger, tmp_path: Path, log: str, state: str, fault: str
) -> None:
    cluster = ledger.cluster
    topic = INTERNAL_TOPICS.get(log, TOPIC)
    led_topic = TOPIC if log == "metadata" else topic
    victim = cluster.broker(ledger.replicas(led_topic)[0])
    data_dir = ledger.data_dir(victim.id)

    ledger.until_checkpointed(victim.id, "recovery-point-offset-checkpoint")
    if log == "compacted":
        ledger.admin.alter_configs(topic=TOPIC, set={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0})
        ledger.until_checkpointed(victim.id, "cleaner-offset-checkpoint")
    if state == "killed":
        victim.kill()
    elif state == "stopped":
        victim.stop()

    if fault == "rollback":
        shutil.copytree(data_dir, tmp_path / "copy")
        victim.start()
        ledger.write(range(BATCHES, BATCHES + 3))
        victim.stop()
        shutil.rmtree(data_dir)
        (tmp_path / "copy").rename(data_dir)
    else:
        FAULTS[fault].inject(data_dir / f"{topic}-0")
    if state != "running":
        victim.start()

    ledger.until_leads(victim.id, led_topic)
    if log == "tiered":
        ledger.admin.alter_configs(topic=TOPIC, set={"remote.storage.enable": "true", "local.retention.ms": 1})
        until("the records are uploaded", lambda: len(list(data_dir.glob(f"{TOPIC}-0/*.log"))) == 1)
    ledger.check()

    needs_repair = (
        log != "metadata" and fault not in ("rollback", "directory-gone") and FAULTS[fault].pattern == "*.log"
    )
    ledger.until_repaired(int(needs_repair))
    ledger.until_leads(victim.id, led_topic)
    ledger.check()

    cluster.wait_healthy()
    cluster.close()
    if log != "tiered":
        for node in range(3):
            ledger.check_disk(node)


@pytest.mark.parametrize("ledger", [{"log.scrub.interval.ms": 1}], indirect=True, ids=["scrub"])
def test_scrubber_repairs_two_followers_without_any_reads(ledger: Ledger) -> None:
    _, first, second = ledger.replicas(TOPIC)
    FAULTS["record-bit"].inject(ledger.data_dir(first) / f"{TOPIC}-0")
    FAULTS["first-gone"].inject(ledger.data_dir(second) / f"{TOPIC}-0")

    ledger.until_repaired(2)
    ledger.cluster.close()
    ledger.check_disk(first)
    ledger.check_disk(second)


def test_drop_damaged_leaves_replicated_partition_for_broker_to_repair(ledger: Ledger) -> None:
    ledger.cluster.broker(0).stop()
    segment = FAULTS["record-bit"].inject(ledger.data_dir(0) / f"{TOPIC}-0")
    damaged = segment.read_bytes()

    result = verify(ledger.data_dir(0), "--drop-damaged")
    assert result.returncode == 1
    assert "start the broker to repair it" in result.stderr
    assert segment.read_bytes() == damaged
