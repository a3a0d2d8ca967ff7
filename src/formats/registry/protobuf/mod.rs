//! Protobuf schemas: `.proto` files as text and as descriptors, and compatibility checks.
//!
//! | module | contents |
//! |---|---|
//! | `file` | the syntax tree of a `.proto` file |
//! | [`tokens`], [`parse`] | parsing source text |
//! | [`text`] | printing source text |
//! | [`descriptor`], `from_descriptor`, [`options`] | conversion to and from `FileDescriptorProto`, which some clients use |
//! | [`names`] | a file with its imports, and type name resolution |
//! | `sizes` | limits on the names in a file |
//! | [`well_known`] | the well-known files that can be imported without a reference |
//! | [`compatibility`] | the schema evolution rules |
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
