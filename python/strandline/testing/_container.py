"""A broker with the methods of `KafkaContainer` and `RedpandaContainer` in testcontainers."""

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

    from typing_extensions import Self

_HOST = "127.0.0.1"
# These keys describe the inside of a container: its addresses, its folders and its place in a quorum.
_OF_A_CONTAINER = (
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
    """A broker in this process, with the methods that tests call on the `KafkaContainer` of testcontainers.

    It has a schema registry, and its data is deleted by `stop`. Like Apache Kafka, it answers the metadata request that
    creates a topic with UNKNOWN_TOPIC_OR_PARTITION.

    Parameters
    ----------
    image : str, optional
        It has no effect.
    port : int, default 9093
        The port "in the container", for `with_bind_ports` and `get_exposed_port`. Clients get a free port.
    listener_name : str, default "PLAINTEXT"
        The name of the clients' listener, for variables such as `KAFKA_LISTENER_NAME_...`.
    security_protocol : str, default "PLAINTEXT"
        The protocol of that listener.
    **docker
        Options for Docker. Only `env`, a dict of variables, has an effect.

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
        """Describe the broker; `start` starts it."""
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
        """Set a variable of Kafka's image for the next start. Those for addresses, folders and ids have no effect.

        Parameters
        ----------
        key : str
            The name of the variable, such as `KAFKA_NUM_PARTITIONS`.
        value : str, int or bool
            Its value.
        """
        self.env[key] = str(value)
        return self

    def with_envs(self, **variables: object) -> Self:
        """Set several variables for the next start.

        Parameters
        ----------
        **variables
            The variables, as in `with_env`.
        """
        for key, value in variables.items():
            self.with_env(key, value)
        return self

    def with_env_file(self, env_file: str | PathLike[str]) -> Self:
        """Set the variables of a file for the next start. This needs python-dotenv, as testcontainers does.

        Parameters
        ----------
        env_file : str or path
            The file, with a line `KEY=VALUE` for each variable.
        """
        try:
            dotenv = import_module("dotenv")
        except ImportError as error:
            raise ImportError("with_env_file needs python-dotenv: pip install python-dotenv") from error
        return self.with_envs(**dotenv.dotenv_values(env_file))

    def with_cluster_id(self, cluster_id: str) -> Self:
        """Set the id of the cluster for the next start.

        Parameters
        ----------
        cluster_id : str
            The id that clients see; by default a random one.
        """
        self.cluster_id = cluster_id
        return self

    def with_exposed_ports(self, *ports: int | str) -> Self:
        """Return the container: the ports of the broker and of the registry are always exposed.

        Parameters
        ----------
        *ports : int or str
            They have no effect.
        """
        return self

    def with_bind_ports(self, container: int | str, host: int | str | None = None) -> Self:
        """Listen on a fixed port.

        Parameters
        ----------
        container : int or str
            The port in the container. Only `port` has an effect.
        host : int, optional
            The port for clients; by default a free one.
        """
        if str(container).removesuffix("/tcp") == str(self.port):
            self._host_port = int(host or 0)
        return self

    def with_name(self, name: str) -> Self:
        """Return the container.

        Parameters
        ----------
        name : str
            It has no effect.
        """
        return self

    def with_kraft(self) -> Self:
        """Return the container: its broker never needs ZooKeeper."""
        self.kraft_enabled = True
        return self

    def with_kwargs(self, **docker: Any) -> Self:
        """Return the container.

        Parameters
        ----------
        **docker
            Options for Docker, which have no effect.
        """
        return self

    def with_tmpfs_mount(self, container_path: str, size: str | None = None) -> Self:
        """Return the container: its data is temporary anyway.

        Parameters
        ----------
        container_path, size : str
            They have no effect.
        """
        return self

    def maybe_emulate_amd64(self) -> Self:
        """Return the container: its broker needs no emulation."""
        return self

    def waiting_for(self, strategy: object) -> Self:
        """Return the container.

        Parameters
        ----------
        strategy
            It has no effect, because the broker answers when `start` returns.
        """
        return self

    def reload(self) -> None:
        """Do nothing, because `status` is always current."""

    @property
    def status(self) -> str:
        """Whether the broker is "running" or "not_started"."""
        return "not_started" if self._cluster is None else "running"

    def start(self, timeout: float | None = None) -> Self:
        """Start the broker, unless it runs. It answers when this returns.

        Parameters
        ----------
        timeout : float, optional
            It has no effect, because a start takes milliseconds.
        """
        if self._cluster is None:
            pairs, topics = _read_image_variables(self.env)
            config = {"auto.create.topics.wait": "false"}
            config |= {key: value for key, value in pairs if not key.startswith(_OF_A_CONTAINER)}
            # The registry and the broker itself use a listener without authentication.
            config["listeners"] = f"{self._listener}://{_HOST}:{self._host_port},STRANDLINE://{_HOST}:0"
            config["inter.broker.listener.name"] = "STRANDLINE"
            config["listener.security.protocol.map"] += ",STRANDLINE:PLAINTEXT"
            self._cluster = Cluster(self._data_dir(), schema_registry=True, config=config)
            for name, partitions, configs in topics:
                self._cluster.create_topic(name, partitions, config=configs)
        return self

    def _data_dir(self) -> Path | None:
        """Return a temporary data dir that is formatted with `cluster_id`, if that is set."""
        if self.cluster_id is None:
            return None
        folder = Path(self._closing.enter_context(TemporaryDirectory(prefix="strandline-")))
        (folder / "meta.properties").write_text(f"version=1\nnode.id=1\ncluster.id={self.cluster_id}\n")
        return folder

    def stop(self, force: bool = True, delete_volume: bool = True) -> None:
        """Stop the broker, and delete its data.

        Parameters
        ----------
        force, delete_volume : bool
            They have no effect.
        """
        cluster, self._cluster = self._cluster, None
        with self._closing:
            if cluster is not None:
                cluster.close()

    @property
    def cluster(self) -> Cluster:
        """The running `strandline.Cluster`, for its faults, scans and clients."""
        if self._cluster is None:
            raise ClosedError("the KafkaContainer does not run: call start(), or use it in a with block")
        return self._cluster

    def get_bootstrap_server(self) -> str:
        """Return `host:port`, for any Kafka client."""
        return self.cluster.bootstrap_servers

    def get_schema_registry_address(self) -> str:
        """Return the URL of the schema registry."""
        return self.cluster.schema_registry_url

    def get_container_host_ip(self) -> str:
        """Return the host of the broker and of the registry."""
        return _HOST

    def get_exposed_port(self, port: int) -> int:
        """Return the port that stands for one in the container.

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
    """A `KafkaContainer` with the ports of testcontainers' `RedpandaContainer`.

    Parameters
    ----------
    image : str, optional
        It has no effect.
    **docker
        As for `KafkaContainer`.
    """

    __module__ = "strandline.testing"

    redpanda_port = 9092
    """The port of the broker "in the container"."""
    schema_registry_port = 8081
    """The port of the schema registry "in the container"."""

    def __init__(self, image: str | None = None, **docker: Any) -> None:
        """Describe the broker; `start` starts it."""
        super().__init__(image, self.redpanda_port, **docker)
