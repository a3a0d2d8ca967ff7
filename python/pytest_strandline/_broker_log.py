"""Flushes queued broker log lines while pytest is still capturing a failed test's logs."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator


@pytest.hookimpl(hookwrapper=True, trylast=True)
def pytest_runtest_call() -> Generator[None, Any]:
    """Flush the log if the test has failed."""
    outcome = yield
    # A test run that does not use Strandline must not import it.
    native = sys.modules.get("strandline._strandline")
    if outcome.excinfo and native is not None:
        native._flush_log()
