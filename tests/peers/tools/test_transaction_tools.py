"""Tests with Kafka's transaction tools: the transactional copier, killed mid-copy, and the log dump tool."""

import itertools
import re

from support.brokers import Broker
from support.compare import Transcript, side_by_side_in_soak
from support.log_files import dump, files_of
from support.tools import Tools
from support.topics import create, fill
from support.transactions import transactional, until_complete, values

RECORDS = 600


@side_by_side_in_soak
def test_a_killed_copier_copies_each_record_once(bootstrap: str, tools: Tools) -> Transcript:
    source, target = create(bootstrap, "copier-in"), create(bootstrap, "copier-out")
    fill(bootstrap, source, RECORDS)
    arguments = (
        *("--broker-list", bootstrap, "--input-topic", source, "--input-partition", "0", "--output-topic", target),
        *("--consumer-group", "copier", "--transactional-id", "copier", "--transaction-size", "20"),
        *("--enable-random-aborts", "--use-group-metadata"),
        # A copier killed after sending its offsets but before committing blocks its successor for this long, because
        # the successor fetches stable offsets before it aborts the open transaction.
        *("--transaction-timeout", "5000"),
    )
    for progress in (3, 6):
        with tools.running("transactional-copier", *arguments) as output:
            assert list(itertools.islice(output, progress))
    tools.java_alone("transactional-copier", *arguments).ok()
    until_complete(bootstrap, "copier")
    copied = [value for _, value in values(bootstrap, target, "read_committed")[:-1]]
    return copied == [f"v{n}" for n in range(RECORDS)]


@side_by_side_in_soak
def test_the_dump_tool_reads_markers_and_the_log_of_transactions(broker: Broker, tools: Tools) -> Transcript:
    topic = create(broker.bootstrap, "txn-dump")
    producer = transactional(broker.bootstrap, "txn-dump")
    for committed in (True, False):
        producer.begin_transaction()
        producer.produce(topic, "value", partition=0)
        assert producer.flush(60) == 0
        if committed:
            producer.commit_transaction(60)
        else:
            producer.abort_transaction(60)
    # Initializing a new producer waits until the last marker has been written.
    transactional(broker.bootstrap, "txn-dump")
    records = dump(tools, *files_of(broker, topic, ".log"), options=("--print-data-log",))
    markers = re.findall(r"endTxnMarker: (\w+)", "\n".join(records))
    logs = [path for path in broker.data_dir.glob("__transaction_state-*/*.log") if path.stat().st_size]
    states = dump(tools, *logs, options=("--transaction-log-decoder",))
    own = "\n".join(line for line in states if '"txn-dump"' in line)
    assert markers == ["COMMIT", "ABORT"]
    return [markers, re.findall(r'"transactionStatus":"(\w+)"', own)]
