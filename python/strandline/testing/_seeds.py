"""Calls the function that fills a cluster for a test or an exploration."""

from __future__ import annotations

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import Cluster


def fill(cluster: Cluster, seed: Callable[[Cluster], object]) -> None:
    """Call a seed. A coroutine runs in a thread of its own, because this thread may have an event loop."""
    if inspect.iscoroutine(result := seed(cluster)):
        with ThreadPoolExecutor(1) as thread:
            thread.submit(asyncio.run, result).result()
