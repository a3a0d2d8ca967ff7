//! Linux and macOS.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The program that opens a URL, and its first arguments.
pub(crate) const BROWSER: (&str, &[&str]) = (if cfg!(target_os = "macos") { "open" } else { "xdg-open" }, &[]);
/// Whether other users are kept out of private folders and files.
pub(crate) const HAS_PRIVATE_FILES: bool = true;

/// Runs a command.
pub(crate) fn with_large_stack(command: impl FnOnce() -> i32 + Send) -> i32 {
    command()
}

/// Listens for Ctrl-C.
pub(crate) fn interrupts() -> io::Result<Signal> {
    signal(SignalKind::interrupt())
}

/// Listens for SIGTERM.
pub(crate) fn terminations() -> io::Result<Signal> {
    signal(SignalKind::terminate())
}

/// Returns whether the terminal of stderr shows colours.
pub(crate) fn enable_colours() -> bool {
    true
}

/// The settings of the terminal of stdin.
#[derive(Clone)]
pub(crate) struct InputMode(Termios);

impl InputMode {
    pub(crate) fn current() -> io::Result<InputMode> {
        Ok(InputMode(tcgetattr(io::stdin())?))
    }

    pub(crate) fn without_echo(&self) -> InputMode {
        let mut quiet = self.0.clone();
        quiet.local_modes.remove(LocalModes::ECHO);
        InputMode(quiet)
    }

    pub(crate) fn set(&self) -> io::Result<()> {
        Ok(tcsetattr(io::stdin(), OptionalActions::Now, &self.0)?)
    }
}

/// Creates a folder that only its owner may use.
pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Creates a file, which must not exist. Only its owner may read a private one.
pub(crate) fn create_file(path: &Path, is_private: bool) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(if is_private { 0o600 } else { 0o644 }).open(path)
}
