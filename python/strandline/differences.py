"""Another name for a part of `strandline.results`."""

from strandline.results import Differences

__all__ = ["Differences"]
