"""Resolves a test's settings from its `kafka` markers and the options in pyproject.toml."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from strandline.testing import ClusterSpec

# Marker arguments for which the nearest marker wins. Dict arguments (`config`, `topic_config`) are merged instead.
_SINGLE = ("fresh", "num_partitions", "clock", "tls", "users", "acls", "seed", "brokers")
_PYTEST_VERSION = getattr(pytest, "version_tuple", (6, 0))[:2]
# pytest 9 checks the types of native TOML values, and accepts union types from 9.2 on.
INT_OR_STRING: Any = int | str if _PYTEST_VERSION >= (9, 2) else None


def requested(node: pytest.Item) -> dict[str, Any]:
    """Merge the marker arguments from a test's parameters, function, class and module. The nearest marker wins."""
    values: dict[str, Any] = {"config": {}, "topic_config": {}, **dict.fromkeys(_SINGLE)}
    for marker in markers(node):
        arguments = marker.kwargs
        unknown = [f"{name}=" for name in arguments if name not in values] + [repr(value) for value in marker.args]
        if unknown:
            pytest.fail(
                f"{node.nodeid}: pytest.mark.kafka does not accept {', '.join(unknown)}: valid arguments are "
                f"fresh=True, brokers=n, config={{...}}, topic_config={{...}}, num_partitions=n, clock='manual', "
                f"tls=True, users={{...}}, acls=[...] and seed=function",
                pytrace=False,
            )

        # Nearer markers come first, so existing values take precedence.
        for name in ("config", "topic_config"):
            values[name] = {**arguments.get(name, {}), **values[name]}
        for name in _SINGLE:
            values[name] = arguments.get(name) if values[name] is None else values[name]
    return values


def markers(node: pytest.Item) -> list[pytest.Mark]:
    """Return the test's markers, nearest first. pytest itself lists parameter markers after function markers."""
    parameter_markers = (
        [marker for marker in node.callspec.marks if marker.name == "kafka"] if hasattr(node, "callspec") else []
    )
    return [*parameter_markers, *node.iter_markers("kafka")]


def is_own(item: pytest.Item) -> bool:
    """Return whether the test needs a dedicated cluster. Clusters with a manual clock or a seed are never shared."""
    is_fresh = requested(item)["fresh"]
    wanted = spec(item)
    if is_fresh is None:
        is_fresh = item.config.getini("strandline_fresh")
    return bool(is_fresh or wanted.clock == "manual" or wanted.seed)


def spec(item: pytest.Item) -> ClusterSpec:
    """Return the spec of the test's cluster."""
    from strandline.testing import ClusterSpec

    values = requested(item)
    marker_spec = ClusterSpec().but(
        pairs(item.config, "strandline_config") | values["config"],
        *(values[name] for name in ("clock", "tls", "users", "acls", "seed", "brokers")),
    )

    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    parameter = parameters.get("strandline_cluster", parameters.get("kafka_cluster"))
    # A project that overrides `kafka_cluster` may parametrize it with other types.
    if isinstance(parameter, dict):
        return marker_spec.but(parameter)
    return parameter if isinstance(parameter, ClusterSpec) else marker_spec


def first_user(wanted: ClusterSpec, session: pytest.Session) -> str | None:
    """Return the ID of the first test that uses the spec's seed, which identifies the seed across xdist workers."""
    for item in session.items:
        seeds = (marker.kwargs.get("seed") for marker in markers(item))
        if next(filter(None, seeds), None) == wanted.seed:
            return item.nodeid
    return None


def pairs(config: pytest.Config, option: str) -> dict[str, str]:
    """Parse an option that consists of KEY=VALUE lines."""
    settings = {}
    for line in config.getini(option):
        key, equals, value = line.partition("=")
        if not equals or not key.strip():
            pytest.fail(f"{option}: {line!r} is not KEY=VALUE", pytrace=False)
        settings[key.strip()] = value.strip()
    return settings


def partitions(config: pytest.Config) -> int:
    """Return the configured partition count for fixture topics."""
    option = "strandline_topic_partitions"
    try:
        text = str(config.getini(option))
    except TypeError:
        # pytest 9.0 and 9.1 have no public way to accept both 4 and "4".
        settings = vars(config).get("_inicfg") or vars(config)["inicfg"]
        text = str(settings[option].value)

    if not text.isdecimal() or int(text) < 1:
        pytest.fail(f"strandline_topic_partitions is {text!r}: it must be a positive integer", pytrace=False)
    return int(text)
