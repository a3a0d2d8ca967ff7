"""Formats where a job's error was raised, and what caused it, for the job's published status."""

from __future__ import annotations

import traceback

# The number of innermost frames to show for each error.
_FRAMES = 12


def format_chain(error: BaseException) -> str:
    """Describe an error and its causes, outermost first. Source lines are omitted, because they may contain secrets."""
    lines: list[str] = []
    seen: set[int] = set()
    current: BaseException | None = error
    while current is not None and id(current) not in seen:
        seen.add(id(current))
        if current is error:
            # The status already contains this error's message.
            lines.append(type(error).__name__)
        else:
            lines.append(f"caused by {type(current).__name__}: {current}")

        frames = list(traceback.walk_tb(current.__traceback__))[-_FRAMES:]
        for frame, line in reversed(frames):
            lines.append(f"  at {frame.f_code.co_name} ({frame.f_code.co_filename}:{line})")
        current = current.__cause__ if current.__suppress_context__ else current.__context__
    return "\n".join(lines)
