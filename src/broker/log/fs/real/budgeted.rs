//! The local file system as one broker sees it: with its own budget of dirty pages.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{RealFile, RealFs};
use crate::fs::writeback::Writeback;
use crate::fs::{DirEntry, File, FileLock, FileStat, FileSystem, OpenMode, VolumeSpace};

/// Like [`RealFs`], except that the files that it opens share a separate dirty budget.
#[derive(Debug)]
pub(super) struct BudgetedFs {
    writeback: Arc<Writeback>,
}

impl BudgetedFs {
    pub(super) fn new(is_temporary: bool) -> BudgetedFs {
        BudgetedFs { writeback: Writeback::new(is_temporary) }
    }
}

impl FileSystem for BudgetedFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        RealFile::open(path, mode, &self.writeback)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        RealFs.list(dir)
    }

    fn stat(&self, path: &Path) -> io::Result<Option<FileStat>> {
        RealFs.stat(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFs.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFs.rename(from, to)
    }

    fn reflink(&self, file: &Path, name: &Path) -> io::Result<()> {
        RealFs.reflink(file, name)
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        RealFs.link(file, name)
    }

    fn reserve(&self, path: &Path, len: u64) {
        RealFs.reserve(path, len);
    }

    fn uncached_ranges(&self, path: &Path, bytes: Range<u64>) -> Vec<Range<u64>> {
        RealFs.uncached_ranges(path, bytes)
    }

    fn drop_pages(&self, path: PathBuf, bytes: Range<u64>) {
        RealFs.drop_pages(path, bytes);
    }

    fn progress(&self) -> u64 {
        self.writeback.steps_written()
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        RealFs.remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealFs.remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealFs.sync_dir(dir)
    }

    fn volume(&self, dir: &Path) -> io::Result<VolumeSpace> {
        RealFs.volume(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        RealFs.lock(path)
    }

    fn lock_holder(&self, path: &Path) -> io::Result<Option<String>> {
        RealFs.lock_holder(path)
    }

    fn read_link(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        RealFs.read_link(path)
    }

    fn set_access(&self, path: &Path, like: Option<&Path>) -> io::Result<()> {
        RealFs.set_access(path, like)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::IoSlice;
    use std::time::Duration;

    use strandline_common::clock::SystemClock;

    use super::*;

    #[test]
    fn many_small_files_are_written_back_unless_they_are_temporary() {
        let dir = tempfile::tempdir().unwrap();
        let temporary = BudgetedFs::new(true);
        let durable = BudgetedFs::new(false);
        let content = vec![1; 1 << 20];

        for (name, fs) in [("temporary", &temporary), ("durable", &durable)] {
            for number in 0..20 {
                let file = fs.open(&dir.path().join(format!("{name}-{number}")), OpenMode::Create).unwrap();
                file.write_at(0, &mut [IoSlice::new(&content)]).unwrap();
            }
        }

        let clock = SystemClock::shared();
        let began = clock.monotonic();
        while durable.progress() == 0 {
            assert!(clock.monotonic() - began < Duration::from_secs(60), "nothing was written back");
            std::thread::yield_now();
        }
        // Steps run in order, so a step for the temporary files would have run first.
        assert_eq!(temporary.progress(), 0);
    }
}
