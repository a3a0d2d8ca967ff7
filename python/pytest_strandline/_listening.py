"""The `strandline_listen` broker, which starts before the first `conftest.py` loads and lasts for the whole run.

The first pytest process starts the broker, and pytest-xdist workers find it through inherited environment variables.
Under `strandline serve --` on the same port, all processes use the existing broker instead.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, cast

import pytest

import strandline as sl
from pytest_strandline import _options
from strandline.testing import ClusterSpec
from strandline.testing._health import is_open

if TYPE_CHECKING:
    from strandline import Cluster

# Set to the `strandline_listen` value by the process that starts the broker.
_STARTED = "STRANDLINE_PYTEST_LISTEN"
# Set by `strandline serve --` to its broker's address.
_SERVED = "STRANDLINE_SERVED"


def _port(address: str) -> str:
    return address.rpartition(":")[2]


class Listening:
    """The broker at the fixed address, and the environment variables that point to it."""

    def __init__(self, config: pytest.Config, address: str) -> None:
        """Start the broker, unless a parent process has done so."""
        self.spec = ClusterSpec().but(_options.pairs(config, "strandline_config"))
        # `strandline serve` sets `_SERVED`, and a parent pytest process sets `_STARTED`.
        served = os.environ.get(_SERVED, "")
        is_served = bool(served) and _port(served) == _port(address)
        self.owns_cluster = not is_served and os.environ.get(_STARTED) != address

        self._address = address
        self._resources = ExitStack()
        self._cluster: Any = None
        config.add_cleanup(self._resources.close)

        if is_served and self.spec.config:
            message = (
                "strandline_config does not apply to a broker started by `strandline serve`: pass --override to "
                "that command"
            )
            config.issue_config_time_warning(pytest.PytestConfigWarning(message), stacklevel=2)

        if not self.owns_cluster:
            # Read the environment variables once, because a test may change them.
            self._address = served if is_served else os.environ["KAFKA_BOOTSTRAP_SERVERS"]
            self._registry_url = os.environ.get("SCHEMA_REGISTRY_URL")
            return

        try:
            self._address = self.cluster().bootstrap_servers
        except (OSError, sl.KafkaError) as error:
            raise pytest.UsageError(f"cannot start a broker at {address} (strandline_listen): {error}") from None
        self._registry_url = self.cluster().schema_registry_url

        patch = self._resources.enter_context(pytest.MonkeyPatch.context())
        patch.setenv(_STARTED, address)
        patch.setenv("KAFKA_BOOTSTRAP_SERVERS", self._address)
        patch.setenv("SCHEMA_REGISTRY_URL", self.registry)

    @property
    def registry(self) -> str:
        """The URL of the broker's schema registry."""
        if self._registry_url is None:
            option = "--override schema.registry.listener=http://127.0.0.1:8081"
            raise pytest.UsageError(
                f"the broker started by `strandline serve` has no schema registry: restart it with {option}"
            )
        return self._registry_url

    def running(self) -> Cluster | None:
        """Return the cluster if it is open, without starting it."""
        return cast("Cluster", self._cluster) if self._cluster is not None and is_open(self._cluster) else None

    def cluster(self) -> Cluster:
        """Return the cluster, or a `Client` with the methods that fixtures need if another process owns the broker."""
        if self.running() is None:
            self._cluster = self._resources.enter_context(self._start() if self.owns_cluster else self._connect())
        return cast("Cluster", self._cluster)

    def _start(self) -> Any:
        config = {"auto.create.topics.wait": False, **dict(self.spec.config)}
        if self._cluster is not None:
            # A test closed the previous cluster, so restart the registry at the same URL.
            config["schema.registry.listener"] = self.registry
        return sl.Cluster(listen=self._address, schema_registry=True, config=config)

    def _connect(self) -> Any:
        return sl.connect(self._address, schema_registry=self._registry_url)
