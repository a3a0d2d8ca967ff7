"""Kafka error codes as Python exceptions."""

import pickle
import re

import pytest

import strandline as sl


def test_each_error_code_has_its_own_class() -> None:
    classes = set(sl.errors._BY_CODE.values())
    assert len(classes) == len(sl.errors._BY_CODE) > 130
    for code, error in sl.errors._BY_CODE.items():
        assert issubclass(error, sl.KafkaError)
        assert error.code == code
        assert error.name.isupper()
        assert error.__name__.endswith("Error")
        assert not error.__name__.endswith("ErrorError")
        assert getattr(sl.errors, error.__name__) is error


def test_errors_inherit_from_matching_builtin_exceptions() -> None:
    assert issubclass(sl.errors.RequestTimedOutError, TimeoutError)
    assert issubclass(sl.errors.BufferExhaustedError, TimeoutError)
    assert issubclass(sl.errors.NetworkError, OSError)
    assert issubclass(sl.errors.InvalidConfigError, ValueError)


def test_a_broker_error_has_its_own_class_and_message(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with pytest.raises(sl.errors.TopicAlreadyExistsError, match=topic.name) as caught:
        cluster.create_topic(topic.name)
    error = caught.value
    assert (error.code, error.name, error.retriable) == (36, "TOPIC_ALREADY_EXISTS", False)


def test_errors_can_be_pickled() -> None:
    error = pickle.loads(pickle.dumps(sl.errors.NotLeaderOrFollowerError("broker 3 does not lead it")))
    assert isinstance(error, sl.errors.NotLeaderOrFollowerError)
    assert (error.retriable, str(error)) == (True, "broker 3 does not lead it")


def test_a_misspelt_config_key_is_reported_with_a_suggestion(cluster: sl.Cluster) -> None:
    with pytest.raises(sl.errors.InvalidConfigError, match=r"did you mean linger\.ms"):
        cluster.producer(lingerms=5)
    with pytest.raises(sl.errors.InvalidConfigError, match=r"acks"):
        cluster.producer(acks="some")
    with pytest.raises(sl.errors.InvalidConfigError):
        sl.Cluster(num_partitoins=3)
    with pytest.raises(ValueError, match="linger"):
        sl.connect(cluster.bootstrap_servers, linger_ms="soon")


def test_an_unreachable_cluster_is_a_network_error() -> None:
    with sl.connect("127.0.0.1:1").producer(max_block_ms=200) as producer, pytest.raises(sl.KafkaError) as caught:
        producer.send("t", b"v")
    assert isinstance(caught.value, OSError)
    assert caught.value.retriable


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("consumer.poll(1.0)", "poll(timeout=1.0)"),
        ("consumer.poll(0)", "poll(timeout=0)"),
        ("consumer.consume(10, 1.0)", "poll(max_records="),
        ("consumer.topics()", "client.topics()"),
        ("consumer.get_watermark_offsets(None)", "latest_offsets("),
        ("producer.produce('t', b'v')", "send(topic, value"),
        ("producer.poll(0)", "in the background"),
        ("producer.init_transactions()", "producer.transaction()"),
        ("producer.send(topic.name, b'v').get(timeout=10)", "result(timeout="),
        ("producer.send(topic.name, key=7)", "struct.pack('>q', 7)"),
        ("message.error()", "message.value, without ()"),
        ("topic.scan().groupby('key')", "to_pandas()"),
        ("topic.scan().shape", "to_pandas()"),
        ("topic.scan().collect()", "to_polars()"),
        ("topic.scan().to_csv('t.csv')", "headers=False"),
        ("topic.columns", "scan().columns"),
    ],
)
def test_calls_from_other_libraries_suggest_the_equivalent(
    cluster: sl.Cluster, topic: sl.Topic, line: str, advice: str
) -> None:
    with cluster.producer() as producer, cluster.consumer(topic.name) as consumer:
        names = {"producer": producer, "consumer": consumer, "topic": topic, "message": sl.Message("t", 0, 0)}
        with pytest.raises((AttributeError, TypeError, sl.KafkaError), match=re.escape(advice)):
            eval(line, names)
