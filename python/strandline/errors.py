"""Exceptions raised by Strandline.

`StrandlineError` is the common base class. Job failures raise `JobError` or a subclass, and a message
that cannot be decoded raises `DecodeError`. Every other exception in this module is a `KafkaError`, with
`code`, `name` and `retriable` attributes. Each Kafka error code has its own class: for example,
`UNKNOWN_TOPIC_OR_PARTITION` raises `UnknownTopicOrPartitionError`.

Some classes also inherit from built-in exceptions. `RequestTimedOutError` is a `TimeoutError`,
`NetworkError` is a `ConnectionError`, and `InvalidConfigError` and `InvalidRequestError` both inherit from
`ValueError`.

Examples
--------
>>> import strandline as sl
>>> sl.errors.TopicAlreadyExistsError.code, sl.errors.TopicAlreadyExistsError.name
(36, 'TOPIC_ALREADY_EXISTS')
>>> sl.errors.NotLeaderOrFollowerError.retriable
True
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._strandline import _error_table

if TYPE_CHECKING:
    from strandline.types import SentTable


class StrandlineError(Exception):
    """Base class of `KafkaError`, `DecodeError`, `JobError` and `ExplorationError`."""


class KafkaError(StrandlineError):
    """Base class for errors returned by a broker or raised by the client."""

    code: int = -1
    """The Kafka error code, or -1 (`UNKNOWN_SERVER_ERROR`) if Kafka has no equivalent."""
    name: str = "UNKNOWN_SERVER_ERROR"
    """The Kafka error name."""
    retriable: bool = False
    """Whether retrying the call may succeed."""
    collateral: bool = False
    """Whether a record failed only because another record in its batch or transaction was rejected.

    The exception's class and message then describe that other record's error.
    """
    result: SentTable | None = None
    """If `send_table` raised because rows failed, its result, which lists those rows."""


# Built-in exceptions that these Kafka errors also inherit from.
_BUILTIN_BASES: dict[str, type[Exception]] = {
    "REQUEST_TIMED_OUT": TimeoutError,
    "NETWORK_EXCEPTION": ConnectionError,
    "INVALID_CONFIG": ValueError,
    "INVALID_REQUEST": ValueError,
}

# Exception classes by Kafka error code. The extension module looks them up here.
_BY_CODE: dict[int, type[KafkaError]] = {}


def _class_name(name: str) -> str:
    """Convert a Kafka error name to a class name: `TOPIC_ALREADY_EXISTS` becomes `TopicAlreadyExistsError`."""
    words = name.removesuffix("_ERROR").removesuffix("_EXCEPTION").split("_")
    return "".join(word.capitalize() for word in words) + "Error"


for _code, _name, _retriable, _meaning in _error_table():
    _builtin_bases = (_BUILTIN_BASES[_name],) if _name in _BUILTIN_BASES else ()
    _class = type(
        _class_name(_name),
        (KafkaError, *_builtin_bases),
        {
            "__doc__": f"{_name} ({_code}): {_meaning}",
            "__module__": __name__,
            "code": _code,
            "name": _name,
            "retriable": _retriable,
        },
    )
    _BY_CODE[_code] = globals()[_class.__name__] = _class
del _code, _name, _retriable, _meaning, _builtin_bases, _class


class BufferExhaustedError(_BY_CODE[7]):  # type: ignore[misc]
    """The producer's buffer stayed full for `max.block.ms`, because the cluster is not keeping up."""


class NoOffsetForPartitionError(_BY_CODE[1]):  # type: ignore[misc]
    """The committed offset is missing or out of range, and `auto.offset.reset` is `none`."""


class TlsError(KafkaError, ConnectionError):
    """The TLS handshake failed, for example because of a plaintext port, unknown CA or hostname mismatch."""


class SchemaRegistryError(KafkaError):
    """The schema registry rejected a request, for example because a schema is unknown or incompatible."""


class ClosedError(KafkaError):
    """The producer, consumer, client or cluster is already closed."""


class ClusterFailedError(ClosedError, _BY_CODE[56]):  # type: ignore[misc]
    """The client was closed because its embedded cluster failed, or its broker could not be taken over."""

    retriable = False


class ForkedError(KafkaError):
    """An object created before `os.fork()` was used in the child process. Create a new one in the child."""


class DecodeError(StrandlineError, ValueError):
    """A message's key or value is not valid JSON, or does not match its schema. Pass it to `reject_on`."""


class JobError(StrandlineError, RuntimeError):
    """A pipeline, view, export, sink, capture or mirror failed."""


class PipelineError(JobError):
    """A pipeline, sink or capture failed. Nothing from the current micro-batch was written."""


class MirrorError(JobError):
    """A mirror failed to connect, or to replicate or promote a topic.

    Parameters
    ----------
    message : str
        Description of the failure.
    topics : dict of str to str, optional
        Failure reason for each affected topic.
    """

    def __init__(self, message: str, topics: dict[str, str] | None = None) -> None:
        """Store the message and the per-topic failure reasons."""
        super().__init__(message)
        self.topics = topics or {}
        """The failure reason for each affected topic. Empty if a cluster was unreachable."""


__all__ = sorted(
    name for name, value in globals().items() if isinstance(value, type) and issubclass(value, StrandlineError)
)
