//! Platform-specific code shared by several crates: files, file URLs, error numbers, fork handling and the host name.

#[cfg(unix)]
mod fork;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use fork::CloseOnFork;
#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;
