//! The syntax tree of a `.proto` file.

use std::fmt;

/// A parsed `.proto` file.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ProtoFile {
    /// The language version.
    pub syntax: Syntax,
    /// The package name, or empty if there is none.
    pub package: String,
    /// The imported files.
    pub imports: Vec<Import>,
    /// The file-level options.
    pub options: Vec<ProtoOption>,
    /// The top-level messages.
    pub messages: Vec<Message>,
    /// The top-level enums.
    pub enums: Vec<Enum>,
    /// The services.
    pub services: Vec<Service>,
    /// The top-level `extend` blocks.
    pub extensions: Vec<Extension>,
}

/// The language version of a file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Syntax {
    /// `proto2`, which is the default if the file declares no syntax.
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
    /// The imported path.
    pub path: String,
    /// The `public` or `weak` modifier, if any.
    pub kind: Option<ImportKind>,
}

/// How a file is imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImportKind {
    /// The imported types are also visible to files that import this file.
    Public,
    /// The imported file may be missing.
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
    /// An identifier, such as `true` or an enum constant.
    Word(String),
    /// A number in its source form.
    Number(String),
    /// A string literal.
    Text(Vec<u8>),
    /// A message literal in braces, stored as space-separated tokens.
    Message(String),
}

/// An inclusive range of field numbers or enum numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NumberRange {
    /// The lowest number.
    pub first: i32,
    /// The highest number.
    pub last: i32,
}

impl NumberRange {
    /// Returns whether `number` is in the range.
    pub fn contains(self, number: i32) -> bool {
        (self.first..=self.last).contains(&number)
    }
}

/// The options of an `extensions` statement.
#[derive(Debug, Clone, PartialEq)]
pub struct RangeOptions {
    /// The indexes in [`Message::extension_ranges`] of the statement's ranges.
    pub range_indexes: std::ops::Range<usize>,
    /// The options that those ranges share.
    pub options: Vec<ProtoOption>,
}

/// A message type.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Message {
    /// The message's name.
    pub name: String,
    /// The leading comment.
    pub doc: String,
    /// All fields in source order, including those in a `oneof`.
    pub fields: Vec<Field>,
    /// The `oneof` declarations.
    pub oneofs: Vec<Oneof>,
    /// The nested messages.
    pub messages: Vec<Message>,
    /// The nested enums.
    pub enums: Vec<Enum>,
    /// The nested `extend` blocks.
    pub extensions: Vec<Extension>,
    /// The ranges of field numbers available to extensions.
    pub extension_ranges: Vec<NumberRange>,
    /// The options of the extension ranges, in source order.
    pub range_options: Vec<RangeOptions>,
    /// The ranges of reserved field numbers.
    pub reserved: Vec<NumberRange>,
    /// The reserved field names.
    pub reserved_names: Vec<String>,
    /// The message's options.
    pub options: Vec<ProtoOption>,
}

/// A group of fields of which at most one is set.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Oneof {
    /// The `oneof`'s name.
    pub name: String,
    /// The leading comment.
    pub doc: String,
    /// The `oneof`'s options.
    pub options: Vec<ProtoOption>,
}

/// A field of a message.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The field's name.
    pub name: String,
    /// The field number.
    pub number: i32,
    /// The label, if the source has one.
    pub label: Option<Label>,
    /// The field's type.
    pub kind: FieldType,
    /// The index of the `oneof` that contains the field.
    pub oneof: Option<usize>,
    /// The leading and trailing comments.
    pub doc: String,
    /// The field's options.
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
    /// A built-in scalar type.
    Scalar(Scalar),
    /// A message or enum, with its name as written in the source.
    Named(String),
    /// A map, whose keys are integers, strings or booleans.
    Map(Scalar, Box<FieldType>),
    /// A proto2 group: a message that is encoded between start and end tags.
    Group(String),
}

macro_rules! scalars {
    ($($scalar:ident $word:literal $code:literal;)+) => {
        /// A built-in scalar type.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Scalar {
            $(#[doc = concat!("`", $word, "`")] $scalar,)+
        }

        impl Scalar {
            /// Returns the type's keyword.
            pub fn word(self) -> &'static str {
                match self { $(Scalar::$scalar => $word,)+ }
            }

            /// Returns the type's code in descriptors.
            pub fn code(self) -> u64 {
                match self { $(Scalar::$scalar => $code,)+ }
            }

            /// Returns the type with this name.
            pub fn named(word: &str) -> Option<Scalar> {
                match word { $($word => Some(Scalar::$scalar),)+ _ => None }
            }

            /// Returns the type with this descriptor code.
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
    /// The enum's name.
    pub name: String,
    /// The leading comment.
    pub doc: String,
    /// The enum's constants.
    pub values: Vec<EnumValue>,
    /// The ranges of reserved numbers.
    pub reserved: Vec<NumberRange>,
    /// The reserved constant names.
    pub reserved_names: Vec<String>,
    /// The enum's options.
    pub options: Vec<ProtoOption>,
}

/// A constant of an enum.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct EnumValue {
    /// The constant's name.
    pub name: String,
    /// The constant's number.
    pub number: i32,
    /// The leading and trailing comments.
    pub doc: String,
    /// The constant's options.
    pub options: Vec<ProtoOption>,
}

/// An `extend` block, which adds fields to another message.
#[derive(Debug, Clone, PartialEq)]
pub struct Extension {
    /// The extended message's name, as written in the source.
    pub extendee: String,
    /// The fields.
    pub fields: Vec<Field>,
}

/// A service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Service {
    /// The service's name.
    pub name: String,
    /// The leading comment.
    pub doc: String,
    /// The service's methods.
    pub methods: Vec<Method>,
    /// The service's options.
    pub options: Vec<ProtoOption>,
}

/// The request or response of a method.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MethodMessage {
    /// The name of the message type.
    pub type_name: String,
    /// Whether the messages are streamed.
    pub is_stream: bool,
}

/// A method of a service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Method {
    /// The method's name.
    pub name: String,
    /// The leading comment.
    pub doc: String,
    /// The request type.
    pub request: MethodMessage,
    /// The response type.
    pub response: MethodMessage,
    /// The method's options.
    pub options: Vec<ProtoOption>,
}

impl Message {
    /// Returns whether this message is the entry type of a map field.
    pub fn is_map_entry(&self) -> bool {
        self.options.iter().any(|option| option.name == "map_entry" && option.value.to_string() == "true")
    }

    /// Rejects a message so large that comparing every field with every `oneof`, reservation and nested message would
    /// be slow.
    pub(super) fn check_size(&self) -> Result<(), &'static str> {
        let ranges = self.reserved.len() + self.reserved_names.len() + self.extension_ranges.len();
        match (self.fields.len() + self.extensions.len()) * (self.oneofs.len() + self.messages.len() + ranges) {
            ..=20_000_000 => Ok(()),
            _ => Err("a message has too many fields for its oneofs, reservations and inner messages: split it"),
        }
    }
}

impl Field {
    /// Creates a field that is not in a `oneof` and has no comment or options.
    pub fn new(name: &str, number: i32, label: Option<Label>, kind: FieldType) -> Field {
        Field { name: name.to_owned(), number, label, kind, oneof: None, doc: String::new(), options: Vec::new() }
    }

    /// Returns whether the field has the `repeated` label. Map fields do not.
    pub fn is_repeated(&self) -> bool {
        self.label == Some(Label::Repeated)
    }
}

impl Label {
    /// Returns the label's keyword.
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
