//! Emulates a [`MappedFile`] with ordinary reads. Slices are copies, so they do not prevent truncating or deleting the
//! file.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::{File, MappedFile};

/// An emulated map of the first `len` bytes of a file, which may currently be shorter.
#[derive(Debug)]
pub(super) struct EmulatedMappedFile {
    pub(super) file: Arc<dyn File>,
    pub(super) len: u64,
}

#[allow(unsafe_code)]
impl MappedFile for EmulatedMappedFile {
    fn len(&self) -> u64 {
        self.len
    }

    // SAFETY: the bytes are a copy, so later changes to the file cannot affect them.
    unsafe fn slice(&self, start: u64, len: usize) -> io::Result<Bytes> {
        if start.checked_add(len as u64).is_none_or(|end| end > self.len) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a slice past the end of a map"));
        }

        let mut bytes = vec![0; len];
        let bytes_read = self.file.read_at(start, &mut bytes)?;
        if bytes_read != len {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a slice past the end of a file"));
        }
        Ok(bytes.into())
    }
}
