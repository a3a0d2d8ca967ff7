//! A file system wrapper that rejects all writes.
//!
//! Only segments and cached columns are memory-mapped. Mapping any other file copies it, because a broker might truncate
//! the file while it is in use. For example, Apache Kafka shrinks its indexes when it closes them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::patched::{FilePatch, FilePatches, PatchedFile, patched_len};
use super::{DirEntry, File, FileLock, FileStat, FileSystem, MappedFile, OpenMode, RemoteFs, SharedFs, VolumeSpace};

/// A read-only view of a file system.
#[derive(Debug)]
pub struct ReadOnlyFs {
    inner: SharedFs,
    /// The bytes to show in place of the files' own.
    patches: BTreeMap<PathBuf, Arc<[FilePatch]>>,
}

impl ReadOnlyFs {
    /// Wraps `fs` for reading only.
    pub fn over(fs: SharedFs) -> SharedFs {
        ReadOnlyFs::patched(fs, FilePatches::new())
    }

    /// Like [`ReadOnlyFs::over`], but shows the files as they would be after writing `patches`.
    pub(crate) fn patched(fs: SharedFs, mut patches: FilePatches) -> SharedFs {
        patches.retain(|_, patches| !patches.is_empty());
        let patches = patches.into_iter().map(|(path, patches)| (path, patches.into())).collect();
        Arc::new(ReadOnlyFs { inner: fs, patches })
    }
}

fn read_only_error<T>(what: &str, path: &Path) -> io::Result<T> {
    let text = format!("{what} {} is not allowed, because it was opened read-only", path.display());
    Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, text))
}

impl FileSystem for ReadOnlyFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        if mode != OpenMode::Read {
            return read_only_error("writing to", path);
        }
        let name = path.as_os_str().as_encoded_bytes();
        let is_mapped =
            [".log", ".log.swap", crate::column_cache::names::SUFFIX].iter().any(|end| name.ends_with(end.as_bytes()));
        let file = Arc::new(ReadOnlyFile { file: self.inner.open(path, mode)?, path: path.to_owned(), is_mapped });
        Ok(match self.patches.get(path) {
            Some(patches) => Arc::new(PatchedFile { file, patches: patches.clone() }),
            None => file,
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.list(dir)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        let patches = self.patches.get(path).map_or(&[][..], |patches| patches);
        Ok(self.inner.stat(path)?.map(|stat| FileStat { len: patched_len(stat.len, patches), ..stat }))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        read_only_error("making", dir)
    }

    fn rename(&self, from: &Path, _: &Path) -> io::Result<()> {
        read_only_error("renaming", from)
    }

    fn reflink(&self, _: &Path, name: &Path) -> io::Result<()> {
        read_only_error("creating", name)
    }

    fn link(&self, _: &Path, name: &Path) -> io::Result<()> {
        read_only_error("linking", name)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        read_only_error("removing", path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        read_only_error("removing", dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        read_only_error("syncing", dir)
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        self.inner.volume(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        read_only_error("locking", path)
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        self.inner.lock_holder(path)
    }

    fn remote(&self) -> Option<&dyn RemoteFs> {
        self.inner.remote()
    }
}

#[derive(Debug)]
struct ReadOnlyFile {
    file: Arc<dyn File>,
    path: PathBuf,
    is_mapped: bool,
}

impl File for ReadOnlyFile {
    fn write_at(&self, _: u64, _: &mut [io::IoSlice<'_>]) -> io::Result<()> {
        read_only_error("writing to", &self.path)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(position, buffer)
    }

    fn prefetch(&self, bytes: Range<u64>) -> io::Result<()> {
        self.file.prefetch(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only_error("cutting", &self.path)
    }

    fn sync(&self) -> io::Result<()> {
        read_only_error("syncing", &self.path)
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        if self.is_mapped {
            return self.file.map(len);
        }
        let len = usize::try_from(len.min(self.file.len()?)).map_err(|_| io::ErrorKind::OutOfMemory)?;
        let mut bytes = vec![0; len];
        let read = self.file.read_at(0, &mut bytes)?;
        bytes.truncate(read);
        Ok(Arc::new(CopiedFileContent(bytes.into())))
    }
}

/// A snapshot of a file's contents, taken when the file was mapped.
#[derive(Debug)]
struct CopiedFileContent(Bytes);

#[allow(unsafe_code)]
impl MappedFile for CopiedFileContent {
    fn len(&self) -> u64 {
        self.0.len() as u64
    }

    // SAFETY: the bytes are a copy, so later changes to the file cannot affect them.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        let start = usize::try_from(start).unwrap_or(usize::MAX);
        match start.checked_add(len).filter(|end| *end <= self.0.len()) {
            Some(end) => Ok(self.0.slice(start..end)),
            None => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a slice past the end of a file")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::RealFs;

    #[test]
    #[allow(unsafe_code)]
    fn read_only_fs_allows_reads_and_rejects_writes() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        let index = dir.path().join("0.index");
        for path in [&log, &index] {
            RealFs.open(path, OpenMode::Create).unwrap().write_at(0, &mut [io::IoSlice::new(b"batches")]).unwrap();
        }
        let fs = ReadOnlyFs::over(RealFs::shared());
        let slices = [&log, &index].map(|path| {
            let file = fs.open(path, OpenMode::Read).unwrap();
            assert!(file.write_at(0, &mut []).is_err() && file.set_len(0).is_err() && file.sync().is_err());
            // SAFETY: these bytes are written, and do not change while the slice is in use.
            unsafe { file.map(7).unwrap().slice(2, 3) }.unwrap()
        });
        assert_eq!(slices, [&b"tch"[..]; 2]);
        // Readers of an index are not affected when it shrinks.
        RealFs.open(&index, OpenMode::Create).unwrap().set_len(0).unwrap();
        assert_eq!(&slices[1][..], b"tch");
        let results = [
            fs.open(&log, OpenMode::Create).map(|_| ()),
            fs.open(&dir.path().join("new"), OpenMode::Fresh).map(|_| ()),
            fs.create_dir_all(&dir.path().join("new")),
            fs.rename(&log, &index),
            fs.remove_file(&log),
            fs.remove_dir_all(dir.path()),
            fs.sync_dir(dir.path()),
            fs.lock(&dir.path().join(".lock")).map(|_| ()),
        ];
        for result in results {
            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);
        }
        assert_eq!(fs.list(dir.path()).unwrap().len(), 2);
    }
}
