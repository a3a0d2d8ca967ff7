//! A stub that replaces `parquet.rs` in builds without the `parquet` feature. Reading and writing fail with an
//! explanation.

use std::fs::File;

use arrow_array::{RecordBatch, RecordBatchReader};
use arrow_schema::SchemaRef;

use super::Failure;

const UNSUPPORTED_MESSAGE: &str =
    "this build has no Parquet support: rebuild with the iceberg feature, or use --format arrow";

pub(super) fn read(_: File) -> Result<Box<dyn RecordBatchReader>, String> {
    Err(UNSUPPORTED_MESSAGE.to_owned())
}

pub(super) enum Writer {}

impl Writer {
    pub(super) fn new(_: &SchemaRef) -> Result<Writer, Failure> {
        Err(UNSUPPORTED_MESSAGE.into())
    }

    pub(super) fn write(&mut self, _: &RecordBatch) -> Result<Vec<u8>, Failure> {
        match *self {}
    }

    pub(super) fn finish(self) -> Result<Vec<u8>, Failure> {
        match self {}
    }
}
