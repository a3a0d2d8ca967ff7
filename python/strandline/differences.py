"""Re-exports `Differences` from `strandline.results`."""

from strandline.results import Differences

__all__ = ["Differences"]
