"""The pytest plugin isolates tests from each other, regardless of how they are parametrized or distributed."""

import logging

import pytest

import strandline as sl
from strandline.testing import KafkaTopic

FIXED_TOPIC = """
import pytest

@pytest.fixture(scope="session")
def address(kafka_bootstrap):
    return kafka_bootstrap

@pytest.mark.parametrize("order", ["1", "2"])
def test_publishes(kafka_cluster, kafka_producer, address, order):
    assert address == kafka_cluster.bootstrap_servers
    kafka_producer.send("orders", order).result()
    assert kafka_cluster.topic("orders").record_count == 1
"""


@pytest.mark.parametrize(
    ("marker", "option", "failed"),
    [("fresh=True", "false", 0), ("", "true", 0), ("fresh=False", "true", 1), ("", "false", 1)],
)
def test_a_fresh_cluster_is_empty(pytester: pytest.Pytester, marker: str, option: str, failed: int) -> None:
    pytester.makepyfile(f"{FIXED_TOPIC}\npytestmark = pytest.mark.kafka({marker})")
    pytester.runpytest("-o", f"strandline_fresh={option}").assert_outcomes(passed=2 - failed, failed=failed)


@pytest.mark.parametrize("arguments", [[], ["-n", "2"]], ids=["alone", "xdist"])
def test_each_test_gets_the_seed_and_the_config_of_its_nearest_marker(
    pytester: pytest.Pytester, arguments: list[str]
) -> None:
    pytester.makepyfile("""
        from functools import partial
        import pytest

        def fill(cluster, count):
            with cluster.producer() as producer:
                for number in range(count):
                    producer.send("orders", str(number))

        def orders(count):
            return lambda cluster: fill(cluster, count)

        async def four(cluster):
            async with cluster.async_producer() as producer:
                for number in range(4):
                    await producer.send("orders", str(number))

        SEEDS = {1: orders(1), 2: orders(2), 3: partial(fill, count=3), 4: four}

        @pytest.mark.kafka(seed=orders(5))
        @pytest.mark.parametrize(
            "count", [*(pytest.param(n, marks=pytest.mark.kafka(seed=seed)) for n, seed in SEEDS.items()), 5]
        )
        def test_seeds(kafka_cluster, count):
            assert kafka_cluster.topic("orders").record_count == count

        @pytest.mark.parametrize(
            "count", [1, pytest.param(3, marks=pytest.mark.kafka(config={"num.partitions": 3})), 1]
        )
        def test_configs(kafka_cluster, request, count):
            name = f"t{request.node.callspec.indices['count']}"
            with kafka_cluster.producer() as producer:
                producer.send(name, "creates it")
            assert len(kafka_cluster.topic(name).latest_offsets()) == count
    """)
    run = pytester.runpytest_subprocess if arguments else pytester.runpytest
    run(*arguments).assert_outcomes(passed=8)


def test_a_seed_that_fails_does_not_fail_the_next_test(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("""
        import pytest

        @pytest.mark.kafka(seed=lambda cluster: 1 / 0)
        def test_first(kafka_cluster): ...

        def test_second(kafka_cluster):
            assert kafka_cluster.admin().list_topics() == []
    """)
    pytester.runpytest().assert_outcomes(passed=1, errors=1)


def test_members_and_transactions_are_cleaned_up_unless_fixture_owned(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("""
        import pytest

        LEFT = []

        def begin(cluster, name):
            cluster.create_topic(name)
            producer = cluster.producer(transactional_id=name)
            (transaction := producer.transaction()).__enter__()
            producer.send(name, "open").result()
            consumer = cluster.consumer(name, group_id=name, isolation_level="read_uncommitted")
            assert consumer.poll(timeout=60)
            LEFT.append((producer, transaction, consumer))

        def state(cluster, name):
            admin = cluster.admin()
            is_open = name in [one.transactional_id for one in admin.list_transactions(["Ongoing"])]
            return len(admin.describe_groups([name])[0].members), is_open

        def test_forgets(kafka_cluster):
            begin(kafka_cluster, "forgotten")

        def test_next(kafka_cluster):
            assert state(kafka_cluster, "forgotten") == (0, False)

        @pytest.fixture(scope="module")
        def service(kafka_cluster):
            begin(kafka_cluster, "service")

        def test_fails(kafka_cluster, service):
            begin(kafka_cluster, "failed")
            pytest.fail("before its clients are closed")

        def test_last(kafka_cluster, service):
            assert (state(kafka_cluster, "failed"), state(kafka_cluster, "service")) == ((0, False), (1, True))
    """)
    pytester.runpytest().assert_outcomes(passed=3, failed=1)


@pytest.mark.parametrize("is_open", [False, True])
def test_messages_warns_of_records_that_are_not_committed(
    kafka_cluster: sl.Cluster, kafka_topic: KafkaTopic, caplog: pytest.LogCaptureFixture, is_open: bool
) -> None:
    def values(*arguments: int, **options: str) -> list[bytes | None]:
        return [message.value for message in kafka_topic.messages(*arguments, **options)]

    with kafka_cluster.producer(transactional_id=kafka_topic) as producer, caplog.at_level(logging.WARNING):
        with producer.transaction():
            producer.send(kafka_topic, "committed")
        assert values(1, isolation_level="read_committed") == values() == [b"committed"]
        with producer.transaction() as transaction:
            producer.send(kafka_topic, "other").result()
            if not is_open:
                transaction.abort()
            assert values(isolation_level="read_committed") == [b"committed"]
            assert values(isolation_level="read_uncommitted") == [b"committed", b"other"]
            assert not caplog.records
            assert values() == [b"committed", b"other"]
            assert "transaction is open or aborted" in caplog.text
