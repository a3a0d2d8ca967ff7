//! Decodes Avro values into columns.
//!
//! A schema is compiled once for the target columns. Each value is then decoded directly into the column builders.
//! Fields of the writer schema that have no column are skipped.

mod compile;
pub(crate) mod defaults;
mod evolve;
pub(crate) mod plan;
pub(crate) mod schema_proposal;
mod text;
pub(crate) mod types;
pub(crate) mod wire;

use arrow_buffer::i256;
use strandline_registry::avro::{AvroSchema, Kind, TypeId};
use strandline_registry::protobuf::wire::{Reader, unzigzag};

use crate::avro::plan::{Fields, Read, Top, Whole, WriterField};
use crate::budget::{Budget, STEP};
use crate::cells::{Cells, Store};
use crate::decoded::{Decoded, MISFIT};
use crate::texts::utf8;

/// Maximum nesting depth of a value.
pub(crate) const MAX_DEPTH: usize = 200;

pub(crate) const TRUNCATED: &str = "it is truncated";
pub(crate) const DEEP: &str = "its values are nested more than 200 deep";

/// Reads Avro's binary format.
pub(crate) struct Input<'a, 's> {
    pub(crate) bytes: Reader<'a>,
    pub(crate) schema: &'s AvroSchema,
    pub(crate) budget: Budget,
}

impl<'a, 's> Input<'a, 's> {
    /// Creates a reader for one encoded value.
    pub(crate) fn new(schema: &'s AvroSchema, data: &'a [u8]) -> Input<'a, 's> {
        Input { bytes: Reader::new(data), schema, budget: Budget::for_value(data) }
    }

    /// Checks that no bytes remain, and returns the number of bytes by which the value grew the columns.
    #[inline]
    pub(crate) fn end(&self) -> Decoded<usize> {
        if self.bytes.rest().is_empty() {
            self.budget.end()
        } else {
            Err("it has trailing bytes that its schema does not describe")
        }
    }

    #[inline]
    pub(crate) fn long(&mut self) -> Decoded<i64> {
        self.bytes.varint().map(unzigzag).ok_or(TRUNCATED)
    }

    #[inline]
    pub(crate) fn length_prefixed(&mut self) -> Decoded<&'a [u8]> {
        let length = usize::try_from(self.long()?).map_err(|_| "a length is negative")?;
        self.bytes.slice(length).ok_or(TRUNCATED)
    }

    #[inline]
    pub(crate) fn index(&mut self, count: usize) -> Decoded<usize> {
        usize::try_from(self.long()?).ok().filter(|index| *index < count).ok_or("it has an unknown branch or symbol")
    }

    /// Calls `read_item` for every item of an array or map, charging `item_bytes` bytes per item to the budget.
    pub(crate) fn blocks(&mut self, item_bytes: usize, mut read_item: impl FnMut(&mut Self) -> Decoded) -> Decoded {
        loop {
            let count = self.long()?;
            if count < 0 {
                // The size of the block in bytes follows.
                self.long()?;
            }
            if count == 0 {
                return Ok(());
            }

            let count = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
            // Items such as nulls take no bytes, so a tiny input can claim a huge count. Charge before looping.
            self.budget.charge_work(count.saturating_sub(self.bytes.rest().len()).saturating_mul(STEP))?;
            self.budget.charge_work(count)?;
            self.budget.charge_growth(count.saturating_mul(item_bytes))?;

            for _ in 0..count {
                read_item(self)?;
            }
        }
    }

    /// Decodes a top-level value into the next row of `columns`, which already contain `row` rows.
    #[inline]
    pub(crate) fn decode_top_level(&mut self, whole: &Whole, columns: &mut [Cells], row: usize) -> Decoded {
        let top = match whole {
            Whole::One(top) => top,
            Whole::Union(branches) => &branches[self.index(branches.len())?],
        };
        match top {
            Top::Record(fields) => return self.fields(fields, columns),
            Top::Column(index, read) => self.cell(read, &mut columns[*index])?,
            Top::Skip(id) if *id == self.schema.root() => self.bytes = Reader::new(&[]),
            Top::Skip(id) => self.skip(*id, 0)?,
        }
        columns.iter_mut().filter(|cells| cells.len() == row).for_each(Cells::push_null);
        Ok(())
    }

    /// Decodes a record's fields into `columns`.
    pub(crate) fn fields(&mut self, fields: &Fields, columns: &mut [Cells]) -> Decoded {
        for field in &fields.writer_fields {
            match field {
                WriterField::Column { index, read } => self.cell(read, &mut columns[*index])?,
                WriterField::Skip(id) => self.skip(*id, 0)?,
            }
        }
        fields.missing.iter().for_each(|column| column.default.push(&mut columns[column.index]));
        Ok(())
    }

    /// Decodes one value and appends it to `cells`.
    pub(crate) fn cell(&mut self, read: &Read, cells: &mut Cells) -> Decoded {
        match (read, &mut cells.store) {
            (Read::Null, _) => {
                cells.push_null();
                return Ok(());
            }
            (Read::Union(branches), _) => {
                let index = self.index(branches.len())?;
                return self.cell(&branches[index], cells);
            }
            (Read::Integer, Store::I64(values)) => values.push(self.long()?),
            (Read::Integer, Store::I32(values)) => {
                values.push(i32::try_from(self.long()?).map_err(|_| "an int is too large")?);
            }
            (Read::Integer, Store::U64(values)) => {
                let number =
                    u64::try_from(self.long()?).map_err(|_| "a number is negative, but its column is unsigned")?;
                values.push(number);
            }
            (Read::Integer, Store::F64(values)) => match self.long()? {
                // Accept only an integer that a double represents exactly. An overflow marks the column for widening.
                number if number as f64 as i128 == i128::from(number) => values.push(number as f64),
                _ => return cells.push_overflow(&self.budget),
            },
            (Read::Within(range), store) => match (self.long()?, store) {
                (number, Store::I64(values)) if range.contains(&number) => values.push(number),
                (number, Store::I32(values)) if range.contains(&number) => values.push(number as i32),
                _ => return cells.push_overflow(&self.budget),
            },
            (Read::Scaled { times, by, range }, store) => {
                let number = self.long()?;
                let scaled =
                    (number / by).checked_mul(*times).filter(|rescaled| number % by == 0 && range.contains(rescaled));
                match (scaled, store) {
                    (Some(scaled), Store::I64(values)) => values.push(scaled),
                    (Some(scaled), Store::I32(values)) => values.push(scaled as i32),
                    _ => return cells.push_overflow(&self.budget),
                }
            }
            (Read::Rest, _) => {
                let rest = self.bytes.slice(self.bytes.rest().len()).unwrap_or_default();
                return cells.push_bytes(rest);
            }
            (Read::Bytes, Store::Text(run)) => run.push(utf8(self.length_prefixed()?)?.as_bytes()),
            (Read::Bytes, Store::Binary(run)) => run.push(self.length_prefixed()?),
            (Read::Boolean, Store::Bool(values)) => values.append(self.bytes.take::<1>().ok_or(TRUNCATED)? != [0]),
            (Read::Float, Store::F32(values)) => values.push(f32::from_le_bytes(self.bytes.take().ok_or(TRUNCATED)?)),
            (Read::Float, Store::F64(values)) => {
                values.push(f32::from_le_bytes(self.bytes.take().ok_or(TRUNCATED)?).into())
            }
            (Read::Double, Store::F64(values)) => values.push(f64::from_le_bytes(self.bytes.take().ok_or(TRUNCATED)?)),
            (Read::Enum(keys), Store::Symbols(values, _)) => values.push(keys[self.index(keys.len())?]),
            (Read::Decimal { size, factor, limit }, store) => {
                let bytes = match size {
                    Some(size) => self.bytes.slice(*size).ok_or(TRUNCATED)?,
                    None => self.length_prefixed()?,
                };
                if push_unscaled_decimal(bytes, *factor, *limit, store).is_none() {
                    return cells.push_overflow(&self.budget);
                }
            }
            (Read::Fixed(size), Store::Fixed(_, values)) => {
                values.extend_from_slice(self.bytes.slice(*size).ok_or(TRUNCATED)?)
            }
            (Read::Fixed(size), Store::Binary(run)) => run.push(self.bytes.slice(*size).ok_or(TRUNCATED)?),
            (Read::Array(item), Store::List(_, items)) => {
                self.blocks(items.width(), |input| input.cell(item, items))?;
                cells.complete_list();
                return Ok(());
            }
            (Read::Map(value), Store::Map(_, keys, values)) => {
                self.blocks(values.width(), |input| {
                    input.cell(&Read::Bytes, keys)?;
                    input.cell(value, values)
                })?;
                cells.complete_list();
                return Ok(());
            }
            (Read::Record(fields), Store::Struct(columns)) => self.fields(fields, columns)?,
            (Read::Branch(selected, read), Store::Struct(columns)) => {
                self.cell(read, &mut columns[*selected])?;
                for (index, column) in columns.iter_mut().enumerate() {
                    if index != *selected {
                        column.push_null();
                    }
                }
            }
            (Read::Json(id), Store::Text(run)) => run.write(|out| self.json(*id, out, 0))?,
            (Read::JsonBranch(union, id), Store::Text(run)) => {
                run.write(|out| self.branch_json(*union, *id, out, 1))?
            }
            _ => return Err(MISFIT),
        }

        cells.complete_cell();
        Ok(())
    }

    /// Skips a value.
    pub(crate) fn skip(&mut self, id: TypeId, depth: usize) -> Decoded {
        if depth > MAX_DEPTH {
            return Err(DEEP);
        }

        let schema = self.schema;
        match schema.kind(id) {
            Kind::Null => {}
            Kind::Boolean => drop(self.bytes.take::<1>().ok_or(TRUNCATED)?),
            Kind::Int | Kind::Long | Kind::Enum(_) => drop(self.long()?),
            Kind::Float => drop(self.bytes.take::<4>().ok_or(TRUNCATED)?),
            Kind::Double => drop(self.bytes.take::<8>().ok_or(TRUNCATED)?),
            Kind::Bytes | Kind::String => drop(self.length_prefixed()?),
            Kind::Fixed(fixed) => drop(self.bytes.slice(fixed.size).ok_or(TRUNCATED)?),
            Kind::Array(items) => self.blocks(0, |input| input.skip(*items, depth + 1))?,
            Kind::Map(values) => self.blocks(0, |input| {
                input.length_prefixed()?;
                input.skip(*values, depth + 1)
            })?,
            Kind::Union(branches) => {
                let index = self.index(branches.len())?;
                self.skip(branches[index], depth)?;
            }
            Kind::Record(record) => {
                self.budget.charge_work(record.fields.len() * STEP)?;
                record.fields.iter().try_for_each(|field| self.skip(field.schema, depth + 1))?;
            }
        }

        Ok(())
    }

    /// Returns the type of the next value. For a union, reads the branch index and returns that branch's type.
    pub(crate) fn branch(&mut self, id: TypeId) -> Decoded<TypeId> {
        match self.schema.kind(id) {
            Kind::Union(branches) => Ok(branches[self.index(branches.len())?]),
            _ => Ok(id),
        }
    }
}

/// Appends a decimal: the big-endian two's complement integer in `bytes`, multiplied by `factor`. Returns `None` if the
/// magnitude reaches `limit`.
#[inline]
fn push_unscaled_decimal(bytes: &[u8], factor: i128, limit: i256, store: &mut Store) -> Option<()> {
    /// Sign-extends or shortens `bytes` to `N` bytes. Returns `None` if the number does not fit.
    fn extended<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
        let sign = if bytes.first().is_some_and(|first| first & 0x80 != 0) { 0xff } else { 0 };
        let (extra, significant) = bytes.split_at(bytes.len().saturating_sub(N));
        let mut whole = [sign; N];
        whole[N - significant.len()..].copy_from_slice(significant);
        (extra.iter().all(|byte| *byte == sign) && whole[0] & 0x80 == sign & 0x80).then_some(whole)
    }

    match store {
        Store::I128(values) => {
            let number = i128::from_be_bytes(extended(bytes)?).checked_mul(factor)?;
            (number.checked_abs()? < limit.as_i128()).then(|| values.push(number))
        }
        Store::I256(values) => {
            let number = i256::from_be_bytes(extended(bytes)?).checked_mul(i256::from_i128(factor))?;
            (number.checked_abs()? < limit).then(|| values.push(number))
        }
        _ => None,
    }
}
