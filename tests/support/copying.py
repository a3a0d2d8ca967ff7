"""A transactional copier for fault tests: `read_committed` readers must see each input record exactly once.

The copier consumes all traffic topics, and writes each record's position to the topic `copy` in transactions that also
commit the consumer's offsets. It aborts some transactions deliberately, and replaces some producers mid-transaction to
simulate a crash.
"""

import queue
import random
import threading
from collections.abc import Callable, Sequence

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from .load import PARTITIONS, PATIENCE
from .polling import until_accepted
from .waiting import until

COPY = "copy"
# The percentage of transactions that are aborted, and the percentage whose producer is replaced.
ABORTED, REPLACED = 10, 2
# Seconds after which a producer stuck committing offsets is replaced. Suspending a broker causes shorter delays.
HANG_TIMEOUT = 10.0

# The topic, partition and offset of an input record.
Source = tuple[str, int, int]


class Copier:
    """A consume-transform-produce loop that runs in a background thread."""

    def __init__(self, bootstrap: str, topics: Sequence[str], dice: random.Random, **settings: object) -> None:
        create = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
        new = NewTopic(COPY, PARTITIONS, 3, config={"min.insync.replicas": "2"})
        create.create_topics([new])[COPY].result(PATIENCE)
        self.dice = dice
        self.failed: list[str] = []
        self.ended = {"committed": 0, "aborted": 0, "failed": 0, "replaced": 0}
        self.ending = threading.Event()
        self.is_reassigned = False
        self.settings = {
            "bootstrap.servers": bootstrap,
            "reconnect.backoff.ms": 5,
            "reconnect.backoff.max.ms": 50,
            "log_level": 0,
            **settings,
        }
        self.consumer = Consumer(
            {
                **self.settings,
                "group.id": "copies",
                "isolation.level": "read_committed",
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
            }
        )
        self.consumer.subscribe(list(topics), on_assign=self._on_assign)
        self.results = Results(self.settings)
        self.thread = threading.Thread(target=self._copy, daemon=True)
        self.thread.start()

    def _on_assign(self, _: object, __: object) -> None:
        self.is_reassigned = True

    def _copy(self) -> None:
        try:
            producer = self._new_producer()
            while not self.ending.is_set():
                messages = self.consumer.consume(10_000, timeout=0.1)
                # After a reassignment, these messages may be delivered again, so discard them and rewind.
                if self.is_reassigned:
                    self._rewind()
                elif messages:
                    producer = self._copy_batch(producer, messages)
        except Exception as error:
            self.failed.append(f"the copy ended: {error!r}")

    def _new_producer(self) -> Producer:
        """Create a producer and initialize it, which aborts its predecessor's open transaction."""
        # The default transaction timeout is longer than any fault, so the broker does not abort during one.
        producer = Producer({**self.settings, "transactional.id": "copies", "linger.ms": 1})
        self._until_done(lambda: producer.init_transactions(10))
        return producer

    def _copy_batch(self, producer: Producer, messages: Sequence[Message]) -> Producer:
        """Copy messages in one transaction, and return the producer to use for the next transaction."""
        chance = self.dice.randrange(100)
        try:
            producer.begin_transaction()
            offsets = {}
            for message in messages:
                if message.error() is not None:
                    raise KafkaException(message.error())
                source = message.topic(), message.partition(), message.offset()
                producer.produce(COPY, "{} {} {}".format(*source), partition=source[1])
                offsets[source[:2]] = source[2] + 1
            positions = [TopicPartition(*topic_partition, offset) for topic_partition, offset in offsets.items()]
            if not self._try_send_offsets(producer, positions):
                return self._replaced(producer, "failed")
            if chance < REPLACED:
                producer.flush(1)
                return self._replaced(producer, "replaced")
            if chance < REPLACED + ABORTED:
                producer.flush(1)
                self._abort(producer, "aborted")
            else:
                self._until_done(lambda: producer.commit_transaction(10))
                self.ended["committed"] += 1
        except KafkaException as error:
            reason = error.args[0]
            print(f"a transaction of the copy failed: {reason}", flush=True)
            if not reason.txn_requires_abort():
                return self._replaced(producer, "failed")
            self._abort(producer, "failed")
        return producer

    def _try_send_offsets(self, producer: Producer, positions: list[TopicPartition]) -> bool:
        """Send offsets to the transaction, and return false if the call hangs.

        librdkafka may wait forever for a stopped group coordinator, regardless of its timeout. The call therefore runs
        in its own thread, which is abandoned like a hung application that gets replaced.
        """
        group = self.consumer.consumer_group_metadata()
        results: queue.Queue[KafkaException | None] = queue.Queue()

        def send() -> None:
            try:
                self._until_done(lambda: producer.send_offsets_to_transaction(positions, group, 10))
                results.put(None)
            except KafkaException as error:
                results.put(error)

        threading.Thread(target=send, daemon=True).start()
        try:
            error = results.get(timeout=HANG_TIMEOUT)
        except queue.Empty:
            return False
        if error is not None:
            raise error
        return True

    def _abort(self, producer: Producer, why: str) -> None:
        self._until_done(lambda: producer.abort_transaction(10))
        self.ended[why] += 1
        self._rewind()

    def _replaced(self, producer: Producer, why: str) -> Producer:
        # Discard the old producer's buffered records, so that they are not sent later.
        producer.purge()
        successor = self._new_producer()
        self.ended[why] += 1
        self._rewind()
        return successor

    def _until_done(self, step: Callable[[], object]) -> None:
        """Retry a transaction step until it succeeds or raises a non-retriable error."""

        def is_done() -> bool:
            try:
                step()
            except KafkaException as error:
                if not error.args[0].retriable():
                    raise
                return False
            return True

        until("a step of a transaction is done", is_done)

    def _rewind(self) -> None:
        """Rewind the consumer to its committed offsets."""
        assigned = self.consumer.assignment()
        self.is_reassigned = False
        if assigned:
            # Retry, because librdkafka raises an error if the coordinator has moved.
            until_accepted(
                "the committed offsets are available",
                lambda: self.consumer.assign(self.consumer.committed(assigned, timeout=10)),
                KafkaException,
            )

    def end(self, expected: set[Source]) -> None:
        """Wait until all expected records are copied, then stop and verify that nothing else was copied."""
        until("all is copied", lambda: self.results.count >= len(expected) or self.failed or self.results.failed)
        self.kill()
        assert not self.failed + self.results.failed, (self.failed + self.results.failed)[:3]
        found = set(self.results.found)
        assert found == expected, f"missed: {sorted(expected - found)[:5]}, too many: {sorted(found - expected)[:5]}"

    def progress(self) -> str:
        """Return a summary of the copied records and the transaction outcomes."""
        return f"{self.results.count} copied, transactions: {self.ended}"

    def kill(self) -> None:
        """Stop the threads and close the consumers. Call this while the cluster is still running."""
        self.ending.set()
        self.thread.join(PATIENCE)
        self.results.end()
        self.consumer.close()


class Results:
    """Reads the committed copies, and checks that each input record appears once and in partition order."""

    def __init__(self, settings: dict[str, object]) -> None:
        self.found: dict[Source, int] = {}
        self.last: dict[tuple[str, int], int] = {}
        self.failed: list[str] = []
        self.ending = threading.Event()
        self.consumer = Consumer(
            {**settings, "group.id": "nobody", "isolation.level": "read_committed", "auto.offset.reset": "error"}
        )
        self.consumer.assign([TopicPartition(COPY, partition, 0) for partition in range(PARTITIONS)])
        self.thread = threading.Thread(target=self._read, daemon=True)
        self.thread.start()

    @property
    def count(self) -> int:
        """Return the number of distinct input records that were copied."""
        return len(self.found)

    def _read(self) -> None:
        while not self.ending.is_set() and not self.failed:
            for message in self.consumer.consume(1000, timeout=0.1):
                if message.error() is None:
                    self._take(message)
                elif message.error().code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                    self.failed.append(f"the reader of the copies was told: {message.error()}")

    def _take(self, message: Message) -> None:
        topic, partition, offset = message.value().decode().split()
        source = topic, int(partition), int(offset)
        last = self.last.get(source[:2], -1)
        if source[2] <= last:
            first = self.found.get(source)
            self.failed.append(f"{source} is copied to {first} and to {message.offset()}, behind the copy of {last}")
        self.found[source] = message.offset()
        self.last[source[:2]] = source[2]

    def end(self) -> None:
        """Stop the reader thread, and close the consumer."""
        if not self.ending.is_set():
            self.ending.set()
            self.thread.join(PATIENCE)
            self.consumer.close()
