"""Another name for a part of `strandline.results`."""

from strandline.results import Metrics

__all__ = ["Metrics"]
