"""Progress reporting for `send_table`, called by the extension module."""

from __future__ import annotations

import threading

from strandline._base.progress import StatusLine


class SendDisplay(StatusLine):
    """The status line of one blocking call."""

    def update(self, rows: int) -> None:
        """Show the number of acknowledged rows."""
        # A background job must not write into the user's prompt or notebook cell.
        if threading.current_thread() is threading.main_thread():
            self.show(f"sent {rows:,} rows")
