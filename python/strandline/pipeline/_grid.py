"""Computes tumbling window boundaries, for fixed lengths and for calendar days, weeks and months in a time zone."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass
from zoneinfo import ZoneInfo

DAY = 86_400_000
_EPOCH = dt.date(1970, 1, 1).toordinal()
# The times that Python can convert to a local date (about the years 2 to 9998). Outside this range, all windows have a
# fixed length.
_DATED = range(-62_100_000_000_000, 253_300_000_000_000)


@dataclass(frozen=True)
class Grid:
    """Tumbling window boundaries. Times are epoch milliseconds, and `size` counts a month as 31 days."""

    size: int
    months: int = 0
    zone: str | None = None

    @property
    def is_fixed(self) -> bool:
        """Whether all windows have the same length."""
        return not self.months and self.zone is None

    def floor(self, time: int) -> int:
        """Return the start of the window that contains `time`."""
        if self.is_fixed or time not in _DATED:
            return time // self.size * self.size
        return self._window_start(self._window_index(time))

    def end(self, time: int) -> int:
        """Return the end of the window that contains `time`."""
        if self.is_fixed or time not in _DATED:
            return self.floor(time) + self.size
        return self._window_start(self._window_index(time) + 1)

    def ceil(self, time: int) -> int:
        """Return the first boundary at or after `time`."""
        return self.end(time - 1)

    def boundaries(self, start: int, end: int) -> list[int]:
        """Return the starts of the windows between two boundaries, followed by `end`."""
        if self.is_fixed:
            return [*range(start, end + 1, self.size)]
        boundaries = [start]
        while boundaries[-1] < end:
            boundaries.append(self.end(boundaries[-1]))
        return boundaries

    @property
    def _zone(self) -> dt.tzinfo:
        return dt.UTC if self.zone is None else ZoneInfo(self.zone)

    @property
    def _first_day(self) -> int:
        """The ordinal of the first day of window 0. Weeks start on Monday, and 1970-01-01 was a Thursday."""
        return _EPOCH - 3 if self.size % (7 * DAY) == 0 else _EPOCH

    def _window_index(self, time: int) -> int:
        instant = dt.datetime(1970, 1, 1, tzinfo=dt.UTC) + dt.timedelta(milliseconds=time)
        day = instant.astimezone(self._zone)
        if self.months:
            index = ((day.year - 1970) * 12 + day.month - 1) // self.months
        else:
            index = (day.toordinal() - self._first_day) // (self.size // DAY)
        # If daylight saving time ends across midnight, the local date goes back after the next window has started.
        return index + 1 if self._window_start(index + 1) <= time else index

    def _window_start(self, index: int) -> int:
        if self.months:
            years, month = divmod(index * self.months, 12)
            day = dt.date(min(max(1970 + years, dt.MINYEAR), dt.MAXYEAR), month + 1, 1)
        else:
            day = dt.date.fromordinal(max(1, self._first_day + index * (self.size // DAY)))
        return round(dt.datetime.combine(day, dt.time(), self._zone).timestamp()) * 1000
