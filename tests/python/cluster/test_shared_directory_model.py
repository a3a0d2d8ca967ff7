"""Model-based test of processes that share a data directory while they exit, crash, fork and call `chdir`."""

import random
import shutil
import sys
from collections import defaultdict
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import strandline as sl
from support.sharing import Sharer
from support.soak import IS_SOAK, TIMES
from support.waiting import until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs fork, and renames open directories")

PROCESSES = 3


class Model:
    """Tracks the processes, the records that the topic must contain, and the records that it may contain."""

    def __init__(self, seed: int, root: Path, stack: ExitStack) -> None:
        self.random = random.Random(seed)
        self.root = root
        self.stack = stack
        self.directory = root / "data"
        self.sent = 0
        self.acknowledged: set[str] = set()
        # Unflushed records by sender. An exited process keeps its entry, because its records may have been written.
        self.in_flight: defaultdict[Sharer, set[str]] = defaultdict(set)
        self.start_all()

    def start(self) -> Sharer:
        return self.stack.enter_context(closing(Sharer(self.directory)))

    def start_all(self) -> None:
        self.processes = [self.start() for _ in range(PROCESSES)]
        self.processes[0].run("client.create_topic('events', 2, exist_ok=True)")

    def new_value(self) -> str:
        self.sent += 1
        return str(self.sent)

    def send(self, process: Sharer) -> None:
        values = [self.new_value() for _ in range(self.random.randint(1, 20))]
        assert process.run(f"send(*{values})") is None
        self.in_flight[process].update(values)

    def flush(self, process: Sharer) -> None:
        assert process.run("flush()") is None
        self.acknowledged |= self.in_flight.pop(process, set())

    def fork(self, process: Sharer) -> None:
        value = self.new_value()
        assert process.run(f"fork({value!r})") is None
        self.acknowledged.add(value)

    def chdir(self, process: Sharer) -> None:
        elsewhere = self.root / "elsewhere"
        elsewhere.mkdir(exist_ok=True)
        process.run(f"os.chdir({str(elsewhere)!r})")

    def read(self, process: Sharer) -> None:
        self.check(process.run("read()"))

    def end(self, process: Sharer) -> None:
        """Terminate a process while all have records in flight. The survivors' records must still be delivered."""
        for sender in self.processes:
            self.send(sender)
        self.random.choice([process.exit, process.kill])()
        self.processes.remove(process)

        for survivor in self.processes:
            self.send(survivor)
        for survivor in self.processes:
            self.flush(survivor)
        self.processes.append(self.start())

    def end_owner(self, process: Sharer) -> None:
        self.read(process)
        owner = int((self.directory / ".lock").read_text())
        self.end(next(candidate for candidate in self.processes if candidate.process.pid == owner))

    def rename(self, process: Sharer) -> None:
        self.send(process)
        moved = self.directory.rename(self.root / f"data-{self.sent}")
        self.expect_failure()
        self.directory = moved
        self.start_all()

    def delete(self, process: Sharer) -> None:
        self.read(process)

        def is_deleted() -> bool:
            # Retry, because the broker may create new files until its lock file is deleted.
            shutil.rmtree(self.directory, ignore_errors=True)
            return not self.directory.exists()

        until("the directory is deleted", is_deleted)
        self.expect_failure()
        self.acknowledged.clear()
        self.in_flight.clear()
        self.start_all()

    def expect_failure(self) -> None:
        def all_have_failed() -> bool:
            results = [process.run("client.topics()") for process in self.processes]
            return all("was moved, replaced or deleted" in str(result) for result in results)

        until("every process reports the cause", all_have_failed)
        for process in self.processes:
            process.exit(may_lose_records=process in self.in_flight)
        assert not self.directory.exists()

    def check(self, values: list[str]) -> None:
        assert len(values) == len(set(values))
        assert self.acknowledged <= set(values)
        assert set(values) <= self.acknowledged.union(*self.in_flight.values())


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2 * TIMES if IS_SOAK else 1))
def test_every_acknowledged_record_is_read_once(tmp_path: Path, seed: int) -> None:
    with ExitStack() as stack:
        model = Model(seed, tmp_path, stack)
        steps = [model.send, model.flush, model.fork, model.chdir, model.read, model.end_owner] * 3
        steps += [model.end, model.rename, model.delete]
        model.random.shuffle(steps)
        for step in steps:
            print(step.__name__)
            step(model.random.choice(model.processes))
        for process in model.processes:
            model.flush(process)

    with sl.open_cluster(model.directory) as client:
        values = client.topic("events").scan().to_pyarrow()["value"].to_pylist()
    model.check([value.decode() for value in values])
    assert list((tmp_path / "elsewhere").iterdir()) == []
