//! The platform layer for Windows.
#![allow(unsafe_code)]

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::windows::io::AsRawHandle;
use std::path::Path;
use std::process::{Command, ExitStatus};

use tokio::signal::windows::{
    CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
};
use windows_sys::Win32::System::Console::{
    ENABLE_ECHO_INPUT, ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, SetConsoleMode,
};

/// The program that opens a URL in the browser, and the arguments that precede the URL.
pub(crate) const BROWSER: (&str, &[&str]) = ("rundll32", &["url.dll,FileProtocolHandler"]);
/// Whether private directories and files are protected from other users on this platform.
pub(crate) const HAS_PRIVATE_FILES: bool = false;

/// Runs `command` on a thread with an 8 MiB stack, like the main thread on Linux. On Windows, the main thread has only
/// 1 MiB.
pub(crate) fn with_large_stack(command: impl FnOnce() -> i32 + Send) -> i32 {
    std::thread::scope(|scope| match std::thread::Builder::new().stack_size(8 << 20).spawn_scoped(scope, command) {
        Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(error) => {
            eprintln!("strandline: cannot start a thread: {error}");
            1
        }
    })
}

/// Listens for Ctrl-C.
pub(crate) fn interrupts() -> io::Result<CtrlC> {
    ctrl_c()
}

/// Listens for Ctrl-Break, console close and system shutdown events.
pub(crate) fn terminations() -> io::Result<Terminations> {
    Ok(Terminations(ctrl_break()?, ctrl_close()?, ctrl_shutdown()?))
}

pub(crate) struct Terminations(CtrlBreak, CtrlClose, CtrlShutdown);

impl Terminations {
    /// Waits for the next termination event.
    pub(crate) async fn recv(&mut self) -> Option<()> {
        tokio::select! {
            event = self.0.recv() => event,
            event = self.1.recv() => event,
            event = self.2.recv() => event,
        }
    }
}

/// A no-op counterpart of Unix signal forwarding: the console delivers its events to the child directly.
pub(crate) struct Forwarded;

impl Forwarded {
    pub(crate) fn listen() -> io::Result<Forwarded> {
        Ok(Forwarded)
    }

    pub(crate) async fn pass_on(&mut self, _pid: u32) -> Infallible {
        std::future::pending().await
    }
}

/// Forcibly terminates a child process.
pub(crate) fn terminate(pid: u32) {
    // Ignore the error: the child may have exited already.
    let _ = Command::new("taskkill").args(["/F", "/PID", &pid.to_string()]).output();
}

/// Returns the exit code of a process.
pub(crate) fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(1)
}

/// Enables ANSI colours on stderr's console, and returns whether that succeeded.
pub(crate) fn enable_colours() -> bool {
    let stderr = io::stderr();
    mode(&stderr).and_then(|mode| set_mode(&stderr, mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING)).is_ok()
}

/// The console mode of stdin.
#[derive(Clone)]
pub(crate) struct InputMode(u32);

impl InputMode {
    pub(crate) fn current() -> io::Result<InputMode> {
        mode(&io::stdin()).map(InputMode)
    }

    pub(crate) fn without_echo(&self) -> InputMode {
        InputMode(self.0 & !ENABLE_ECHO_INPUT)
    }

    pub(crate) fn set(&self) -> io::Result<()> {
        set_mode(&io::stdin(), self.0)
    }
}

fn mode(console: &impl AsRawHandle) -> io::Result<u32> {
    let mut mode = 0;
    // SAFETY: `mode` is valid for writes, and the call fails cleanly if the handle is not a console.
    let result = unsafe { GetConsoleMode(console.as_raw_handle(), &mut mode) };
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(mode) }
}

fn set_mode(console: &impl AsRawHandle, mode: u32) -> io::Result<()> {
    // SAFETY: the call does not access this process's memory, and fails cleanly if the handle is not a console.
    let result = unsafe { SetConsoleMode(console.as_raw_handle(), mode) };
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Creates a directory that inherits its parent's permissions.
pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
    std::fs::create_dir(path)
}

/// Creates a new file that inherits its directory's permissions, failing if it exists.
pub(crate) fn create_file(path: &Path, _is_private: bool) -> io::Result<File> {
    File::create_new(path)
}
