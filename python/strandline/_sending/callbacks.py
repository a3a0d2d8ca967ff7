"""Runs the callbacks of `Delivery.add_done_callback`.

While a producer has pending callbacks, it has one thread that runs them in the order in which their deliveries
complete. The extension module calls `add` and `wait`.
"""

from __future__ import annotations

import itertools
import logging
import os
import threading
import time
from typing import TYPE_CHECKING

from strandline._base import exit_hooks
from strandline._base.clock import monotonic
from strandline._base.optional import imported
from strandline._strandline import DeliveryCompletions

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import Delivery

LOG = logging.getLogger("strandline")
# How long an idle thread waits for another callback before it ends, in seconds.
IDLE_TIMEOUT = 0.1
# How often a greenlet looks for completed deliveries, in seconds. A native wait would block gevent's hub.
GEVENT_INTERVAL = 0.005
# How long the process waits for callbacks at exit, in seconds.
EXIT_TIMEOUT = 5.0

_TICKETS = itertools.count()
# Protects all state in this module, and is notified when a callback ends.
_changed = threading.Condition()
_dispatchers: dict[int, _Dispatcher] = {}


class _Dispatcher(threading.Thread):
    """The thread that runs one producer's callbacks."""

    def __init__(self, producer_id: int) -> None:
        super().__init__(name="strandline-callbacks", daemon=True)
        self.producer_id = producer_id
        self.completions = DeliveryCompletions()
        # The callbacks that have not started, by ticket, and the ticket of the one that is running.
        self.pending_callbacks: dict[int, tuple[Delivery, Callable[[Delivery], object]]] = {}
        self.running_ticket: int | None = None
        monkey = imported("gevent.monkey")
        self._is_greenlet = monkey is not None and monkey.is_module_patched("threading")

    def run(self) -> None:
        while True:
            tickets = self._take_completed()
            for ticket in tickets:
                self._run_callback(ticket)

            with _changed:
                if not tickets and not self.pending_callbacks:
                    if _dispatchers.get(self.producer_id) is self:
                        del _dispatchers[self.producer_id]
                    return

    def _take_completed(self) -> list[int]:
        if not self._is_greenlet:
            return self.completions.take(IDLE_TIMEOUT)
        time.sleep(GEVENT_INTERVAL)
        return self.completions.take(0.0)

    def _run_callback(self, ticket: int) -> None:
        with _changed:
            if ticket not in self.pending_callbacks:
                # The exit hook has taken over.
                return
            self.running_ticket = ticket
            delivery, callback = self.pending_callbacks.pop(ticket)

        # Even `SystemExit` must not end this thread, because later callbacks would never run.
        _call(callback, delivery, BaseException)
        with _changed:
            self.running_ticket = None
            _changed.notify_all()

    def wait(self, timeout: float | None) -> bool:
        """Wait for the callbacks of the deliveries that are done now. The caller holds the lock."""
        awaited = [ticket for ticket, (delivery, _) in self.pending_callbacks.copy().items() if delivery.done()]
        if self.running_ticket is not None:
            awaited.append(self.running_ticket)

        def have_ended() -> bool:
            while awaited and awaited[-1] not in self.pending_callbacks and awaited[-1] != self.running_ticket:
                awaited.pop()
            return not awaited

        return _changed.wait_for(have_ended, None if timeout is None else min(timeout, threading.TIMEOUT_MAX))


def add(producer_id: int, delivery: Delivery, callback: Callable[[Delivery], object]) -> None:
    """See `Delivery.add_done_callback`."""
    _check(callback)
    if delivery.done():
        _call(callback, delivery, Exception)
        return

    ticket = next(_TICKETS)
    with _changed:
        dispatcher = _dispatchers.get(producer_id)
        if dispatcher is None:
            dispatcher = _Dispatcher(producer_id)
            dispatcher.start()
            _dispatchers[producer_id] = dispatcher
        # In this order, an interrupt cannot leave a callback that `flush` would wait for forever.
        dispatcher.completions.watch(delivery, ticket)
        dispatcher.pending_callbacks[ticket] = (delivery, callback)


def wait(producer_id: int, timeout: float | None) -> bool:
    """Wait for the callbacks of a producer's completed deliveries, and return whether they ended in time."""
    # A callback that waits for callbacks would deadlock.
    if isinstance(threading.current_thread(), _Dispatcher):
        return True
    with _changed:
        dispatcher = _dispatchers.get(producer_id)
        return dispatcher is None or dispatcher.wait(timeout)


def _check(callback: object) -> None:
    is_callable = callable(callback)
    if not is_callable:
        error_message = f"fn is {type(callback).__name__}: expected a function that accepts the delivery"
        raise TypeError(error_message)


def _call(callback: Callable[[Delivery], object], delivery: Delivery, logged: type[BaseException]) -> None:
    try:
        returned = callback(delivery)
    except logged:
        LOG.exception("the callback %r of %r raised an exception", callback, delivery)
        return

    if hasattr(returned, "cr_frame"):
        LOG.error("the callback %r is async, so it did not run: pass a regular function, or await the send", callback)


def _finish_at_exit() -> None:
    """Run the remaining callbacks in this thread, because the other threads stop once the clients are closed."""
    deadline = monotonic() + EXIT_TIMEOUT
    remaining: list[tuple[Delivery, Callable[[Delivery], object]]] = []
    with _changed:
        for dispatcher in _dispatchers.values():
            remaining.extend(dispatcher.pending_callbacks.values())
            dispatcher.pending_callbacks.clear()
        _changed.wait_for(lambda: all(thread.running_ticket is None for thread in _dispatchers.values()), EXIT_TIMEOUT)

    skipped = 0
    for delivery, callback in remaining:
        if delivery.done() and monotonic() < deadline:
            _call(callback, delivery, Exception)
        else:
            skipped += 1
    if skipped:
        LOG.warning("%d delivery callback(s) did not run before the process exited: close the producer first", skipped)


def _reset_after_fork() -> None:
    """Forget the parent's callbacks, whose threads do not exist in a forked child."""
    global _changed
    _changed = threading.Condition()
    _dispatchers.clear()


exit_hooks.register(_finish_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
