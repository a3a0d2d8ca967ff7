//! Keeps a broker's locks and sockets out of forked children.
//!
//! A child inherits every descriptor, but none of the threads that serve them. If the parent were then killed, an idle
//! worker would keep the data directory locked, and clients would wait on connections that nobody answers. So a fork
//! handler redirects the registered descriptors to `/dev/null`. Closing them would let the child reuse their numbers
//! while inherited objects still own them.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

use rustix::net::{SocketType, getsockname, sockopt};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resource {
    File(RawFd),
    /// Identified by address, so that a connection is covered as soon as it is accepted.
    Listener(SocketAddr),
}

static REGISTERED: Mutex<Vec<Resource>> = Mutex::new(Vec::new());

thread_local! {
    /// Held across a fork, so that the child sees a consistent list.
    static HELD: RefCell<Option<MutexGuard<'static, Vec<Resource>>>> = const { RefCell::new(None) };
}

/// While this guard exists, forked children release a resource. Drop it before closing the resource.
#[derive(Debug)]
pub struct CloseOnFork(Resource);

impl CloseOnFork {
    /// Makes forked children release `file` and its lock.
    pub fn file(file: &File) -> CloseOnFork {
        CloseOnFork::register(Resource::File(file.as_raw_fd()))
    }

    /// Makes forked children release the TCP listener at `address` and its accepted connections.
    pub fn listener(address: SocketAddr) -> CloseOnFork {
        CloseOnFork::register(Resource::Listener(address))
    }

    fn register(resource: Resource) -> CloseOnFork {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| {
            // SAFETY: the handlers do not unwind. They use only their own lock and the allocator, which the C library
            // restores before it runs a child's handlers.
            let code = unsafe { libc::pthread_atfork(Some(before_fork), Some(in_parent), Some(in_child)) };
            if code != 0 {
                tracing::warn!(code, "could not install a fork handler: forked children will inherit locks and ports");
            }
        });

        lock_registry().push(resource);
        CloseOnFork(resource)
    }
}

impl Drop for CloseOnFork {
    fn drop(&mut self) {
        let mut resources = lock_registry();
        if let Some(index) = resources.iter().position(|resource| *resource == self.0) {
            resources.swap_remove(index);
        }
    }
}

impl Resource {
    fn covers(self, descriptor: RawFd, local_address: Option<SocketAddr>) -> bool {
        match self {
            Resource::File(file) => file == descriptor,
            Resource::Listener(bound) => local_address.is_some_and(|local| {
                local.port() == bound.port() && (bound.ip().is_unspecified() || local.ip() == bound.ip())
            }),
        }
    }
}

fn lock_registry() -> MutexGuard<'static, Vec<Resource>> {
    REGISTERED.lock().unwrap_or_else(PoisonError::into_inner)
}

extern "C" fn before_fork() {
    // This fails only in a thread that is exiting.
    let _ = HELD.try_with(|held| held.replace(Some(lock_registry())));
}

extern "C" fn in_parent() {
    drop(HELD.try_with(RefCell::take));
}

extern "C" fn in_child() {
    let Ok(Some(mut resources)) = HELD.try_with(RefCell::take) else { return };
    if !resources.is_empty() {
        // A fork handler cannot report errors. The parent still unlocks its files when it closes them.
        let _ = release(&resources);
        resources.clear();
    }
}

/// Releases the forked child's copies of `resources`. Each descriptor is redirected to `/dev/null` instead of being
/// closed, so that its number cannot be reused while its owner still holds it.
fn release(resources: &[Resource]) -> std::io::Result<()> {
    let null = File::open("/dev/null")?;
    for entry in fs::read_dir("/dev/fd")? {
        let Ok(descriptor) = entry?.file_name().to_string_lossy().parse::<RawFd>() else { continue };
        // SAFETY: the descriptor is listed as open, and the child has no other thread that could close it.
        let local_address = tcp_address(unsafe { BorrowedFd::borrow_raw(descriptor) });
        if resources.iter().any(|resource| resource.covers(descriptor, local_address)) {
            // SAFETY: both descriptors are open, and the replaced one stays open for its owner.
            unsafe {
                libc::dup2(null.as_raw_fd(), descriptor);
                libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC);
            }
        }
    }
    Ok(())
}

fn tcp_address(descriptor: BorrowedFd<'_>) -> Option<SocketAddr> {
    if sockopt::socket_type(descriptor).ok()? != SocketType::STREAM {
        return None;
    }
    getsockname(descriptor).ok()?.try_into().ok()
}
