//! A progress line on stderr for long-running commands. It appears after one second, and only on a terminal.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::time::Duration;

use strandline_common::clock::{SharedClock, SystemClock};

/// The time before the line first appears.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The time between two updates.
pub(super) const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

/// A line that is overwritten in place, and erased when it is dropped.
pub(super) struct StatusLine {
    is_terminal: bool,
    clock: SharedClock,
    next_update_at: Cell<Duration>,
    width: Cell<usize>,
}

impl StatusLine {
    pub(super) fn start() -> StatusLine {
        let clock = SystemClock::shared();
        let next_update_at = Cell::new(clock.monotonic() + INITIAL_DELAY);
        StatusLine { is_terminal: io::stderr().is_terminal(), clock, next_update_at, width: Cell::new(0) }
    }

    /// Replaces the text, if an update is due.
    pub(super) fn show(&self, text: impl FnOnce() -> String) {
        if !self.is_terminal || self.clock.monotonic() < self.next_update_at.get() {
            return;
        }
        let line = format!("{:width$}", text(), width = self.width.get());
        draw(&format!("\r{line}"));
        self.width.set(line.len());
        self.next_update_at.set(self.clock.monotonic() + UPDATE_INTERVAL);
    }

    /// Erases the line, to make room for other output.
    pub(super) fn clear(&self) {
        let width = self.width.take();
        if width > 0 {
            draw(&format!("\r{:width$}\r", ""));
        }
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Writes progress to stderr.
pub(super) fn draw(text: &str) {
    // A terminal that was closed must not stop the command.
    let _ = io::stderr().write_all(text.as_bytes());
}

/// A reader that shows how much of a file has been checked.
pub(super) struct ProgressReader<'a> {
    pub(super) source: Box<dyn Read + 'a>,
    /// Shares its position with the possibly compressed file behind `source`.
    pub(super) file: File,
    pub(super) status: &'a StatusLine,
}

impl Read for ProgressReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.status.show(|| match (self.file.stream_position(), self.file.metadata()) {
            (Ok(position), Ok(metadata)) => format!("checked {}% of the file", 100 * position / metadata.len().max(1)),
            _ => "checking the file".to_owned(),
        });
        Ok(length)
    }
}
