//! File operations for Linux and macOS.

use std::fs;
use std::io::{self, IoSlice};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::Path;
use std::sync::Arc;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{FlockOperation, OFlags};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, Resource, Rlimit};

use crate::fs::map::ReadOnlyMmap;
use crate::fs::{FileIdentity, FileStat, MappedFile, VolumeSpace};

/// The maximum number of parts in one vectored write (Linux's `IOV_MAX`).
const MAX_PARTS: usize = 1024;

pub(super) fn stat(path: &Path) -> io::Result<FileStat> {
    let data = fs::metadata(path)?;
    let modified = data.mtime().saturating_mul(1000).saturating_add(data.mtime_nsec() / 1_000_000);
    let is_linked = data.is_file() && data.nlink() > 1;
    Ok(FileStat { len: data.len(), modified, is_linked, id: FileIdentity { device: data.dev(), inode: data.ino() } })
}

/// Gives `path` the permissions of `like` and, where possible, its owner and group. Without `like`, makes `path`
/// accessible only to its owner.
pub(super) fn set_access(path: &Path, like: Option<&Path>) -> io::Result<()> {
    let current = fs::metadata(path)?;
    let mode = match like.map(fs::metadata).transpose()? {
        None => current.mode() & !0o077,
        Some(like) => {
            let has_group = like.gid() == current.gid() || chown(path, None, Some(like.gid())).is_ok();
            // Ignore failures, because only root may change a file's owner.
            let _ = chown(path, Some(like.uid()), None);
            // If the group could not be changed, clear its permission bits so that they do not apply to another group.
            if has_group { like.mode() } else { like.mode() & !0o070 }
        }
    };

    if mode == current.mode() {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7777))
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(super) fn reflink(file: &Path, name: &Path) -> io::Result<()> {
    /// The last volume found not to support reflinks. Cached because a failed attempt costs as much as creating a hard
    /// link.
    static UNSUPPORTED_VOLUME: AtomicU64 = AtomicU64::new(u64::MAX);
    let source = fs::File::open(file)?;

    let volume = source.metadata()?.dev();
    if UNSUPPORTED_VOLUME.load(Ordering::Relaxed) == volume {
        return Err(io::ErrorKind::Unsupported.into());
    }

    let target = fs::OpenOptions::new().write(true).create_new(true).open(name)?;
    rustix::fs::ioctl_ficlone(&target, &source).map_err(|error| {
        if matches!(error, Errno::OPNOTSUPP | Errno::NOTTY | Errno::NOSYS) {
            UNSUPPORTED_VOLUME.store(volume, Ordering::Relaxed);
        }
        // Remove the empty target, so that the caller can fall back to a hard link or a copy.
        match fs::remove_file(name) {
            Ok(()) => error.into(),
            Err(removing) => removing,
        }
    })
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(super) fn reflink(_file: &Path, _name: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn link(file: &Path, name: &Path) -> io::Result<()> {
    fs::hard_link(file, name)
}

pub(super) fn volume(dir: &Path) -> io::Result<VolumeSpace> {
    let volume = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
    Ok(VolumeSpace { total: bytes(volume.f_blocks), usable: bytes(volume.f_bavail), preallocates: is_xfs(dir)? })
}

fn is_xfs(dir: &Path) -> io::Result<bool> {
    const XFS_SUPER_MAGIC: i128 = 0x5846_5342;
    Ok(cfg!(target_os = "linux") && i128::from(rustix::fs::statfs(dir)?.f_type) == XFS_SUPER_MAGIC)
}

pub(super) fn open_files_limit() -> Option<u64> {
    rustix::process::getrlimit(Resource::Nofile).current
}

pub(super) fn raise_open_files_limit() -> io::Result<()> {
    /// macOS reports no hard limit, but rejects a soft limit above this value.
    const OPEN_MAX: u64 = 10_240;

    let limit = rustix::process::getrlimit(Resource::Nofile);
    let current = limit.current.map(|current| current.max(limit.maximum.unwrap_or(OPEN_MAX)));
    Ok(rustix::process::setrlimit(Resource::Nofile, Rlimit { current, ..limit })?)
}

/// Makes opening fail if the path is a symbolic link.
pub(super) fn reject_links(options: &mut fs::OpenOptions) {
    options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
}

pub(super) fn lock(file: &fs::File) -> io::Result<()> {
    Ok(rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

pub(super) fn unlock(file: &fs::File) {
    // If this fails, closing the last descriptor releases the lock.
    let _ = rustix::fs::flock(file, FlockOperation::Unlock);
}

/// Returns the holder of a file's lock. `read_holder` returns the holder's name as stored in the file.
pub(super) fn lock_holder(file: &fs::File, read_holder: impl FnOnce() -> String) -> io::Result<Option<String>> {
    // A Strandline lock (`flock`) can only be detected by trying to acquire it. Do this first, because on macOS the
    // `fcntl` query below also sees that lock, but without its owner.
    match rustix::fs::flock(file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => return Ok(Some(read_holder())),
        Err(error) => return Err(error.into()),
    }
    rustix::fs::flock(file, FlockOperation::Unlock)?;

    // The JVM uses POSIX record locks, for which the kernel reports the owning process. The query does not acquire a
    // lock.
    let lock = rustix::process::fcntl_getlk(file, &Flock::from(FlockType::WriteLock))?;
    Ok(lock.map(|lock| lock.pid.map_or_else(|| "(unknown)".to_owned(), |pid| pid.to_string())))
}

/// Preallocation is limited to the free space divided by this value, to leave space for other files.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
const FREE_SPACE_DIVISOR: u64 = 8;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(super) fn reserve(path: &Path, len: u64) {
    let temp_path = crate::fs::with_suffix(path, ".tmp");
    let created = create_reserved(path, &temp_path, len);
    if created.is_err_and(|error| error.kind() != io::ErrorKind::AlreadyExists) {
        // The log may have been moved or deleted concurrently. A leftover file is removed when the log is next opened.
        let _ = fs::remove_file(&temp_path);
    }
}

/// Allocates `len` bytes for an empty file at `temp_path`, and renames it to `path`.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn create_reserved(path: &Path, temp_path: &Path, len: u64) -> io::Result<()> {
    let free = volume(path.parent().unwrap_or(Path::new(".")))?.usable;
    if len > free / FREE_SPACE_DIVISOR {
        return Err(io::ErrorKind::StorageFull.into());
    }

    let file = fs::File::create_new(temp_path)?;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, len)?;
    fs::rename(temp_path, path)
}

/// Preallocates space in an open file, but only on ext4, where appends wait for block allocation. On tmpfs,
/// preallocation would zero that much memory.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(super) fn reserve_in(file: &fs::File, len: u64) -> io::Result<()> {
    let volume = rustix::fs::fstatvfs(file)?;
    let has_space = len <= volume.f_bavail.saturating_mul(volume.f_frsize) / FREE_SPACE_DIVISOR;
    // This is `EXT4_SUPER_MAGIC`, whose type differs between the C libraries.
    if has_space && rustix::fs::fstatfs(file)?.f_type == 0xEF53 {
        rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, len)?;
    }
    Ok(())
}

/// Syncs a file with a plain `fsync`. On macOS, `sync_all` would flush the entire drive cache, which the subsequent
/// directory sync does once for all files.
pub(super) fn sync_file(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::fsync(fs::File::open(path)?)?)
}

/// Writes all parts, and returns the position after them.
pub(super) fn write_at(file: &fs::File, mut position: u64, mut parts: &mut [IoSlice<'_>]) -> io::Result<u64> {
    while !parts.is_empty() {
        let part_count = parts.len().min(MAX_PARTS);
        match rustix::io::pwritev(file, &parts[..part_count], position) {
            Ok(0) if parts.iter().all(|part| part.is_empty()) => break,
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                position += written as u64;
                IoSlice::advance_slices(&mut parts, written);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(position)
}

pub(super) fn map(file: &Arc<fs::File>, len: u64) -> io::Result<Arc<dyn MappedFile>> {
    let map = ReadOnlyMmap::new(file, len)?;
    #[cfg(target_os = "linux")]
    map.enable_sendfile(file);
    Ok(Arc::new(map))
}
