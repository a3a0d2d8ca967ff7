"""Client features work with only their documented permissions, under a topic policy, and on Kafka 2.8 if supported.

The permissions and versions come from the manual's table, so the tour also checks that table.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl
from support import old_kafka, requirements
from support.postgres import Database, Postgres, postgres as run_postgres
from support.topic_policy import few_configs, restricted_cluster
from support.waiting import until

DOCUMENTED = requirements.documented()
JOB = "Every job below"
DELETE = "Delete a job"
ORDERS = [
    {"item": "tea", "amount": 1, "ts": 1_700_000_000_000},
    {"item": "jam", "amount": 2, "ts": 1_700_000_001_000},
    {"item": "tea", "amount": 3, "ts": 1_700_000_002_000},
]
SCHEMA = pa.schema({"item": pa.string(), "amount": pa.int64()})


@dataclass
class Site:
    """A cluster with three orders in the input topic. `client` is under test, and `owner` does setup and checks."""

    client: sl.Client
    owner: sl.Client | sl.Cluster
    name: str
    request: pytest.FixtureRequest
    directory: Path

    @property
    def input(self) -> str:
        return f"in_{self.name}"

    @property
    def output(self) -> str:
        return f"out_{self.name}"

    def send_orders(self) -> None:
        with self.owner.producer() as producer:
            producer.send_table(self.input, ORDERS, key="item", keep=True)

    def database(self) -> Database:
        return self.request.getfixturevalue("postgres").database()

    def expect_output(self, count: int) -> None:
        until(f"the output has {count} records", lambda: self.owner.topic(self.output).scan().count() == count)

    def delete_job(self, url: str | None = None) -> None:
        self.client.delete_job(self.name, outputs=True, url=url)
        prefixes = (self.name, self.output)
        until("its topics are deleted", lambda: not any(topic.startswith(prefixes) for topic in self.owner.topics()))


Scenario = Callable[[Site], None]
SCENARIOS: dict[Scenario, tuple[str, ...]] = {}


def uses(*features: str) -> Callable[[Scenario], Scenario]:
    """Register a scenario, along with the features from the manual's table that it uses."""

    def register(scenario: Scenario) -> Scenario:
        SCENARIOS[scenario] = features
        return scenario

    return register


@uses("Produce")
def produce(site: Site) -> None:
    async def send() -> None:
        async with site.client.async_producer() as producer:
            await producer.send(site.output, ORDERS[0])

    site.owner.create_topic(site.output)
    with site.client.producer(compression_type="zstd") as producer:
        producer.send(site.output, ORDERS[0]).result()
        producer.send_table(site.output, ORDERS)
    asyncio.run(send())
    site.expect_output(5)


@uses("Transactions", "Consume without a group")
def transact(site: Site) -> None:
    site.owner.create_topic(site.output)
    consumer = site.client.consumer(site.input, group_id=site.name, start="earliest", enable_auto_commit=False)
    with consumer, site.client.producer(transactional_id=site.name) as producer:
        with producer.transaction() as transaction:
            producer.send(site.output, "aborted").result()
            transaction.abort()
        with producer.transaction() as transaction:
            producer.send(site.output, next(consumer).value)
            transaction.send_offsets(consumer)
    site.expect_output(1)


@uses("Consume without a group")
def consume(site: Site) -> None:
    async def read() -> list[object]:
        async with site.client.async_consumer(site.input, start="earliest", stop_at_end=True) as consumer:
            return [message.json() async for message in consumer]

    with site.client.consumer(site.input, start="earliest", stop_at_end=True) as consumer:
        assert [message.json() for message in consumer] == ORDERS
    assert asyncio.run(read()) == ORDERS


@uses("Consume in a group")
def classic_group(site: Site, protocol: str = "classic") -> None:
    seen = []
    options = {"group_id": site.name, "group_protocol": protocol, "start": "earliest", "stop_at_end": True}
    with site.client.consumer(site.input, **options) as consumer:
        consumer.process(lambda message: seen.append(message.offset), workers=2)
    assert sorted(seen) == [0, 1, 2]
    assert site.owner.admin().committed_offsets(site.name)[site.input, 0].offset == 3


@uses("`group.protocol=consumer`")
def new_group(site: Site) -> None:
    classic_group(site, "consumer")


@uses("Queues")
def work_queue(site: Site) -> None:
    with site.client.queue(site.input, group_id=site.name) as queue:
        for order in ORDERS:
            job = queue.next(timeout=60)
            assert job.json() == order
            job.accept()


@uses("Scans, streams, SQL and search")
def read_tables(site: Site) -> None:
    topic = site.client.topic(site.input)
    assert topic.to_polars(value_format="json")["amount"].to_list() == [1, 2, 3]
    assert topic.scan(start="1h").count() == 3
    assert topic.latest().count() == 2
    assert site.client.sql(f"SELECT sum(amount) FROM {site.input}").fetchall() == [(6,)]
    assert len(site.client.find("jam", topics=site.input)) == 1
    with topic.stream("earliest", max_wait=0) as stream:
        assert next(iter(stream))["offset"][0].as_py() == 0


@uses("Display a topic or cluster")
def display(site: Site) -> None:
    topic = site.client.topic(site.input)
    assert topic.record_count == 3
    assert "jam" in topic._repr_html_()
    assert site.input in site.client._repr_html_()


@uses("Group lag")
def group_lag(site: Site) -> None:
    site.owner.admin().alter_offsets(site.name, {(site.input, 0): 1})
    group = site.client.group(site.name)
    assert group.lag()[site.input, 0].records == 2
    assert "2 records behind" in repr(group)


@uses("Manage topics")
def manage_topics(site: Site) -> None:
    admin = site.client.admin()
    topic = site.client.create_topic(site.output)
    admin.create_partitions(site.output, 2)
    until("it has two partitions", lambda: topic.num_partitions == 2)
    admin.alter_configs(topic=site.output, set={"retention.ms": -1})
    until("it has the config", lambda: topic.configs()["retention.ms"].value == "-1")
    admin.delete_records({(site.output, 0): -1})
    topic.delete()
    until("it is deleted", lambda: site.output not in site.owner.topics())


@uses("Manage groups")
def manage_groups(site: Site) -> None:
    admin = site.client.admin()
    admin.alter_offsets(site.name, {(site.input, 0): 1})
    assert site.name in [group.group_id for group in admin.list_groups()]
    admin.delete_groups([site.name])
    assert site.name not in [group.group_id for group in admin.list_groups()]


@uses("Inspect transactions")
def inspect_transactions(site: Site) -> None:
    with site.owner.producer(transactional_id=site.name) as producer, producer.transaction():
        producer.send(site.input, "open").result()
        [described] = site.client.admin().describe_transactions([site.name])
        assert described.state == "Ongoing"
        assert site.client.admin().list_transactions()


@uses(JOB, "Pipelines")
def windows(site: Site) -> None:
    inputs = {"orders": sl.rows(site.input, time="ts")}
    query = "SELECT item, count(*) AS n FROM orders GROUP BY ALL"
    sessions = sl.sessions("1m", by="item", longest="2m")
    pipeline = site.client.pipeline(
        site.name, query, inputs=inputs, window=sessions, lateness=0, output=site.output, idle=None
    )
    assert pipeline.run(until="latest").read == 3
    assert pipeline.run(until="end").written == 2
    site.send_orders()
    assert pipeline.run(until="latest").rejected == 3
    pipeline.reset()


@uses(JOB, "Pipelines", "Clear a pipeline's output", DELETE)
def stateful(site: Site) -> None:
    output = site.owner.create_topic(site.output, num_partitions=2, cleanup_policy="compact")
    inputs = {"orders": site.input, "seen": sl.state(key="item", schema=SCHEMA)}
    query = """SELECT item, amount FROM orders ANTI JOIN seen USING (item)
               QUALIFY row_number() OVER (PARTITION BY item ORDER BY "offset") = 1"""
    queries = {site.output: query, "seen": query}
    pipeline = site.client.pipeline(site.name, queries, inputs=inputs, key={site.output: "item"})
    assert pipeline.run(until="latest").written == 2
    site.send_orders()
    assert pipeline.run(until="latest").written == 0
    pipeline.reset(clear=True)
    assert output.latest().count() == 0
    assert pipeline.run(until="latest").written == 2
    site.delete_job()


def totals(client: sl.Client | sl.Cluster, site: Site) -> sl.View:
    return client.view(site.name, f"SELECT item, sum(amount) AS total FROM {site.input} GROUP BY item", key="item")


@uses(JOB, "Views", DELETE)
def materialize(site: Site) -> None:
    view = totals(site.client, site)
    view.run(until="latest")
    with view.start() as run:
        site.send_orders()
        run.catch_up(60)
    assert sorted(view.to_polars().rows()) == [("jam", 4), ("tea", 8)]
    view.reset(clear=True)
    assert view.run(until="latest").written == 2
    site.delete_job()


@uses(JOB, "Exports", DELETE)
def export_files(site: Site) -> None:
    export = site.client.export(site.name, site.input, site.directory, schema=SCHEMA, errors="reject")
    export.run(until="latest")
    with site.owner.producer() as producer:
        producer.send(site.input, "not JSON")
    site.send_orders()
    assert export.run(until="latest").rejected == 1
    assert pq.read_table(site.directory).num_rows == 6
    export.reset(clear=True)
    site.delete_job()


@uses(JOB, "Captures", DELETE)
def postgres_capture(site: Site) -> None:
    database = site.database()
    database.table("items", "id int PRIMARY KEY")
    capture = site.client.capture(site.name, database.url, tables=["items"])
    for number in (1, 2):
        database(f"INSERT INTO items VALUES ({number})")
        capture.run(until="latest")
    assert site.client.sql(f"FROM {site.name}.items ORDER BY id").fetchall() == [(1,), (2,)]
    capture.reset()
    site.delete_job(database.url)


@uses(JOB, "Sinks", DELETE)
def postgres_sink(site: Site) -> None:
    database = site.database()
    database.table("orders", "item text PRIMARY KEY, amount int, ts bigint")
    sink = site.client.sink(site.name, site.input, database.url, table="orders", key="item")
    sink.run(until="latest")
    assert database("SELECT item, amount FROM orders ORDER BY item") == [("jam", 2), ("tea", 3)]
    sink.reset(clear=True)
    site.delete_job(database.url)


@uses("Read a job's status or tables")
def job_status(site: Site) -> None:
    totals(site.owner, site).run(until="latest")
    states = {job["name"]: job["state"] for job in site.client.jobs()}
    assert states[site.name] == "stopped"
    assert site.client.sql(f"FROM views.{site.name} ORDER BY item").fetchall() == [("jam", 2), ("tea", 4)]


@uses("Mirror from the cluster")
def mirror(site: Site) -> None:
    site.owner.admin().alter_offsets(site.name, {(site.input, 0): 1})
    with sl.Cluster() as target:
        target.mirror(site.client, topics=site.input).run(until="latest")
        assert target.group(site.name).lag()[site.input, 0].records == 2


@uses("Snapshots")
def snapshot(site: Site) -> None:
    site.client.snapshot(site.directory / "snapshot")
    with sl.Cluster(from_snapshot=site.directory / "snapshot") as restored:
        assert restored.topic(site.input).record_count == 3


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with run_postgres() as server:
        yield server


@pytest.fixture(scope="module")
def old_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with old_kafka.running(tmp_path_factory.mktemp("old-kafka")) as address:
        yield address


each_scenario = pytest.mark.parametrize(
    "scenario",
    [
        pytest.param(scenario, marks=[pytest.mark.peer] if scenario in (postgres_capture, postgres_sink) else [])
        for scenario in SCENARIOS
    ],
)


def run(scenario: Scenario, site: Site) -> None:
    site.owner.create_topic(site.input)
    site.send_orders()
    scenario(site)


def test_the_tour_covers_every_documented_feature() -> None:
    assert {feature for features in SCENARIOS.values() for feature in features} == set(DOCUMENTED)


@each_scenario
def test_feature_works_with_only_documented_permissions(
    scenario: Scenario, request: pytest.FixtureRequest, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with sl.Cluster(users={"app": "secret"}, acls=[]) as owner, sl.connect(**owner.client_config("app")) as client:
        site = Site(client, owner, scenario.__name__, request, tmp_path)
        names = {"NAME": site.name, "INPUT": site.input, "OUTPUT": site.output}
        acls = [acl for feature in SCENARIOS[scenario] for acl in DOCUMENTED[feature].acls("app", names)]
        owner.admin().create_acls(acls)
        run(scenario, site)
    assert "cannot check" not in caplog.text


@each_scenario
def test_feature_works_under_restrictive_topic_policy(
    scenario: Scenario, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    with restricted_cluster(few_configs) as address, sl.connect(address) as client:
        run(scenario, Site(client, client, scenario.__name__, request, tmp_path))


@pytest.mark.long
@pytest.mark.peer
@each_scenario
def test_feature_works_on_oldest_kafka_or_reports_required_version(
    scenario: Scenario, request: pytest.FixtureRequest, tmp_path: Path, old_address: str
) -> None:
    major, minor = max(DOCUMENTED[feature].version for feature in SCENARIOS[scenario])
    with sl.connect(old_address) as client, ExitStack() as expectations:
        if (major, minor) > old_kafka.VERSION:
            expectations.enter_context(pytest.raises(sl.KafkaError, match=rf"Kafka {major}\.{minor}"))
        run(scenario, Site(client, client, scenario.__name__, request, tmp_path))
