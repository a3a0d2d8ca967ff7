"""HTML rendering for notebooks: shared helpers, and displays for messages and admin results.

All external data (names, keys and values) is escaped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import wait
from functools import partial
from html import escape
from typing import TYPE_CHECKING, Literal, NamedTuple

from strandline._base.background import in_background
from strandline._base.clock import monotonic
from strandline.errors import InvalidRequestError, KafkaError, RequestTimedOutError

if TYPE_CHECKING:
    from strandline._base.partitions import Partition
    from strandline._strandline import Console, Message
    from strandline.types import (
        Diagnosis,
        GroupDescription,
        PartitionStatus,
        TopicStatus,
    )


# Timeout for requests made to render notebook output, in seconds.
PATIENCE = 5.0
# Maximum number of rows to display in a table.
MAX_ROWS = 20


# Approximate number of bytes to display from a key or value.
_PREVIEW_BYTES = 200


def in_time[T](function: Callable[[], T]) -> T:
    """Call `function` with a short timeout suitable for a notebook, propagating any exception.

    Client calls block for a minute if no broker responds. After a timeout, the background thread keeps running until
    the call returns.
    """
    return start_timed(function)()


def start_timed[T](function: Callable[[], T]) -> Callable[[], T]:
    """Start `function` in the background, and return a function that waits for its result, as `in_time` does.

    The timeout starts with this call, so the timeouts of a display's concurrent parts do not add up.
    """
    timeout = PATIENCE
    deadline = monotonic() + timeout
    future = in_background(function)

    def result() -> T:
        if not wait([future], max(0, deadline - monotonic())).done:
            raise RequestTimedOutError(f"no answer within {timeout:g} s")
        return future.result()

    return result


def failure(action: str, error: Exception) -> str:
    """Render the reason why part of a display is missing."""
    return f"<div>Could not {action}: {escape(str(error))}</div>"


def page(summary: str, heads: Sequence[str], rows: Iterable[Sequence[object]], note: str = "") -> str:
    """Render a summary line, an optional note and the first `MAX_ROWS` rows as HTML."""
    rows = list(rows)
    content = f"<div>{escape(summary)}</div>"
    if note:
        content += f'<div style="white-space: pre-wrap; font-family: monospace">{escape(note)}</div>'
    if not rows:
        return content
    overflow = f"<div>and {len(rows) - MAX_ROWS:,} more</div>" if len(rows) > MAX_ROWS else ""
    return f"{content}{table(heads, rows[:MAX_ROWS])}{overflow}"


def table(heads: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Render rows as an HTML table, escaping every cell."""
    lines = ["".join(f"<th>{escape(head)}</th>" for head in heads)]
    lines += ["".join(f"<td>{escape(_text(cell))}</td>" for cell in row) for row in rows]
    return f"<table>{''.join(f'<tr>{row}</tr>' for row in lines)}</table>"


def _text(cell: object) -> str:
    return f"{cell:,}" if isinstance(cell, int) and not isinstance(cell, bool) else str(cell)


def size_text(size: int) -> str:
    """Format a byte count with a decimal unit, such as "1.5 MB"."""
    if size < 1000:
        return f"{size} bytes"

    value = size / 1000
    unit = "kB"
    for larger in ("MB", "GB", "TB"):
        if value < 999.95:
            break
        value /= 1000
        unit = larger
    return f"{value:.1f} {unit}"


_STATUS = ("partition", "leader", "epoch", "replicas", "in sync", "from", "to", "behind")


def status(status: TopicStatus) -> str:
    """Show the replicas of each partition of a topic, and their lag."""
    return page(_status_summary(status), _STATUS, map(_status_row, status.partitions))


def status_text(status: TopicStatus) -> str:
    """Render a topic's status as a plain-text table."""
    rows = [_STATUS, *(tuple(map(_text, _status_row(partition))) for partition in status.partitions[:MAX_ROWS])]
    widths = [max(len(row[column]) for row in rows) for column in range(len(_STATUS))]
    lines = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]
    overflow = [f"and {len(status.partitions) - MAX_ROWS:,} more"] if len(status.partitions) > MAX_ROWS else []
    return "\n  ".join([_status_summary(status), *lines, *overflow])


def _status_summary(status: TopicStatus) -> str:
    count = len(status.partitions)
    replicas = max((len(partition.replicas) for partition in status.partitions), default=0)
    out_of_sync = sum(not partition.in_sync for partition in status.partitions)
    leaderless = sum(partition.leader is None for partition in status.partitions)

    sync_text = f"{out_of_sync} of them not in sync" if out_of_sync else "in sync"
    leaderless_text = f", {leaderless} without a leader" if leaderless else ""
    partitions = f"{count} partition{'' if count == 1 else 's'}"
    return f"Topic '{status.name}': {partitions}, replication {replicas}, {sync_text}{leaderless_text}"


def _status_row(partition: PartitionStatus) -> tuple[object, ...]:
    lagging_followers = (
        f"{broker}: {'unknown' if lag is None else _text(lag)}"
        for broker, lag in partition.lag.items()
        if lag != 0 and broker != partition.leader
    )
    return (
        partition.partition,
        _or_none(partition.leader),
        _or_none(partition.leader_epoch),
        ", ".join(map(str, partition.replicas)),
        ", ".join(map(str, partition.isr)),
        _or_none(partition.earliest_offset),
        _or_none(partition.latest_offset),
        ", ".join(lagging_followers),
    )


def _or_none(number: int | None) -> object:
    return "none" if number is None else number


def diagnosis(diagnosis: Diagnosis) -> str:
    """Render the findings of a cluster diagnosis."""
    problems = sum(finding.severity == "problem" for finding in diagnosis.findings)
    summary = f"{problems or 'No'} problem{'' if problems == 1 else 's'} found"
    return page(summary, ("severity", "finding"), [(found.severity, found.text) for found in diagnosis.findings])


def group(group: GroupDescription) -> str:
    """Show a group's members, and their partitions."""
    count = len(group.members)
    summary = f"Group '{group.group_id}': {group.state}, {count} member{'' if count == 1 else 's'}"
    rows = [
        (member.client_id, member.client_host, len(member.assignment), _partitions(member.assignment))
        for member in group.members
    ]
    return page(summary, ("client", "host", "partitions", "which"), rows)


def console(console: Console) -> str:
    """Embed the console in an iframe, with a link for notebooks that cannot display iframes."""
    url = escape(console.url)
    frame = f'<iframe src="{url}" title="Strandline console" width="100%" height="640" style="border: 0"></iframe>'
    return f'{frame}<div><a href="{url}" target="_blank" rel="noopener">{url}</a></div>'


def message(message: Message) -> str:
    """Render a message's fields, showing bytes as text where they are printable UTF-8."""
    rows = [("timestamp", _timestamp_text(message)), ("key", _bytes(message.key)), ("value", _bytes(message.value))]
    decoded, failures = _decoded(message)
    rows += decoded
    rows += [(f"header {key}", _bytes(value)) for key, value in message.headers]

    summary = f"Message of {message.topic}, partition {message.partition}, offset {message.offset:,}"
    return page(summary, ("", ""), rows) + failures


class _DecodedParts(NamedTuple):
    # The label and text of each table row.
    rows: list[tuple[str, str]]
    failures_html: str


def _decoded(message: Message) -> _DecodedParts:
    """Decode a key or value that appears to have a schema ID."""
    rows = []
    failures = ""
    headers = {key for key, _ in message.headers}
    parts: tuple[tuple[Literal["key", "value"], bytes | None], ...] = (("key", message.key), ("value", message.value))
    for part, data in parts:
        # A schema ID is either in a header, or in a prefix that starts with a zero byte.
        if data is not None and (data[:1] == b"\0" or f"__{part}_schema_id" in headers):
            try:
                text = repr(in_time(partial(message.decode, part)))
            except InvalidRequestError:
                # The client has no schema registry, and data without a schema can also start with a zero byte.
                continue
            except (KafkaError, ValueError, OverflowError) as error:
                failures += failure(f"decode the {part}", error)
            else:
                rows.append((f"decoded {part}", text if len(text) <= _PREVIEW_BYTES else text[:_PREVIEW_BYTES] + "..."))
    return _DecodedParts(rows, failures)


def _timestamp_text(message: Message) -> str:
    try:
        moment = message.datetime
    except OverflowError, ValueError:
        # A producer may send any number as a timestamp.
        return str(message.timestamp)
    return "none" if moment is None else moment.isoformat(sep=" ", timespec="milliseconds")


def _bytes(value: bytes | None) -> str:
    if value is None:
        return "null"

    ellipsis = "" if len(value) <= _PREVIEW_BYTES else f"... ({size_text(len(value))})"
    shown = value[:_PREVIEW_BYTES]
    try:
        text = shown.decode()
    except UnicodeDecodeError as error:
        # Truncation may have split a multi-byte character.
        if not ellipsis or error.start < _PREVIEW_BYTES - 3:
            return f"{shown!r}{ellipsis}"
        text = shown[: error.start].decode()

    is_readable = all(character.isprintable() or character in "\n\t" for character in text)
    return f"{text}{ellipsis}" if is_readable else f"{shown!r}{ellipsis}"


def _partitions(assignment: Sequence[Partition]) -> str:
    by_topic: dict[str, list[str]] = {}
    for name, partition in assignment:
        by_topic.setdefault(name, []).append(str(partition))
    return "; ".join(f"{name} {', '.join(partitions)}" for name, partitions in by_topic.items())
