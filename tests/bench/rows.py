"""The rows of the tables that `run.py` writes."""

from openmessaging import HUNDRED, WORKLOADS
from report import Row

ROWS = [
    Row("consume cpu", "consume 1 KiB records, broker CPU", "s/GB"),
    Row("consume rate", "the same, throughput", "MB/s", more_is_better=True),
    Row("consume client", "the same, cores that the client itself kept busy", ""),
    Row("p50", "end to end at 1,000/s, p50", "ms"),
    Row("p99", "end to end at 1,000/s, p99", "ms"),
    Row("create", "{partitions:,} partitions: create", "s"),
    Row("clean", "{partitions:,} partitions: clean restart", "s"),
    Row("killed", "{partitions:,} partitions: restart after kill -9", "s"),
    Row("recovery", "restart after kill -9 with {log:.2g} GB of log", "s"),
]

FEATURE_ROWS = [
    Row("joined", "a consumer group with {members:,} members, ten partitions each: until it is stable", "s"),
    Row("idle memory", "{groups:,} consumer groups with one member, more memory", "MiB"),
    Row("idle cpu", "the same, broker CPU for heartbeats", "% of a core"),
    Row("transactions 100 rate", "transactions of 100 records, one after another", "1/s", more_is_better=True),
    Row("transactions 100 cpu", "the same, broker CPU for each", "ms"),
    Row("transactions 10000 rate", "transactions of 10,000 records", "1/s", more_is_better=True),
    Row("transactions 10000 cpu", "the same, broker CPU for each", "ms"),
    Row("tls produce cpu", "produce 1 KiB records over TLS, broker CPU", "s/GB"),
    Row("tls produce rate", "the same, throughput", "MB/s", more_is_better=True),
    Row("tls consume cpu", "consume 1 KiB records over TLS, broker CPU", "s/GB"),
    Row("tls consume rate", "the same, throughput", "MB/s", more_is_better=True),
    Row("handshakes rate", "TLS handshakes, one after another", "1/s", more_is_better=True),
    Row("handshakes cpu", "the same, broker CPU for each", "ms"),
    Row("acls few", "a Metadata request with 2 ACLs, broker CPU", "µs"),
    Row("acls many", "the same with {acls:,} more", "µs"),
]

QUEUE_ROWS = [
    Row("shared first", "a new share group: from its first heartbeat to its first record", "s"),
    Row("shared 1 rate", "a share group with one member, thousand records", "1/s", more_is_better=True),
    Row("shared 1 cpu", "the same, broker CPU for each record", "µs"),
    Row("shared 50 rate", "the same with 50 members, thousand records", "1/s", more_is_better=True),
    Row("shared 50 cpu", "the same, broker CPU for each record", "µs"),
    Row("workers loop", "our consumer, a handler that waits 10 ms, in a loop", "1/s", more_is_better=True),
    Row("workers process", "the same with 32 workers", "1/s", more_is_better=True),
]

# Three brokers, with all replicas in sync.
CLUSTER_ROWS = [
    Row("three start", "from nothing to a replicated record read back (ours: in this process)", "ms"),
    Row("three resident", "resident memory of the three then", "MiB"),
    Row("three p50", "end to end at 1,000/s, p50", "ms"),
    Row("three p99", "end to end at 1,000/s, p99", "ms"),
    Row("three killed", "leader killed (kill -9), default settings: longest gap between acknowledgements", "s"),
    Row("three killed inside", "the same in one process", "s"),
    Row(
        "three hung",
        "leader hangs (SIGSTOP), `socket.timeout.ms=1000`, metadata every 0.5 s: longest gap",
        "s",
    ),
    Row("three controller", "active controller killed: until another has made a topic", "s"),
    Row("three create", "{partitions:,} partitions: create, until all are led", "s"),
    Row("three led again", "{partitions:,} partitions, a broker killed: until all are led again", "s"),
    Row("three catch up", "a follower catches up {log:.2g} GB", "MB/s", more_is_better=True),
    Row("three plain copy", "the same bytes copied by `cp` just before", "MB/s", more_is_better=True),
    Row("three live alone", "a load of 1 KiB records, as fast as it goes, while no follower is behind", "MB/s"),
    Row("three live cost", "what the load loses of that while a follower catches up", "%"),
    Row("three catch up beside", "how fast that one catches up then", "MB/s", more_is_better=True),
    Row("three half cost", "what a load of half as much loses meanwhile", "%"),
    Row("three catch up beside half", "how fast that one catches up then", "MB/s", more_is_better=True),
]


def openmessaging_rows() -> list[Row]:
    """Return two rows for each workload and client, and one for a backlog."""
    rows = []
    names = [f"{workload.name}, java" for workload in WORKLOADS]
    names += [f"{workload.name}, librdkafka" for workload in WORKLOADS if workload.partitions == 1]
    for name in [*names, f"{HUNDRED}, librdkafka"]:
        rows.append(Row(f"{name} rate", name, "thousand/s", more_is_better=True))
        rows.append(Row(f"{name} cpu", "the same, CPU of all brokers for each record", "µs"))
    rows += [
        Row(
            "backlog",
            "a backlog of {backlog:.2g} GB is read while 20 MB/s are produced",
            "MB/s",
            more_is_better=True,
        ),
    ]
    return rows


# The rates of Python clients, in thousands of records a second: where the broker is, and the figure.
PYTHON_ROWS = [
    ("`send()` of 100 B records, broker in the same process", "strandline", "python send inside"),
    ("iterate a consumer, broker in the same process", "strandline", "python iterate inside"),
    ("`send()`, `strandline serve`", "strandline", "python send served"),
    ("iterate, `strandline serve`", "strandline", "python iterate served"),
    ("`send()`, Apache Kafka", "kafka", "python send served"),
    ("iterate, Apache Kafka", "kafka", "python iterate served"),
]

# The same for sends that are awaited together.
ASYNC_ROWS = [
    ("{awaited:,} sends awaited together, broker in the same process", "strandline", "asyncio inside"),
    ("the same in uvloop", "strandline", "uvloop inside"),
    ("the same, `strandline serve`", "strandline", "asyncio served"),
    ("the same, Apache Kafka", "kafka", "asyncio served"),
]


# Topics as tables: where the broker is, and the figure.
TABLE_ROWS = [
    ("cluster in this process to Arrow, 100 B, MB/s", "strandline", "inside arrow 100"),
    ("the same, 1 KiB, MB/s", "strandline", "inside arrow 1024"),
    ("the same as a stream, 100 B, MB/s", "strandline", "inside stream 100"),
    ("the same as a stream, 1 KiB, MB/s", "strandline", "inside stream 1024"),
    ("more memory of its own while it streams, 1 KiB, MiB", "strandline", "inside memory 1024"),
    ("to pyarrow's compute layout (`to_pyarrow`: a copy), 100 B, MB/s", "strandline", "inside pyarrow 100"),
    ("the same, 1 KiB, MB/s", "strandline", "inside pyarrow 1024"),
    ("to polars, 100 B, MB/s", "strandline", "inside polars 100"),
    ("to polars, 1 KiB, MB/s", "strandline", "inside polars 1024"),
    ("to pandas, 100 B, MB/s", "strandline", "inside pandas 100"),
    ("to pandas, 1 KiB, MB/s", "strandline", "inside pandas 1024"),
    ("`strandline serve` over TCP to Arrow, 100 B, MB/s", "strandline", "tcp read 100"),
    ("the same, 1 KiB, MB/s", "strandline", "tcp read 1024"),
    ("Apache Kafka to Arrow, 100 B, MB/s", "kafka", "tcp read 100"),
    ("the same, 1 KiB, MB/s", "kafka", "tcp read 1024"),
    ("JSON of 235 B to typed columns, million rows a second of a core", "strandline", "table json"),
    ("`send_table`, 100 B, batches of 128 KiB, million rows/s", "strandline", "table send"),
    ("the same with default settings, million rows/s", "strandline", "table send defaults"),
    ("`count()` of {counted:,} records, ms", "strandline", "table count"),
    ("pytest: cluster, topic, first record read back, ms", "strandline", "table first"),
    ("pytest: the same in each next test, ms", "strandline", "table next"),
]


# Values with schemas, beside a loop with the deserializers of confluent-kafka.
SCHEMA_ROWS = [
    ("Avro to polars, million rows/s", "strandline", "avro"),
    ("the same, two columns", "strandline", "avro two"),
    ("Protobuf to polars, million rows/s", "strandline", "protobuf"),
    ("the same, two columns", "strandline", "protobuf two"),
    ("JSON Schema to polars, million rows/s", "strandline", "json"),
    ("the same, two columns", "strandline", "json two"),
    ("polars to Avro, million rows/s", "strandline", "sent"),
    ("`send` of a dict as JSON, million/s of CPU", "strandline", "send json"),
    ("the same as Avro, beside the serializer alone", "strandline", "send avro"),
    ("the same as Protobuf", "strandline", "send protobuf"),
    ("registry with 10,000 schemas: start of the broker to the first answer, ms", "strandline", "start"),
    ("the same: a schema by its id, ms", "strandline", "lookup"),
]
