"""The Python tests that `make test` runs."""

from support import ROOT

_LINES = (ROOT / "tests" / "fast.txt").read_text("utf-8").splitlines()
#: The test functions in `tests/fast.txt`, as node IDs without parameters.
FAST_TESTS = frozenset(line for line in _LINES if line and not line.startswith("#"))
