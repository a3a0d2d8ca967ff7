"""Hands work from native threads to gevent's hub."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial


def hub_scheduler() -> Callable[[Callable[[], object]], object] | None:
    """Return a thread-safe function that runs its argument in a new greenlet of the main thread.

    Return `None` if gevent has not patched `threading`, or if this is another thread.
    """
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return None

    gevent = sys.modules["gevent"]
    hub = gevent.get_hub()
    return partial(hub.loop.run_callback_threadsafe, gevent.spawn) if hub.main_hub else None
