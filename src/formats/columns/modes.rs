//! The modes of a scan that its decoders depend on: the layout of bytes, and the origin of the types.

use arrow_schema::DataType;

/// The memory layout of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Binary {
    /// Views into the record batches, without a copy. polars, DuckDB and DataFusion can process it.
    #[default]
    View,
    /// One buffer with 64-bit offsets: copied once; pyarrow and pandas can process it.
    Large,
    /// One buffer with 32-bit offsets: at most 2 GiB in one batch.
    Small,
}

impl Binary {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Binary::View => "view",
            Binary::Large => "large",
            Binary::Small => "small",
        }
    }

    /// Returns the type of a column of bytes.
    pub fn bytes(self) -> DataType {
        match self {
            Binary::View => DataType::BinaryView,
            Binary::Large => DataType::LargeBinary,
            Binary::Small => DataType::Binary,
        }
    }

    /// Returns the type of a column of text.
    pub fn text(self) -> DataType {
        match self {
            Binary::View => DataType::Utf8View,
            Binary::Large => DataType::LargeUtf8,
            Binary::Small => DataType::Utf8,
        }
    }
}

/// The origin of the fields of JSON values and their types.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SchemaOrigin {
    /// A schema from the user, which is final.
    #[default]
    No,
    /// The types are inferred from records; the user chose the columns.
    Types,
    /// Both are inferred from records: fields that occur later also belong to the table.
    Fields,
}

impl SchemaOrigin {
    const ALL: [SchemaOrigin; 3] = [SchemaOrigin::No, SchemaOrigin::Types, SchemaOrigin::Fields];

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            SchemaOrigin::No => "no",
            SchemaOrigin::Types => "types",
            SchemaOrigin::Fields => "fields",
        }
    }

    /// Returns the value with this name.
    pub fn parse(name: &str) -> Option<SchemaOrigin> {
        SchemaOrigin::ALL.into_iter().find(|inferred| inferred.name() == name)
    }
}
