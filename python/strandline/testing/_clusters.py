"""Test cluster configurations, and the pool that shares clusters between tests."""

from __future__ import annotations

import hashlib
import inspect
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from strandline._base.system import locked
from strandline._strandline import Cluster
from strandline.errors import ClosedError
from strandline.testing._health import is_open
from strandline.testing._seeds import fill

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from pathlib import Path
    from types import TracebackType
    from typing import Self

    from strandline.types import Acl


@dataclass(frozen=True)
class ClusterSpec:
    """The configuration of a test cluster. Tests with equal specs share a cluster."""

    config: tuple[tuple[str, Any], ...] = ()
    """Broker configs as `(name, value)` pairs, using Kafka's dotted names."""
    clock: Literal["system", "manual"] = "system"
    """Whether to use the system clock or a manual clock that the test advances."""
    tls: bool = False
    """Whether connections use TLS."""
    users: tuple[tuple[str, str], ...] = ()
    """Users as `(name, password)` pairs. If empty, authentication is disabled."""
    acls: tuple[Acl, ...] | None = None
    """Permissions granted to the users. `None` allows everything."""
    seed: Callable[[Cluster], object] | None = None
    """A function that populates the cluster. It runs once, and each test gets a fork of the result."""
    brokers: int = 1
    """The number of brokers."""

    def start(self, from_snapshot: Path | None = None) -> Cluster:
        """Start a cluster with this configuration and a schema registry, without calling `seed`.

        Parameters
        ----------
        from_snapshot : Path, optional
            Snapshot to start from.

        Returns
        -------
        Cluster
            The running cluster.
        """
        return Cluster(
            from_snapshot=from_snapshot,
            brokers=self.brokers,
            config=dict(self.config),
            clock=self.clock,
            tls=self.tls,
            users=dict(self.users),
            acls=self.acls,
            schema_registry=True,
        )

    def but(
        self,
        config: Mapping[str, Any],
        clock: Literal["system", "manual"] | None = None,
        tls: bool | None = None,
        users: Mapping[str, str] | None = None,
        acls: Iterable[Acl] | None = None,
        seed: Callable[[Cluster], object] | None = None,
        brokers: int | None = None,
    ) -> ClusterSpec:
        """Copy the spec, overriding the given settings.

        Parameters
        ----------
        config : dict
            Broker configs to add or override, using Kafka's dotted names.
        clock : {"system", "manual"}, optional
            Clock to use.
        tls : bool, optional
            Whether connections use TLS.
        users : dict of str to str, optional
            Usernames mapped to passwords.
        acls : list of Acl, optional
            Permissions to grant to the users.
        seed : callable, optional
            Function that populates the cluster.
        brokers : int, optional
            Number of brokers.

        Returns
        -------
        ClusterSpec
            The new spec. Omitted settings keep their current values.
        """
        return ClusterSpec(
            tuple(sorted({**dict(self.config), **config}.items())),
            clock or self.clock,
            self.tls if tls is None else tls,
            self.users if users is None else tuple(sorted(users.items())),
            self.acls if acls is None else tuple(acls),
            seed or self.seed,
            self.brokers if brokers is None else brokers,
        )


class _RunningCluster(NamedTuple):
    spec: ClusterSpec
    cluster: Cluster


class Clusters:
    """A pool of clusters for a test session. Each cluster starts on first use.

    Parameters
    ----------
    shared : Path, optional
        Directory shared between worker processes, so that each seed function runs only once across all
        of them.
    """

    def __init__(self, shared: Path | None = None) -> None:
        """Create an empty set of clusters."""
        self._running: list[_RunningCluster] = []
        self._shared = shared
        # An externally owned cluster that is healed with the others, but not closed by this pool.
        self._external_clusters: list[Cluster] = []

    def _watch(self, cluster: Cluster) -> None:
        self._external_clusters = [cluster]

    def _all_clusters(self) -> list[Cluster]:
        return [*self._external_clusters, *(cluster for _, cluster in self._running)]

    def running(self, spec: ClusterSpec) -> Cluster | None:
        """Return the running cluster for a spec, or `None` if there is none.

        Parameters
        ----------
        spec : ClusterSpec
            Configuration of the cluster to look up.
        """
        return next((cluster for known, cluster in self._running if known == spec and is_open(cluster)), None)

    def get(self, spec: ClusterSpec) -> Cluster:
        """Return the cluster for a spec, starting it if necessary.

        Parameters
        ----------
        spec : ClusterSpec
            Cluster configuration.
        """
        cluster = self.running(spec)
        if cluster is None:
            cluster = spec.start()
            self._running.append(_RunningCluster(spec, cluster))
        return cluster

    def copy(self, spec: ClusterSpec, name: str | None = None) -> Cluster:
        """Fork a seeded cluster, running its seed function first if necessary.

        Parameters
        ----------
        spec : ClusterSpec
            Cluster configuration, which must include a `seed`.
        name : str, optional
            Name that identifies the seed across worker processes. Defaults to the function's qualified name,
            which is the same for all closures from one factory. A seed callable without a name runs once per
            process.

        Returns
        -------
        Cluster
            A new fork, which the caller must close.
        """
        seeded = self.running(spec)
        if seeded is None:
            seeded = self._start_seeded(spec, name)
            self._running.append(_RunningCluster(spec, seeded))
        return seeded.fork()

    def _start_seeded(self, spec: ClusterSpec, name: str | None) -> Cluster:
        """Start a cluster with the spec's seed data. Processes that share a directory run a named seed only once."""
        assert spec.seed is not None
        if name is None and inspect.isfunction(spec.seed):
            name = f"{spec.seed.__module__}.{spec.seed.__qualname__}"

        if self._shared is None or name is None:
            cluster = spec.start()
            try:
                fill(cluster, spec.seed)
            except BaseException:
                cluster.close()
                raise
            return cluster

        # The first process seeds a cluster, and the others wait for its snapshot.
        identity = f"{name} {replace(spec, seed=None)}"
        snapshot = self._shared / hashlib.sha256(identity.encode()).hexdigest()[:16]
        self._shared.mkdir(parents=True, exist_ok=True)
        with locked(snapshot.with_suffix(".lock")):
            if not snapshot.exists():
                with spec.start() as cluster:
                    fill(cluster, spec.seed)
                    cluster.snapshot(snapshot)
        return spec.start(from_snapshot=snapshot)

    def stop(self, spec: ClusterSpec) -> None:
        """Stop the cluster for a spec, if it is running.

        Parameters
        ----------
        spec : ClusterSpec
            Configuration of the cluster to stop.
        """
        cluster = self.running(spec)
        if cluster is not None:
            self._running.remove(_RunningCluster(spec, cluster))
            cluster.close()

    def are_up(self) -> bool:
        """Return whether every broker in every open cluster is running and not paused."""
        for cluster in self._all_clusters():
            with suppress(ClosedError):
                # This raises for a closed cluster, whose brokers count as stopped.
                cluster.admin()
                if any(broker.state != "running" for broker in cluster.brokers):
                    return False
        return True

    def heal(self) -> None:
        """Clear all faults in the open clusters, and wait for stopped brokers to recover."""
        were_up = self.are_up()
        for cluster in self._all_clusters():
            with suppress(ClosedError):
                cluster.heal()
                if not were_up:
                    cluster.wait_healthy()

    def close(self) -> None:
        """Stop all clusters."""
        while self._running:
            _, cluster = self._running.pop()
            cluster.close()

    def __enter__(self) -> Self:
        """Return the object itself."""
        return self

    def __exit__(self, *_exception: type[BaseException] | BaseException | TracebackType | None) -> None:
        """Stop all clusters."""
        self.close()
