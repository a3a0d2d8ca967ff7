"""Jobs adapt to topic policies, and report the consequences of missing permissions."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl
from strandline.types import Acl
from support.topic_policy import few_configs, large_segments, restricted_cluster

COUNTS = "SELECT item, count(*) AS n FROM sales GROUP BY item"


def sell(client: sl.Client, item: str = "tea", second: int = 0) -> None:
    with client.producer() as producer:
        producer.send("sales", {"item": item, "ts": 1_700_000_000_000 + second * 1000}, key=item)


@contextmanager
def client_without(operation: str, topic: str) -> Iterator[sl.Client]:
    acls = [Acl("User:app", "ALL", kind, "*") for kind in ("TOPIC", "GROUP", "TRANSACTIONAL_ID")]
    acls.append(Acl("User:app", operation, "TOPIC", topic, permission="DENY"))
    with (
        sl.Cluster(users={"app": "secret"}, acls=acls) as cluster,
        sl.connect(**cluster.client_config("app")) as client,
    ):
        sell(client)
        yield client


def test_only_optional_configs_rejected_by_policy_are_omitted(caplog: pytest.LogCaptureFixture) -> None:
    with restricted_cluster(large_segments) as address, sl.connect(address) as client:
        sell(client)
        client.view("counts", COUNTS, key="item").run(until="latest")
        entries = client.topic("counts").configs().values()
    configs = {entry.name: entry.value for entry in entries if entry.source == "DYNAMIC_TOPIC_CONFIG"}
    assert configs == {"cleanup.policy": "compact", "min.compaction.lag.ms": "300000"}
    assert "created topic counts without the optional configs segment.ms=300000, segment.bytes=" in caplog.text


def test_a_required_config_is_never_omitted() -> None:
    with restricted_cluster(lambda name, _: name != "cleanup.policy") as address, sl.connect(address) as client:
        sell(client)
        with pytest.raises(sl.errors.PolicyViolationError, match=r"cleanup\.policy=compact is not allowed"):
            client.view("counts", COUNTS, key="item").run(until="latest")
        assert client.topics() == ["sales"]


def test_a_reset_clears_a_table_whose_cleanup_policy_cannot_change(caplog: pytest.LogCaptureFixture) -> None:
    seen = sl.table("items", key_format="item", schema=pa.schema({"item": pa.string()}))
    query = "SELECT item, ts FROM sales ANTI JOIN seen USING (item)"
    with restricted_cluster(few_configs) as address, sl.connect(address) as client:
        sell(client)
        pipeline = client.pipeline("new", query, inputs={"sales": "sales", "seen": seen}, output="items", key="item")
        assert pipeline.run(until="latest").written == 1
        assert "items-watermarks" in client.topics()
        pipeline.reset(clear=True)
        assert pipeline.run(until="latest").written == 1
    assert "clears topic items with tombstones" in caplog.text


@pytest.mark.parametrize(("kind", "topic"), [("pipeline", "sales"), ("view", "sales"), ("export", "job-state")])
def test_a_skipped_check_is_logged_once(
    kind: str, topic: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    schema = pa.schema({"item": pa.string(), "ts": pa.int64()})
    with client_without("DESCRIBE_CONFIGS", topic) as client:
        jobs = {
            "pipeline": client.pipeline("job", "SELECT item FROM sales", inputs="sales", output="out"),
            "view": client.view("job", COUNTS, key="item"),
            "export": client.export("job", "sales", tmp_path, schema=schema, every=0.01),
        }
        with jobs[kind].start() as run:
            run.catch_up(60)
            sell(client, "jam")
            run.catch_up(60)
    assert caplog.text.count(f"grant DESCRIBE_CONFIGS on topic {topic}\n") == 1


def test_the_first_run_of_a_view_reports_that_it_cannot_restart(caplog: pytest.LogCaptureFixture) -> None:
    with client_without("READ", "counts") as client:
        assert client.view("counts", COUNTS, key="item").run(until="latest").written == 1
    assert "view 'counts' lacks READ permission on topic counts" in caplog.text


def test_late_row_warns_about_unreadable_watermark_topic(caplog: pytest.LogCaptureFixture) -> None:
    with client_without("ALL", "sales-watermarks") as client:
        sell(client, second=60)
        pipeline = client.pipeline(
            "p", COUNTS, inputs=sl.rows("sales", time="ts"), window="1s", lateness=0, output="out"
        )
        pipeline.run(until="latest")
        assert "sales-watermarks" not in caplog.text
        sell(client, second=1)
        assert pipeline.run(until="latest").rejected == 1
    assert "grant READ on topic sales-watermarks" in caplog.text
