//! Column builders for decoded values, including nested types.
//!
//! Each row appends one cell to every column. If a value turns out to be corrupt, the columns are truncated to remove
//! the cells that it has already appended.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow_array::types::Int32Type;
use arrow_array::{
    ArrayRef, BooleanArray, DictionaryArray, FixedSizeBinaryArray, ListArray, NullArray, PrimitiveArray, StringArray,
    StructArray, make_array,
};
use arrow_buffer::{BooleanBufferBuilder, Buffer, NullBuffer, NullBufferBuilder, OffsetBuffer, ScalarBuffer, i256};
use arrow_data::ArrayData;
use arrow_schema::{ArrowError, DataType, Fields};

use strandline_columns::types::{Path, map_types};
use strandline_columns::{byte_array_as, map_array};

use crate::budget::Budget;
use crate::decoded::{Decoded, MISFIT};

/// A builder for one column.
pub(crate) struct Cells {
    kind: DataType,
    pub(crate) store: Store,
    valid: NullBufferBuilder,
    len: usize,
    /// The size of a null cell, in bytes.
    width: usize,
    /// Whether a value exceeded the type's range or precision.
    overflowed: bool,
    /// The writer fields that have no column in this struct, for the most recently compiled schema.
    pub(crate) unmapped_fields: Vec<String>,
}

/// A column's value buffers. Null cells contain arbitrary values.
pub(crate) enum Store {
    Null,
    Bool(BooleanBufferBuilder),
    I32(Vec<i32>),
    I64(Vec<i64>),
    U32(Vec<u32>),
    U64(Vec<u64>),
    F32(Vec<f32>),
    F64(Vec<f64>),
    I128(Vec<i128>),
    I256(Vec<i256>),
    Text(Run),
    Binary(Run),
    Fixed(usize, Vec<u8>),
    Symbols(Vec<i32>, Symbols),
    List(Vec<i32>, Box<Cells>),
    Map(Vec<i32>, Box<Cells>, Box<Cells>),
    Struct(Vec<Cells>),
}

/// Variable-length values: their concatenated bytes, and the end offset of each.
#[derive(Default)]
pub(crate) struct Run {
    bytes: Vec<u8>,
    ends: Vec<i32>,
}

/// The values of a string dictionary.
#[derive(Default)]
pub(crate) struct Symbols {
    texts: Vec<String>,
    keys: HashMap<String, i32>,
}

impl Symbols {
    /// Returns the dictionary key for a string, inserting the string if it is new.
    pub(crate) fn key(&mut self, text: &str) -> i32 {
        if let Some(key) = self.keys.get(text) {
            return *key;
        }
        let key = self.texts.len() as i32;
        self.texts.push(text.to_owned());
        self.keys.insert(text.to_owned(), key);
        key
    }
}

impl Run {
    /// Appends a cell that contains `bytes`.
    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.end();
    }

    /// Adds a cell with the bytes that `write` appends.
    pub(crate) fn write(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Decoded) -> Decoded {
        write(&mut self.bytes).map(|()| self.end())
    }

    #[inline]
    fn end(&mut self) {
        // The offset saturates here. `finish` reports a column that exceeds 2 GiB.
        self.ends.push(i32::try_from(self.bytes.len()).unwrap_or(i32::MAX));
    }

    fn finish(self, kind: &DataType, nulls: Option<NullBuffer>) -> Result<ArrayRef, ArrowError> {
        byte_array_as(kind, offsets(self.ends)?, Buffer::from_vec(self.bytes), nulls)
    }

    fn truncate_to(&mut self, len: usize) {
        self.ends.truncate(len);
        self.bytes.truncate(self.ends.last().map_or(0, |end| *end as usize));
    }
}

impl Cells {
    /// Creates an empty builder. `kind` must be a type that the decoders produce.
    pub(crate) fn new(kind: &DataType) -> Cells {
        let store = match kind {
            DataType::Boolean => Store::Bool(BooleanBufferBuilder::new(0)),
            DataType::Int32 | DataType::Date32 | DataType::Time32(_) => Store::I32(Vec::new()),
            DataType::Int64 | DataType::Time64(_) | DataType::Timestamp(..) | DataType::Duration(_) => {
                Store::I64(Vec::new())
            }
            DataType::UInt32 => Store::U32(Vec::new()),
            DataType::UInt64 => Store::U64(Vec::new()),
            DataType::Float32 => Store::F32(Vec::new()),
            DataType::Float64 => Store::F64(Vec::new()),
            DataType::Decimal128(..) => Store::I128(Vec::new()),
            DataType::Decimal256(..) => Store::I256(Vec::new()),
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Store::Text(Run::default()),
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Store::Binary(Run::default()),
            DataType::FixedSizeBinary(width) => Store::Fixed(usize::try_from(*width).unwrap_or(0), Vec::new()),
            DataType::Dictionary(..) => Store::Symbols(Vec::new(), Symbols::default()),
            DataType::List(item) => Store::List(Vec::new(), Box::new(Cells::new(item.data_type()))),
            DataType::Map(..) => map_types(kind).map_or(Store::Null, |map| {
                Store::Map(Vec::new(), Box::new(Cells::new(map.key)), Box::new(Cells::new(map.value)))
            }),
            DataType::Struct(fields) => {
                Store::Struct(fields.iter().map(|field| Cells::new(field.data_type())).collect())
            }
            _ => Store::Null,
        };

        // Estimate the bytes that one null cell occupies, for the memory budget.
        let width = match &store {
            Store::Struct(children) => 1 + children.iter().map(Cells::width).sum::<usize>(),
            Store::Fixed(width, _) => 1 + *width,
            _ => kind.primitive_width().unwrap_or(4),
        };

        let valid = NullBufferBuilder::new(0);
        Cells { kind: kind.clone(), store, valid, len: 0, width, overflowed: false, unmapped_fields: Vec::new() }
    }

    /// Returns the minimum size of a cell, in bytes.
    pub(crate) fn width(&self) -> usize {
        self.width
    }

    /// Appends a null for a value that the type cannot represent, and marks the column as needing a wider type.
    #[cold]
    pub(crate) fn push_overflow(&mut self, budget: &Budget) -> Decoded {
        budget.mark_overflowed();
        self.overflowed = true;
        self.push_null();
        Ok(())
    }

    fn children(&mut self) -> Vec<&mut Cells> {
        match &mut self.store {
            Store::List(_, items) => vec![items],
            Store::Map(_, keys, values) => vec![keys, values],
            Store::Struct(children) => children.iter_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// Collects the paths of the overflowed columns into `found`. `path` is this column's path.
    pub(crate) fn collect_overflows(&mut self, path: &mut Path, found: &mut HashSet<Path>) {
        if self.overflowed {
            found.insert(path.clone());
        }
        for (index, child) in self.children().into_iter().enumerate() {
            path.push(index);
            child.collect_overflows(path, found);
            path.pop();
        }
    }

    /// Drains `unmapped_fields` from this column and its nested columns into `found`, as dotted paths. `name` is this
    /// column's path.
    pub(crate) fn take_unmapped_fields(&mut self, name: &str, found: &mut Vec<String>) {
        found.extend(self.unmapped_fields.drain(..).map(|field| format!("{name}.{field}")));
        let fields = if let DataType::Struct(fields) = &self.kind { fields.clone() } else { Fields::empty() };
        for (index, child) in self.children().into_iter().enumerate().filter(|(_, child)| child.kind.is_nested()) {
            match fields.get(index) {
                Some(field) => child.take_unmapped_fields(&format!("{name}.{}", field.name()), found),
                None => child.take_unmapped_fields(name, found),
            }
        }
    }

    /// Returns the number of cells.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the column's Arrow type.
    pub(crate) fn kind(&self) -> &DataType {
        &self.kind
    }

    /// Completes a non-null cell after its value has been pushed to the store.
    #[inline]
    pub(crate) fn complete_cell(&mut self) {
        self.len += 1;
        self.valid.append_non_null();
    }

    /// Appends a string or binary cell.
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) -> Decoded {
        match &mut self.store {
            Store::Text(_) if !bytes.is_ascii() && str::from_utf8(bytes).is_err() => {
                return Err("a string is not UTF-8");
            }
            Store::Text(run) | Store::Binary(run) => run.push(bytes),
            _ => return Err(MISFIT),
        }
        self.complete_cell();
        Ok(())
    }

    /// Completes a list or map cell after its items have been appended.
    pub(crate) fn complete_list(&mut self) {
        match &mut self.store {
            Store::List(ends, items) => ends.push(i32::try_from(items.len).unwrap_or(i32::MAX)),
            Store::Map(ends, keys, _) => ends.push(i32::try_from(keys.len).unwrap_or(i32::MAX)),
            _ => {}
        }
        self.complete_cell();
    }

    /// Adds a null cell.
    pub(crate) fn push_null(&mut self) {
        match &mut self.store {
            Store::Null => {}
            Store::Bool(values) => values.append(false),
            Store::I32(values) => values.push(0),
            Store::I64(values) => values.push(0),
            Store::U32(values) => values.push(0),
            Store::U64(values) => values.push(0),
            Store::F32(values) => values.push(0.0),
            Store::F64(values) => values.push(0.0),
            Store::I128(values) => values.push(0),
            Store::I256(values) => values.push(i256::ZERO),
            Store::Text(run) | Store::Binary(run) => run.end(),
            Store::Fixed(width, bytes) => bytes.resize(bytes.len() + *width, 0),
            Store::Symbols(keys, _) => keys.push(0),
            Store::List(ends, items) => ends.push(i32::try_from(items.len).unwrap_or(i32::MAX)),
            Store::Map(ends, keys, _) => ends.push(i32::try_from(keys.len).unwrap_or(i32::MAX)),
            Store::Struct(children) => children.iter_mut().for_each(Cells::push_null),
        }
        self.len += 1;
        self.valid.append_null();
    }

    /// Truncates the column to `len` cells, discarding any partially written cell.
    pub(crate) fn truncate(&mut self, len: usize) {
        match &mut self.store {
            Store::Null => {}
            Store::Bool(values) => values.truncate(len),
            Store::I32(values) => values.truncate(len),
            Store::I64(values) => values.truncate(len),
            Store::U32(values) => values.truncate(len),
            Store::U64(values) => values.truncate(len),
            Store::F32(values) => values.truncate(len),
            Store::F64(values) => values.truncate(len),
            Store::I128(values) => values.truncate(len),
            Store::I256(values) => values.truncate(len),
            Store::Text(run) | Store::Binary(run) => run.truncate_to(len),
            Store::Fixed(width, bytes) => bytes.truncate(*width * len),
            Store::Symbols(keys, _) => keys.truncate(len),
            Store::List(ends, items) => {
                ends.truncate(len);
                items.truncate(ends.last().map_or(0, |end| *end as usize));
            }
            Store::Map(ends, keys, values) => {
                ends.truncate(len);
                let items = ends.last().map_or(0, |end| *end as usize);
                keys.truncate(items);
                values.truncate(items);
            }
            Store::Struct(children) => children.iter_mut().for_each(|child| child.truncate(len)),
        }

        if self.len > len {
            self.len = len;
            self.valid.truncate(len);
        }
    }

    /// Returns the column as an array.
    pub(crate) fn finish(mut self) -> Result<ArrayRef, ArrowError> {
        let nulls = self.valid.finish();
        let builder = || ArrayData::builder(self.kind.clone()).len(self.len).nulls(nulls.clone());
        let primitive_array = |values: Buffer| builder().add_buffer(values).build().map(make_array);

        Ok(match self.store {
            Store::Null => Arc::new(NullArray::new(self.len)),
            Store::Bool(mut values) => Arc::new(BooleanArray::new(values.finish(), nulls)),
            Store::I32(values) => primitive_array(Buffer::from_vec(values))?,
            Store::I64(values) => primitive_array(Buffer::from_vec(values))?,
            Store::U32(values) => primitive_array(Buffer::from_vec(values))?,
            Store::U64(values) => primitive_array(Buffer::from_vec(values))?,
            Store::F32(values) => primitive_array(Buffer::from_vec(values))?,
            Store::F64(values) => primitive_array(Buffer::from_vec(values))?,
            Store::I128(values) => primitive_array(Buffer::from_vec(values))?,
            Store::I256(values) => primitive_array(Buffer::from_vec(values))?,
            Store::Text(run) | Store::Binary(run) => run.finish(&self.kind, nulls)?,
            Store::Fixed(width, bytes) => {
                let width = i32::try_from(width).unwrap_or(i32::MAX);
                Arc::new(FixedSizeBinaryArray::try_new_with_len(width, Buffer::from_vec(bytes), nulls, self.len)?)
            }
            // Null cells use key 0, so an all-null column still needs one dictionary value.
            Store::Symbols(keys, symbols) => {
                let values =
                    if symbols.texts.is_empty() && !keys.is_empty() { vec![String::new()] } else { symbols.texts };
                let keys = PrimitiveArray::<Int32Type>::new(ScalarBuffer::from(keys), nulls);
                Arc::new(DictionaryArray::try_new(keys, Arc::new(StringArray::from(values)))?)
            }
            Store::List(ends, items) => {
                let DataType::List(item) = &self.kind else { return Err(unexpected(&self.kind)) };
                let offsets = OffsetBuffer::new(offsets(ends)?.into());
                Arc::new(ListArray::try_new(item.clone(), offsets, items.finish()?, nulls)?)
            }
            Store::Map(ends, keys, values) => {
                let DataType::Map(entry, sorted) = &self.kind else { return Err(unexpected(&self.kind)) };
                map_array(entry.clone(), *sorted, offsets(ends)?, [keys.finish()?, values.finish()?], nulls)?
            }
            Store::Struct(columns) => {
                let DataType::Struct(fields) = &self.kind else { return Err(unexpected(&self.kind)) };
                let columns = columns.into_iter().map(Cells::finish).collect::<Result<Vec<_>, _>>()?;
                Arc::new(StructArray::try_new_with_length(fields.clone(), columns, nulls, self.len)?)
            }
        })
    }
}

fn unexpected(kind: &DataType) -> ArrowError {
    ArrowError::SchemaError(format!("a column of values cannot be {kind}"))
}

/// Converts the cells' end offsets into Arrow offsets, which start with 0.
fn offsets(ends: Vec<i32>) -> Result<Vec<i32>, ArrowError> {
    if ends.last() == Some(&i32::MAX) {
        let message = "a column exceeds 2 GiB in one record batch: lower batch_rows".to_owned();
        return Err(ArrowError::InvalidArgumentError(message));
    }
    Ok([0].into_iter().chain(ends).collect())
}
