//! Headers as columns.
//!
//! The `headers` column has the type `list<struct<key: utf8, value: binary>>`, and preserves order and duplicates. A
//! [`HeaderColumn`] contains the value of a single header.

use std::sync::Arc;

use arrow_array::builder::{BinaryBuilder, StringBuilder};
use arrow_array::{ArrayRef, ListArray, StructArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::ArrowError;
use strandline_columns::{BadValue, MismatchReason};
use strandline_record::Headers;

use super::column::{ColumnBuilder, InvalidRow};
use super::decode_failures::DecodeFailures;
use super::schema::{Binary, PrimitiveSerdeFormat, header_fields, header_item};

const TEXT_PREFIX: &str = "header:";
const BYTES_PREFIX: &str = "header_bytes:";

/// A column with the value of the last header that has a given name, like Java's `Headers.lastHeader`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderColumn {
    name: String,
    /// Text or binary.
    pub(super) format: PrimitiveSerdeFormat,
}

impl HeaderColumn {
    /// Parses `header:NAME` or `header_bytes:NAME`. Returns `None` for any other column name.
    pub fn parse(source: &str) -> Option<HeaderColumn> {
        let (name, format) = match source.strip_prefix(TEXT_PREFIX) {
            Some(name) => (name, PrimitiveSerdeFormat::Utf8),
            None => (source.strip_prefix(BYTES_PREFIX)?, PrimitiveSerdeFormat::Binary),
        };
        Some(HeaderColumn { name: name.to_owned(), format })
    }

    /// Returns the column name that [`HeaderColumn::parse`] accepts.
    pub fn source(&self) -> String {
        let prefix = if self.format == PrimitiveSerdeFormat::Utf8 { TEXT_PREFIX } else { BYTES_PREFIX };
        format!("{prefix}{}", self.name)
    }
}

/// Collects the values of a [`HeaderColumn`].
pub(super) struct HeaderValueBuilder<'a> {
    header: &'a HeaderColumn,
    values: ColumnBuilder,
}

impl<'a> HeaderValueBuilder<'a> {
    pub(super) fn new(header: &'a HeaderColumn, binary: Binary) -> HeaderValueBuilder<'a> {
        HeaderValueBuilder { header, values: ColumnBuilder::new(header.format, binary) }
    }

    pub(super) fn push(&mut self, headers: Headers<'_>) {
        let last = headers.into_iter().filter(|header| header.key == self.header.name.as_bytes()).last();
        self.values.push(last.and_then(|header| header.value));
    }

    pub(super) fn copied_bytes(&self) -> usize {
        self.values.copied_bytes()
    }

    /// Returns the column. Text that is not UTF-8 becomes null, and is added to `failures`.
    pub(super) fn finish(self, failures: &mut DecodeFailures) -> Result<ArrayRef, ArrowError> {
        let name = &self.header.name;
        let column = self.values.finish()?;

        let reason = || format!("header {name:?} is not UTF-8: select \"{BYTES_PREFIX}{name}\" to read it as bytes");
        let invalid = column.invalid_rows.into_iter();
        let invalid =
            invalid.map(|InvalidRow { row, bytes }| BadValue { row, bytes, reason: MismatchReason::Value(reason()) });
        failures.add_invalid_cells("header", "text", invalid);
        Ok(column.array)
    }
}

/// Collects the headers of each record.
pub(super) struct HeadersBuilder {
    ends: Vec<i32>,
    count: usize,
    keys: StringBuilder,
    values: BinaryBuilder,
}

impl HeadersBuilder {
    pub(super) fn new() -> HeadersBuilder {
        HeadersBuilder { ends: vec![0], count: 0, keys: StringBuilder::new(), values: BinaryBuilder::new() }
    }

    #[inline]
    pub(super) fn push(&mut self, headers: Headers<'_>) {
        if !headers.is_empty() {
            self.append(headers);
        }
        // Record batches are size-limited (see `rows`), so this count stays far below overflow.
        self.ends.push(i32::try_from(self.count).unwrap_or(i32::MAX));
    }

    fn append(&mut self, headers: Headers<'_>) {
        self.count += headers.len();
        for header in headers {
            self.keys.append_value(String::from_utf8_lossy(header.key));
            self.values.append_option(header.value);
        }
    }

    pub(super) fn copied_bytes(&self) -> usize {
        self.keys.values_slice().len() + self.values.values_slice().len()
    }

    pub(super) fn finish(mut self) -> Result<ArrayRef, ArrowError> {
        let columns: Vec<ArrayRef> = vec![Arc::new(self.keys.finish()), Arc::new(self.values.finish())];
        let headers = StructArray::try_new(header_fields(), columns, None)?;
        Ok(Arc::new(ListArray::try_new(header_item(), OffsetBuffer::new(self.ends.into()), Arc::new(headers), None)?))
    }
}
