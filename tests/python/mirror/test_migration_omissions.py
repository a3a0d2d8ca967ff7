"""A migration either copies everything or reports what it leaves out."""

import pytest

import strandline as sl
from strandline.types import Acl
from support.backups import run
from support.waiting import until

from .conftest import SMALL
from .helpers import failure, send


def configs(cluster: sl.Cluster, *names: str) -> list[str | None]:
    found = cluster.topic("orders").configs()
    return [found[name].value for name in names]


def test_each_topic_config_is_copied_or_reported(old: sl.Cluster, new: sl.Cluster) -> None:
    own = {"segment.bytes": "1048576", "compression.type": "zstd", "min.cleanable.dirty.ratio": "0.1"}
    old.create_topic("orders", config=own | {"min.insync.replicas": "2", "segment.ms": "1000"})
    mirror = new.mirror(old, config={"segment.ms": 5000})
    mirror.run(until="latest")
    assert configs(new, *own) == list(own.values())
    assert mirror.status().left_out == ['min.insync.replicas=2 of topic "orders": it belongs to the target']

    new.admin().alter_configs(topic="orders", set={"flush.ms": 7})
    old.admin().alter_configs(topic="orders", set={"segment.bytes": 2 << 20}, delete=["compression.type"])
    old.admin().alter_configs(topic="orders", set={"flush.messages": 1})
    promoted = run("mirror", "promote", "--source", old.bootstrap_servers, "-b", new.bootstrap_servers)
    changed = configs(new, "segment.bytes", "compression.type", "flush.messages")
    assert changed == [str(2 << 20), "producer", "1"]
    assert configs(new, "segment.ms", "flush.ms") == ["5000", "7"], "the target keeps what was set there"
    assert promoted.stderr.splitlines() == [
        "strandline: promoted 1 topic; the target has 0 of 0 groups",
        'strandline: not copied: min.insync.replicas=2 of topic "orders": it belongs to the target',
        'strandline: not copied: segment.ms=1000 of topic "orders": it is 5000 on the target',
    ]


def test_acls_and_quotas_are_reported_or_copied_on_request(new: sl.Cluster) -> None:
    reading, writing = (Acl("User:app", operation, "TOPIC", "orders") for operation in ("READ", "WRITE"))
    own = Acl("User:mirror", "READ", "GROUP", "*")
    with (
        sl.Cluster(users={"app": "secret"}, acls=[reading, writing], **SMALL) as old,
        sl.Cluster(users={"mirror": "secret"}, acls=[own], **SMALL) as guarded,
    ):
        send(old, "orders", "a")
        old.admin().set_password("later", "secret")
        old.admin().alter_quotas(user="app", set={"producer_byte_rate": 1000, "consumer_byte_rate": 2000})
        users, *access = guarded.mirror(old).status().left_out
        assert '"later"' in users
        assert access == ["2 ACLs: pass --acls to copy them", "2 quotas: pass --acls to copy them"]
        with pytest.raises(sl.MirrorError, match="the target has no authorizer"):
            new.mirror(old, acls=True).run(until="latest")
        assert new.topics() == []

        mirror = guarded.mirror(old, acls=True)
        with mirror.start():
            assert set(guarded.admin().describe_acls()) == {reading, writing, own}
            assert mirror.status().left_out == [users]
            old.admin().alter_quotas(user="app", set={"consumer_byte_rate": 3000}, delete=["producer_byte_rate"])
            old.admin().delete_acls(operation="WRITE")
            until("the ACL is revoked", lambda: set(guarded.admin().describe_acls()) == {reading, own})
            until("the quotas follow", lambda: guarded.admin().describe_quotas() == old.admin().describe_quotas())


def test_groups_hidden_by_source_acls_are_reported(new: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    acls = [Acl("User:app", operation, "TOPIC", "*") for operation in ("READ", "DESCRIBE_CONFIGS")]
    acls.append(Acl("User:app", "DESCRIBE", "GROUP", "billing"))
    with sl.Cluster(users={"app": "secret"}, acls=acls, **SMALL) as old, sl.connect(**old.client_config()) as source:
        send(old, "orders", "a")
        for group in ("billing", "hidden"):
            old.admin().alter_offsets(group, {("orders", 0): 1})
        mirror = new.mirror(source)
        assert mirror.status().groups == {"billing": False}
        mirror.promote()
        assert "not copied: any groups that the source hides" in caplog.text
        assert "not copied: any ACLs: the source's user is not authorized to list them" in caplog.text
        assert mirror.status().groups == {"billing": True}
        old.admin().create_acls([Acl("User:app", "DESCRIBE", "GROUP", "*")])
        assert not [message for message in mirror.status().left_out if "groups" in message]


def test_run_fails_if_all_target_topics_have_a_different_origin(old: sl.Cluster, new: sl.Cluster) -> None:
    send(old, "orders", "a")
    mirror = new.mirror(old)
    mirror.run(until="latest")
    mirror.failover()
    old.topic("orders").delete()
    assert mirror.run().topics == {"orders": "stopped"}, "the source has nothing that is left out"
    old.mirror(new).run(until="latest")
    old.mirror(new).failover()
    assert "is writable on the target and was recreated on the source" in failure(mirror, "orders")
    for action in ("run", "status", "promote"):
        done = run("mirror", action, "--source", old.bootstrap_servers, "-b", new.bootstrap_servers, check=False)
        assert done.returncode == 1
        assert 'topic "orders" is writable on the target' in done.stderr
    new.topic("orders").delete()
    new.create_topic("orders")
    with pytest.raises(sl.MirrorError, match="exists on the target and is not a mirror topic"):
        mirror.run()


def test_topic_deleted_on_source_does_not_block_other_promotions(
    old: sl.Cluster, new: sl.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    with old.producer() as producer:
        producer.send_table("orders", [{"item": "tea"}], value_format="avro")
        producer.send("drafts", "a")
    mirror = new.mirror(old)
    mirror.run(until="latest")
    old.topic("drafts").delete()
    with pytest.raises(sl.MirrorError, match="was deleted on the source"):
        new.mirror(old, topics=["orders", "drafts"]).promote()
    live = mirror.start()
    assert mirror.promote() == ["_schemas", "orders"]
    assert 'the promotion of topic "drafts", which was deleted on the source' in caplog.text
    assert live.wait(60).topics == {"_schemas": "stopped", "drafts": "failed", "orders": "stopped"}
    assert not live.running
