//! Buffered stdout for commands. A broken pipe is not treated as an error.

use std::fmt;
use std::io::{self, BufWriter, Write};

use super::Failure;

/// The size of the buffer in bytes.
const BUFFER: usize = 64 << 10;

/// Buffered stdout. `write!` to it returns a [`Failure`], which is [`Failure::StdoutClosed`] if the reader has exited.
pub(super) struct Output {
    writer: BufWriter<Box<dyn Write>>,
}

impl Output {
    /// Returns the process's stdout.
    pub(super) fn stdout() -> Output {
        Output { writer: BufWriter::with_capacity(BUFFER, Box::new(io::stdout().lock())) }
    }

    /// Creates an `Output` that writes to `writer`, for tests.
    #[cfg(test)]
    pub(super) fn to(writer: impl Write + 'static) -> Output {
        Output { writer: BufWriter::with_capacity(BUFFER, Box::new(writer)) }
    }

    /// Writes bytes unchanged.
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.writer.write_all(bytes).map_err(unread)
    }

    /// Called by `write!`. Escapes control characters, so use [`Output::bytes`] for data.
    pub(super) fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> Result<(), Failure> {
        self.bytes(printable(&text.to_string()).as_bytes())
    }

    /// Writes the buffered bytes.
    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.writer.flush().map_err(unread)
    }
}

/// Escapes control characters other than line feeds and tabs. Uses JSON's notation, so that JSON output keeps its meaning.
pub(super) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && !matches!(character, '\n' | '\t') {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Formats a count with a singular or plural noun: `1 entry`, `2 entries`.
pub(super) fn counted(count: u64, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}

fn unread(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::StdoutClosed,
        _ => Failure::Message(format!("writing to stdout: {error}")),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    /// An in-memory writer whose contents a test can inspect.
    #[derive(Debug, Clone, Default)]
    pub(crate) struct Shared(Arc<Mutex<Vec<u8>>>);

    impl Shared {
        /// Returns the bytes written since the last call.
        pub(crate) fn taken(&self) -> Vec<u8> {
            std::mem::take(&mut self.0.lock())
        }
    }

    impl Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[derive(Debug)]
    struct Closed(io::ErrorKind);

    impl Write for Closed {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_closed_stdout_is_not_reported_as_an_error() {
        let mut output = Output::to(Closed(io::ErrorKind::BrokenPipe));
        writeln!(output, "a line").unwrap();
        assert!(matches!(output.flush(), Err(Failure::StdoutClosed)));
        let mut full = Output::to(Closed(io::ErrorKind::StorageFull));
        full.bytes(b"a line").unwrap();
        assert!(matches!(full.flush(), Err(Failure::Message(text)) if text.starts_with("writing to stdout")));
    }
}
