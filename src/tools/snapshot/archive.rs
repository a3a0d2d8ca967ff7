//! Single-file snapshots: zstd-compressed tar archives.
//!
//! The manifest is the archive's last entry, and the compressed stream has a checksum. A truncated or corrupt archive
//! is therefore always rejected.

use std::io::{self, IoSlice, Read, Write};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use strandline_log::fs::names::create_partition_dir;
use strandline_log::fs::{File, FileSystem, OpenMode};

use super::CopyError;
use super::directory::{MANIFEST, MAX_LEN, Manifest, damaged, files};

/// The zstd compression level. It is low because most records are already compressed.
const LEVEL: i32 = 1;
const BUFFER: usize = 1 << 20;

/// Adapts a [`File`] for sequential reads or writes.
struct Stream {
    file: Arc<dyn File>,
    position: u64,
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(self.position, &mut [IoSlice::new(bytes)])?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(self.position, buffer)?;
        self.position += read as u64;
        Ok(read)
    }
}

/// Returns whether `path` names a snapshot archive rather than a directory.
pub fn is_archive(path: &Path) -> bool {
    path.as_os_str().to_string_lossy().ends_with(".tar.zst")
}

/// Packs the snapshot directory `root` into the new file `to`, and fsyncs it.
///
/// # Errors
/// File system errors.
pub(super) fn pack(fs: &dyn FileSystem, root: &Path, to: &Path) -> Result<(), CopyError> {
    let names = files(fs, root)?;
    write_archive(fs, root, &names, to).map_err(CopyError::file(to))
}

fn write_archive(fs: &dyn FileSystem, root: &Path, names: &[String], to: &Path) -> io::Result<()> {
    let file = fs.open(to, OpenMode::Fresh)?;
    let out = io::BufWriter::with_capacity(BUFFER, Stream { file: file.clone(), position: 0 });
    let mut zstd = zstd::stream::write::Encoder::new(out, LEVEL)?;
    zstd.include_checksum(true)?;
    let mut tar = tar::Builder::new(zstd);

    for name in names.iter().map(String::as_str).chain([MANIFEST]) {
        let file = fs.open(&root.join(name), OpenMode::Read)?;
        let mut header = tar::Header::new_gnu();
        header.set_size(file.len()?);
        header.set_mode(0o644);
        tar.append_data(&mut header, name, io::BufReader::with_capacity(BUFFER, Stream { file, position: 0 }))?;
    }

    tar.into_inner()?.finish()?.into_inner().map_err(io::IntoInnerError::into_error)?;
    file.sync()
}

/// Normalizes an archive entry's path, or returns `None` if it would escape the directory. Strips the `./` prefix that
/// `tar -C DIR .` adds.
fn name_inside(path: &Path) -> Option<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts.map(|part| matches!(part, Component::Normal(_)).then_some(part)).collect()
}

/// Checks that `path` may be overwritten: it does not exist, is empty, or is an older snapshot.
pub(super) fn check_free(fs: &dyn FileSystem, path: &Path) -> Result<(), CopyError> {
    if fs.stat(path).map_err(CopyError::file(path))?.is_none_or(|stat| stat.len == 0) {
        return Ok(());
    }

    if matches!(is_snapshot(fs, path), Ok(true)) {
        return Ok(());
    }
    let problem = "not a complete snapshot: specify a new path, or the path of an existing snapshot";
    Err(damaged(path, problem.to_owned()))
}

/// Returns whether the archive at `path` contains a valid manifest.
fn is_snapshot(fs: &dyn FileSystem, path: &Path) -> io::Result<bool> {
    let zstd = zstd::stream::read::Decoder::new(Stream { file: fs.open(path, OpenMode::Read)?, position: 0 })?;
    for entry in tar::Archive::new(zstd).entries()? {
        let entry = entry?;
        if name_inside(&entry.path()?).is_some_and(|name| name == Path::new(MANIFEST)) {
            let manifest = io::BufReader::new(entry.take(MAX_LEN as u64));
            return Ok(serde_json::from_reader::<_, Manifest>(manifest).is_ok());
        }
    }
    Ok(false)
}

/// Extracts an archive into the new directory `to`.
///
/// # Errors
/// Fails if the archive is corrupt or truncated.
pub fn unpack(fs: &dyn FileSystem, from: &Path, to: &Path) -> Result<(), CopyError> {
    let file = fs.open(from, OpenMode::Read).map_err(CopyError::file(from))?;

    let mut last_name = String::new();
    extract(fs, file, to, &mut last_name).map_err(|error| {
        if error.kind() == io::ErrorKind::InvalidFilename {
            return CopyError::file(from)(error);
        }
        let position = if last_name.is_empty() { String::new() } else { format!(" after {last_name}") };
        let message = format!("the archive is damaged or truncated{position}: {error}");
        CopyError::file(from)(io::Error::new(error.kind(), message))
    })
}

/// Extracts an archive's files, and keeps the name of the file that it reached in `last_name`.
fn extract(fs: &dyn FileSystem, file: Arc<dyn File>, to: &Path, last_name: &mut String) -> io::Result<()> {
    let zstd = zstd::stream::read::Decoder::new(Stream { file, position: 0 })?;
    let mut tar = tar::Archive::new(zstd);
    let mut current_dir = to.to_owned();
    fs.create_dir_all(to)?;

    for entry in tar.entries()? {
        let mut entry = entry?;
        let entry_path = entry.path()?.into_owned();
        let kind = entry.header().entry_type();
        if kind.is_dir() || kind.is_pax_global_extensions() {
            continue;
        }

        // The archive is untrusted, so reject links and any path that escapes the directory.
        let name = if kind.is_file() || kind.is_gnu_sparse() { name_inside(&entry_path) } else { None };
        let Some(name) = name else {
            let text = format!("{} is not a snapshot file", entry_path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        };
        *last_name = name.display().to_string();

        let path = to.join(&name);
        if let Some(dir) = path.parent().filter(|dir| *dir != to && *dir != current_dir) {
            create_partition_dir(fs, dir)?;
            current_dir = dir.to_owned();
        }

        let mut out =
            io::BufWriter::with_capacity(BUFFER, Stream { file: fs.open(&path, OpenMode::Fresh)?, position: 0 });
        io::copy(&mut entry, &mut out)?;
        out.flush()?;
    }

    // Read to the end of the stream, where zstd verifies the checksum.
    io::copy(&mut tar.into_inner(), &mut io::sink()).map(drop)
}
