//! A Windows stub that rejects broker subprocesses. Windows has no signals to pause a process or to terminate it with
//! its parent.
//!
//! The types mirror the API of `child.rs`, but [`Child`] is uninhabited.

use std::ffi::OsString;
use std::io;
use std::sync::Arc;

use super::orders::{FromChild, ToChild};

pub(super) struct Signal;

impl Signal {
    pub(super) const KILL: Signal = Signal;
    pub(super) const TERM: Signal = Signal;
}

pub(super) struct Exit(i32);

impl Exit {
    pub(super) fn code(&self) -> i32 {
        self.0
    }
}

#[derive(Debug)]
pub(super) struct Gone;

#[derive(Debug)]
pub(super) enum Child {}

impl Child {
    pub(super) async fn start(_: &[OsString], _: impl FnOnce() + Send + 'static) -> io::Result<Arc<Child>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "on Windows, the brokers of a cluster run only in threads"))
    }

    pub(super) async fn call(&self, _: ToChild) -> Result<FromChild, Gone> {
        Err(Gone)
    }

    pub(super) fn pid(&self) -> i32 {
        match *self {}
    }

    pub(super) fn pause(&self) {
        match *self {}
    }

    pub(super) fn resume(&self) {
        match *self {}
    }

    pub(super) fn is_paused(&self) -> bool {
        match *self {}
    }

    pub(super) fn signal(&self, _: Signal) {
        match *self {}
    }

    pub(super) fn exit(&self) -> Option<Exit> {
        match *self {}
    }

    pub(super) async fn ended(&self) -> Exit {
        match *self {}
    }

    pub(super) fn log(&self) -> Vec<String> {
        match *self {}
    }

    pub(super) fn exit_report(&self) -> String {
        match *self {}
    }
}

/// Kills the current process immediately, without running destructors.
pub(super) fn kill_this_process() {
    std::process::abort()
}
