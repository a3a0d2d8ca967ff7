//! Tables in the format of Apache Iceberg, version 2: which files a table consists of, and how it changes.
//!
//! | file | what is in it |
//! |---|---|
//! | [`schema`] | columns, their types, and the same types in Arrow |
//! | [`fields`] | which column has which field of the values, and the names of columns |
//! | [`metadata`] | the metadata of a table: versions of its columns, snapshots, properties; each commit makes a new one |
//! | [`manifest`] | the lists of data files |
//! | [`merges`] | which small data files become one |
//! | [`rest`] | requests that send a table to another catalog |
//! | `avro` | the format of these lists |
//! | [`data`] | from Arrow arrays to data files in Parquet |
//!
//! ```text
//! v7.metadata.json -> snapshot -> manifest list (Avro) -> manifests (Avro) -> data files (Parquet)
//! ```
//! Nothing here reads or writes a store: functions take and return bytes.

mod avro;
#[cfg_attr(not(feature = "parquet"), path = "without_parquet.rs")]
pub mod data;
pub mod fields;
pub mod manifest;
pub mod merges;
pub mod metadata;
pub mod rest;
pub mod schema;

/// A written data file without its URL.
#[derive(Debug)]
pub struct WrittenDataFile {
    /// Its content.
    pub bytes: Vec<u8>,
    /// Its description.
    pub file: manifest::DataFile,
}

/// A selection of a table's rows.
#[derive(Debug, Clone, Default)]
pub struct RowLimits {
    /// By partition, the offset before which rows are selected. Other partitions have no selected rows.
    pub ends: std::collections::BTreeMap<i32, i64>,
    /// By partition, an offset and a time in milliseconds: from this offset on, only older rows are selected.
    pub older: std::collections::BTreeMap<i32, (i64, i64)>,
}

/// Why a table cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IcebergError {
    /// The metadata cannot be used.
    #[error("the table's metadata cannot be used: {0}")]
    Metadata(String),
    /// A list of files is damaged.
    #[error("a list of the table's files cannot be read: {0}")]
    File(String),
    /// Rows cannot be converted to the columns.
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
