//! Converts rows to JSON objects, with arrow-json's encoders and a few of our own.
//!
//! Nulls are written (`"a":null`), times with a zone are converted to UTC, bytes are hexadecimal digits, and numbers
//! that are not finite are null by default. A time outside of the calendar, such as the year 300,000, is an error: arrow-json
//! would write its error message instead of the time. With a schema, an infinite number is an error too. [`encoders`] has
//! the other types that arrow-json cannot write.

use std::sync::{Arc, LazyLock, OnceLock};

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Int64Type, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType, TimestampSecondType,
};
use arrow_array::{Array, ArrayRef, Float64Array, make_array, new_empty_array};
use arrow_cast::cast;
use arrow_data::ArrayData;
use arrow_json::writer::{Encoder, NullableEncoder, make_encoder};
use arrow_json::{EncoderFactory, EncoderOptions};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, TimeUnit};
use strandline_client::ClientError;

use super::encoders::{self, Failed};
use super::scalars::{self, Constant};
use super::schema_values::json_marks;
use super::schema_values::write_json::{Checker, Framing};

/// How to create a JSON object.
#[derive(Debug)]
pub(super) struct ObjectRecipe {
    /// The indexes of its columns in the table.
    pub(super) columns: Vec<usize>,
    fields: Vec<FieldRef>,
    /// The text before each field's value: `{"name":` and `,"name":`.
    lead: Vec<Constant>,
    /// The text after the last field.
    end: &'static [u8],
    /// The schema of the values, if they have one.
    framing: Option<Framing>,
    /// The warning about the first row that may be meant otherwise than it was written.
    pub(super) warning: OnceLock<String>,
    options: EncoderOptions,
    /// The encoders store here why a row cannot be written.
    failed: Failed,
}

impl ObjectRecipe {
    /// Creates the recipe for these columns, with their indexes in the table.
    ///
    /// # Errors
    /// The column whose type cannot be written as JSON, and what to do.
    pub(super) fn new<'a>(columns: &[(usize, &'a Field)]) -> Result<ObjectRecipe, (&'a Field, &'static str)> {
        let (options, failed) = options(NotFinite::Null);
        // Without a field, there is no text with the opening bracket.
        let end: &[u8] = if columns.is_empty() { b"{}" } else { b"}" };
        let mut recipe = ObjectRecipe {
            columns: Vec::new(),
            fields: Vec::new(),
            lead: Vec::new(),
            end,
            framing: None,
            warning: OnceLock::new(),
            options,
            failed,
        };
        for (at, (index, column)) in columns.iter().enumerate() {
            if column.extension_type_name() == Some("pandas.period") {
                return Err((*column, "its values are periods of pandas: convert them to text with astype(str)"));
            }
            let unknown = |_| (*column, "JSON lacks this type: cast the column to text or a number, or leave it out");
            let empty = in_utc(&new_empty_array(column.data_type())).map_err(unknown)?;
            let field: FieldRef = Arc::new((*column).clone());
            make_encoder(&field, &empty, &recipe.options).map_err(unknown)?;
            let name = serde_json::Value::from(column.name().as_str());
            recipe.lead.push(Constant::new(format!("{}{name}:", if at == 0 { '{' } else { ',' }).as_bytes()));
            recipe.columns.push(*index);
            recipe.fields.push(field);
        }
        Ok(recipe)
    }

    /// Writes `NaN`, `Infinity` and `-Infinity` instead of null.
    pub(super) fn allow_nan(&mut self) {
        (self.options, self.failed) = options(NotFinite::Words);
    }

    /// Returns the same recipe with the id of a schema in front.
    pub(super) fn with_schema(mut self, framing: Framing) -> ObjectRecipe {
        (self.options, self.failed) = options(NotFinite::RefusesInfinity);
        if framing.top.is_alone() {
            self.lead.fill_with(|| Constant::new(b""));
            self.end = b"";
        }
        self.warning =
            self.fields.iter().find_map(|it| json_marks::warning(it)).map(OnceLock::from).unwrap_or_default();
        self.framing = Some(framing);
        self
    }
}

/// What becomes of numbers that JSON lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NotFinite {
    Null,
    /// NaN is null, and an infinite number is an error.
    RefusesInfinity,
    /// The words that Python's `json` writes and reads.
    Words,
}

/// Returns the encoder options, and the place for the encoders' errors.
fn options(not_finite: NotFinite) -> (EncoderOptions, Failed) {
    let failed = Failed::default();
    (PLAIN.clone().with_encoder_factory(Arc::new(Factory { failed: failed.clone(), not_finite })), failed)
}

/// The options with only arrow-json's own encoders.
static PLAIN: LazyLock<EncoderOptions> = LazyLock::new(|| EncoderOptions::default().with_explicit_nulls(true));

/// Creates the encoders that arrow-json lacks: for dictionaries with nulls among their values (its own handles only
/// nulls among the keys), and for times.
#[derive(Debug)]
struct Factory {
    failed: Failed,
    not_finite: NotFinite,
}

/// The beginning of arrow-json's message for a time that it cannot write. No valid time begins like this.
const COMPLAINT: &[u8] = b"\"ERROR: ";

struct Times<'a> {
    times: NullableEncoder<'a>,
    failed: Failed,
}

impl Encoder for Times<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let start = out.len();
        self.times.encode(row, out);
        if let Some(reason) = out[start..].strip_prefix(COMPLAINT) {
            let reason = String::from_utf8_lossy(reason.strip_suffix(b"\"").unwrap_or(reason));
            self.failed.record(format!("could not write a time as JSON: {reason}"));
        }
    }
}

/// Floating point numbers of which some are not finite.
struct Floats<'a> {
    numbers: NullableEncoder<'a>,
    doubles: Float64Array,
    not_finite: NotFinite,
    failed: Failed,
}

impl Encoder for Floats<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let number = self.doubles.value(row);
        let word: &[u8] = match self.not_finite {
            NotFinite::Words if number.is_nan() => b"NaN",
            NotFinite::Words if number == f64::INFINITY => b"Infinity",
            NotFinite::Words if number == f64::NEG_INFINITY => b"-Infinity",
            NotFinite::RefusesInfinity if number.is_infinite() => {
                self.failed
                    .record("a number is infinite, which JSON lacks: replace it, or send Avro or Protobuf".to_owned());
                b"null"
            }
            _ => return self.numbers.encode(row, out),
        };
        out.extend_from_slice(word);
    }
}

struct Words<'a> {
    keys: Vec<usize>,
    values: NullableEncoder<'a>,
}

impl EncoderFactory for Factory {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        if array.data_type().is_temporal() {
            let times = make_encoder(field, array, &PLAIN)?;
            let times = Times { times, failed: self.failed.clone() };
            return Ok(Some(NullableEncoder::new(Box::new(times), array.nulls().cloned())));
        }
        if self.not_finite != NotFinite::Null && array.data_type().is_floating() {
            let doubles: Float64Array = cast(array, &DataType::Float64)?.as_primitive().clone();
            if !doubles.values().iter().all(|number| number.is_finite()) {
                let numbers = make_encoder(field, array, &PLAIN)?;
                let floats = Floats { numbers, doubles, not_finite: self.not_finite, failed: self.failed.clone() };
                return Ok(Some(NullableEncoder::new(Box::new(floats), array.nulls().cloned())));
            }
        }
        let Some(dictionary) = array.as_any_dictionary_opt() else {
            return encoders::make(field, array, options, &self.failed);
        };
        let words: &'a ArrayRef = dictionary.values();
        // If the dictionary has no values, each row is null and never encoded.
        let keys = if words.is_empty() { Vec::new() } else { dictionary.normalized_keys() };
        let values = make_encoder(field, words, options)?;
        Ok(Some(NullableEncoder::new(Box::new(Words { keys, values }), array.logical_nulls())))
    }
}

impl Encoder for Words<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        self.values.encode(self.keys[row], out);
    }
}

/// The name of UTC that the encoder accepts without a time zone database.
const UTC: &str = "+00:00";

/// Returns the same timestamps in UTC, also those in lists and structs.
///
/// # Errors
/// None for a valid array.
pub(super) fn in_utc(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let DataType::Timestamp(unit, Some(_)) = array.data_type() else {
        let is_utc = utc_type(array.data_type()) == *array.data_type();
        return if is_utc { Ok(array.clone()) } else { nested_in_utc(&array.to_data()).map(make_array) };
    };
    Ok(match unit {
        TimeUnit::Second => Arc::new(array.as_primitive::<TimestampSecondType>().clone().with_timezone(UTC)),
        TimeUnit::Millisecond => Arc::new(array.as_primitive::<TimestampMillisecondType>().clone().with_timezone(UTC)),
        TimeUnit::Microsecond => Arc::new(array.as_primitive::<TimestampMicrosecondType>().clone().with_timezone(UTC)),
        TimeUnit::Nanosecond => Arc::new(array.as_primitive::<TimestampNanosecondType>().clone().with_timezone(UTC)),
    })
}

fn nested_in_utc(data: &ArrayData) -> Result<ArrayData, ArrowError> {
    let children = data.child_data().iter().map(nested_in_utc).collect::<Result<_, _>>()?;
    data.clone().into_builder().data_type(utc_type(data.data_type())).child_data(children).build()
}

/// Returns the type with UTC instead of other time zones, at any depth.
fn utc_type(data_type: &DataType) -> DataType {
    let field = |field: &FieldRef| Arc::new(field.as_ref().clone().with_data_type(utc_type(field.data_type())));
    match data_type {
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some(UTC.into())),
        DataType::List(item) => DataType::List(field(item)),
        DataType::LargeList(item) => DataType::LargeList(field(item)),
        DataType::ListView(item) => DataType::ListView(field(item)),
        DataType::LargeListView(item) => DataType::LargeListView(field(item)),
        DataType::FixedSizeList(item, size) => DataType::FixedSizeList(field(item), *size),
        DataType::Map(entries, sorted) => DataType::Map(field(entries), *sorted),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(field).collect()),
        DataType::Dictionary(keys, values) => DataType::Dictionary(keys.clone(), Box::new(utc_type(values))),
        DataType::RunEndEncoded(ends, values) => DataType::RunEndEncoded(ends.clone(), field(values)),
        DataType::Union(fields, mode) => {
            DataType::Union(fields.iter().map(|(id, child)| (id, field(child))).collect(), *mode)
        }
        other => other.clone(),
    }
}

/// Writes one row after the other into the same buffer.
pub(super) struct Objects<'a> {
    recipe: &'a ObjectRecipe,
    /// The encoder of each field, and its numbers if they are int64.
    fields: Vec<(NullableEncoder<'a>, Option<&'a [i64]>)>,
    checker: Option<Box<Checker<'a>>>,
    buffer: Vec<u8>,
}

impl<'a> Objects<'a> {
    /// Creates it for these columns, which must match the recipe.
    pub(super) fn new(recipe: &'a ObjectRecipe, columns: &'a [ArrayRef]) -> Result<Objects<'a>, ArrowError> {
        let fields = recipe.fields.iter().zip(columns);
        let fields = fields.map(|(field, column)| {
            let integers = column.as_primitive_opt::<Int64Type>().map(|integers| &integers.values()[..]);
            make_encoder(field, column, &recipe.options).map(|encoder| (encoder, integers))
        });
        let own: Vec<&Field> = recipe.fields.iter().map(AsRef::as_ref).collect();
        let checker = recipe.framing.as_ref().and_then(|framing| Checker::new(framing, &own)).map(Box::new);
        Ok(Objects { recipe, fields: fields.collect::<Result<_, _>>()?, checker, buffer: Vec::new() })
    }

    /// Returns the JSON object of a row.
    ///
    /// # Errors
    /// The reason why it cannot be written.
    pub(super) fn write(&mut self, row: usize) -> Result<&[u8], ClientError> {
        self.buffer.clear();
        let prefix = self.recipe.framing.as_ref().map_or(&[][..], |framing| &framing.prefix);
        self.buffer.extend_from_slice(prefix);
        for ((field, integers), lead) in self.fields.iter_mut().zip(&self.recipe.lead) {
            lead.write(&mut self.buffer);
            if field.is_null(row) {
                self.buffer.extend_from_slice(b"null");
            } else if !integers.is_some_and(|integers| scalars::short_integer(integers[row], &mut self.buffer)) {
                field.encode(row, &mut self.buffer);
            }
        }
        self.buffer.extend_from_slice(self.recipe.end);
        let invalid = || {
            let problem = self.checker.as_mut()?.check(&mut self.buffer, prefix.len(), &self.recipe.warning).err()?;
            Some(format!("the row is not valid under the JSON Schema: {problem}"))
        };
        match self.recipe.failed.take().or_else(invalid) {
            None => Ok(&self.buffer),
            Some(reason) => Err(ClientError::Invalid(reason.into())),
        }
    }
}
