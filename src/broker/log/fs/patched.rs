//! A read-only view of a file in which some byte ranges are replaced or appended, without modifying the file.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use super::copying_map::EmulatedMappedFile;
use super::{File, MappedFile};

/// Bytes that belong at a position in a file.
#[derive(Debug, Clone)]
pub(crate) struct FilePatch {
    pub(crate) position: u64,
    pub(crate) bytes: Vec<u8>,
}

impl FilePatch {
    pub(crate) fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }
}

/// The patches of each file.
pub(crate) type FilePatches = BTreeMap<PathBuf, Vec<FilePatch>>;

/// Returns the length of a file of `len` bytes after applying `patches`.
pub(super) fn patched_len(len: u64, patches: &[FilePatch]) -> u64 {
    patches.iter().map(FilePatch::end).fold(len, u64::max)
}

/// A file as it would be after writing the patches. Its maps are copies.
#[derive(Debug, Clone)]
pub(super) struct PatchedFile {
    pub(super) file: Arc<dyn File>,
    pub(super) patches: Arc<[FilePatch]>,
}

impl File for PatchedFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.file.write_at(position, parts)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let stored_len = self.file.read_at(position, buffer)?;
        let end = patched_len(position + stored_len as u64, &self.patches).min(position + buffer.len() as u64);
        let len = (end - position) as usize;
        buffer[stored_len..len].fill(0);

        for patch in self.patches.iter().filter(|patch| patch.position < end && patch.end() > position) {
            let overlap = patch.position.max(position)..patch.end().min(end);
            let relative_to = |start: u64| (overlap.start - start) as usize..(overlap.end - start) as usize;
            buffer[relative_to(position)].copy_from_slice(&patch.bytes[relative_to(patch.position)]);
        }
        Ok(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(patched_len(self.file.len()?, &self.patches))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn map(&self, len: u64) -> io::Result<Arc<dyn MappedFile>> {
        Ok(Arc::new(EmulatedMappedFile { file: Arc::new(self.clone()), len }))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;
    use crate::fs::memory::MemoryFs;
    use crate::fs::{FileSystem, OpenMode};

    proptest! {
        #[test]
        fn reads_match_a_file_to_which_the_patches_were_written(
            stored in prop::collection::vec(any::<u8>(), 0..40),
            patches in prop::collection::vec((0..60u64, prop::collection::vec(any::<u8>(), 1..20)), 0..4),
            position in 0..90u64,
            len in 0..90usize,
        ) {
            let fs = MemoryFs::new();
            let [file, written] = ["/a", "/b"].map(|path| fs.open(Path::new(path), OpenMode::Create).unwrap());
            file.write_at(0, &mut [IoSlice::new(&stored)]).unwrap();
            written.write_at(0, &mut [IoSlice::new(&stored)]).unwrap();
            for (position, bytes) in &patches {
                written.write_at(*position, &mut [IoSlice::new(bytes)]).unwrap();
            }

            let patches = patches.into_iter().map(|(position, bytes)| FilePatch { position, bytes }).collect();
            let patched = PatchedFile { file, patches };
            let read = |file: &dyn File| {
                let mut bytes = vec![0xff; len];
                let count = file.read_at(position, &mut bytes).unwrap();
                bytes[..count].to_vec()
            };
            prop_assert_eq!(read(&patched), read(written.as_ref()));
            prop_assert_eq!(patched.len().unwrap(), written.len().unwrap());
        }
    }
}
