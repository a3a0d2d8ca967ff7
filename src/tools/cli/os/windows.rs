//! Windows.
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

/// The program that opens a URL, and its first arguments.
pub(crate) const BROWSER: (&str, &[&str]) = ("rundll32", &["url.dll,FileProtocolHandler"]);
/// Whether other users are kept out of private folders and files.
pub(crate) const HAS_PRIVATE_FILES: bool = false;

/// Runs a command with the stack of a main thread on Linux. Here that thread has an eighth of it.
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

/// Listens for Ctrl-Break, the closing of the console and the shutdown of the machine.
pub(crate) fn terminations() -> io::Result<Terminations> {
    Ok(Terminations(ctrl_break()?, ctrl_close()?, ctrl_shutdown()?))
}

pub(crate) struct Terminations(CtrlBreak, CtrlClose, CtrlShutdown);

impl Terminations {
    /// Waits for the next one.
    pub(crate) async fn recv(&mut self) -> Option<()> {
        tokio::select! {
            event = self.0.recv() => event,
            event = self.1.recv() => event,
            event = self.2.recv() => event,
        }
    }
}

/// The signals that a child process gets in place of this one. The console sends them to the child itself.
pub(crate) struct Forwarded;

impl Forwarded {
    pub(crate) fn listen() -> io::Result<Forwarded> {
        Ok(Forwarded)
    }

    pub(crate) async fn pass_on(&mut self, _pid: u32) -> Infallible {
        std::future::pending().await
    }
}

/// Ends a child process.
pub(crate) fn terminate(pid: u32) {
    // The child may have ended already.
    let _ = Command::new("taskkill").args(["/F", "/PID", &pid.to_string()]).output();
}

/// Returns the exit code of a process.
pub(crate) fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(1)
}

/// Turns on the colours of the console of stderr, and returns whether it has them.
pub(crate) fn enable_colours() -> bool {
    let stderr = io::stderr();
    mode(&stderr).and_then(|mode| set_mode(&stderr, mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING)).is_ok()
}

/// The settings of the console of stdin.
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
    // SAFETY: `mode` may be written, and the call fails for a handle that is no console.
    let result = unsafe { GetConsoleMode(console.as_raw_handle(), &mut mode) };
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(mode) }
}

fn set_mode(console: &impl AsRawHandle, mode: u32) -> io::Result<()> {
    // SAFETY: the call uses no memory of this process, and fails for a handle that is no console.
    let result = unsafe { SetConsoleMode(console.as_raw_handle(), mode) };
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Creates a folder with the permissions that its parent passes on.
pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    std::fs::create_dir(path)
}

/// Creates a file, which must not exist, with the permissions that its folder passes on.
pub(crate) fn create_file(path: &Path, _is_private: bool) -> io::Result<File> {
    File::create_new(path)
}
