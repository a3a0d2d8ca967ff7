//! The content of a `.proto` file.

use std::fmt;

/// A file.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ProtoFile {
    /// The language version.
    pub syntax: Syntax,
    /// The package; empty if there is none.
    pub package: String,
    /// The imported files.
    pub imports: Vec<Import>,
    /// Its options.
    pub options: Vec<ProtoOption>,
    /// Its messages.
    pub messages: Vec<Message>,
    /// Its enums.
    pub enums: Vec<Enum>,
    /// Its services.
    pub services: Vec<Service>,
    /// The fields that it adds to other messages.
    pub extensions: Vec<Extension>,
}

/// The language version of a file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Syntax {
    /// `proto2`, also if the file names none.
    #[default]
    Proto2,
    /// `proto3`
    Proto3,
    /// An edition, such as `2023`.
    Edition(String),
}

/// An imported file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Import {
    /// Its path.
    pub path: String,
    /// `public`, `weak`, or nothing.
    pub kind: Option<ImportKind>,
}

/// How a file is imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImportKind {
    /// Files that import this one see the types too.
    Public,
    /// It may be missing.
    Weak,
}

/// An option with its value.
#[derive(Debug, Clone, PartialEq)]
pub struct ProtoOption {
    /// The name, as in `deprecated` or `(my.option).field`.
    pub name: String,
    /// The value.
    pub value: Constant,
}

/// The value of an option.
#[derive(Debug, Clone, PartialEq)]
pub enum Constant {
    /// An identifier, such as `true` or the constant of an enum.
    Word(String),
    /// A number, as it was written.
    Number(String),
    /// A text.
    Text(Vec<u8>),
    /// A message in braces, as its tokens.
    Message(String),
}

/// A message type.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Message {
    /// Its name.
    pub name: String,
    /// The comment before it.
    pub doc: String,
    /// Its fields, in their order, also those in `oneof`s.
    pub fields: Vec<Field>,
    /// Its `oneof`s.
    pub oneofs: Vec<Oneof>,
    /// The messages in it.
    pub messages: Vec<Message>,
    /// The enums in it.
    pub enums: Vec<Enum>,
    /// The fields that it adds to other messages.
    pub extensions: Vec<Extension>,
    /// The numbers that others may use for extensions, both ends included.
    pub extension_ranges: Vec<(i32, i32)>,
    /// The options of these ranges, with the indexes of the ranges that share them, in their order.
    pub range_options: Vec<(std::ops::Range<usize>, Vec<ProtoOption>)>,
    /// The numbers that it must not use, both ends included.
    pub reserved: Vec<(i32, i32)>,
    /// The names that it must not use.
    pub reserved_names: Vec<String>,
    /// Its options.
    pub options: Vec<ProtoOption>,
}

/// A group of fields of which at most one is set.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Oneof {
    /// Its name.
    pub name: String,
    /// The comment before it.
    pub doc: String,
    /// Its options.
    pub options: Vec<ProtoOption>,
}

/// A field of a message.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// Its name.
    pub name: String,
    /// Its number.
    pub number: i32,
    /// The written label.
    pub label: Option<Label>,
    /// Its type.
    pub kind: FieldType,
    /// The index of its `oneof`.
    pub oneof: Option<usize>,
    /// The comment before it.
    pub doc: String,
    /// Its options.
    pub options: Vec<ProtoOption>,
}

/// The label of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Label {
    /// `optional`
    Optional,
    /// `required`
    Required,
    /// `repeated`
    Repeated,
}

/// The type of a field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FieldType {
    /// A type of the language.
    Scalar(Scalar),
    /// A message or an enum, as it was written.
    Named(String),
    /// A map; its keys are numbers, texts or booleans.
    Map(Scalar, Box<FieldType>),
    /// A group of proto2: a message that is encoded between two tags.
    Group(String),
}

macro_rules! scalars {
    ($($scalar:ident $word:literal $code:literal;)+) => {
        /// A type of the language.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Scalar {
            $(#[doc = concat!("`", $word, "`")] $scalar,)+
        }

        impl Scalar {
            /// Returns the word for it.
            pub fn word(self) -> &'static str {
                match self { $(Scalar::$scalar => $word,)+ }
            }

            /// Returns its number in descriptors.
            pub fn code(self) -> u64 {
                match self { $(Scalar::$scalar => $code,)+ }
            }

            /// Returns the type with this name.
            pub fn named(word: &str) -> Option<Scalar> {
                match word { $($word => Some(Scalar::$scalar),)+ _ => None }
            }

            /// Returns the type with this number in descriptors.
            pub fn from_code(code: u64) -> Option<Scalar> {
                match code { $($code => Some(Scalar::$scalar),)+ _ => None }
            }
        }
    };
}

scalars! {
    Double "double" 1;
    Float "float" 2;
    Int64 "int64" 3;
    Uint64 "uint64" 4;
    Int32 "int32" 5;
    Fixed64 "fixed64" 6;
    Fixed32 "fixed32" 7;
    Bool "bool" 8;
    String "string" 9;
    Bytes "bytes" 12;
    Uint32 "uint32" 13;
    Sfixed32 "sfixed32" 15;
    Sfixed64 "sfixed64" 16;
    Sint32 "sint32" 17;
    Sint64 "sint64" 18;
}

/// An enum type.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Enum {
    /// Its name.
    pub name: String,
    /// The comment before it.
    pub doc: String,
    /// Its constants.
    pub values: Vec<EnumValue>,
    /// The numbers that it must not use, both ends included.
    pub reserved: Vec<(i32, i32)>,
    /// The names that it must not use.
    pub reserved_names: Vec<String>,
    /// Its options.
    pub options: Vec<ProtoOption>,
}

/// A constant of an enum.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct EnumValue {
    /// Its name.
    pub name: String,
    /// Its number.
    pub number: i32,
    /// The comment before it.
    pub doc: String,
    /// Its options.
    pub options: Vec<ProtoOption>,
}

/// Fields that a file adds to a message of another one.
#[derive(Debug, Clone, PartialEq)]
pub struct Extension {
    /// The message, as it was written.
    pub of: String,
    /// The fields.
    pub fields: Vec<Field>,
}

/// A service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Service {
    /// Its name.
    pub name: String,
    /// The comment before it.
    pub doc: String,
    /// Its methods.
    pub methods: Vec<Method>,
    /// Its options.
    pub options: Vec<ProtoOption>,
}

/// A method of a service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Method {
    /// Its name.
    pub name: String,
    /// The comment before it.
    pub doc: String,
    /// The type of requests, and whether there may be several.
    pub request: (String, bool),
    /// The type of responses, and whether there may be several.
    pub response: (String, bool),
    /// Its options.
    pub options: Vec<ProtoOption>,
}

impl Message {
    /// Returns whether it is the type of a map's entries.
    pub fn is_map_entry(&self) -> bool {
        self.options.iter().any(|option| option.name == "map_entry" && option.value.to_string() == "true")
    }

    /// Checks that comparing each field with each oneof, reservation and inner message is little work.
    pub(super) fn check_size(&self) -> Result<(), &'static str> {
        let ranges = self.reserved.len() + self.reserved_names.len() + self.extension_ranges.len();
        match (self.fields.len() + self.extensions.len()) * (self.oneofs.len() + self.messages.len() + ranges) {
            ..=20_000_000 => Ok(()),
            _ => Err("a message has too many fields for its oneofs, reservations and inner messages: split it"),
        }
    }
}

impl Field {
    /// Creates a field outside of any `oneof`, without a comment or options.
    pub fn new(name: &str, number: i32, label: Option<Label>, kind: FieldType) -> Field {
        Field { name: name.to_owned(), number, label, kind, oneof: None, doc: String::new(), options: Vec::new() }
    }

    /// Returns whether it has any number of values; a map does not count.
    pub fn is_repeated(&self) -> bool {
        self.label == Some(Label::Repeated)
    }
}

impl Label {
    /// Returns the word for it.
    pub fn word(self) -> &'static str {
        match self {
            Label::Optional => "optional",
            Label::Required => "required",
            Label::Repeated => "repeated",
        }
    }
}

impl fmt::Display for FieldType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FieldType::Scalar(scalar) => f.write_str(scalar.word()),
            FieldType::Named(name) => f.write_str(name),
            FieldType::Map(key, value) => write!(f, "map<{}, {value}>", key.word()),
            FieldType::Group(name) => write!(f, "group {name}"),
        }
    }
}
