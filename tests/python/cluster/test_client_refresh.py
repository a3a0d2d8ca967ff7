"""librdkafka producers, while the surviving brokers announce that a silent broker was fenced."""

import json
from collections import defaultdict

import confluent_kafka
from confluent_kafka.admin import AdminClient, NewTopic

import strandline as sl
from support.waiting import until

SILENT = 2
HEALTHY_PARTITIONS = [0, 1]
PRODUCERS = 6


class NumberingProducer:
    """Sends consecutive numbers to each of its partitions."""

    def __init__(self, name: str, config: dict[str, object], partitions: list[int]) -> None:
        self.name = name
        self.partitions = partitions
        self.sent = 0
        self.acknowledged: defaultdict[int, int] = defaultdict(int)
        self.errors: list[confluent_kafka.KafkaError] = []
        self.producer = confluent_kafka.Producer(config)

    def send(self) -> None:
        for partition in self.partitions:
            value = json.dumps(self.sent)
            self.producer.produce("orders", value, self.name, partition=partition, on_delivery=self.on_delivery)
        self.sent += 1
        self.producer.poll(0)

    def on_delivery(self, error: confluent_kafka.KafkaError | None, message: confluent_kafka.Message) -> None:
        if error is None:
            self.acknowledged[message.partition()] += 1
        else:
            self.errors.append(error)


def test_idempotent_producers_leave_a_frozen_leader_without_disturbing_healthy_partitions() -> None:
    with sl.Cluster(brokers=3, isolation="process") as cluster:
        config = {"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0}
        admin = AdminClient(config)
        topic = NewTopic("orders", 3, replica_assignment=[[0, 1, 2], [1, 2, 0], [2, 0, 1]])
        admin.create_topics([topic])["orders"].result(60)

        idempotent = config | {"enable.idempotence": True}
        producers = [NumberingProducer(f"idempotent-{number}", idempotent, [0, 1, 2]) for number in range(PRODUCERS)]
        producers.append(NumberingProducer("default", config, HEALTHY_PARTITIONS))
        producers.append(NumberingProducer("without-retries", config | {"retries": 0}, HEALTHY_PARTITIONS))
        for producer in producers:
            producer.send()
            assert producer.producer.flush(60) == 0

        def count_resumed_producers() -> int:
            for producer in producers:
                producer.send()
            return sum(producer.acknowledged[SILENT] > 1 for producer in producers)

        cluster.broker(SILENT).pause()
        # librdkafka itself gives up on a request after 60 s. Its metadata requests go to random brokers, so an
        # occasional producer is not freed sooner.
        until("the producers resume", lambda: count_resumed_producers() >= PRODUCERS // 2, seconds=45)
        cluster.broker(SILENT).resume()

        for producer in producers:
            assert producer.producer.flush(60) == 0
            assert producer.errors == []

        stored = defaultdict(list)
        for message in cluster.consumer("orders", start="earliest", stop_at_end=True):
            stored[message.key.decode(), message.partition].append(json.loads(message.value))
        for producer in producers:
            for partition in HEALTHY_PARTITIONS:
                assert stored[producer.name, partition] == list(range(producer.sent))
