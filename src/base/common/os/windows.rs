//! The implementation for Windows.

use std::borrow::Cow;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::windows::fs::{FileExt as _, OpenOptionsExt};
use std::path::Path;

use windows_sys::Win32::Foundation::{ERROR_CRC, ERROR_DISK_FULL, ERROR_FILE_CORRUPT, ERROR_IO_DEVICE};
use windows_sys::Win32::Storage::FileSystem::{FILE_ADD_SUBDIRECTORY, FILE_FLAG_BACKUP_SEMANTICS};

/// The OS error code for a full disk.
pub const DISK_FULL: i32 = ERROR_DISK_FULL as i32;
/// The OS error codes for a failing disk, most general first.
pub const DISK_FAILED: &[i32] = &[ERROR_IO_DEVICE as i32, ERROR_CRC as i32, ERROR_FILE_CORRUPT as i32];

/// Positional reads and writes, like the Unix trait of the same name. On Windows they also move the file cursor.
pub trait FileExt {
    /// Reads at `position`, and returns the number of bytes read (0 at the end of the file).
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize>;
    /// Fills the buffer. Fails if the end of the file is reached first.
    fn read_exact_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()>;
    /// Writes all bytes.
    fn write_all_at(&self, bytes: &[u8], position: u64) -> io::Result<()>;
}

impl FileExt for File {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.seek_read(buffer, position)
    }

    fn read_exact_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buffer.len() {
            match self.seek_read(&mut buffer[done..], position + done as u64)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => done += read,
            }
        }
        Ok(())
    }

    fn write_all_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            match self.seek_write(&bytes[done..], position + done as u64)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => done += written,
            }
        }
        Ok(())
    }
}

/// Syncs a directory, which makes changes to its entries durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    // Syncing requires a handle with write access.
    let opened = match options.custom_flags(FILE_FLAG_BACKUP_SEMANTICS).write(true).open(dir) {
        // In `C:\`, ordinary users only have permission to add subdirectories.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            options.access_mode(FILE_ADD_SUBDIRECTORY).open(dir)
        }
        opened => opened,
    };
    opened?.sync_all()
}

/// Flushes a file's data and metadata to stable storage.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Flushes a file's data to stable storage.
pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Returns a path as text, with `/` between its parts.
pub fn with_slashes(path: &Path) -> Cow<'_, str> {
    path.to_string_lossy().replace('\\', "/").into()
}

/// Returns the URL of an absolute path: `file:///C:/data`, or `file:////server/share`. Nothing is escaped.
pub fn file_url(path: &Path) -> String {
    let text = with_slashes(path);
    match (text.strip_prefix("//?/UNC/"), text.strip_prefix("//?/")) {
        (Some(shared), _) => format!("file:////{shared}"),
        (None, Some(local)) => format!("file:///{local}"),
        (None, None) if text.starts_with('/') => format!("file://{text}"),
        (None, None) => format!("file:///{text}"),
    }
}

/// Returns the path for the part of a URL after `file://`, without the slash that precedes a drive letter.
pub fn path_in_url(rest: &str) -> &str {
    match rest.as_bytes() {
        [b'/', drive, b':', ..] if drive.is_ascii_alphabetic() => &rest[1..],
        _ => rest,
    }
}

/// Has no effect, because Windows has no fork.
#[derive(Debug)]
pub struct CloseOnFork;

impl CloseOnFork {
    /// Does nothing. On Unix, makes forked children release a file and its lock.
    pub fn file(_file: &std::fs::File) -> CloseOnFork {
        CloseOnFork
    }

    /// Does nothing. On Unix, makes forked children release a TCP listener and its connections.
    pub fn listener(_address: std::net::SocketAddr) -> CloseOnFork {
        CloseOnFork
    }
}

/// Returns this machine's host name.
pub fn host_name() -> String {
    std::env::var("COMPUTERNAME").map_or_else(|_| "localhost".to_owned(), |name| name.to_lowercase())
}
