//! Stub for the `data` module in builds without this crate's `parquet` feature. Every attempt to write a data file
//! fails.
//!
//! Such a build rejects `iceberg.mode`, so this code only runs if another node in the cluster accepted that config.

use std::collections::BTreeMap;

use arrow_array::ArrayRef;
use bytes::Bytes;

use super::metadata::Partitioning;
use super::schema::Schema;
use super::{IcebergError, WrittenDataFile};

/// A writer that rejects all rows.
#[derive(Debug)]
pub struct DataWriter;

impl DataWriter {
    /// Creates the writer.
    pub fn new(_: Schema, _: Partitioning, _: usize) -> DataWriter {
        DataWriter
    }

    /// Returns the same writer.
    pub fn with_sources(self, _: BTreeMap<i32, String>) -> DataWriter {
        self
    }

    /// Fails with [`IcebergError::NotBuilt`].
    pub fn write(&mut self, _: &BTreeMap<i32, ArrayRef>, _: usize) -> Result<(), IcebergError> {
        Err(IcebergError::NotBuilt)
    }

    /// Returns no files.
    pub fn take_done(&mut self) -> Vec<WrittenDataFile> {
        Vec::new()
    }

    /// Fails with [`IcebergError::NotBuilt`].
    pub fn finish(self) -> Result<Vec<WrittenDataFile>, IcebergError> {
        Err(IcebergError::NotBuilt)
    }
}

/// Fails with [`IcebergError::NotBuilt`].
pub fn merge(_: Vec<Bytes>, _: Schema, _: Partitioning, _: usize) -> Result<Vec<WrittenDataFile>, IcebergError> {
    Err(IcebergError::NotBuilt)
}

/// Fails with [`IcebergError::NotBuilt`].
pub fn rows_before(
    _: Bytes,
    _: &super::RowLimits,
    _: Schema,
    _: Partitioning,
    _: usize,
) -> Result<Vec<WrittenDataFile>, IcebergError> {
    Err(IcebergError::NotBuilt)
}
