"""A Kafka-compatible event streaming system, written in Rust and installed as a single wheel.

There are four entry points:

- `Cluster()` starts an embedded broker in this process.
- `open_cluster("data")` starts or joins the broker of a persistent directory, as in a notebook.
- `connect("kafka.example:9092")` provides the same client APIs for any running Kafka cluster.
- `open_log("/var/lib/kafka")` reads topics directly from a stopped broker's data directory.

Pass Kafka configs as keyword arguments, with underscores instead of dots. For asyncio, use
`async_producer`, `async_consumer` and `async_admin`. Exceptions are defined in `strandline.errors`,
result types in `strandline.types`, and argument types in `strandline.typing`.

Examples
--------
>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     topic = cluster.create_topic("flights", num_partitions=4)
...     with cluster.producer(acks="all") as producer:
...         _ = producer.send("flights", key=b"UA", value=b"EWR-IAH")
...     for message in cluster.consumer("flights", start="earliest", stop_at_end=True):
...         print(message.key, message.value)
b'UA' b'EWR-IAH'

>>> import asyncio
>>> async def main():
...     async with sl.Cluster() as cluster, cluster.async_producer() as producer:
...         await asyncio.gather(*[producer.send("flights", carrier) for carrier in ("UA", "AA")])
...         async with cluster.async_consumer("flights", start="earliest", stop_at_end=True) as consumer:
...             return [message.value async for message in consumer]
>>> asyncio.run(main())
[b'UA', b'AA']
"""

import atexit as _atexit
from typing import TYPE_CHECKING

from strandline import errors, types
from strandline._base import advice as _advice, exit_hooks as _exit_hooks
from strandline._strandline import (
    Admin,
    AsyncAdmin,
    AsyncConsumer,
    AsyncDelivery,
    AsyncProducer,
    AsyncTransaction,
    Broker,
    Client,
    Clock,
    Cluster,
    Console,
    Consumer,
    DataDir,
    DataDirTopic,
    Delivery,
    Disk,
    Message,
    Network,
    Producer,
    QueueMessage,
    RecordMetadata,
    RequestFault,
    Topic,
    Transaction,
    __version__,
    connect,
    open_log,
)
from strandline.errors import JobError, KafkaError, MirrorError, PipelineError, StrandlineError
from strandline.group import Group
from strandline.queue import AsyncQueue, Queue
from strandline.results import Differences, Hits, Jobs, Metrics, Request, Requests
from strandline.scan import Scan, committed
from strandline.stream import Stream, merge
from strandline.types import ProcessResult, TopicPartition

# `atexit` runs hooks in reverse order, so this one immediately precedes the extension module's.
_atexit.register(_exit_hooks.run_before_close)

if TYPE_CHECKING:
    from strandline._directory.sharing import open_cluster
    from strandline._jobs.run import Run
    from strandline._jobs.status import JobStatus
    from strandline._schemas.protobuf_source import ProtobufSchema
    from strandline.export import Export, day, hour
    from strandline.mapping import AsyncTopicMapping, TopicMapping
    from strandline.mirror import Mirror, MirrorStatus
    from strandline.pipeline import Pipeline, PipelineStatus, rows, sessions, state, table
    from strandline.postgres import Capture, Sink
    from strandline.view import View, ViewRun, ViewStatus
else:
    # Lazily imported modules, and the names that each one provides.
    _LAZY = {
        "_directory.sharing": ("open_cluster",),
        "_jobs.run": ("Run",),
        "_jobs.status": ("JobStatus",),
        "_schemas.protobuf_source": ("ProtobufSchema",),
        "export": ("Export", "day", "hour"),
        "mapping": ("AsyncTopicMapping", "TopicMapping"),
        "mirror": ("Mirror", "MirrorStatus"),
        "pipeline": ("Pipeline", "PipelineStatus", "rows", "sessions", "state", "table"),
        "postgres": ("Capture", "Sink"),
        "view": ("View", "ViewRun", "ViewStatus"),
    }

    def __getattr__(name: str) -> object:
        """Import a name on first use, to keep `import strandline` fast."""
        from importlib import import_module

        for module, names in _LAZY.items():
            if name in names:
                return getattr(import_module(f"strandline.{module}"), name)
        raise AttributeError(
            f"module 'strandline' has no attribute {name!r}{_advice.hint('strandline', name)}", name=name
        )

    def __dir__() -> list[str]:
        """List the lazily imported names too."""
        return [*globals(), *(name for names in _LAZY.values() for name in names)]


__all__ = [
    "Admin",
    "AsyncAdmin",
    "AsyncConsumer",
    "AsyncDelivery",
    "AsyncProducer",
    "AsyncQueue",
    "AsyncTopicMapping",
    "AsyncTransaction",
    "Broker",
    "Capture",
    "Client",
    "Clock",
    "Cluster",
    "Console",
    "Consumer",
    "DataDir",
    "DataDirTopic",
    "Delivery",
    "Differences",
    "Disk",
    "Export",
    "Group",
    "Hits",
    "JobError",
    "JobStatus",
    "Jobs",
    "KafkaError",
    "Message",
    "Metrics",
    "Mirror",
    "MirrorError",
    "MirrorStatus",
    "Network",
    "Pipeline",
    "PipelineError",
    "PipelineStatus",
    "ProcessResult",
    "Producer",
    "ProtobufSchema",
    "Queue",
    "QueueMessage",
    "RecordMetadata",
    "Request",
    "RequestFault",
    "Requests",
    "Run",
    "Scan",
    "Sink",
    "StrandlineError",
    "Stream",
    "Topic",
    "TopicMapping",
    "TopicPartition",
    "Transaction",
    "View",
    "ViewRun",
    "ViewStatus",
    "__version__",
    "committed",
    "connect",
    "day",
    "errors",
    "hour",
    "merge",
    "open_cluster",
    "open_log",
    "rows",
    "sessions",
    "state",
    "table",
    "types",
]
