//! Keeps logins out of the Kerberos library while the process exits.
//!
//! `exit` runs the library's destructors while other threads keep running. A login that resumes inside the library
//! afterwards fails an assertion and aborts the process.
#![allow(unsafe_code)]

#[cfg(unix)]
use std::{
    ffi::{c_int, c_void},
    ptr::null_mut,
    time::Duration,
};

use parking_lot::{RwLock, RwLockReadGuard};

/// How long process exit waits for logins in progress.
#[cfg(unix)]
const EXIT_TIMEOUT: Duration = Duration::from_millis(200);

static LOGINS: RwLock<()> = RwLock::new(());

/// Returns a guard that a thread must hold for as long as it may block inside the library.
pub(super) fn login() -> RwLockReadGuard<'static, ()> {
    LOGINS.read()
}

/// Like [`login`], for cleanup that can be skipped. Returns `None` if the process is exiting.
pub(super) fn cleanup() -> Option<RwLockReadGuard<'static, ()>> {
    LOGINS.try_read()
}

/// Registers [`before_destructors`] to run at process exit, if the C library provides `on_exit` (glibc does).
#[cfg(unix)]
pub(super) fn guard() {
    type OnExit = extern "C" fn(extern "C" fn(c_int, *mut c_void), *mut c_void) -> c_int;
    // SAFETY: the name is null-terminated, `on_exit` has this signature, and a null pointer transmutes to `None`.
    let on_exit = unsafe {
        std::mem::transmute::<*mut c_void, Option<OnExit>>(libc::dlsym(libc::RTLD_DEFAULT, c"on_exit".as_ptr()))
    };
    if let Some(on_exit) = on_exit {
        on_exit(before_destructors, null_mut());
    }
}

/// Blocks all further logins. If a login is still waiting for its KDC, which can take 20 s, exits without running
/// destructors.
#[cfg(unix)]
extern "C" fn before_destructors(status: c_int, _: *mut c_void) {
    match LOGINS.try_write_for(EXIT_TIMEOUT) {
        Some(lock) => std::mem::forget(lock),
        // SAFETY: `fflush(NULL)` flushes all streams, and the process is already exiting.
        None => unsafe {
            libc::fflush(null_mut());
            libc::_exit(status)
        },
    }
}
