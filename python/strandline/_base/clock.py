"""The clock for all timeouts in this package. User tests may freeze `time.monotonic`, for example with freezegun."""

from strandline._strandline import _monotonic

monotonic = _monotonic
"""Return monotonic time in seconds, from an arbitrary origin in this process."""
