"""One team cannot reach another team's data through configs, HTTP services or displayed text."""

import json
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

import strandline as sl
from strandline.errors import TopicAuthorizationFailedError
from strandline.types import Acl
from support.backups import run
from support.waiting import until


@pytest.fixture
def shared(tmp_path: Path) -> Iterator[sl.Cluster]:
    """A cluster in which `bo` owns everything that starts with `b-`."""
    acls = [Acl("User:bo", "ALL", kind, "b-", "PREFIXED") for kind in ("TOPIC", "GROUP")]
    tiering = {"remote.log.storage.system.enable": True, "object.store.url": str(tmp_path)}
    with sl.Cluster(users={"bo": "secret"}, acls=acls, clock="manual", config=tiering) as cluster:
        yield cluster


def test_adopting_tiered_records_needs_read_and_never_deletes_them(shared: sl.Cluster, tmp_path: Path) -> None:
    wages = shared.create_topic("a-wages", remote_storage_enable=True, retention_ms=-1, local_retention_ms="1m")
    with shared.producer() as producer:
        producer.send(wages, b"wage")
    for _ in range(4):
        shared.clock.advance("6m")
    [directory] = tmp_path.glob("*/a-wages-*")
    [segment] = directory.glob("0/0*")
    origin = {"folder": directory.relative_to(tmp_path).as_posix(), "epoch": 1}
    own = {**origin, "folder": origin["folder"].replace("a-wages", "b-copy")}

    def config(*incarnations: object) -> dict[str, str]:
        return {
            "remote.storage.enable": "true",
            "remote.log.restore.from": json.dumps({"version": 1, "lives": incarnations}),
        }

    with sl.connect(**shared.client_config("bo")) as bo:
        for incarnations in ([origin], [own, origin]):
            with pytest.raises(TopicAuthorizationFailedError, match='refers to topic "a-wages"'):
                bo.create_topic("b-copy", config=config(*incarnations))

        shared.admin().create_acls([Acl("User:bo", "READ", "TOPIC", "a-wages")])
        copy = bo.create_topic("b-copy", config=config(origin))
        assert copy.to_pyarrow()["value"].to_pylist() == [b"wage"]
        bo.admin().delete_topic("b-copy")

    def is_deleted() -> bool:
        shared.clock.advance("1m")
        return not any(tmp_path.glob("*/b-copy-*"))

    until("the copy is deleted from the store", is_deleted)
    assert segment.exists()


def test_setting_a_dead_letter_topic_requires_write_permission(shared: sl.Cluster) -> None:
    key = "errors.deadletterqueue.topic.name"
    shared.admin().create_acls([Acl("User:bo", "WRITE", "TOPIC", "dlq.b")])
    with sl.connect(**shared.client_config("bo")) as bo:
        with pytest.raises(TopicAuthorizationFailedError, match=r'refers to topic "dlq\.a"'):
            bo.admin().alter_configs(group_id="b-workers", set={key: "dlq.a"})
        bo.admin().alter_configs(group_id="b-workers", set={key: "dlq.b"})


@pytest.mark.parametrize(("scheme", "status"), [("http", 401), ("PLAINTEXT", 200)])
def test_registry_requires_login_unless_explicitly_plaintext(scheme: str, status: int) -> None:
    config = {"schema.registry.listener": f"{scheme}://127.0.0.1:0"}
    with sl.Cluster(users={"bo": "secret"}, isolation="process", config=config) as cluster:
        [broker] = cluster.brokers
        url = f"{cluster.schema_registry_url}/subjects"
        broker.stop()
        broker.start()

        assert httpx.get(url, trust_env=False).status_code == status
        assert httpx.get(url, trust_env=False, auth=("bo", "secret")).status_code == 200
        assert any("accepts clients without a login" in line for line in broker.log) == (status == 200)


def test_control_characters_are_escaped_except_in_data() -> None:
    name = "b-\x1b[31m\x9bred"
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            producer.send("notes", {name: 1})
        cluster.admin().alter_offsets(name, {("notes", 0): 0})

        def output(*command: str) -> str:
            result = run(*command, "-b", cluster.bootstrap_servers, check=False)
            return result.stdout + result.stderr

        displays = [repr(cluster.topic("notes").head()), output("groups", "list"), output("scan", "notes")]
        for text in [*displays, output("groups", "describe", name + "-missing")]:
            assert "[31m" in text
            assert not set(text) & {"\x1b", "\x9b"}
        assert name in json.loads(output("groups", "list", "--json")).values()
        assert name in output("scan", "notes", "--value-format", "json", "--format", "csv")


@pytest.mark.parametrize("password", ["SECRET/SECRET", "SECRET,SECRET", "12/SECRET"])
def test_errors_hide_the_password_of_a_malformed_url(password: str) -> None:
    with pytest.raises(sl.KafkaError, match="%2F for /") as raised:
        sl.connect("127.0.0.1:1", schema_registry=f"http://bo:{password}@127.0.0.1:1")
    assert "SECRET" not in str(raised.value)


def test_restored_credentials_are_private(tmp_path: Path) -> None:
    with sl.Cluster() as cluster:
        cluster.snapshot(tmp_path / "backup")
    run("restore", tmp_path / "backup", tmp_path / "data", "--add-scram", "SCRAM-SHA-512=[name=bo,password=secret]")
    assert (tmp_path / "data/__cluster_metadata-0").stat().st_mode & 0o077 == 0
