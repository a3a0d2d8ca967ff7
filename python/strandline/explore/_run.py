"""The `Run` object, which tells the program and the test's callbacks where a run's cluster and directory are."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from strandline._strandline import connect
from strandline.explore._traffic import EXPLORER

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import Message

_STYLES = ("strandline", "aiokafka", "kafka-python")
_BACKOFFS = {"retry_backoff_ms": 20, "reconnect_backoff_ms": 20}


class Run:
    """The environment for one run of a program: a fork of the cluster and an empty directory.

    `explore` and `replay` create this object and pass it to your functions. Its client configs shorten
    timers and start new groups at the earliest offset. They keep the client's defaults for auto-commit,
    acknowledgements and idempotence.

    Parameters
    ----------
    bootstrap_servers : str
        Address of the run's cluster.
    folder : Path
        Directory for the program's files.
    schema_registry_url : str, optional
        URL of the cluster's schema registry.
    is_stopping : callable, optional
        Function that supplies the value of `stopping`.

    Attributes
    ----------
    bootstrap_servers : str
        Address that the program should connect to.
    folder : Path
        Directory that persists across program restarts and is deleted after the run.
    schema_registry_url : str or None
        Schema registry URL, or `None` if the cluster has no registry.
    """

    def __init__(
        self,
        bootstrap_servers: str,
        folder: Path,
        schema_registry_url: str | None = None,
        is_stopping: Callable[[], bool] = bool,
    ) -> None:
        """Create the run environment. This is called by the explorer."""
        self.bootstrap_servers = bootstrap_servers
        self.folder = Path(folder)
        self.schema_registry_url = schema_registry_url
        self._is_stopping = is_stopping

    @property
    def stopping(self) -> bool:
        """Whether the program should shut down gracefully. A program that never checks this receives SIGTERM."""
        return self._is_stopping()

    @property
    def config(self) -> dict[str, Any]:
        """A confluent-kafka consumer config. Producers also accept it, and log the settings that they ignore."""
        return self.consumer_config("librdkafka")

    def consumer_config(self, style: Literal["librdkafka", "strandline", "aiokafka", "kafka-python"]) -> dict[str, Any]:
        """Return a consumer config for this run, without a group ID.

        Parameters
        ----------
        style : {"librdkafka", "strandline", "aiokafka", "kafka-python"}
            Client library. Pass the result to confluent-kafka as a dict, and to the others as keyword
            arguments.
        """
        if style == "librdkafka":
            # librdkafka rejects heartbeat.interval.ms with group.protocol=consumer, so it is not shortened.
            timers = {"auto.commit.interval.ms": 50, "fetch.wait.max.ms": 50, "fetch.error.backoff.ms": 20}
            return {**self.producer_config(style), **timers, "auto.offset.reset": "earliest"}
        timers = {"auto_commit_interval_ms": 50, "fetch_max_wait_ms": 50, "heartbeat_interval_ms": 200}
        return {**self.producer_config(style), **timers, "auto_offset_reset": "earliest"}

    def producer_config(self, style: Literal["librdkafka", "strandline", "aiokafka", "kafka-python"]) -> dict[str, Any]:
        """Return a producer config for this run.

        Parameters
        ----------
        style : {"librdkafka", "strandline", "aiokafka", "kafka-python"}
            Client library. Pass the result to confluent-kafka as a dict, and to the others as keyword
            arguments.
        """
        if style == "librdkafka":
            config = {"bootstrap.servers": self.bootstrap_servers, "retry.backoff.ms": 20, "reconnect.backoff.ms": 20}
            # Since 2.10, librdkafka re-bootstraps when its only broker closes a connection, after which
            # send_offsets_to_transaction can hang. Earlier versions reject this key.
            library = sys.modules.get("confluent_kafka")
            if library is not None and library.libversion()[1] >= 0x020A0000:
                config["metadata.recovery.strategy"] = "none"
            return config

        if style not in _STYLES:
            raise ValueError(f"style is {style!r}: it must be one of librdkafka, {', '.join(_STYLES)}")
        backoffs = {"retry_backoff_ms": 20} if style == "aiokafka" else _BACKOFFS
        return {"bootstrap_servers": self.bootstrap_servers, **backoffs}

    def messages(self, topic: str) -> list[Message]:
        """Read all committed messages in a topic.

        Parameters
        ----------
        topic : str
            Topic name.

        Returns
        -------
        list of Message
            The messages, ordered by partition and offset. Empty if the topic does not exist.
        """
        return committed(self.bootstrap_servers, topic)

    def __repr__(self) -> str:
        """Show the address and the directory."""
        return f"<Run at {self.bootstrap_servers} in {self.folder}>"


def committed(bootstrap_servers: str, topic: str) -> list[Message]:
    """Return the committed records of a topic, ordered by partition and offset."""
    with connect(bootstrap_servers, client_id=EXPLORER) as client:
        if topic not in client.admin().list_topics(internal=True):
            return []
        with client.consumer(
            topic,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
            fetch_max_wait_ms=10,
            allow_auto_create_topics=False,
            stop_at_end=True,
        ) as consumer:
            return sorted(consumer, key=lambda message: (message.partition, message.offset))
