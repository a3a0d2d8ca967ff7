//! The platform layer for Linux and macOS.

use std::convert::Infallible;
use std::fs::{DirBuilder, File, OpenOptions};
use std::future::poll_fn;
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::task::Poll;

use rustix::process::{self, Pid};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The program that opens a URL in the browser, and the arguments that precede the URL.
pub(crate) const BROWSER: (&str, &[&str]) = (if cfg!(target_os = "macos") { "open" } else { "xdg-open" }, &[]);
/// Whether private directories and files are protected from other users on this platform.
pub(crate) const HAS_PRIVATE_FILES: bool = true;

/// Runs `command` on the current thread, whose stack is already large enough on Unix.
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

/// Listeners for the signals that are forwarded to a child process.
pub(crate) struct Forwarded(Vec<(process::Signal, Signal)>);

impl Forwarded {
    pub(crate) fn listen() -> io::Result<Forwarded> {
        use process::Signal as S;
        let listen = |number: S| Ok((number, signal(SignalKind::from_raw(number.as_raw()))?));
        let all: io::Result<_> = [S::TERM, S::INT, S::HUP, S::QUIT, S::USR1, S::USR2].into_iter().map(listen).collect();
        all.map(Forwarded)
    }

    /// Forwards each signal to the child. SIGINT and SIGQUIT are skipped in the foreground, where the terminal already
    /// sends them to the child.
    pub(crate) async fn pass_on(&mut self, pid: u32) -> Infallible {
        poll_fn(|context| {
            for (number, arrivals) in &mut self.0 {
                while let Poll::Ready(Some(())) = arrivals.poll_recv(context) {
                    if !([process::Signal::INT, process::Signal::QUIT].contains(number) && is_in_foreground()) {
                        send(pid, *number);
                    }
                }
            }
            Poll::Pending
        })
        .await
    }
}

fn is_in_foreground() -> bool {
    [tcgetpgrp(io::stdin()), tcgetpgrp(io::stdout()), tcgetpgrp(io::stderr())].contains(&Ok(process::getpgrp()))
}

fn send(pid: u32, number: process::Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // Ignore the error: the child may have exited already.
        let _ = process::kill_process(pid, number);
    }
}

/// Sends SIGTERM to a child process.
pub(crate) fn terminate(pid: u32) {
    send(pid, process::Signal::TERM);
}

/// Returns the exit code that a shell reports for a process.
pub(crate) fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

/// Returns whether stderr's terminal supports colours, which is assumed on Unix.
pub(crate) fn enable_colours() -> bool {
    true
}

/// The terminal settings of stdin.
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

/// Creates a directory that only its owner can access.
pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Creates a new file, failing if it exists. If `is_private`, only its owner can read it.
pub(crate) fn create_file(path: &Path, is_private: bool) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(if is_private { 0o600 } else { 0o644 }).open(path)
}
