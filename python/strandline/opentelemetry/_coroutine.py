"""Observes the outcome of a coroutine."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any


class ObservedCoroutine(Coroutine[Any, Any, Any]):
    """Calls `on_end` with a coroutine's result or exception.

    Unlike an `async def` wrapper, it also cancels the coroutine if its task is cancelled before it starts.
    """

    def __init__(
        self, coroutine: Coroutine[Any, Any, Any], on_end: Callable[[Any, BaseException | None], None]
    ) -> None:
        """Wrap a coroutine that has not started."""
        self._coroutine = coroutine
        self._on_end = on_end

    def _step(self, resume: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return resume(*arguments)
        except StopIteration as stop:
            self._on_end(stop.value, None)
            raise
        except BaseException as error:
            self._on_end(None, error)
            raise

    def send(self, value: Any, /) -> Any:
        """Resume the coroutine."""
        return self._step(self._coroutine.send, value)

    def throw(self, kind: Any, value: Any = None, traceback: Any = None, /) -> Any:
        """Raise an exception in the coroutine."""
        arguments = (kind,) if value is None else (kind, value, traceback)
        return self._step(self._coroutine.throw, *arguments)

    def close(self) -> None:
        """Abandon the coroutine."""
        self._coroutine.close()

    def __next__(self) -> Any:
        """Resume the coroutine."""
        return self.send(None)

    def __await__(self) -> Any:
        """Return the coroutine's iterator."""
        return self
