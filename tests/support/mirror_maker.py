"""Runs MirrorMaker 2 with the rollback settings from the migration guide."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from support.brokers import JARS, JAVA, SHORT_JVM, Missing, properties
from support.manual import DOCS, blocks

_JARS = JARS.with_name("mirror-maker")
# MirrorMaker's internal topics default to three replicas, but the tests use one broker.
_OWN_TOPICS = "checkpoints.topic", "heartbeats.topic", "offset-syncs.topic", "offset.storage", "status.storage"
_ONE_REPLICA = {f"{topic}.replication.factor": "1" for topic in (*_OWN_TOPICS, "config.storage")}


@contextmanager
def mirror_maker(
    directory: Path, source: str, target: str, topics: str, jvm: Sequence[str] = ("-Xmx512M", *SHORT_JVM)
) -> Iterator[subprocess.Popen[bytes]]:
    """Replicate the topics that match a pattern for the duration of the block."""
    [guide] = [
        block.text for block in blocks(DOCS / "deployment/migrating-from-kafka.md") if block.title == "back.properties"
    ]
    overrides = {"here.bootstrap.servers": source, "kafka.bootstrap.servers": target, "here->kafka.topics": topics}
    (file := directory / "back.properties").write_text(
        guide + properties(overrides | _ONE_REPLICA | {"replication.factor": "1"})
    )
    log = directory / "mirror-maker.log"
    if not (_JARS / ".complete").exists():
        raise Missing("no jars of MirrorMaker 2 here: `make soak` and `make bench` fetch them with Maven")
    logging = f"-Dlog4j2.configurationFile={JAVA / 'log4j2.properties'}", f"-Dpeers.log={log}"
    command = ["java", *jvm, *logging, "-cp", f"{_JARS}/*", "org.apache.kafka.connect.mirror.MirrorMaker", str(file)]
    with (
        log.with_suffix(".out").open("ab") as output,
        subprocess.Popen(command, stdout=output, stderr=output) as process,
    ):
        try:
            yield process
        finally:
            process.kill()
