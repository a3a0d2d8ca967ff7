"""Another name for a part of `strandline.results`."""

from strandline.results import Request, Requests

__all__ = ["Request", "Requests"]
