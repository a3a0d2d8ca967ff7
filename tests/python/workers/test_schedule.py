"""The schedule's rules for batches, checked against a model with seeded random events."""

import random
from collections import defaultdict

import pytest

import strandline as sl
from strandline._strandline import _key_hashes
from strandline._workers import schedule as schedule_module
from strandline._workers.overdue import Overdue
from strandline._workers.schedule import Schedule, Task

MAX_BYTES = 3000


@pytest.fixture(autouse=True)
def _small_byte_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule_module, "MAX_BYTES", MAX_BYTES)


def message(offset: int, key: str | None = None, partition: int = 0, size: int = 0) -> sl.Message:
    return sl.Message("orders", partition, offset, key=key, value=bytes(size))


def offsets(task: Task[sl.Message] | None) -> list[int]:
    return [] if task is None else [message.offset for message in task.messages]


class Model:
    """Applies random events to a schedule, and checks each task against the unfinished messages."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.max_records = self.random.choice([1, 2, 7, 32])
        self.keys = self.random.choice([[None], ["a"], ["a", "b", None], list("abcdefghijklmnopqrst")])
        self.schedule: Schedule[sl.Message] = Schedule(_key_hashes, self.max_records, max_wait=2.0)
        self.now = 0.0
        self.count = 0
        # The key and size of each unfinished message, in arrival order.
        self.unfinished: dict[sl.Message, tuple[str | None, int]] = {}
        self.running: list[Task[sl.Message]] = []
        self.dropped: set[sl.Message] = set()

    def add(self) -> None:
        added = []
        for _ in range(self.random.randint(1, 12)):
            key = self.random.choice(self.keys)
            size = self.random.choice([0, 100, 100, 100, MAX_BYTES // 3])
            added.append(message(self.count, key, self.random.randrange(3), size))
            self.count += 1
            self.unfinished[added[-1]] = (key, size + len(key or ""))
        self.schedule.add(added)

    def start(self) -> None:
        self.now += self.random.choice([0, 1, 60])
        if self.random.random() < 0.2:
            self.schedule.promote_newest()
        task = self.schedule.next(self.now, prefer_new=self.random.random() < 0.2)
        if task is None:
            return
        assert 1 <= len(task.messages) <= self.max_records
        assert sum(self.unfinished[member][1] for member in task.messages[:-1]) < MAX_BYTES

        by_key = defaultdict(list)
        for member in task.messages:
            by_key[self.unfinished[member][0]].append(member)
        by_key.pop(None, None)
        busy_keys = {self.unfinished[member][0] for other in self.running for member in other.messages}
        for key, members in by_key.items():
            waiting = [other for other, (other_key, _) in self.unfinished.items() if other_key == key]
            assert key not in busy_keys
            assert members == waiting[: len(members)]
        self.running.append(task)

    def succeed(self) -> None:
        if self.running:
            task = self.running.pop(self.random.randrange(len(self.running)))
            for member in task.messages:
                del self.unfinished[member]
            self.schedule.end(task)

    def fail(self) -> None:
        if self.running:
            task = self.running.pop(self.random.randrange(len(self.running)))
            is_split = self.random.random() < 0.6
            task.acknowledged_messages = [member for member in task.messages if self.random.random() < 0.1]
            for member in task.messages:
                if member in task.acknowledged_messages or member in self.dropped:
                    del self.unfinished[member]
            self.schedule.schedule_retry(task, self.now + self.random.choice([0, 30]), split=is_split)

    def revoke(self) -> None:
        partition = self.random.randrange(3)
        self.schedule.drop(lambda member: member.partition == partition)
        running = {member for task in self.running for member in task.messages}
        revoked = {member for member in self.unfinished if member.partition == partition}
        self.dropped |= revoked
        for member in revoked - running:
            del self.unfinished[member]

    def check_totals(self) -> None:
        running = {member for task in self.running for member in task.messages}
        waiting_sizes = [size for member, (_, size) in self.unfinished.items() if member not in running]
        assert self.schedule.size == len(self.unfinished)
        assert self.schedule.waiting_bytes == sum(waiting_sizes)


@pytest.mark.parametrize("first_seed", [0, 200])
def test_tasks_keep_key_order_and_lose_no_message(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + 200):
        model = Model(seed)
        events = [model.add, model.start, model.succeed, model.fail, model.revoke]
        for event in model.random.choices(events, weights=[3, 8, 3, 4, 1], k=80):
            event()
            model.check_totals()

        for _ in range(10 * model.count):
            model.start()
            model.succeed()
        assert model.unfinished == {}, seed
        assert model.schedule._busy_keys == set(), seed


def test_partial_batch_waits_from_the_time_that_a_worker_asks() -> None:
    schedule: Schedule[sl.Message] = Schedule(_key_hashes, max_records=3, max_wait=2.0)
    schedule.add([message(0)])
    assert schedule.next(10.0) is None

    schedule.add([message(1)])
    assert schedule.next(11.0) is None
    assert schedule.seconds_until_due(11.0) == 1.0
    assert offsets(schedule.next(12.0)) == [0, 1]
    assert schedule.seconds_until_due(12.0) is None


def test_messages_of_a_running_key_do_not_fill_a_batch() -> None:
    schedule: Schedule[sl.Message] = Schedule(_key_hashes, max_records=2, max_wait=2.0)
    schedule.add([message(offset, key) for offset, key in enumerate("aaaab")])
    assert offsets(schedule.next(0.0)) == [0, 1]
    assert schedule.next(0.0) is None


def test_overdue_message_is_repeated_after_an_earlier_message_of_its_key() -> None:
    schedule: Schedule[sl.Message] = Schedule(_key_hashes, max_records=2)
    earlier, first, second = message(0, "a"), message(1, "a"), message(2, "b")
    key_a, key_b = _key_hashes([first, second])
    schedule.add([first, second])
    task = schedule.next(0.0)
    overdue = Overdue()
    for running in schedule.drop(lambda _: True):
        overdue.add(running)

    assert overdue.claim(earlier, key_a) is None
    assert overdue.claim(first, key_a) is None
    assert overdue.claim(second, key_b) is task


def test_equal_keys_in_different_topics_do_not_wait_for_each_other() -> None:
    schedule: Schedule[sl.Message] = Schedule(_key_hashes)
    schedule.add([message(0, "a"), sl.Message("refunds", 0, 1, key="a")])
    assert offsets(schedule.next(0.0)) == [0]
    assert offsets(schedule.next(0.0)) == [1]
