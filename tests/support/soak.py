"""How much more the tests with the marker `soak` do in `make soak`."""

import os

IS_SOAK = "STRANDLINE_TIMES" in os.environ
#: The factor for seeds and cases.
TIMES = int(os.environ.get("STRANDLINE_TIMES", "1"))
