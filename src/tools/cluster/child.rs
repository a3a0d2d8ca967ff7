//! The parent's side of a broker's process: starts it, sends commands and signals, and detects its end.
//!
//! The process ends with its parent in every case:
//!
//! | event | what ends the process |
//! |---|---|
//! | the parent is killed, or exits without stopping it | its stdin closes, and it exits at once |
//! | the same while it is stopped (SIGSTOP), or while a fork of the parent holds its stdin | Linux sends it SIGKILL when the thread that started it ends, because it has requested that |
//! | the parent drops it | SIGKILL |
//!
//! So each process has a thread of its own in the parent, which starts it, reads its answers, and outlives it. It is in
//! a process group of its own: Ctrl-C reaches only the parent, as with brokers in threads. A signal is never sent to a
//! process that was reaped, because another process may have its id by then.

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

/// The number of lines of its log that are kept,
const KEPT_LINES: usize = 100;
/// and the number that are part of the error after its end.
const SHOWN_LINES: usize = 10;

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Exit(ExitStatus);

impl Exit {
    /// Returns its exit code, or the negative number of the signal that ended it.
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

/// The error for a process that has ended, and does not answer any more.
#[derive(Debug)]
pub(super) struct Gone;

/// The pipe to its stdin.
#[derive(Debug)]
struct Pipe {
    stdin: ChildStdin,
    /// Whether it is stopped, and does not read.
    paused: bool,
    /// Commands that are sent after the pause, because a pipe without a reader has a limited buffer.
    later: Vec<u8>,
}

/// A broker's process.
#[derive(Debug)]
pub(super) struct Child {
    pid: Pid,
    pipe: Mutex<Pipe>,
    next: AtomicU64,
    /// The requests that wait for an answer; `None` after its end.
    pending: Mutex<Option<HashMap<u64, oneshot::Sender<FromChild>>>>,
    /// Locked while it is signalled or reaped.
    alive: Mutex<bool>,
    ended: watch::Sender<Option<Exit>>,
    log: Mutex<VecDeque<String>>,
}

impl Child {
    /// Starts `command`. `changed` is called after its end.
    pub(super) async fn start(command: &[OsString], changed: impl FnOnce() + Send + 'static) -> io::Result<Arc<Child>> {
        let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(arguments).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let (started, starting) = oneshot::channel();
        Supervisor::default().spawn_thread("strandline-child", move || {
            // If the caller no longer waits, the process is dropped, and so killed, at once.
            match command.spawn() {
                Ok(process) => supervise(process, started, changed),
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        starting.await.unwrap_or_else(|_| Err(io::ErrorKind::BrokenPipe.into()))
    }

    /// Returns its process id.
    pub(super) fn pid(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// Sends a command, and waits for the answer.
    pub(super) async fn ask(&self, message: ToChild) -> Result<FromChild, Gone> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.pending.lock().as_mut().ok_or(Gone)?.insert(id, sender);
        let mut line = serde_json::to_vec(&ProcessLine { id, message }).map_err(|_| Gone)?;
        line.push(b'\n');
        self.send(&line);
        answer.await.map_err(|_| Gone)
    }

    fn send(&self, line: &[u8]) {
        let mut pipe = self.pipe.lock();
        if pipe.paused {
            pipe.later.extend(line);
        } else {
            // If writing fails, the process has ended, and no answer will come.
            let _ = pipe.stdin.write_all(line);
        }
    }

    /// Stops it (SIGSTOP): when this returns, it does nothing until it is resumed.
    pub(super) fn pause(&self) {
        self.pipe.lock().paused = true;
        let alive = self.alive.lock();
        if *alive && kill_process(self.pid, Signal::STOP).is_ok() {
            // The signal takes effect a moment later; `waitid` waits for that.
            let either = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = waitid(WaitId::Pid(self.pid), either);
        }
    }

    /// Ends a pause (SIGCONT), and sends the commands from the time of the pause.
    pub(super) fn resume(&self) {
        let mut pipe = self.pipe.lock();
        self.signal(Signal::CONT);
        pipe.paused = false;
        let later = std::mem::take(&mut pipe.later);
        let _ = pipe.stdin.write_all(&later);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pipe.lock().paused
    }

    /// Sends a signal, unless it has ended.
    pub(super) fn signal(&self, signal: Signal) {
        let alive = self.alive.lock();
        if *alive {
            // This cannot fail: the process is our child, and not reaped yet.
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Returns how it ended; `None` while it runs.
    pub(super) fn exit(&self) -> Option<Exit> {
        *self.ended.borrow()
    }

    /// Waits for its end.
    pub(super) async fn ended(&self) -> Exit {
        let mut ended = self.ended.subscribe();
        loop {
            if let Some(exit) = *ended.borrow_and_update() {
                return exit;
            }
            // This struct has the sender, so it is not closed.
            let _ = ended.changed().await;
        }
    }

    /// Returns the last lines of its log.
    pub(super) fn log(&self) -> Vec<String> {
        self.log.lock().iter().cloned().collect()
    }

    /// Returns how it ended, with the last lines of its log.
    pub(super) fn last_words(&self) -> String {
        let exit = self.exit().map_or_else(|| "its process ends".to_owned(), |exit| exit.to_string());
        let log = self.log();
        match &log[log.len().saturating_sub(SHOWN_LINES)..] {
            [] => exit,
            last => format!("{exit}; the last lines of its log:\n{}", last.join("\n")),
        }
    }
}

/// Ends this process at once, without destructors.
pub(super) fn kill_this_process() {
    let _ = kill_process(getpid(), Signal::KILL);
}

/// Reads the answers of a process until it ends, and reaps it.
fn supervise(
    mut process: std::process::Child,
    started: oneshot::Sender<io::Result<Arc<Child>>>,
    changed: impl FnOnce() + Send + 'static,
) {
    let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
    let (Some(pid), Some(stdin), Some(stdout), Some(stderr)) =
        (pid, process.stdin.take(), process.stdout.take(), process.stderr.take())
    else {
        // All pipes were requested.
        return;
    };
    let child = Arc::new(Child {
        pid,
        pipe: Mutex::new(Pipe { stdin, paused: false, later: Vec::new() }),
        next: AtomicU64::new(0),
        pending: Mutex::new(Some(HashMap::new())),
        alive: Mutex::new(true),
        ended: watch::Sender::new(None),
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
            let pending = child.pending.lock().as_mut().and_then(|pending| pending.remove(&id));
            // The caller may no longer wait.
            pending.map(|pending| pending.send(message));
        }
    });
    // The process stays a zombie, and keeps its id, until nothing can signal it any more.
    let _ = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
    *child.alive.lock() = false;
    let exit = process.wait().unwrap_or_else(|_| ExitStatus::from_raw(0));
    child.pending.lock().take();
    child.ended.send_replace(Some(Exit(exit)));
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

/// Repeats a warning or an error in this process's log. A line has the form `TIME LEVEL LOGGER: MESSAGE`.
fn forward_warning(process: i32, line: &str) {
    let Some((prefix, message)) = line.split_once(": ") else { return };
    match prefix.split_whitespace().nth(1) {
        Some("WARN") => tracing::warn!(process, "{message}"),
        Some("ERROR") => tracing::error!(process, "{message}"),
        _ => {}
    }
}
