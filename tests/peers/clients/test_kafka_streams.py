"""Tests with Kafka Streams word count applications whose process is killed mid-stream."""

import subprocess
from collections import defaultdict
from collections.abc import Callable

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient

from support.compare import Transcript, side_by_side_in_soak
from support.soak import TIMES
from support.tools import Tools, result
from support.topics import at, create
from support.waiting import until

WORDS = ["alpha", "beta", "gamma", "delta"]
# The process is killed mid-stream once, or more often in `make soak`.
ROUNDS = 1 + TIMES
LINES = 50
# The word count applications, with each one's processing guarantee and group protocol. With the `streams` protocol, the
# broker assigns the tasks.
ONCE, LEAST, GROUP = "streams-once", "streams-least", "streams-group"
COUNTS = {
    ONCE: ("exactly_once_v2", "classic"),
    LEAST: ("at_least_once", "classic"),
    GROUP: ("exactly_once_v2", "streams"),
}


def run_word_counts(bootstrap: str, tools: Tools) -> dict[str, dict[str, list[int]]]:
    """Run the word counts, killing the process midway through every round except the last.

    Returns the sequence of counts emitted for each word, by application.
    """
    create(bootstrap, "streams-lines", 2)
    for name in COUNTS:
        create(bootstrap, f"{name}-counts", 2)
    state_dir = tools.scratch(f"streams-{bootstrap.rpartition(':')[2]}")
    producer = Producer(at(bootstrap))
    settings = {"group.id": "streams-reader", "auto.offset.reset": "earliest", "isolation.level": "read_committed"}
    reader = Consumer({**at(bootstrap), **settings})
    reader.subscribe([f"{name}-counts" for name in COUNTS])
    counts: dict[str, dict[str, list[int]]] = {name: defaultdict(list) for name in COUNTS}

    def read_until(ready: Callable[[], bool]) -> None:
        while not ready():
            # Allow time for JVM startup and a rebalance before the first count arrives.
            message = reader.poll(200)
            assert message is not None, f"the counts are {counts}"
            assert message.error() is None, message.error()
            name = message.topic().removesuffix("-counts")
            counts[name][message.key().decode()].append(int(message.value()))

    def all_reached(total: int) -> bool:
        return all(found[word] and max(found[word]) >= total for found in counts.values() for word in WORDS)

    applications = [argument for name, options in COUNTS.items() for argument in (name, *options)]
    for number in range(ROUNDS):
        command = tools.program("WordCount", bootstrap, str(state_dir), *applications)
        with state_dir.with_suffix(f".{number}.log").open("wb") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            for line in range(LINES):
                producer.produce("streams-lines", " ".join(WORDS), partition=line % 2)
            assert producer.flush(60) == 0
            last = number == ROUNDS - 1
            # Except in the last round, kill the process as soon as it has made some progress.
            read_until(lambda total=number * LINES + (LINES if last else 1): all_reached(total))
        finally:
            process.kill()
            process.wait()
    reader.close()
    return counts


@pytest.mark.soak
@side_by_side_in_soak
def test_killed_word_counts_count_each_word_as_guaranteed(bootstrap: str, tools: Tools, side: str) -> Transcript:
    # The killed process's tasks are reassigned only after its session expires. Apache Kafka needs a longer timeout: on
    # a busy machine it can evict a live member after 1.5 s, which shuts down the application.
    session_timeout = f"streams.session.timeout.ms={6000 if side == 'kafka' else 1500}"
    group = ("--entity-type", "groups", "--entity-name", GROUP, "--add-config", session_timeout)
    tools.java("configs", "--bootstrap-server", bootstrap, "--alter", *group).ok()
    counts = run_word_counts(bootstrap, tools)

    def groups(*args: str) -> tuple[int, list[str]]:
        return result(tools.java("streams-groups", "--bootstrap-server", bootstrap, *args))

    listed = tools.java("streams-groups", "--bootstrap-server", bootstrap, "--list").ok().lines
    until("the group is empty", lambda: "Empty" in " ".join(groups("--describe", "--group", GROUP, "--state")[1]))
    expected_counts = list(range(1, ROUNDS * LINES + 1))
    return {
        "each word once": {name: [counts[name][word] == expected_counts for word in WORDS] for name in (ONCE, GROUP)},
        "no word missed": [max(counts[LEAST][word]) >= expected_counts[-1] for word in WORDS],
        "listed": GROUP in listed,
        "internal topics": sorted(topic for topic in AdminClient(at(bootstrap)).list_topics().topics if GROUP in topic),
        "state": groups("--describe", "--group", GROUP, "--state"),
        "offsets": groups("--describe", "--group", GROUP),
        "delete": groups("--delete", "--group", GROUP),
        "describe what is not": groups("--describe", "--group", GROUP),
    }
