"""A mirror copies committed records at their original offsets, and fails rather than diverge from its source."""

import shutil
import struct
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.backups import TIERED, run, settings, tier
from support.waiting import until

from .helpers import assert_equal, committed, failure, ranges, send, values


def test_markers_and_aborted_records_become_gaps(old: sl.Cluster, new: sl.Cluster) -> None:
    send(old, "orders", "a")
    with old.producer(transactional_id="one") as one, old.producer(transactional_id="two") as two:
        with one.transaction() as aborted:
            one.send("orders", "never").result()
            with two.transaction():
                two.send("orders", "b", key="k", headers={"h": "v"}).result()
                one.send("orders", "never").result()
            with new.mirror(old).start() as live:
                until("the copy stands before the open transaction", lambda: live.status().lag == 4)
            assert values(new, "orders") == [(0, b"a")]
            aborted.abort()
        with two.transaction():
            two.send("orders", "c")
    assert new.mirror(old).run(until="latest").written == 2
    assert values(new, "orders") == [(0, b"a"), (2, b"b"), (6, b"c")]
    assert new.topic("orders").record_count == new.topic("orders").scan().count() == 3
    assert_equal(new, old)


def test_mirror_starting_inside_aborted_transaction_omits_it(old: sl.Cluster, new: sl.Cluster) -> None:
    old.create_topic("orders", retention_ms=-1)
    with old.producer(transactional_id="one") as producer, producer.transaction() as transaction:
        for time in (1000, 2000):
            producer.send("orders", "never", timestamp=time * 10**9 // 2000).result()
        transaction.abort()
    send(old, "orders", "a")
    old.admin().delete_records({("orders", 0): 1})
    new.mirror(old).run(until="latest")
    assert (values(new, "orders"), ranges(new, "orders")) == ([(3, b"a")], ([1], [4]))


def test_target_size_limits_and_timestamp_rules_do_not_apply(new: sl.Cluster) -> None:
    with sl.Cluster(log_retention_ms=-1) as old:
        old.create_topic("large", max_message_bytes=3 << 20)
        old.create_topic("stamped", message_timestamp_type="LogAppendTime")
        send(old, "large", [bytes(2 << 20)], timestamp=1)
        send(old, "stamped", "ab")
        old.admin().alter_configs(topic="large", set={"max.message.bytes": 1000})
        new.mirror(old).run(until="latest")
        assert_equal(new, old)
        assert new.topic("large").configs()["retention.ms"].value == "-1"


def test_topics_partitions_configs_and_log_start_are_mirrored(old: sl.Cluster, new: sl.Cluster) -> None:
    send(old, "orders", "abc")
    with new.mirror(old, config={"retention.bytes": 10**9}).start():
        old.admin().create_partitions("orders", 2)
        old.admin().alter_configs(topic="orders", set={"retention.ms": 12_345_678})
        old.admin().delete_records({("orders", 0): 2})
        send(old, "later", "a")
        expected = [["config", "later", "retention.bytes"], ["config", "orders", "retention.bytes"]]
        until("all follows", lambda: new.diff(old).to_pandas()[["what", "topic", "name"]].values.tolist() == expected)
        until("the start follows", lambda: ranges(new, "orders") == ([2, 0], [3, 0]))
    new.mirror(old).promote()
    assert new.topic("orders").configs()["retention.bytes"].value == str(10**9), "a promotion keeps what was overridden"


@pytest.mark.parametrize("options", [{}, {"ignore": ["offset"]}, {"by": "key"}], ids=["offsets", "order", "keys"])
def test_diff_compares_remaining_records_after_concurrent_deletion(
    old: sl.Cluster, new: sl.Cluster, options: dict[str, Any]
) -> None:
    now = datetime.now(UTC)
    send(old, "orders", "abc", timestamp=now)
    send(new, "orders", "xbz", timestamp=now)
    old.admin().delete_records({("orders", 0): 1})
    held = new.brokers[0].hold_requests("Fetch", times=1)
    with ThreadPoolExecutor() as pool:
        differences = pool.submit(new.diff, old, **options)
        held.wait(60)
        new.admin().delete_records({("orders", 0): 1})
        held.end()
    assert differences.result().to_pandas()[["offset", "here", "there"]].values.tolist() == [[2, "z", "c"]]


def test_start_applies_to_the_topics_that_a_run_creates(old: sl.Cluster, new: sl.Cluster) -> None:
    day = 4 * 10**11
    old.create_topic("orders", retention_ms=-1)
    with old.producer(linger_ms=1000, compression_type="zstd") as producer:
        for number in range(4):
            producer.send("orders", str(number), timestamp=day + number)
    send(old, "clicks", "ab")
    new.mirror(old, topics="orders", start=day + 2).run(until="latest")
    new.mirror(old, start="latest").run(until="latest")
    send(old, "clicks", "c")
    new.mirror(old, start="latest").run(until="latest")
    assert (values(new, "orders"), values(new, "clicks")) == ([(2, b"2"), (3, b"3")], [(2, b"c")])


def rewrite_base_offset(data: Path, offset: int) -> None:
    """Rewrite the base offset of the only batch in a stopped broker's `orders`. The CRC does not cover it."""
    partition_dir = data / "orders-0"
    batch = (partition_dir / f"{0:020}.log").read_bytes()
    for file in [*partition_dir.glob("0*"), *partition_dir.glob("manifest.*")]:
        file.unlink()
    (partition_dir / "leader-epoch-checkpoint").unlink()
    (partition_dir / f"{offset:020}.log").write_bytes(struct.pack(">q", offset) + batch[8:])


def test_all_replicas_adopt_source_log_start_inside_a_batch(tmp_path: Path) -> None:
    start = 3_000_000_001
    with sl.Cluster(tmp_path / "old") as old, old.producer(enable_idempotence=False, linger_ms=1000) as producer:
        for item in "abc":
            producer.send("orders", item)
    rewrite_base_offset(tmp_path / "old", start - 1)
    with sl.Cluster(tmp_path / "old") as old, sl.Cluster(brokers=3, default_replication_factor=3) as new:
        old.admin().delete_records({("orders", 0): start})
        new.mirror(old).run(until="latest")
        # Delete records on the idle source, and then check the target's log start before and after two failovers.
        old.admin().delete_records({("orders", 0): start + 1})
        with new.mirror(old).start():
            for _ in range(2):
                until("the start is the same", lambda: ranges(new, "orders") == ([start + 1], [start + 2]))
                new.wait_in_sync("orders")
                (leader := new.brokers[new.wait_leader("orders")]).kill()
                new.wait_leader("orders", not_in={leader.id})
                leader.start()
            until("the start is the same", lambda: ranges(new, "orders") == ([start + 1], [start + 2]))
        assert_equal(new, old)
        new.snapshot(tmp_path / "copy")
    run("verify", tmp_path / "copy")


@pytest.mark.parametrize("interface", ["python", "command line"])
def test_continuous_mirror_stops_before_deleted_records(old: sl.Cluster, new: sl.Cluster, interface: str) -> None:
    send(old, "orders", "ab")
    send(old, "clicks", "a")
    old.admin().alter_offsets("billing", {("orders", 0): 1})
    new.mirror(old).run(until="latest")
    send(old, "orders", "cde")
    send(old, "clicks", "b")
    old.admin().delete_records({("orders", 0): 4})
    old.admin().alter_offsets("billing", {("orders", 0): 5, ("clicks", 0): 2})

    with new.mirror(old).start() as live:
        until("the topic fails", lambda: "orders" in live.status().failures)
        until("the other topic's offsets are copied", lambda: committed(new, "billing", "clicks") == 2)
    assert values(new, "orders") == [(0, b"a"), (1, b"b")]
    assert committed(new, "billing") == 1
    assert "--skip-deleted, or skip_deleted=True" in failure(new.mirror(old), "orders")
    with pytest.raises(sl.MirrorError, match="has deleted orders-0 from offset 2 to 4"):
        new.mirror(old).promote()

    if interface == "python":
        new.mirror(old, skip_deleted=True).run(until="latest")
    else:
        clusters = ("--source", old.bootstrap_servers, "-b", new.bootstrap_servers)
        run("mirror", "run", *clusters, "--until", "latest", "--skip-deleted")
    send(old, "orders", "f")
    new.mirror(old).run(until="latest")
    assert_equal(new, old)


def test_mirror_of_an_empty_topic_stops_before_deleted_records(old: sl.Cluster, new: sl.Cluster) -> None:
    old.create_topic("orders")
    old.admin().alter_offsets("billing", {("orders", 0): 0})
    with new.mirror(old).start() as live:
        until("a round is complete", lambda: committed(new, "billing") == 0)
        held = old.brokers[0].hold_requests("Fetch", times=1)
        held.wait(60)
        send(old, "orders", "ab")
        old.admin().delete_records({("orders", 0): 1})
        held.end()
        until("the topic fails", lambda: "from offset 0 to 1" in live.status().failures.get("orders", ""))
    assert ranges(new, "orders") == ([0], [0])


def test_mirror_accepts_deleted_records_that_another_mirror_has_copied(old: sl.Cluster, new: sl.Cluster) -> None:
    send(old, "orders", "a")
    with new.mirror(old).start() as live:
        until("the record is copied", lambda: live.status().written == 1)
        held = old.brokers[0].hold_requests("Fetch", times=1)
        held.wait(60)
        send(old, "orders", "bc")
        run("mirror", "run", "--source", old.bootstrap_servers, "-b", new.bootstrap_servers, "--until", "latest")
        old.admin().delete_records({("orders", 0): 3})
        held.end()
        send(old, "orders", "d")
        until("the mirror continues", lambda: ranges(new, "orders") == ([3], [4]))
        assert not live.status().failures


def test_tiered_mirror_resumes_when_source_log_start_passes_its_end(
    old: sl.Cluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with sl.Cluster(**settings(tmp_path)) as new:
        mirror = new.mirror(old, config=TIERED)
        send(old, "orders", "ab")
        mirror.run(until="latest")
        tier(new)
        send(old, "orders", "cde")
        old.admin().delete_records({("orders", 0): 4})
        with pytest.raises(sl.errors.MirrorError, match="has deleted orders-0 from offset 2 to 4"):
            mirror.run(until="latest")
        new.mirror(old, config=TIERED, skip_deleted=True).run(until="latest")
        until("it warns", lambda: "has deleted orders-0 from offset 2 to 4" in caplog.text)
        tier(new)
        assert new.topic("orders").remote_size
        new.brokers[0].kill()
        new.brokers[0].start()
        assert (values(new, "orders"), ranges(new, "orders")) == ([(4, b"e")], ([4], [5]))


def test_topic_with_mismatched_source_fails_while_others_continue(old: sl.Cluster, new: sl.Cluster) -> None:
    mirror = new.mirror(old)
    send(old, "orders", "a")
    mirror.run(until="latest")
    old.topic("orders").delete()
    assert "was deleted on the source: delete the topic on the target" in failure(mirror, "orders")
    send(old, "orders", "xyz")
    send(old, "clicks", "a")
    assert "was recreated on the source" in failure(mirror, "orders")
    assert (values(new, "orders"), values(new, "clicks")) == ([(0, b"a")], [(0, b"a")])
    with pytest.raises(sl.MirrorError, match="recreated"):
        mirror.promote()
    with old.fork() as other:
        assert "is a mirror of cluster" in failure(new.mirror(other, topics="clicks"), "clicks")
    new.topic("orders").delete()
    new.create_topic("orders")
    assert "exists on the target and is not a mirror topic" in failure(mirror, "orders")
    assert "does not exist on the source" in failure(new.mirror(old, topics="typo"), "typo")
    new.topic("orders").delete()
    mirror.run(until="latest")
    assert_equal(new, old)


def test_mirror_fails_if_single_broker_source_lost_copied_records(new: sl.Cluster, tmp_path: Path) -> None:
    segment = tmp_path / "orders-0" / f"{0:020}.log"
    with sl.Cluster(tmp_path, log_write_caching=True) as old:
        send(old, "orders", "ab")
        size = segment.stat().st_size
        send(old, "orders", "cd")
        new.mirror(old).run(until="latest")
        old.brokers[0].kill()
        shutil.copy(segment, shorter := tmp_path / "shorter")
        shorter.write_bytes(shorter.read_bytes()[:size])
        shorter.replace(segment)
        old.brokers[0].start()
        send(old, "orders", "wxyz")
        assert "has lost the records of orders-0 from offset 2 on" in failure(new.mirror(old), "orders")
    assert [value for _, value in values(new, "orders")] == [b"a", b"b", b"c", b"d"]


def test_mirror_fails_after_unclean_election_even_if_source_has_grown(new: sl.Cluster) -> None:
    with sl.Cluster(brokers=3, offsets_topic_num_partitions=1) as old:
        old.create_topic("orders", replication_factor=2, unclean_leader_election_enable=True)
        [[partition]] = [topic.partitions for topic in old.admin().describe_topics("orders")]
        leader, follower = (old.brokers[node] for node in partition.replicas)
        send(old, "orders", "ab")
        follower.stop()
        send(old, "orders", "cd")
        new.mirror(old, groups=False).run(until="latest")
        leader.stop()
        follower.start()
        old.wait_leader("orders", not_in={leader.id})
        send(old, "orders", "wxyz")
        assert "from offset 2 onward, which were already copied" in failure(new.mirror(old, groups=False), "orders")


@pytest.mark.parametrize("days", [0.1, 3])
def test_a_compacted_copy_fails_if_it_may_have_missed_tombstones(days: float) -> None:
    with sl.Cluster(clock="manual") as old, sl.Cluster(clock="manual") as new:
        old.create_topic("prices", cleanup_policy="compact", segment_ms=1000, min_cleanable_dirty_ratio=0.01)
        send(old, "prices", ["2.50"], key="tea")
        new.mirror(old).run(until="latest")
        for key, value in [("tea", None), ("cake", "1"), ("cake", "2"), ("cake", "3")]:
            send(old, "prices", [value], key=key)
            for cluster in (old, new):
                cluster.clock.advance(days * 86_400 / 4)
        assert len(values(old, "prices")) < 4
        if days > 1:
            assert "longer ago than delete.retention.ms" in failure(new.mirror(old), "prices")
            assert values(new, "prices") == [(0, b"2.50")]
        else:
            new.mirror(old).run(until="latest")
            assert values(new, "prices")[-2:] == values(old, "prices")[-2:]


def test_thousand_idle_partitions_share_one_fetch_request(old: sl.Cluster, new: sl.Cluster) -> None:
    old.create_topic("orders", 1000)
    with new.mirror(old, groups=False).start() as live:
        send(old, "orders", "a", partition=999)
        until("it is copied", lambda: live.status().written == 1)
        old.brokers[0].record_requests()

        def fetches() -> list[sl.Request]:
            return [request for request in old.brokers[0].requests() if request.api == "Fetch"]

        until("there were three fetches", lambda: len({fetch.number for fetch in fetches()}) >= 3)
        seen = fetches()
        assert len({request.connection for request in seen}) == 1
        assert sum(fetch.number == seen[-1].number for fetch in seen) == 1000
