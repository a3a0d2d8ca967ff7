"""Fails any test that starts a peer program without the `peer` marker, even if the peer is installed."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

#: The programs that `make test-all` must not need. `unshare` needs root or user namespaces.
PROGRAMS = {
    *("java", "javac", "keytool", "mvn", "kcat", "go", "franz-go", "chromium", "chromedriver"),
    *("krb5kdc", "kdb5_util", "kadmin.local", "kinit", "klist", "weed", "pg_ctl", "mariadbd", "ssh", "unshare"),
}
#: A skip reason that contains this phrase does not fail the test in CI, because installing software would not help.
NOT_PERMITTED = "this user is not permitted"

# A stack whose top item says whether the running test may start peers.
_allowed = [True]


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "subprocess.Popen" and not _allowed[-1] and (name := Path(os.fsdecode(arguments[0])).name) in PROGRAMS:
        pytest.fail(f"a test that starts {name} must have the marker `peer`")


sys.addaudithook(_audit)


@contextmanager
def guard(*, is_peer: bool) -> Iterator[None]:
    """Fail the test if the block starts any program in `PROGRAMS`, unless `is_peer` is set."""
    _allowed.append(is_peer)
    try:
        yield
    finally:
        _allowed.pop()
