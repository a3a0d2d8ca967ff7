"""The published description of a job, and credential redaction."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

# Replacing a shorter secret everywhere would mangle ordinary words, and reveal the secret by doing so.
_MIN_SECRET_LENGTH = 5
# How far past the truncation point to look for the end of a credential, in characters.
_LOOKAHEAD = 2000
_SECRET_NAME = (
    r"(?:password|passwd|pwd|secret|token|credentials?|authorization|signature|connection_string|key_id"
    r"|(?:api|access|account|private|secret|encryption|footer)[_-]?key)"
)
# Everything after the first group of a match is replaced.
_CREDENTIALS = [
    re.compile(r"(://)[^\s'\"]+(?=@)"),
    re.compile(r"(://[^\s'\"?]*\?)[^\s'\"]+"),
    re.compile(r"(\bBearer\s+)[^\s'\"]+"),
    # An SQL option or a dict entry: SECRET 'value', token := 'value', 'password': 'value'
    re.compile(rf"({_SECRET_NAME}(?:['\"]?\s*(?::=|=>|=|:)\s*|\s+)'+)(?:[^']|''(?=\w))+", re.IGNORECASE),
    re.compile(rf'({_SECRET_NAME}"?\s*[=:]\s*")[^"]+', re.IGNORECASE),
    # A connection string: password=value
    re.compile(rf"({_SECRET_NAME}\s*=\s*)[^\s'\"]+", re.IGNORECASE),
]


@dataclass(frozen=True)
class Description:
    """The parts of a job's definition that are shown to operators."""

    # Topics and external systems. An external name contains a colon or a slash, so it is never a valid topic name.
    inputs: Sequence[str] = ()
    outputs: Sequence[str] = ()
    query: str | None = None
    # For inputs that the job reads only in part, the partitions that count toward lag.
    partitions: Mapping[str, Sequence[int]] = field(default_factory=dict)
    # The topic for rejected rows, if the job uses one.
    rejected: str | None = None
    details: Mapping[str, str] = field(default_factory=dict)
    # Values that must not appear in an error or a query.
    secrets: Sequence[str] = field(default=(), repr=False)


def redact(text: str, secrets: Sequence[str] = (), limit: int = 500) -> str:
    """Remove credentials from a string, and truncate it to `limit` characters."""
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= _MIN_SECRET_LENGTH:
            text = text.replace(secret, "***")
    # Lone surrogates, as in undecodable file names, are not valid in JSON.
    text = text[: limit + _LOOKAHEAD].encode(errors="replace").decode()
    for pattern in _CREDENTIALS:
        text = pattern.sub(r"\1***", text)
    return text if len(text) <= limit else text[: limit - 3] + "..."
