"""Kafka's errors, one exception each.

`StrandlineError` is the base of this package's errors. Besides `JobError` and its subclasses, every exception
here is a `KafkaError`, which has the error's ``code`` (Kafka's number), its ``name`` (Kafka's name) and whether it is
``retriable``: whether the same call may succeed later. The classes are created from the table of the wire protocol:
``UNKNOWN_TOPIC_OR_PARTITION`` is `UnknownTopicOrPartitionError`, ``KAFKA_STORAGE_ERROR`` is `KafkaStorageError`.

>>> import strandline as sl
>>> sl.errors.TopicAlreadyExistsError.code, sl.errors.TopicAlreadyExistsError.name
(36, 'TOPIC_ALREADY_EXISTS')
>>> sl.errors.NotLeaderOrFollowerError.retriable
True

A few also inherit from Python's exceptions: a timeout (`RequestTimedOutError`) is a ``TimeoutError``, a lost or refused
connection (`NetworkError`) a ``ConnectionError``, an invalid configuration or argument (`InvalidConfigError`,
`InvalidRequestError`) a ``ValueError``.
"""

from strandline._strandline import _error_table


class StrandlineError(Exception):
    """The base of `KafkaError`, `JobError` and `ExplorationError`."""


class KafkaError(StrandlineError):
    """The base of all errors that a Kafka cluster returns, or that occur in the client."""

    code: int = -1
    """Kafka's number for the error; -1 (UNKNOWN_SERVER_ERROR) where Kafka has none."""
    name: str = "UNKNOWN_SERVER_ERROR"
    """Kafka's name for the error."""
    retriable: bool = False
    """Whether the same call may succeed later."""


# Python's exceptions for the same errors.
_ALSO: dict[str, type[Exception]] = {
    "REQUEST_TIMED_OUT": TimeoutError,
    "NETWORK_EXCEPTION": ConnectionError,
    "INVALID_CONFIG": ValueError,
    "INVALID_REQUEST": ValueError,
}

# The exceptions by Kafka's number; the extension module looks them up here.
_BY_CODE: dict[int, type[KafkaError]] = {}


def _class_name(name: str) -> str:
    """Return Kafka's name in Python's spelling: `TOPIC_ALREADY_EXISTS` is `TopicAlreadyExistsError`."""
    words = name.removesuffix("_ERROR").removesuffix("_EXCEPTION").split("_")
    return "".join(word.capitalize() for word in words) + "Error"


for _code, _name, _retriable, _meaning in _error_table():
    _also = (_ALSO[_name],) if _name in _ALSO else ()
    _class = type(
        _class_name(_name),
        (KafkaError, *_also),
        {
            "__doc__": f"{_name} ({_code}): {_meaning}",
            "__module__": __name__,
            "code": _code,
            "name": _name,
            "retriable": _retriable,
        },
    )
    _BY_CODE[_code] = globals()[_class.__name__] = _class
del _code, _name, _retriable, _meaning, _also, _class


class BufferExhaustedError(_BY_CODE[7]):  # type: ignore[misc]
    """`buffer.memory` was used up for `max.block.ms`: the program sends faster than the cluster accepts records."""


class NoOffsetForPartitionError(_BY_CODE[1]):  # type: ignore[misc]
    """There is no committed offset to start from (or its record is gone), and `auto.offset.reset` is `none`."""


class TlsError(KafkaError, ConnectionError):
    """TLS with the broker is not possible: a port without TLS, an unknown CA, a wrong name. The message says which."""


class SchemaRegistryError(KafkaError):
    """The schema registry refused a request: a schema is unknown, or not compatible with earlier ones."""


class ClosedError(KafkaError):
    """The producer, consumer, client or cluster is already closed."""


class ForkedError(KafkaError):
    """The object was created before `os.fork()`, and this is the child process: create a new one here."""


class JobError(StrandlineError, RuntimeError):
    """A job cannot go on: a pipeline, a view, an export, a sink, a capture or a mirror."""


class PipelineError(JobError):
    """A pipeline, a sink or a capture cannot go on. Nothing of its current step was written."""


class MirrorError(JobError):
    """A mirror cannot connect, copy a topic or promote it."""

    def __init__(self, message: str, topics: dict[str, str] | None = None) -> None:
        """Create it with the sentence of each failed topic."""
        super().__init__(message)
        self.topics = topics or {}
        """Why each topic has failed; empty if a cluster cannot be reached."""


__all__ = sorted(
    name for name, value in globals().items() if isinstance(value, type) and issubclass(value, StrandlineError)
)
