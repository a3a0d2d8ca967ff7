"""Scales up the tests marked `soak` in `make soak`, and leaves repeated cases to that target."""

import os
from collections.abc import Collection, Iterable

import pytest

IS_SOAK = "STRANDLINE_TIMES" in os.environ
#: The multiplier for the number of seeds and cases.
TIMES = int(os.environ.get("STRANDLINE_TIMES", "1"))


def sample(values: Iterable[object], *, in_ci: Collection[object]) -> list[object]:
    """Return the cases for a single test parameter. The values that are not in `in_ci` run only in `make soak`."""
    values = list(values)
    assert all(value in values for value in in_ci), f"in_ci is {in_ci}: expected a subset of {values}"
    return [pytest.param(value, marks=() if value in in_ci else pytest.mark.long) for value in values]
