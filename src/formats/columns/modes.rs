//! The scan options that affect decoding: the binary layout, and where the schema came from.

use arrow_schema::DataType;

/// The Arrow memory layout of binary and string columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Binary {
    /// Zero-copy views into the record batches. Supported by polars, DuckDB and DataFusion.
    #[default]
    View,
    /// One contiguous buffer with 64-bit offsets, which requires one copy. Supported by pyarrow and pandas.
    Large,
    /// One contiguous buffer with 32-bit offsets, which limits a batch to 2 GiB.
    Small,
}

impl Binary {
    /// Returns the layout's name, as used in the `binary` argument.
    pub fn name(self) -> &'static str {
        match self {
            Binary::View => "view",
            Binary::Large => "large",
            Binary::Small => "small",
        }
    }

    /// Returns the Arrow binary type for this layout.
    pub fn bytes(self) -> DataType {
        match self {
            Binary::View => DataType::BinaryView,
            Binary::Large => DataType::LargeBinary,
            Binary::Small => DataType::Binary,
        }
    }

    /// Returns the Arrow string type for this layout.
    pub fn text(self) -> DataType {
        match self {
            Binary::View => DataType::Utf8View,
            Binary::Large => DataType::LargeUtf8,
            Binary::Small => DataType::Utf8,
        }
    }
}

/// How much of the schema of JSON values was inferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SchemaOrigin {
    /// Nothing is inferred: the user provided the schema, and it never changes.
    #[default]
    No,
    /// The types are inferred from records; the user chose the columns.
    Types,
    /// Both the fields and their types are inferred, so fields that appear in later records also belong to the table.
    Fields,
}

impl SchemaOrigin {
    const ALL: [SchemaOrigin; 3] = [SchemaOrigin::No, SchemaOrigin::Types, SchemaOrigin::Fields];

    /// Returns the name that [`SchemaOrigin::parse`] accepts.
    pub fn name(self) -> &'static str {
        match self {
            SchemaOrigin::No => "no",
            SchemaOrigin::Types => "types",
            SchemaOrigin::Fields => "fields",
        }
    }

    /// Parses a name returned by [`SchemaOrigin::name`].
    pub fn parse(name: &str) -> Option<SchemaOrigin> {
        SchemaOrigin::ALL.into_iter().find(|inferred| inferred.name() == name)
    }
}
