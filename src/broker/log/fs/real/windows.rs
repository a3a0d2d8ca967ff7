//! Raw Windows file operations. Windows cannot map past the end of a file, and rejects some changes to open files.
#![allow(unsafe_code)]

use std::fs;
use std::io::{self, IoSlice};
use std::os::windows::ffi::OsStrExt;
use std::os::windows::fs::{MetadataExt, OpenOptionsExt};
use std::os::windows::io::AsRawHandle;
use std::path::Path;
use std::ptr::null_mut;
use std::sync::Arc;

use strandline_common::os::FileExt;
use windows_sys::Win32::Foundation::ERROR_LOCK_VIOLATION;
use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, FILE_FLAG_BACKUP_SEMANTICS, FILE_ID_INFO, FILE_READ_ATTRIBUTES, FileIdInfo,
    GetDiskFreeSpaceExW, GetFileInformationByHandle, GetFileInformationByHandleEx, LOCKFILE_EXCLUSIVE_LOCK,
    LOCKFILE_FAIL_IMMEDIATELY, LockFileEx, UnlockFile,
};
use windows_sys::Win32::System::IO::OVERLAPPED;

use crate::fs::{FileIdentity, FileStat, MappedFile, VolumeSpace};

/// The number of milliseconds from the Windows file time epoch (1601) to the Unix epoch.
const UNIX_EPOCH_OFFSET_MS: i64 = 11_644_473_600_000;
/// The high 32 bits of the position of the single locked byte. Locked bytes cannot be read, so this byte lies far
/// beyond the holder's name. The JVM locks the whole file, which includes this byte.
const LOCK_OFFSET_HIGH: u32 = 1 << 30;
/// Windows has no vectored write, so parts are concatenated into buffers of up to this size.
const MAX_JOINED_BYTES: usize = 256 << 10;

/// Converts a Win32 `BOOL` return value to an [`io::Result`].
fn checked(result: i32) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

pub(super) fn stat(path: &Path) -> io::Result<FileStat> {
    let file =
        fs::OpenOptions::new().access_mode(FILE_READ_ATTRIBUTES).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)?;
    let data = file.metadata()?;
    let mut info = BY_HANDLE_FILE_INFORMATION::default();
    // SAFETY: the file is open, and `info` is valid for writes.
    checked(unsafe { GetFileInformationByHandle(file.as_raw_handle(), &mut info) })?;
    let number = folded_file_id(&file).unwrap_or(u64::from(info.nFileIndexHigh) << 32 | u64::from(info.nFileIndexLow));
    Ok(FileStat {
        len: data.len(),
        // Windows counts 100-nanosecond intervals since 1601.
        modified: (data.last_write_time() / 10_000) as i64 - UNIX_EPOCH_OFFSET_MS,
        is_linked: data.is_file() && info.nNumberOfLinks > 1,
        id: FileIdentity { device: info.dwVolumeSerialNumber.into(), inode: number },
    })
}

/// Folds the file's 128-bit id, if available, into 64 bits. On ReFS, the legacy 64-bit file index is not unique.
fn folded_file_id(file: &fs::File) -> Option<u64> {
    let mut id = FILE_ID_INFO::default();
    let size = size_of::<FILE_ID_INFO>() as u32;
    // SAFETY: the file is open, `id` is the struct type for `FileIdInfo`, and `size` is its size.
    checked(unsafe { GetFileInformationByHandleEx(file.as_raw_handle(), FileIdInfo, (&raw mut id).cast(), size) })
        .ok()?;
    // One half of the id numbers the directories, and the other half numbers the files in a directory.
    let id = u128::from_le_bytes(id.FileId.Identifier);
    Some(id as u64 ^ ((id >> 64) as u64).rotate_left(32))
}

/// Does nothing, because a new file inherits its directory's permissions.
pub(super) fn set_access(_path: &Path, _like: Option<&Path>) -> io::Result<()> {
    Ok(())
}

pub(super) fn reflink(_file: &Path, _name: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn link(file: &Path, name: &Path) -> io::Result<()> {
    // A hard link to a read-only file would also be read-only, and so could not be deleted.
    if fs::metadata(file)?.permissions().readonly() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    fs::hard_link(file, name)
}

pub(super) fn volume(dir: &Path) -> io::Result<VolumeSpace> {
    // The path of a network share must end with a backslash.
    let name: Vec<u16> = fs::canonicalize(dir)?.join("").as_os_str().encode_wide().chain([0]).collect();
    let mut volume = VolumeSpace { total: 0, usable: 0, preallocates: false };
    // SAFETY: `name` is null-terminated, the first two output pointers are valid for writes, and the third may be null.
    checked(unsafe { GetDiskFreeSpaceExW(name.as_ptr(), &mut volume.usable, &mut volume.total, null_mut()) })?;
    Ok(volume)
}

/// Returns `None`: Windows does not limit the open files of a process.
pub(super) fn open_files_limit() -> Option<u64> {
    None
}

pub(super) fn raise_open_files_limit() -> io::Result<()> {
    Ok(())
}

/// Does nothing: creating a symbolic link on Windows requires a privilege.
pub(super) fn reject_links(_options: &mut fs::OpenOptions) {}

pub(super) fn lock(file: &fs::File) -> io::Result<()> {
    try_lock(file, LOCKFILE_EXCLUSIVE_LOCK)
}

fn try_lock(file: &fs::File, flags: u32) -> io::Result<()> {
    let mut position = OVERLAPPED::default();
    position.Anonymous.Anonymous.OffsetHigh = LOCK_OFFSET_HIGH;
    // SAFETY: the file is open and synchronous, so `position` is used only during the call.
    let result = unsafe { LockFileEx(file.as_raw_handle(), flags | LOCKFILE_FAIL_IMMEDIATELY, 0, 1, 0, &mut position) };
    match checked(result) {
        Err(error) if error.raw_os_error() == Some(ERROR_LOCK_VIOLATION as i32) => {
            Err(io::ErrorKind::WouldBlock.into())
        }
        result => result,
    }
}

/// Releases a lock immediately. Closing the file also releases the lock, but possibly after a delay.
pub(super) fn unlock(file: &fs::File) {
    // SAFETY: the file is open, and the call uses no memory of this process.
    unsafe { UnlockFile(file.as_raw_handle(), 0, LOCK_OFFSET_HIGH, 1, 0) };
}

/// Returns the holder of a file's lock. `read_holder` returns the holder's name as stored in the file.
pub(super) fn lock_holder(file: &fs::File, read_holder: impl FnOnce() -> String) -> io::Result<Option<String>> {
    match try_lock(file, 0) {
        Ok(()) => {
            unlock(file);
            Ok(None)
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Some(read_holder())),
        Err(error) => Err(error),
    }
}

pub(super) fn sync_file(path: &Path) -> io::Result<()> {
    // Syncing requires a writable handle.
    match fs::OpenOptions::new().write(true).open(path) {
        // The file is being deleted, or was not written by this process.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        file => file?.sync_all(),
    }
}

/// Writes all parts, and returns the position after them.
pub(super) fn write_at(file: &fs::File, mut position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<u64> {
    let mut write = |bytes: &[u8]| file.write_all_at(bytes, position).map(|()| position += bytes.len() as u64);
    // There is no vectored positional write here, so join small parts to save system calls.
    let mut joined = Vec::new();
    for part in &*parts {
        if joined.len() + part.len() > MAX_JOINED_BYTES {
            write(&joined)?;
            joined.clear();
        }
        if part.len() > MAX_JOINED_BYTES || parts.len() == 1 {
            write(part)?;
        } else {
            joined.extend_from_slice(part);
        }
    }
    write(&joined)?;
    Ok(position)
}

pub(super) fn map(_file: &fs::File, _len: u64) -> io::Result<Arc<dyn MappedFile>> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "files are read, not mapped, on Windows: use RealFs::shared()"))
}
