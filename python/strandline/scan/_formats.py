"""Chooses the formats for a job, which must read each of its steps in the same way.

A function returns `None` as long as no record decides. The job asks again with the records of its next step.
"""

from __future__ import annotations

from collections.abc import Callable

from strandline._base.optional import needs
from strandline.scan import Scan

# Takes the options of `Topic.scan`, and returns a scan of the records that decide.
Scanning = Callable[..., Scan]


def canonical(name: str) -> str:
    """Return the name that a scan reports for a format, which may have several."""
    if name in ("avro", "protobuf", "json-schema"):
        return "schema"
    return "text" if name == "utf8" else name


def of_fields(scan: Scanning, *, reads_all: bool) -> str | None:
    """Return "json" if a value is a JSON object, and otherwise "schema" if the registry knows the id of one.

    A sample decides. With `reads_all`, the other records decide if the sample does not.
    """
    records = scan()._native
    found = records.format_of_fields(False)
    return records.format_of_fields(True) if found is None and reads_all else found


def of_auto(scan: Scanning, part: str, errors: str = "raise") -> str | None:
    """Return the format that "auto" chooses for a part of the records, which is "key" or "value"."""
    chosen = scan(errors=errors, **{f"{part}_format": "auto"})
    found = chosen.key_format if part == "key" else chosen.value_format
    if found != "binary":
        return found
    needs("pyarrow", "a job")
    has_data = any(batch[part].null_count < batch.num_rows for batch in scan(columns=[part]).to_batches())
    return found if has_data else None
