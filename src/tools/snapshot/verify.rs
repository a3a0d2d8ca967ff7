//! Verifies the records of a snapshot.
//!
//! A batch's CRC does not cover its offset or its leader epoch, so the manifest stores a checksum of those fields for
//! each segment. Snapshots from earlier releases lack that checksum. Their offsets are only checked to increase, and to
//! stay below the next segment or the log end.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use strandline_common::checksum::crc32c_append;
use strandline_common::ids::Offset;
use strandline_controller::read_metadata;
use strandline_log::fs::{FileSystem, OpenMode, SharedFs};
use strandline_log::{checkpoint, damage_in};
use strandline_record::batches;

use super::CopyError;
use super::directory::{Manifest, Reference, damaged, partition_of};
use super::lineage::{remote_ranges, store_prefix};

/// Memory-maps a file.
#[allow(unsafe_code)]
pub(super) fn mapped(fs: &dyn FileSystem, path: &Path) -> io::Result<Bytes> {
    let file = fs.open(path, OpenMode::Read)?;
    match file.len()? {
        0 => Ok(Bytes::new()),
        // SAFETY: the file has `len` bytes, and a snapshot's files are never modified in place.
        len => unsafe { file.map(len)?.slice(0, usize::try_from(len).map_err(|_| io::ErrorKind::InvalidData)?) },
    }
}

/// A summary of a segment's batch headers.
#[derive(Debug, Default)]
pub(super) struct Headers {
    /// The CRC-32C of the batches' offsets, leader epochs and CRCs.
    pub(super) crc: u32,
    /// The offset after the last batch.
    end: Option<Offset>,
}

impl Headers {
    pub(super) fn read(fs: &dyn FileSystem, path: &Path) -> Result<Headers, CopyError> {
        let bytes = mapped(fs, path).map_err(CopyError::file(path))?;
        let mut headers = Headers::default();
        for batch in batches(&bytes).map_while(Result::ok) {
            let offset = batch.base_offset().to_be_bytes();
            let epoch = batch.partition_leader_epoch().to_be_bytes();
            let fields: [&[u8]; 3] = [&offset, &epoch, &batch.crc().to_be_bytes()];
            headers.crc = fields.into_iter().fold(headers.crc, crc32c_append);
            headers.end = Some(batch.next_offset());
        }
        Ok(headers)
    }
}

impl Manifest {
    /// Like [`Manifest::open`], but also verifies all records.
    ///
    /// # Errors
    /// Reports the first file that is missing or corrupt, and the position of the corruption.
    pub fn verify(shared_fs: &SharedFs, root: &Path) -> Result<Manifest, CopyError> {
        let fs = shared_fs.as_ref();
        let manifest = Manifest::open(fs, root)?;
        let ends = checkpoint::read(fs, root, checkpoint::HIGH_WATERMARK)?;

        // Segments are visited newest first, so this holds the base offset of the following segment in each directory.
        let mut next_bases: BTreeMap<&str, Offset> = BTreeMap::new();
        for (name, info) in manifest.files.iter().rev().filter(|(name, _)| name.ends_with(".log")) {
            let path = root.join(name);
            if let Some(damage) = damage_in(shared_fs, &path).map_err(CopyError::file(&path))? {
                return Err(damaged(&path, damage));
            }

            let headers = Headers::read(fs, &path)?;
            let (dir_name, file) = name.split_once('/').unwrap_or_default();
            let base = file.trim_end_matches(".log").parse().unwrap_or(0);
            let partition = partition_of(dir_name);
            let next_base = next_bases.insert(dir_name, base);
            let limit = next_base.or_else(|| ends.get(partition.as_ref()?).copied());
            if let (Some(end), Some(limit)) = (headers.end, limit)
                && end > limit
            {
                return Err(damaged(&path, format!("its last offset is {}: it must be below {limit}", end - 1)));
            }

            if info.headers.is_some_and(|crc| crc != headers.crc) {
                let text = "the offset or the leader epoch of a batch has changed since the snapshot was taken";
                return Err(damaged(&path, text.to_owned()));
            }
        }
        Ok(manifest)
    }

    /// Returns the record ranges that the snapshot in `root` keeps only in an object store. Only snapshots from earlier
    /// releases have any.
    ///
    /// # Errors
    /// File system errors.
    pub fn references(&self, fs: &dyn FileSystem, root: &Path) -> Result<Vec<Reference>, CopyError> {
        let image = read_metadata(fs, root)?.unwrap_or_default();
        let ranges = remote_ranges(fs, root, &image, &checkpoint::read(fs, root, checkpoint::LOG_START)?)?;
        let references = ranges.into_iter().filter_map(|(partition, offsets)| {
            let prefix = store_prefix(&self.cluster_id, &partition.topic, image.topic(&partition.topic)?.id);
            Some(Reference { partition, offsets, prefix })
        });
        Ok(references.collect())
    }
}
