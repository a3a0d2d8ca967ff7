"""Tests of the pytest plugin: its fixtures with each client, its options, its marker and its report."""

import asyncio
import re
import subprocess
import sys

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import Consumer, Producer
from kafka import KafkaConsumer, KafkaProducer

import strandline as sl
from strandline.testing import KafkaTopic, TopicFactory
from strandline.types import Acl
from support import ROOT


def test_fixtures_work_with_strandline_clients(
    kafka_topic: KafkaTopic, kafka_producer: sl.Producer, kafka_consumer: sl.Consumer
) -> None:
    kafka_producer.send(kafka_topic, key="UA", value="119.00").result()
    assert [(message.key, message.value) for message in kafka_consumer] == [(b"UA", b"119.00")]
    assert kafka_topic.topic.scan(value_format="text").to_pyarrow()["value"].to_pylist() == ["119.00"]


def test_confluent_kafka(kafka_bootstrap: str, kafka_topic: KafkaTopic) -> None:
    producer = Producer({"bootstrap.servers": kafka_bootstrap})
    producer.produce(kafka_topic, key="UA", value="119.00")
    assert producer.flush(30) == 0
    settings = {"bootstrap.servers": kafka_bootstrap, "group.id": "prices", "auto.offset.reset": "earliest"}
    with Consumer(settings) as consumer:
        consumer.subscribe([kafka_topic])
        message = consumer.poll(30)
    assert (message.key(), message.value()) == (b"UA", b"119.00")


def test_aiokafka(kafka_bootstrap: str, kafka_topic: KafkaTopic) -> None:
    async def there_and_back() -> bytes | None:
        async with AIOKafkaProducer(bootstrap_servers=kafka_bootstrap) as producer:
            await producer.send_and_wait(kafka_topic, b"119.00")
        async with AIOKafkaConsumer(
            kafka_topic, bootstrap_servers=kafka_bootstrap, auto_offset_reset="earliest"
        ) as consumer:
            return (await asyncio.wait_for(consumer.getone(), 30)).value

    assert asyncio.run(there_and_back()) == b"119.00"


def test_kafka_python(kafka_bootstrap: str, kafka_topic: KafkaTopic) -> None:
    producer = KafkaProducer(bootstrap_servers=kafka_bootstrap)
    producer.send(kafka_topic, b"119.00").get(timeout=30)
    producer.close()
    consumer = KafkaConsumer(kafka_topic, bootstrap_servers=kafka_bootstrap, auto_offset_reset="earliest")
    assert next(consumer).value == b"119.00"
    consumer.close()


def test_faststream(kafka_bootstrap: str, kafka_topic_factory: TopicFactory) -> None:
    faststream = pytest.importorskip("faststream.kafka")
    orders, bills = kafka_topic_factory("orders"), kafka_topic_factory("bills")

    async def serve() -> None:
        billed = asyncio.Event()
        broker = faststream.KafkaBroker(kafka_bootstrap)

        @broker.subscriber(orders, auto_offset_reset="earliest")
        @broker.publisher(bills)
        async def bill(order: str) -> str:
            return f"{order}: 119.00"

        @broker.subscriber(bills, auto_offset_reset="earliest")
        async def seen(_bill: str) -> None:
            billed.set()

        async with broker:
            await broker.start()
            await broker.publish("UA 1545", orders)
            await asyncio.wait_for(billed.wait(), 30)

    asyncio.run(serve())
    assert [message.value for message in bills.messages()] == [b"UA 1545: 119.00"]


def test_a_topic_is_named_after_its_test(kafka_topic: KafkaTopic, kafka_topic_factory: TopicFactory) -> None:
    assert kafka_topic == kafka_topic.name == "test_a_topic_is_named_after_its_test"
    assert type(kafka_topic.name) is type(f"{kafka_topic}") is str
    assert kafka_topic_factory() == f"{kafka_topic}-2"
    dead = kafka_topic_factory("dead", num_partitions=2, config={"retention.ms": 1000})
    assert dead == f"{kafka_topic}-dead"
    assert (dead.topic.num_partitions, dead.topic.configs()["retention.ms"].value) == (2, "1000")


@pytest.mark.parametrize("carrier", ["UA/1", "ä" * 300])
def test_parameters_never_produce_an_invalid_topic_name(kafka_topic: KafkaTopic, carrier: str) -> None:
    assert re.fullmatch(r"[\w-]{1,249}", kafka_topic, re.ASCII), carrier


def test_topics_are_deleted_after_their_test(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        def test_one(kafka_producer, kafka_topic):
            kafka_producer.send(kafka_topic, "not flushed by the test")

        def test_two(kafka_cluster, kafka_topic):
            assert kafka_cluster.admin().list_topics() == [kafka_topic]
            kafka_topic.topic.delete()

        def test_three(kafka_cluster):
            assert kafka_cluster.admin().list_topics() == []
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=3)


def test_faults_do_not_leak_into_the_next_test(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        FAULTS = ["broker.kill()", "broker.stop()", "broker.pause()", "disk.fill()"]
        FAULTS += ["broker.fail_requests('Produce', 2)"]

        @pytest.mark.parametrize("fault", [*FAULTS, "None"])
        def test_leaves_a_fault(kafka_cluster, kafka_topic, kafka_producer, fault):
            assert kafka_cluster.admin().list_topics() == [kafka_topic]
            kafka_producer.send(kafka_topic, "v").result(60)
            [broker] = kafka_cluster.brokers
            eval(fault, {"broker": broker, "disk": kafka_cluster.disk(broker.id)})

        def test_fails_during_an_outage(kafka_cluster, kafka_topic):
            kafka_cluster.brokers[0].kill()
            assert False

        @pytest.fixture
        def outage(kafka_cluster):
            kafka_cluster.brokers[0].kill()
            yield
            kafka_cluster.brokers[0].start()

        def test_ends_its_own_fault(outage):
            pass
        """
    )
    result = pytester.runpytest_subprocess(timeout=50)
    result.assert_outcomes(passed=7, failed=1)
    result.stdout.fnmatch_lines(["*no broker is running*"])


def test_options_are_read_from_pyproject(pytester: pytest.Pytester) -> None:
    pytester.makepyprojecttoml(
        """
        [tool.pytest.ini_options]
        strandline_config = ["num.partitions=5", "log.retention.ms = 60000"]
        strandline_topic_config = ["cleanup.policy=compact"]
        strandline_topic_partitions = 3
        """
    )
    pytester.makepyfile(
        """
        def test_it(kafka_cluster, kafka_topic, kafka_topic_factory):
            configs = kafka_cluster.admin().describe_configs(broker=1)
            assert configs["num.partitions"].value == "5"
            assert configs["log.retention.ms"].value == "60000"
            assert kafka_topic.topic.num_partitions == 3
            assert kafka_topic.topic.configs()["cleanup.policy"].value == "compact"
            other = kafka_topic_factory(partitions=1, config={"cleanup.policy": "delete"}).topic
            assert (other.partitions, other.configs()["cleanup.policy"].value) == (1, "delete")
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=1)


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("strandline_config = ['num.partitions']", "strandline_config: 'num.partitions' is not KEY=VALUE"),
        (
            "strandline_topic_partitions = 'two'",
            "strandline_topic_partitions is 'two': it must be a positive integer",
        ),
        ("strandline_config = ['num.partition=1']", "InvalidConfigError: *num.partition*"),
    ],
)
def test_a_wrong_option_is_reported(pytester: pytest.Pytester, option: str, message: str) -> None:
    pytester.makepyprojecttoml(f"[tool.pytest.ini_options]\n{option}")
    pytester.makepyfile("def test_it(kafka_topic): pass")
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(f"*{message}*")


def test_marker_configures_the_cluster_and_topic(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        def of(cluster):
            return cluster.admin().describe_configs(broker=1)["num.partitions"].value

        SEEN = []

        @pytest.mark.kafka(config={"num.partitions": 7}, topic_config={"retention.ms": 5000}, partitions=2)
        class TestMarked:
            def test_class(self, kafka_topic, kafka_cluster, kafka_bootstrap):
                assert of(kafka_cluster) == "7"
                assert kafka_bootstrap == kafka_cluster.bootstrap_servers == kafka_topic.cluster.bootstrap_servers
                assert kafka_topic.topic.num_partitions == 2
                assert kafka_topic.topic.configs()["retention.ms"].value == "5000"
                SEEN.append(kafka_bootstrap)

            @pytest.mark.kafka(partitions=4)
            def test_nearest_wins(self, kafka_topic, kafka_bootstrap):
                assert kafka_topic.topic.num_partitions == 4
                SEEN.append(kafka_bootstrap)

        def test_plain(kafka_cluster, kafka_topic):
            assert of(kafka_cluster) == "1"
            assert kafka_topic.topic.num_partitions == 1

        @pytest.mark.parametrize("kafka_cluster", [{"num.partitions": 8}, {"num.partitions": 9}], indirect=True)
        def test_parameters(kafka_cluster):
            assert of(kafka_cluster) in "89"

        def test_equal_configs_share_a_cluster():
            assert len(SEEN) == 2 and len(set(SEEN)) == 1
        """
    )
    result = pytester.runpytest_subprocess("-v", "-p", "no:randomly")
    result.assert_outcomes(passed=6)
    # The marker does not change the names of the tests.
    result.stdout.fnmatch_lines("*::test_class PASSED*")


def test_marker_gives_each_test_its_own_manual_clock(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import datetime as dt
        import pytest

        SEEN = []

        @pytest.mark.kafka(clock="manual", topic_config={"retention.ms": "7d"})
        @pytest.mark.parametrize("number", range(2))
        def test_moved(kafka_cluster, kafka_bootstrap, kafka_producer, kafka_topic, number):
            assert kafka_cluster.clock.now < dt.datetime.now(dt.timezone.utc) + dt.timedelta(days=1)
            kafka_producer.send(kafka_topic, "of last week").result()
            kafka_cluster.clock.advance("8d")
            assert kafka_topic.messages() == []
            SEEN.append(kafka_bootstrap)

        def test_not_moved(kafka_cluster, kafka_bootstrap):
            SEEN.append(kafka_bootstrap)
            assert len(set(SEEN)) == 3
            with pytest.raises(RuntimeError):
                kafka_cluster.clock.advance("8d")
        """
    )
    pytester.runpytest_subprocess("-p", "no:randomly").assert_outcomes(passed=3)


@pytest.mark.kafka(tls=True, users={"app": "secret", "guest": "secret"}, acls=[Acl("User:app", "WRITE", "TOPIC", "*")])
def test_marker_enables_tls_users_and_acls(kafka_cluster: sl.Cluster, kafka_topic: KafkaTopic) -> None:
    for user, may_write in (("app", True), ("guest", False)):
        producer = Producer({**kafka_cluster.client_config(user, style="librdkafka"), "message.timeout.ms": 20_000})
        written: list[bool] = []
        producer.produce(
            kafka_topic, b"119.00", on_delivery=lambda error, _, written=written: written.append(error is None)
        )
        producer.flush(30)
        assert written == [may_write]


def test_each_test_gets_a_copy_of_the_seeded_cluster(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pathlib
        import pytest

        def load_orders(cluster):
            with pathlib.Path("calls").open("a") as calls:
                calls.write("x")
            with cluster.producer() as producer:
                producer.send("orders", "119.00")

        pytestmark = pytest.mark.kafka(seed=load_orders)

        @pytest.mark.parametrize("number", range(4))
        def test_copy(kafka_cluster, kafka_producer, number):
            assert kafka_cluster.topic("orders").record_count == 1
            kafka_producer.send("orders", "more").result()

        def test_seeded_once():
            assert pathlib.Path("calls").read_text() == "x"
        """
    )
    pytester.runpytest_subprocess("-p", "no:randomly").assert_outcomes(passed=5)
    (pytester.path / "calls").unlink()
    pytester.runpytest_subprocess("-n2", "-k", "test_copy").assert_outcomes(passed=4)
    assert (pytester.path / "calls").read_text() == "x"


def test_a_wrong_marker_is_reported(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        @pytest.mark.kafka(nodes=3)
        def test_wrong(kafka_topic): pass
        """
    )
    result = pytester.runpytest_subprocess()
    result.stdout.fnmatch_lines("*pytest.mark.kafka does not accept nodes=: valid arguments are fresh=True, *")


def test_marker_applies_to_fixtures_from_getfixturevalue(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        def test_first(kafka_cluster): ...

        @pytest.mark.kafka(config={"num.partitions": 7})
        def test_hidden(request):
            request.getfixturevalue("kafka_producer").send("new", "a").result()
            assert len(request.getfixturevalue("kafka_cluster").topic("new").latest_offsets()) == 7
        """
    )
    pytester.runpytest().assert_outcomes(passed=2)


def test_the_report_of_a_failed_test_shows_its_topics(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        def test_passes(kafka_producer, kafka_topic):
            kafka_producer.send(kafka_topic, "of another test").result()

        @pytest.mark.kafka(partitions=2)
        def test_fails(kafka_cluster, kafka_producer, kafka_topic):
            for number in range(30):
                kafka_producer.send(kafka_topic, f"value {number}", key=f"k{number}", partition=1)
            kafka_producer.send("made-by-the-app", b"\\x00\\xff", headers={"h": b"1"})
            kafka_producer.send("made-by-the-app", "x" * 1000)
            kafka_producer.flush()
            assert False

        @pytest.fixture
        def broken(kafka_topic):
            raise RuntimeError("broken")

        def test_has_no_setup(broken):
            pass

        def test_has_nothing_to_do_with_it():
            assert False
        """
    )
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(passed=1, failed=2, errors=1)
    result.stdout.fnmatch_lines(
        [
            "*Kafka topics of this test*",
            "test_fails: 30 records in 2 partitions",
            "  partition 1, the last 20 of 30",
            "    offset 10  *key='k10'  value='value 10'",
            "    offset 29  *key='k29'  value='value 29'",
            "made-by-the-app: 2 records in 1 partition",
            "  partition 0",
            "    offset 0  *key=None  value=b'?x00?xff'  headers=h=b'1'",
            "    offset 1  *key=None  value='xxx*... (1,000 bytes)",
        ]
    )
    text = result.stdout.str()
    assert text.count("Kafka topics of this test") == 2
    assert "test_has_no_setup: 0 records in 1 partition" in text
    assert "of another test" not in text
    assert "offset 9 " not in text


def test_failure_report_handles_a_closed_cluster(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        def test_it(kafka_cluster, kafka_topic):
            kafka_cluster.close()
            assert False
        """
    )
    result = pytester.runpytest_subprocess()
    result.stdout.fnmatch_lines("*could not be listed: *closed*")


def test_each_xdist_worker_has_its_own_cluster(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import os
        import pytest

        @pytest.mark.parametrize("number", range(6))
        def test_it(kafka_cluster, kafka_topic, kafka_producer, kafka_consumer, number):
            kafka_producer.send(kafka_topic, str(number)).result()
            assert [message.value for message in kafka_consumer] == [b"%d" % number]
            assert kafka_cluster.admin().list_topics() == [kafka_topic]
            print("WORKER", os.environ["PYTEST_XDIST_WORKER"], kafka_cluster.bootstrap_servers)
            assert number < 5
        """
    )
    result = pytester.runpytest_subprocess("-n", "2", "-rP")
    result.assert_outcomes(passed=5, failed=1)
    found = set(re.findall(r"WORKER (gw\d) (\S+)", result.stdout.str()))
    assert len(found) == len({worker for worker, _ in found}) == len({address for _, address in found}) == 2
    # The report is passed on by the worker process.
    result.stdout.fnmatch_lines(["*Kafka topics of this test*", "test_it-5: 1 record in 1 partition"])


def test_strandline_is_not_imported_unless_a_fixture_is_used(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import sys

        def test_it():
            assert "pytest_strandline" in sys.modules
            assert not [name for name in sys.modules if name.startswith("strandline")]
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=1)
    pytester.runpytest_subprocess("--markers").stdout.fnmatch_lines(
        "@pytest.mark.kafka(fresh=False, brokers=1, config={}, *"
    )


def test_pytest_lists_the_fixtures() -> None:
    listed = subprocess.run(
        [sys.executable, "-m", "pytest", "--fixtures", "-p", "no:cacheprovider", __file__],
        capture_output=True,
        text=True,
        check=True,
    )
    for fixture in ("kafka_bootstrap", "kafka_cluster", "kafka_consumer", "kafka_producer", "kafka_topic"):
        assert re.search(rf"^{fixture}\b.*\n    \w", listed.stdout, re.MULTILINE), listed.stdout


def test_the_options_in_the_guide_apply(pytester: pytest.Pytester) -> None:
    [toml] = re.findall(r"```toml\n(.*?)```", (ROOT / "docs" / "testing/pytest.md").read_text(), re.DOTALL)
    pytester.makepyprojecttoml(toml)
    pytester.makepyfile("def test_it(kafka_topic):\n    assert kafka_topic.topic.num_partitions == 4")
    pytester.runpytest_subprocess().assert_outcomes(passed=1)


def test_a_closed_cluster_is_replaced_for_the_next_test(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("""
        def test_closes(kafka_cluster, kafka_bootstrap, kafka_producer, kafka_consumer):
            kafka_cluster.close()

        def test_next(kafka_cluster, kafka_bootstrap, kafka_producer, kafka_topic):
            assert kafka_bootstrap == kafka_cluster.bootstrap_servers
            kafka_producer.send(kafka_topic, "x").result()
    """)
    pytester.runpytest_inprocess().assert_outcomes(passed=2)


class TestOutage:
    @pytest.fixture(scope="class")
    @staticmethod
    def _down(kafka_cluster: sl.Cluster) -> None:
        kafka_cluster.brokers[0].kill()

    @pytest.mark.usefixtures("_down")
    @pytest.mark.parametrize("_turn", [1, 2])
    def test_class_scoped_fixture_keeps_the_broker_down(self, kafka_cluster: sl.Cluster, _turn: int) -> None:
        assert not kafka_cluster.brokers[0].is_running


def test_broker_is_restarted_after_a_class_scoped_outage(kafka_cluster: sl.Cluster) -> None:
    assert kafka_cluster.brokers[0].is_running


def test_messages_waits_for_records_or_times_out(cluster: sl.Cluster, topic: sl.Topic) -> None:
    waited = KafkaTopic(topic.name, cluster)
    with cluster.producer(linger_ms=100) as producer:
        producer.send(waited, "first")
        assert [message.value for message in waited.messages(1, timeout=60)] == [b"first"]
    with pytest.raises(AssertionError, match=r"(?s)1 of 3 records arrived .* within 0.05 s.*value='first'"):
        waited.messages(3, timeout=0.05)


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_messages_times_out_if_no_broker_is_running(fault: str) -> None:
    with sl.Cluster() as cluster:
        cluster.create_topic("t")
        getattr(cluster.brokers[0], fault)()
        with pytest.raises(AssertionError, match="no broker started"):
            KafkaTopic("t", cluster).messages(1, timeout=0.1)


@pytest.mark.parametrize("partitions", ["4", '"4"'])
def test_options_in_the_native_toml_table(pytester: pytest.Pytester, partitions: str) -> None:
    pytester.makepyprojecttoml(
        f"""
        [tool.pytest]
        strandline_fresh = true
        strandline_config = ["log.retention.hours=1"]
        strandline_topic_partitions = {partitions}
        """
    )
    pytester.makepyfile(
        """
        def test_it(kafka_topic):
            assert kafka_topic.topic.num_partitions == 4
            assert kafka_topic.topic.configs()["retention.ms"].value == "3600000"
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=1)
