"""Scales up the tests marked `soak` when they run in `make soak`."""

import os

IS_SOAK = "STRANDLINE_TIMES" in os.environ
#: The multiplier for the number of seeds and cases.
TIMES = int(os.environ.get("STRANDLINE_TIMES", "1"))
