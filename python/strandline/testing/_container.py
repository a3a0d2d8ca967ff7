"""Embedded replacements for the `KafkaContainer` and `RedpandaContainer` classes of testcontainers."""

from __future__ import annotations

from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from strandline._strandline import Cluster, _read_image_variables
from strandline.errors import ClosedError

if TYPE_CHECKING:
    from os import PathLike
    from types import TracebackType
    from typing import Self

_HOST = "127.0.0.1"
# Prefixes of configs that apply only inside a container (addresses, directories and quorum roles), which are ignored.
_CONTAINER_ONLY_PREFIXES = (
    "advertised.listeners",
    "broker.id",
    "controller.",
    "inter.broker.listener.name",
    "listeners",
    "log.dir",
    "node.id",
    "process.roles",
)


class KafkaContainer:
    """An embedded replacement for testcontainers' `KafkaContainer` that does not need Docker.

    It includes a schema registry, and `stop` deletes its data. As in Apache Kafka, a metadata request
    that auto-creates a topic initially returns `UNKNOWN_TOPIC_OR_PARTITION`.

    Parameters
    ----------
    image : str, optional
        Docker image name. Ignored.
    port : int, default 9093
        Container-side port that identifies the broker in `with_bind_ports` and `get_exposed_port`. The
        broker actually listens on a free port.
    listener_name : str, default "PLAINTEXT"
        Name of the client listener, as used in `KAFKA_LISTENER_NAME_*` variables.
    security_protocol : str, default "PLAINTEXT"
        Security protocol of the client listener.
    **docker : object
        Docker options. All are ignored except `env`, a dict of environment variables.

    Examples
    --------
    >>> import strandline as sl
    >>> from strandline.testing import KafkaContainer
    >>> with KafkaContainer().with_env("KAFKA_NUM_PARTITIONS", 4) as kafka:
    ...     with sl.connect(kafka.get_bootstrap_server()) as client, client.producer() as producer:
    ...         print(producer.partitions_for("orders"))
    [0, 1, 2, 3]
    """

    __module__ = "strandline.testing"

    def __init__(
        self,
        image: str | None = None,
        port: int = 9093,
        *,
        listener_name: str = "PLAINTEXT",
        security_protocol: str = "PLAINTEXT",
        **docker: Any,
    ) -> None:
        """Configure the broker without starting it."""
        self.image = image
        self.port = port
        self.kraft_enabled = False
        self.cluster_id: str | None = None
        self.env = {"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": f"{listener_name}:{security_protocol}"}
        self.with_envs(**docker.get("env") or {})

        self._listener = listener_name
        self._host_port = 0
        self._cluster: Cluster | None = None
        self._closing = ExitStack()

    def with_env(self, key: str, value: object) -> Self:
        """Set a Kafka image environment variable, which takes effect at the next `start`.

        Variables that configure addresses, directories and node IDs are ignored.

        Parameters
        ----------
        key : str
            Variable name, such as `KAFKA_NUM_PARTITIONS`.
        value : str, int or bool
            Variable value.
        """
        self.env[key] = str(value)
        return self

    def with_envs(self, **variables: object) -> Self:
        """Set multiple environment variables, which take effect at the next `start`.

        Parameters
        ----------
        **variables : str, int or bool
            Variables to set, such as `KAFKA_NUM_PARTITIONS=4`.
        """
        for key, value in variables.items():
            self.with_env(key, value)
        return self

    def with_env_file(self, env_file: str | PathLike[str]) -> Self:
        """Load environment variables from a file for the next `start`. Requires python-dotenv.

        Parameters
        ----------
        env_file : str or path-like
            File with one `KEY=VALUE` line per variable.
        """
        try:
            dotenv = import_module("dotenv")
        except ImportError as error:
            raise ImportError("with_env_file needs python-dotenv: pip install python-dotenv") from error
        return self.with_envs(**dotenv.dotenv_values(env_file))

    def with_cluster_id(self, cluster_id: str) -> Self:
        """Set the cluster ID, which takes effect at the next `start`.

        Parameters
        ----------
        cluster_id : str
            ID to report to clients instead of a random one.
        """
        self.cluster_id = cluster_id
        return self

    def with_exposed_ports(self, *ports: int | str) -> Self:
        """Do nothing and return the container. Provided for compatibility with testcontainers.

        Parameters
        ----------
        *ports : int or str
            Ignored, because the broker and registry ports are always exposed.
        """
        return self

    def with_bind_ports(self, container: int | str, host: int | str | None = None) -> Self:
        """Listen on a fixed port.

        Parameters
        ----------
        container : int or str
            Container-side port. The call is ignored unless this is the broker's `port`.
        host : int or str, optional
            Port that clients connect to. Defaults to a free port.
        """
        if str(container).removesuffix("/tcp") == str(self.port):
            self._host_port = int(host or 0)
        return self

    def with_name(self, name: str) -> Self:
        """Do nothing and return the container. Provided for compatibility with testcontainers.

        Parameters
        ----------
        name : str
            Container name. Ignored.
        """
        return self

    def with_kraft(self) -> Self:
        """Return the container. The broker always runs without ZooKeeper."""
        self.kraft_enabled = True
        return self

    def with_kwargs(self, **docker: Any) -> Self:
        """Do nothing and return the container. Provided for compatibility with testcontainers.

        Parameters
        ----------
        **docker : object
            Docker options. Ignored.
        """
        return self

    def with_tmpfs_mount(self, container_path: str, size: str | None = None) -> Self:
        """Do nothing and return the container. Provided for compatibility with testcontainers.

        Parameters
        ----------
        container_path : str
            Mount point. Ignored, because the data is always temporary.
        size : str, optional
            Mount size. Ignored.
        """
        return self

    def maybe_emulate_amd64(self) -> Self:
        """Do nothing and return the container. Provided for compatibility with testcontainers."""
        return self

    def waiting_for(self, strategy: object) -> Self:
        """Do nothing and return the container. Provided for compatibility with testcontainers.

        Parameters
        ----------
        strategy : object
            Wait strategy. Ignored, because the broker is ready when `start` returns.
        """
        return self

    def reload(self) -> None:
        """Do nothing, because `status` is always current."""

    @property
    def status(self) -> str:
        """The container status: `"running"` or `"not_started"`."""
        return "not_started" if self._cluster is None else "running"

    def start(self, timeout: float | None = None) -> Self:
        """Start the broker if it is not running, and wait until it is ready.

        Parameters
        ----------
        timeout : float, optional
            Ignored, because startup takes milliseconds.
        """
        if self._cluster is None:
            pairs, topics = _read_image_variables(self.env)
            config = {"auto.create.topics.wait": "false"}
            config |= {key: value for key, value in pairs if not key.startswith(_CONTAINER_ONLY_PREFIXES)}
            # The registry and the broker itself use a listener without authentication.
            config["listeners"] = f"{self._listener}://{_HOST}:{self._host_port},STRANDLINE://{_HOST}:0"
            config["inter.broker.listener.name"] = "STRANDLINE"
            config["listener.security.protocol.map"] += ",STRANDLINE:PLAINTEXT"

            self._cluster = Cluster(self._data_dir(), schema_registry=True, config=config)
            for name, partitions, configs in topics:
                self._cluster.create_topic(name, partitions, config=configs)
        return self

    def _data_dir(self) -> Path | None:
        """Return a temporary data directory formatted with `cluster_id`, or `None` if no ID is set."""
        if self.cluster_id is None:
            return None
        directory = Path(self._closing.enter_context(TemporaryDirectory(prefix="strandline-")))
        (directory / "meta.properties").write_text(f"version=1\nnode.id=1\ncluster.id={self.cluster_id}\n")
        return directory

    def stop(self, force: bool = True, delete_volume: bool = True) -> None:
        """Stop the broker and delete its data.

        Parameters
        ----------
        force : bool, default True
            Ignored. The broker always shuts down gracefully.
        delete_volume : bool, default True
            Ignored. The data is always deleted.
        """
        cluster = self._cluster
        self._cluster = None
        with self._closing:
            if cluster is not None:
                cluster.close()

    @property
    def cluster(self) -> Cluster:
        """The underlying `strandline.Cluster`, for creating clients, scanning topics and injecting faults."""
        if self._cluster is None:
            raise ClosedError("the KafkaContainer is not running: call start(), or use it in a with block")
        return self._cluster

    def get_bootstrap_server(self) -> str:
        """Return the broker's `host:port` address."""
        return self.cluster.bootstrap_servers

    def get_schema_registry_address(self) -> str:
        """Return the URL of the schema registry."""
        return self.cluster.schema_registry_url

    def get_container_host_ip(self) -> str:
        """Return the IP address that the broker and schema registry listen on."""
        return _HOST

    def get_exposed_port(self, port: int) -> int:
        """Return the host port that corresponds to a container-side port.

        Parameters
        ----------
        port : int
            The broker's `port`, or 8081 for the schema registry.
        """
        addresses = {8081: self.get_schema_registry_address(), self.port: self.get_bootstrap_server()}
        if port not in addresses:
            raise ValueError(f"port is {port}: it must be {self.port} for the broker, or 8081 for the schema registry")
        return int(addresses[port].rpartition(":")[2])

    def __enter__(self) -> Self:
        """Start the broker."""
        return self.start()

    def __exit__(self, *_exception: type[BaseException] | BaseException | TracebackType | None) -> None:
        """Stop the broker."""
        self.stop()


class RedpandaContainer(KafkaContainer):
    """An embedded replacement for testcontainers' `RedpandaContainer`.

    It behaves like `KafkaContainer`, but uses Redpanda's port numbers.

    Parameters
    ----------
    image : str, optional
        Docker image name. Ignored.
    **docker : object
        Docker options. All are ignored except `env`, a dict of environment variables.
    """

    __module__ = "strandline.testing"

    redpanda_port = 9092
    """The broker's container-side port."""
    schema_registry_port = 8081
    """The schema registry's container-side port."""

    def __init__(self, image: str | None = None, **docker: Any) -> None:
        """Configure the broker without starting it."""
        super().__init__(image, self.redpanda_port, **docker)
