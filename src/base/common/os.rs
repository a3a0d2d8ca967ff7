//! What differs between Unix and Windows for several crates: files, their URLs, error numbers, forks and the machine's name.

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
