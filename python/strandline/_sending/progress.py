"""Progress reporting for `send_table`, called by the extension module."""

from __future__ import annotations

import logging
import sys
import threading

from strandline._base.progress import StatusLine


class SendDisplay(StatusLine):
    """The status line of one blocking call."""

    def update(self, rows: int) -> None:
        """Show the number of acknowledged rows."""
        # A background job must not write into the user's prompt or notebook cell.
        if threading.current_thread() is threading.main_thread():
            self.show(f"sent {rows:,} rows")


def add_note(error: BaseException, note: str) -> None:
    """Add a note to an exception. Python 3.10 does not print notes, so it also logs the note."""
    vars(error).setdefault("__notes__", []).append(note)
    if sys.version_info < (3, 11):
        logging.getLogger("strandline").warning("%s", note)
