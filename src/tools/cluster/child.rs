//! The parent side of a broker subprocess: spawns the child, sends it commands and signals, and detects its exit.
//!
//! The child never outlives its parent:
//!
//! | event | how the child terminates |
//! |---|---|
//! | the parent is killed, or exits without stopping the child | its stdin closes, and it exits immediately |
//! | the same, while the child is stopped (SIGSTOP) or a fork of the parent holds its stdin | Linux sends the requested parent-death signal (SIGKILL) when the spawning thread exits |
//! | the parent drops the child | SIGKILL |
//!
//! Each child therefore has a dedicated thread in the parent, which spawns it, reads its responses, and outlives it.
//! The child runs in its own process group, so Ctrl-C reaches only the parent, as with in-process brokers. A reaped
//! child is never signalled, because its pid may have been reused.

use std::collections::{HashMap, VecDeque};
use std::ffi::OsString;
use std::fmt;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{ChildStderr, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
pub(super) use rustix::process::Signal;
use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, kill_process, waitid};
use strandline_common::supervisor::Supervisor;
use tokio::sync::{oneshot, watch};

use super::orders::{FromChild, ProcessLine, ToChild};

/// The number of recent log lines to keep per child.
const KEPT_LINES: usize = 100;
/// The number of log lines to include in the error after a child exits.
const SHOWN_LINES: usize = 10;

/// The exit status of a child process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Exit(ExitStatus);

impl Exit {
    /// Returns the exit code, or the negated signal number if a signal terminated the process.
    pub(super) fn code(&self) -> i32 {
        self.0.code().or_else(|| self.0.signal().map(|signal| -signal)).unwrap_or(-1)
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.signal() {
            Some(signal) => write!(f, "its process was terminated by signal {signal}"),
            None => write!(f, "its process exited with code {}", self.code()),
        }
    }
}

/// The error returned when the child has exited and can no longer respond.
#[derive(Debug)]
pub(super) struct Gone;

/// The pipe to the child's stdin.
#[derive(Debug)]
struct Pipe {
    stdin: ChildStdin,
    /// Whether the child is stopped (SIGSTOP), and therefore not reading.
    is_paused: bool,
    /// Commands buffered until the child resumes. Writing them during the pause could fill the pipe and block.
    deferred_commands: Vec<u8>,
}

/// A handle to a broker subprocess.
#[derive(Debug)]
pub(super) struct Child {
    pid: Pid,
    pipe: Mutex<Pipe>,
    next_request_id: AtomicU64,
    /// In-flight requests by id, or `None` after the child has exited.
    pending_requests: Mutex<Option<HashMap<u64, oneshot::Sender<FromChild>>>>,
    /// Whether the pid is still safe to signal. The lock serializes signalling with reaping.
    is_alive: Mutex<bool>,
    exit_status: watch::Sender<Option<Exit>>,
    log: Mutex<VecDeque<String>>,
}

impl Child {
    /// Spawns `command`. `changed` is called after the child exits.
    pub(super) async fn start(command: &[OsString], changed: impl FnOnce() + Send + 'static) -> io::Result<Arc<Child>> {
        let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        // In its own process group, the child does not receive the terminal's Ctrl-C.
        command.args(arguments).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

        let (started, starting) = oneshot::channel();
        Supervisor::default().spawn_thread("strandline-child", move || {
            // If the caller has stopped waiting, the child is killed immediately.
            match command.spawn() {
                Ok(process) => supervise(process, started, changed),
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        starting.await.unwrap_or_else(|_| Err(io::ErrorKind::BrokenPipe.into()))
    }

    /// Returns the child's process id.
    pub(super) fn pid(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// Sends a command and waits for the response.
    pub(super) async fn call(&self, message: ToChild) -> Result<FromChild, Gone> {
        let id = self.next_request_id.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.pending_requests.lock().as_mut().ok_or(Gone)?.insert(id, sender);
        let mut line = serde_json::to_vec(&ProcessLine { id, message }).map_err(|_| Gone)?;
        line.push(b'\n');
        self.send(&line);
        answer.await.map_err(|_| Gone)
    }

    fn send(&self, line: &[u8]) {
        let mut pipe = self.pipe.lock();
        if pipe.is_paused {
            pipe.deferred_commands.extend(line);
        } else {
            // A failed write means that the child has exited, so no response will arrive.
            let _ = pipe.stdin.write_all(line);
        }
    }

    /// Suspends the child with SIGSTOP, and waits until it has stopped.
    pub(super) fn pause(&self) {
        self.pipe.lock().is_paused = true;
        let alive = self.is_alive.lock();
        if *alive && kill_process(self.pid, Signal::STOP).is_ok() {
            // Signal delivery is asynchronous, so wait until the child has stopped or exited.
            let either = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = waitid(WaitId::Pid(self.pid), either);
        }
    }

    /// Resumes the child with SIGCONT, and sends the commands buffered during the pause.
    pub(super) fn resume(&self) {
        let mut pipe = self.pipe.lock();
        self.signal(Signal::CONT);
        pipe.is_paused = false;
        let later = std::mem::take(&mut pipe.deferred_commands);
        let _ = pipe.stdin.write_all(&later);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pipe.lock().is_paused
    }

    /// Sends a signal unless the child has exited.
    pub(super) fn signal(&self, signal: Signal) {
        let alive = self.is_alive.lock();
        if *alive {
            // This cannot fail: the process is our child, and not reaped yet.
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Returns the exit status, or `None` while the child is running.
    pub(super) fn exit(&self) -> Option<Exit> {
        *self.exit_status.borrow()
    }

    /// Waits for the child to exit.
    pub(super) async fn ended(&self) -> Exit {
        let mut ended = self.exit_status.subscribe();
        loop {
            if let Some(exit) = *ended.borrow_and_update() {
                return exit;
            }
            // Cannot fail, because `self` owns the sender.
            let _ = ended.changed().await;
        }
    }

    /// Returns the child's most recent log lines.
    pub(super) fn log(&self) -> Vec<String> {
        self.log.lock().iter().cloned().collect()
    }

    /// Describes how the child exited, followed by its last log lines.
    pub(super) fn exit_report(&self) -> String {
        let exit = self.exit().map_or_else(|| "its process ends".to_owned(), |exit| exit.to_string());
        let log = self.log();
        match &log[log.len().saturating_sub(SHOWN_LINES)..] {
            [] => exit,
            last => format!("{exit}; the last lines of its log:\n{}", last.join("\n")),
        }
    }
}

/// Kills the current process immediately, without running destructors.
pub(super) fn kill_this_process() {
    let _ = kill_process(getpid(), Signal::KILL);
}

/// Dispatches the child's responses until it exits, and then reaps it.
fn supervise(
    mut process: std::process::Child,
    started: oneshot::Sender<io::Result<Arc<Child>>>,
    changed: impl FnOnce() + Send + 'static,
) {
    let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
    let (Some(pid), Some(stdin), Some(stdout), Some(stderr)) =
        (pid, process.stdin.take(), process.stdout.take(), process.stderr.take())
    else {
        // Unreachable: all three pipes were requested at spawn.
        return;
    };

    let child = Arc::new(Child {
        pid,
        pipe: Mutex::new(Pipe { stdin, is_paused: false, deferred_commands: Vec::new() }),
        next_request_id: AtomicU64::new(0),
        pending_requests: Mutex::new(Some(HashMap::new())),
        is_alive: Mutex::new(true),
        exit_status: watch::Sender::new(None),
        log: Mutex::default(),
    });
    if started.send(Ok(child.clone())).is_err() {
        child.signal(Signal::KILL);
    }

    std::thread::scope(|threads| {
        threads.spawn(|| read_log(&child, stderr));
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            let Ok(ProcessLine { id, message }) = serde_json::from_str::<ProcessLine<FromChild>>(&line) else {
                tracing::warn!(%line, "unexpected output of a broker process");
                continue;
            };
            let pending = child.pending_requests.lock().as_mut().and_then(|pending| pending.remove(&id));
            // The caller may have stopped waiting.
            pending.map(|pending| pending.send(message));
        }
    });

    // Leave the child a zombie, which reserves its pid, until `is_alive` is cleared and nothing can signal it.
    let _ = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
    *child.is_alive.lock() = false;
    let exit = process.wait().unwrap_or_else(|_| ExitStatus::from_raw(0));

    // Dropping the senders fails every call that still waits for a response.
    child.pending_requests.lock().take();
    child.exit_status.send_replace(Some(Exit(exit)));
    changed();
}

fn read_log(child: &Child, stderr: ChildStderr) {
    for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line).into_owned();
        forward_warning(child.pid(), &line);

        let mut log = child.log.lock();
        if log.len() == KEPT_LINES {
            log.pop_front();
        }
        log.push_back(line);
    }
}

/// Forwards a child's warning or error to this process's log. Lines have the form `TIME LEVEL LOGGER: MESSAGE`.
fn forward_warning(process: i32, line: &str) {
    let Some((prefix, message)) = line.split_once(": ") else { return };
    match prefix.split_whitespace().nth(1) {
        Some("WARN") => tracing::warn!(process, "{message}"),
        Some("ERROR") => tracing::error!(process, "{message}"),
        _ => {}
    }
}
