"""A transactional copy during faults: each input record appears exactly once for readers of committed records.

A consumer reads all topics of the traffic. Its records are transformed and written to `copy` in transactions, which
also commit the consumer's offsets. Some transactions are aborted on purpose, and some producers are replaced while
their transaction is open, as if their program had been killed.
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
# Out of a hundred transactions, the number that is aborted, and the number whose producer is replaced.
ABORTED, REPLACED = 10, 2
# After how many seconds a producer that commits offsets is replaced. A suspended broker holds it up for less.
HANGS = 10.0

# The topic, partition and offset of an input record.
Source = tuple[str, int, int]


class Copier:
    """The program that copies."""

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
                # Messages from before a new assignment may be returned again after it.
                if self.is_reassigned:
                    self._rewind()
                elif messages:
                    producer = self._copy_batch(producer, messages)
        except Exception as error:
            self.failed.append(f"the copy ended: {error!r}")

    def _new_producer(self) -> Producer:
        """Return a producer that has aborted the open transaction of the previous one."""
        # The broker aborts a transaction by itself only after the longest fault.
        producer = Producer({**self.settings, "transactional.id": "copies", "linger.ms": 1})
        self._until_done(lambda: producer.init_transactions(10))
        return producer

    def _copy_batch(self, producer: Producer, messages: Sequence[Message]) -> Producer:
        """Copy messages in one transaction. Return the producer for the next one."""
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
        """Commit offsets in the transaction. Return whether the producer has done so in time.

        librdkafka may wait for ever for a group coordinator that has stopped, whatever time-out it is given. Its call
        then stays in a thread of its own, as in a program that hangs and is replaced.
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
            error = results.get(timeout=HANGS)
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
        # Records that are still in its buffer must not be sent later.
        producer.purge()
        successor = self._new_producer()
        self.ended[why] += 1
        self._rewind()
        return successor

    def _until_done(self, step: Callable[[], object]) -> None:
        """Repeat a step of a transaction as long as its error says that this helps."""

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
        """Continue at the committed offsets."""
        assigned = self.consumer.assignment()
        self.is_reassigned = False
        if assigned:
            # librdkafka returns the errors of a coordinator that has moved.
            until_accepted(
                "the committed offsets are available",
                lambda: self.consumer.assign(self.consumer.committed(assigned, timeout=10)),
                KafkaException,
            )

    def end(self, expected: set[Source]) -> None:
        """Wait until each of these input records is copied."""
        until("all is copied", lambda: self.results.count >= len(expected) or self.failed or self.results.failed)
        self.kill()
        assert not self.failed + self.results.failed, (self.failed + self.results.failed)[:3]
        found = set(self.results.found)
        assert found == expected, f"missed: {sorted(expected - found)[:5]}, too many: {sorted(found - expected)[:5]}"

    def progress(self) -> str:
        """Return the number of copied records, and how many transactions ended in each way."""
        return f"{self.results.count} copied, transactions: {self.ended}"

    def kill(self) -> None:
        """End its threads, and close its consumers while the cluster runs."""
        self.ending.set()
        self.thread.join(PATIENCE)
        self.results.end()
        self.consumer.close()


class Results:
    """A reader of the committed copies, which must get each input record once, in the order of its partition."""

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
        """Return the number of different input records that were copied."""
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
        """End its thread, and close its consumer."""
        if not self.ending.is_set():
            self.ending.set()
            self.thread.join(PATIENCE)
            self.consumer.close()
