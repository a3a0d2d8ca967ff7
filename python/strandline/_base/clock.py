"""The clock of all waits in this package. Tests of users stop `time.monotonic`, with freezegun for example."""

from strandline._strandline import _monotonic

monotonic = _monotonic
"""Return the seconds since some moment in this process."""
