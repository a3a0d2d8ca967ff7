"""Pickles scans for other processes.

A worker cannot be assumed to have the driver's credentials, so a pickled scan contains them. They appear nowhere else:
not in the representation of its state, which tracebacks can show, and not in the input of Dask's task names.
"""

from __future__ import annotations

import pickle
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from strandline._strandline import NativeScan

# The entries of a scan's state that can contain credentials: the client's settings and the object store's options.
_SECRET_ENTRIES = ("config", "options")


@dataclass(frozen=True)
class PickledScan:
    """Everything that another process needs for the same scan."""

    state: dict[str, Any] = field(repr=False)


def token(scan: NativeScan) -> bytes:
    """Identify a scan's rows without its credentials, because even a hash would let a reader test guessed passwords."""
    state = scan.state()
    for name in _SECRET_ENTRIES:
        state.pop(name, None)
    return pickle.dumps(state)
