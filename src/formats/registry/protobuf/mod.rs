//! Protobuf schemas: `.proto` files, as text and as descriptors, and whether one reads what another wrote.
//!
//! | file | what is in it |
//! |---|---|
//! | `file` | the content of a `.proto` file |
//! | [`tokens`], [`parse`] | from text to a file |
//! | [`text`] | from a file to its text |
//! | [`descriptor`], `from_descriptor`, [`options`] | a file as `FileDescriptorProto`, in which some clients send and request it |
//! | [`names`] | a file with its imports, and what its type names mean |
//! | `sizes` | limits on the names in a file |
//! | [`well_known`] | the files that every compiler includes |
//! | [`compatibility`] | the rules for changes |
//! | [`wire`] | the binary format |

pub mod compatibility;
pub mod descriptor;
pub mod file;
mod from_descriptor;
pub mod names;
pub mod options;
pub mod parse;
mod sizes;
pub mod text;
pub mod tokens;
pub mod well_known;
pub mod wire;

pub use file::{Enum, Field, FieldType, Label, Message, ProtoFile, Scalar, Syntax};
pub use names::{ProtoSchema, ResolvedType};
