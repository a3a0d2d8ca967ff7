"""Re-exports `Request` and `Requests` from `strandline.results`."""

from strandline.results import Request, Requests

__all__ = ["Request", "Requests"]
