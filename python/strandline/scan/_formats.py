"""Detects key and value formats for jobs, which must decode every micro-batch the same way.

The detection functions return `None` until a record determines the format. The job then retries with the records of its
next micro-batch.
"""

from __future__ import annotations

from collections.abc import Callable

from strandline._base.optional import needs
from strandline.scan import Scan

# A function that accepts `Topic.scan` options, and returns a scan of the records to detect the format from.
Scanning = Callable[..., Scan]
# The canonical names of the formats that decode a value into fields.
STRUCTURED = ("json", "json-list", "connect", "schema", "debezium", "plain-avro", "plain-protobuf")
# Selects all columns under names that never change their meaning: a field such as `timestamp` is `value.timestamp`.
RECORD_FIRST_COLUMNS = (
    "record:partition",
    "record:offset",
    "record:timestamp",
    "record:key",
    "value",
    "record:headers",
)


def canonical(name: str) -> str:
    """Return the name that a scan reports for a format, resolving aliases."""
    if name in ("avro", "protobuf", "json-schema"):
        return "schema"
    return name


def of_fields(scan: Scanning, *, reads_all: bool) -> str | None:
    """Return "json" if a value is a JSON object, or else "schema" if a value has a registered schema ID.

    Only a sample is examined. If the sample is inconclusive and `reads_all` is true, all records are examined.
    """
    records = scan()._native
    detected = records.format_of_fields(reads_all=False)
    return records.format_of_fields(reads_all=True) if detected is None and reads_all else detected


def of_auto(scan: Scanning, part: str, errors: str = "raise") -> str | None:
    """Return the format that "auto" detects for `part`, which is "key" or "value"."""
    chosen = scan(errors=errors, **{f"{part}_format": "auto"})
    detected = chosen.key_format if part == "key" else chosen.value_format
    if detected != "binary":
        return detected

    needs("pyarrow", "a job")
    has_data = any(batch[part].null_count < batch.num_rows for batch in scan(columns=[part]).to_batches())
    return detected if has_data else None
