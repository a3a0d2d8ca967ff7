//! Keeps logins out of the Kerberos library while the process exits.
//!
//! `exit` runs the library's destructors while other threads go on. A login that wakes in the library after them fails an
//! assertion, and the process aborts.
#![allow(unsafe_code)]

#[cfg(unix)]
use std::{
    ffi::{c_int, c_void},
    ptr::null_mut,
    time::Duration,
};

use parking_lot::{RwLock, RwLockReadGuard};

/// How long an exit waits for logins.
#[cfg(unix)]
const EXIT_TIMEOUT: Duration = Duration::from_millis(200);

static LOGINS: RwLock<()> = RwLock::new(());

/// Returns what a thread holds while it may wait in the library.
pub(super) fn login() -> RwLockReadGuard<'static, ()> {
    LOGINS.read()
}

/// Lets [`before_destructors`] run at the exit, if the C library has `on_exit`, as glibc does.
#[cfg(unix)]
pub(super) fn guard() {
    type OnExit = extern "C" fn(extern "C" fn(c_int, *mut c_void), *mut c_void) -> c_int;
    // SAFETY: the name ends with a zero. The function with this name has this signature, and null becomes `None`.
    let on_exit = unsafe {
        std::mem::transmute::<*mut c_void, Option<OnExit>>(libc::dlsym(libc::RTLD_DEFAULT, c"on_exit".as_ptr()))
    };
    if let Some(on_exit) = on_exit {
        on_exit(before_destructors, null_mut());
    }
}

/// Blocks all later logins. If one waits for its KDC, which can take 20 s, the process ends without destructors.
#[cfg(unix)]
extern "C" fn before_destructors(status: c_int, _: *mut c_void) {
    match LOGINS.try_write_for(EXIT_TIMEOUT) {
        Some(lock) => std::mem::forget(lock),
        // SAFETY: null means all streams, and the process is ending already.
        None => unsafe {
            libc::fflush(null_mut());
            libc::_exit(status)
        },
    }
}
