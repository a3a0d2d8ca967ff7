//! The Apache Iceberg table format, version 2: the files that make up a table, and how commits change them.
//!
//! | module | contents |
//! |---|---|
//! | [`schema`] | columns, their types, and the equivalent Arrow types |
//! | [`fields`] | the mapping from value fields to columns, and column naming |
//! | [`metadata`] | table metadata: schema versions, snapshots and properties, rewritten by each commit |
//! | [`manifest`] | manifests and manifest lists |
//! | [`merges`] | compaction planning for small data files |
//! | [`rest`] | REST requests that sync a table to an external catalog |
//! | `avro` | the Avro container format that manifests use |
//! | [`data`] | writing Arrow arrays to Parquet data files |
//!
//! ```text
//! v7.metadata.json -> snapshot -> manifest list (Avro) -> manifests (Avro) -> data files (Parquet)
//! ```
//! This crate does no I/O: its functions accept and return bytes.

mod avro;
#[cfg_attr(not(feature = "parquet"), path = "without_parquet.rs")]
pub mod data;
pub mod fields;
pub mod manifest;
pub mod merges;
pub mod metadata;
pub mod rest;
pub mod schema;

/// An encoded data file that has not been assigned a URL yet.
#[derive(Debug)]
pub struct WrittenDataFile {
    /// The file's contents.
    pub bytes: Vec<u8>,
    /// The file's manifest entry data.
    pub file: manifest::DataFile,
}

/// A selection of a table's rows.
#[derive(Debug, Clone, Default)]
pub struct RowLimits {
    /// The exclusive end offset for each partition. No rows are selected from unlisted partitions.
    pub end_offsets: std::collections::BTreeMap<i32, i64>,
    /// The age limit of each partition that has one.
    pub age_limits: std::collections::BTreeMap<i32, AgeLimit>,
}

/// Restricts a partition's later rows to those older than a timestamp.
#[derive(Debug, Clone, Copy)]
pub struct AgeLimit {
    /// The first offset to which the limit applies.
    pub from_offset: i64,
    /// The exclusive upper bound on the timestamp, in milliseconds.
    pub before_timestamp: i64,
}

/// An error reading or writing an Iceberg table.
#[derive(Debug, thiserror::Error)]
pub enum IcebergError {
    /// The table metadata is invalid.
    #[error("the table's metadata cannot be used: {0}")]
    Metadata(String),
    /// A manifest or manifest list is corrupt.
    #[error("a list of the table's files cannot be read: {0}")]
    File(String),
    /// Rows cannot be converted to the table's column types.
    #[error("rows cannot be written to the table's columns: {0}")]
    Arrow(#[from] arrow_schema::ArrowError),
    /// This build cannot write data files.
    #[cfg(not(feature = "parquet"))]
    #[error("{}", strandline_config::rules::WITHOUT_ICEBERG)]
    NotBuilt,
    /// A data file cannot be written.
    #[cfg(feature = "parquet")]
    #[error("a data file cannot be written: {0}")]
    Parquet(#[from] parquet::errors::ParquetError),
}
