"""Re-exports `Metrics` from `strandline.results`."""

from strandline.results import Metrics

__all__ = ["Metrics"]
