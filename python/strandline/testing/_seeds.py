"""Runs the seed function that populates a cluster for a test or an exploration."""

from __future__ import annotations

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import Cluster


def fill(cluster: Cluster, seed: Callable[[Cluster], object]) -> None:
    """Call a seed function. A coroutine runs in its own thread, because this thread may have an event loop."""
    if inspect.iscoroutine(result := seed(cluster)):
        with ThreadPoolExecutor(1) as thread:
            thread.submit(asyncio.run, result).result()
