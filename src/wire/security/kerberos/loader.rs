//! Loads a shared library and looks up its symbols. On Windows, which has no suitable library, both operations fail.
#![allow(unsafe_code)]

use std::ffi::c_void;
#[cfg(unix)]
use std::ffi::{CStr, CString};

/// Loads a shared library. Returns its handle, or the loader's error message.
#[cfg(unix)]
pub(super) fn load(name: &str) -> Result<*mut c_void, String> {
    let text = CString::new(name).map_err(|error| error.to_string())?;
    // SAFETY: `text` is null-terminated.
    let file = unsafe { libc::dlopen(text.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) };
    if !file.is_null() {
        return Ok(file);
    }
    // SAFETY: `dlerror` returns null, or a string that is valid until this thread calls it again.
    let cause = unsafe { libc::dlerror().as_ref().map(|first| CStr::from_ptr(first).to_string_lossy().into_owned()) };
    Err(cause.unwrap_or_default())
}

/// Returns the address of a function in a library from [`load`].
#[cfg(unix)]
pub(super) fn symbol(file: *mut c_void, name: &str) -> Result<*mut c_void, String> {
    let text = CString::new(name).map_err(|error| error.to_string())?;
    // SAFETY: `file` is an open library, and `text` is null-terminated.
    let address = unsafe { libc::dlsym(file, text.as_ptr()) };
    if address.is_null() { Err(format!("it lacks the function {name}")) } else { Ok(address) }
}

#[cfg(windows)]
pub(super) fn load(name: &str) -> Result<*mut c_void, String> {
    Err(format!("{name} is not for Windows"))
}

#[cfg(windows)]
pub(super) fn symbol(_file: *mut c_void, name: &str) -> Result<*mut c_void, String> {
    Err(format!("it lacks the function {name}"))
}
