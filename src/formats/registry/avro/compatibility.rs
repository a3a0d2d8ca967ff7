//! Checks whether a reader schema can read data from a writer schema, following Avro's schema resolution rules.
//!
//! | types | readable if |
//! |---|---|
//! | record | each field of the reader is in the writer, under its name or an alias, or has a default |
//! | int, long, float, double | the reader's type is the same or later in this list |
//! | string, bytes | either way |
//! | enum | the reader has all symbols of the writer, or a default |
//! | fixed | the sizes are equal |
//! | records, enums and fixed types | the names are equal without namespace, or the reader has the writer's name as an alias |
//! | union | each branch of the writer is readable; another type counts as a union of one branch |
//!
//! Logical types are not compared.

use std::collections::{HashMap, HashSet};

use super::{AvroSchema, Field, Kind, Named, Record, TypeId};
use crate::difference::{Difference, SchemaPair};

/// Limit on the number of type pairs compared. Nested unions could otherwise take unbounded time.
const MAX_PAIRS: usize = 300_000;
/// Maximum recursion depth of the comparison.
const MAX_DEPTH: usize = 150;

/// Returns the reasons `reader` cannot read records written with `writer`. Empty if the schemas are compatible.
pub fn differences(reader: &AvroSchema, writer: &AvroSchema, roles: SchemaPair<'_>) -> Vec<Difference> {
    let compared = HashSet::new();
    let compared_in_order = Vec::new();
    let found = Vec::new();
    let mut check = Check {
        reader,
        writer,
        roles,
        compared,
        compared_in_order,
        differences: found,
        remaining_pairs: MAX_PAIRS,
        depth: 0,
    };
    check.compare_types(reader.root(), writer.root(), "");
    if check.remaining_pairs == 0 {
        let advice = "use fewer types in unions, and nest types less deeply";
        check.differences.push(Difference::new("TYPE_MISMATCH", "", "the schemas are too complex to compare", advice));
    }
    check.differences
}

/// Returns whether the names of two types match.
pub fn is_same_name(reader: &Named, writer: &Named) -> bool {
    reader.name.name == writer.name.name || reader.aliases.contains(&writer.name)
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct TypePair {
    reader: TypeId,
    writer: TypeId,
}

struct Check<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    roles: SchemaPair<'a>,
    /// Pairs that have been or are being compared. Stops the recursion for recursive records.
    compared: HashSet<TypePair>,
    compared_in_order: Vec<TypePair>,
    differences: Vec<Difference>,
    depth: usize,
    remaining_pairs: usize,
}

impl Check<'_> {
    fn add(&mut self, code: &'static str, path: &str, problem: String, if_new_reads: &str, if_new_writes: &str) {
        let advice = self.roles.advice(if_new_reads, if_new_writes);
        self.differences.push(Difference::new(code, path, problem, &advice));
    }

    /// Compares a pair in isolation, returning its differences without adding them to `found`.
    fn compare_isolated(&mut self, reader: TypeId, writer: TypeId, path: &str) -> Vec<Difference> {
        let compared = self.compared_in_order.len();
        let found = std::mem::take(&mut self.differences);
        self.compare_types(reader, writer, path);
        // Compatible pairs stay memoized. Incompatible pairs must be compared again in each union branch.
        if !self.differences.is_empty() {
            for pair in self.compared_in_order.drain(compared..) {
                self.compared.remove(&pair);
            }
        }
        std::mem::replace(&mut self.differences, found)
    }

    fn compare_types(&mut self, reader: TypeId, writer: TypeId, path: &str) {
        if self.remaining_pairs == 0 || !self.compared.insert(TypePair { reader, writer }) {
            return;
        }
        self.compared_in_order.push(TypePair { reader, writer });
        self.remaining_pairs = if self.depth < MAX_DEPTH { self.remaining_pairs - 1 } else { 0 };
        self.depth += 1;
        self.compare_kinds(reader, writer, path);
        self.depth -= 1;
    }

    fn spend_budget(&mut self, pairs: usize) {
        self.remaining_pairs = self.remaining_pairs.saturating_sub(pairs);
    }

    /// Applies Avro's schema resolution rules to a reader type and a writer type, and records the differences at
    /// `path`.
    fn compare_kinds(&mut self, reader: TypeId, writer: TypeId, path: &str) {
        let in_reader = self.reader.kind(reader);
        let in_writer = self.writer.kind(writer);

        match (in_reader, in_writer) {
            (_, Kind::Union(branches)) => {
                for branch in branches {
                    if matches!(in_reader, Kind::Union(_)) {
                        self.compare_with_union(reader, *branch, path);
                    } else {
                        self.compare_types(reader, *branch, path);
                    }
                }
            }
            (Kind::Union(_), _) => self.compare_with_union(reader, writer, path),
            (Kind::Array(in_reader), Kind::Array(in_writer)) => {
                self.compare_types(*in_reader, *in_writer, &format!("{path}/items"))
            }
            (Kind::Map(in_reader), Kind::Map(in_writer)) => {
                self.compare_types(*in_reader, *in_writer, &format!("{path}/values"))
            }
            (Kind::Record(in_reader), Kind::Record(in_writer)) => {
                if self.compare_names(&in_reader.named, &in_writer.named, path) {
                    self.compare_records(in_reader, in_writer, path);
                }
            }
            // A reader with a default symbol can read any symbol that it lacks.
            (Kind::Enum(in_reader), Kind::Enum(in_writer)) => {
                if !self.compare_names(&in_reader.named, &in_writer.named, path) || in_reader.default.is_some() {
                    return;
                }

                self.spend_budget((in_reader.symbols.len() + in_writer.symbols.len()) / 16);
                let known: HashSet<&String> = in_reader.symbols.iter().collect();
                let missing: Vec<&str> =
                    in_writer.symbols.iter().filter(|symbol| !known.contains(symbol)).map(String::as_str).collect();
                if !missing.is_empty() {
                    let reader = self.roles.reader();
                    let writer = self.roles.writer();
                    let problem = format!(
                        "{reader} lacks the symbols {} of enum {}, which {writer} has",
                        missing.join(", "),
                        in_reader.named.name
                    );
                    self.add(
                        "MISSING_ENUM_SYMBOLS",
                        &format!("{path}/symbols"),
                        problem,
                        "keep them, or give the enum a default symbol",
                        "new symbols need a default symbol in the registered version",
                    );
                }
            }
            (Kind::Fixed(in_reader), Kind::Fixed(in_writer)) => {
                if self.compare_names(&in_reader.named, &in_writer.named, path) && in_reader.size != in_writer.size {
                    let reader = self.roles.reader();
                    let writer = self.roles.writer();
                    let name = &in_reader.named.name;
                    let in_reader = in_reader.size;
                    let in_writer = in_writer.size;
                    let problem = format!("fixed {name} has {in_reader} bytes in {reader} and {in_writer} in {writer}");
                    self.add("FIXED_SIZE_MISMATCH", &format!("{path}/size"), problem, KEEP, KEEP);
                }
            }
            (in_reader, in_writer) if is_promoted(in_reader, in_writer) => {}
            _ => {
                let reader_type = self.reader.described(reader);
                let writer_type = self.writer.described(writer);
                let problem = format!(
                    "{} has {reader_type} here, and {} has {writer_type}",
                    self.roles.reader(),
                    self.roles.writer()
                );
                self.add("TYPE_MISMATCH", path, problem, KEEP_TYPE, KEEP_TYPE);
            }
        }
    }

    /// Checks that a reader union can read a non-union writer type.
    fn compare_with_union(&mut self, reader: TypeId, writer: TypeId, path: &str) {
        let Kind::Union(branches) = self.reader.kind(reader) else { return };
        // Prefer reporting why a branch with the same name is incompatible over reporting that no branch matches.
        let writer_name = self.writer.kind(writer).named().map(|named| &named.name.name);
        let mut same_name_differences = None;

        self.spend_budget(branches.len() / 16);
        for (index, branch) in branches.iter().enumerate() {
            if self.remaining_pairs == 0 {
                return;
            }
            if let (Some(in_reader), Some(in_writer)) =
                (self.reader.kind(*branch).named(), self.writer.kind(writer).named())
                && !is_same_name(in_reader, in_writer)
            {
                continue;
            }

            let found = self.compare_isolated(*branch, writer, &format!("{path}/{index}"));
            if found.is_empty() {
                return;
            }
            let branch_name = self.reader.kind(*branch).named().map(|named| &named.name.name);
            if writer_name.is_some() && branch_name == writer_name {
                same_name_differences = Some(found);
            }
        }

        if let Some(found) = same_name_differences {
            return self.differences.extend(found);
        }

        self.spend_budget(branches.len());
        let missing = self.writer.described(writer);
        let union = self.reader.described(reader);
        let problem = format!("{} has {missing} here, and {} has {union}", self.roles.writer(), self.roles.reader());
        self.add(
            "MISSING_UNION_BRANCH",
            path,
            problem,
            &format!("add {missing} to the union"),
            "the registered version cannot read this branch, so omit it",
        );
    }

    fn compare_names(&mut self, in_reader: &Named, in_writer: &Named, path: &str) -> bool {
        let is_same = is_same_name(in_reader, in_writer);
        if !is_same {
            let reader = self.roles.reader();
            let writer = self.roles.writer();
            let problem =
                format!("the type is called {} in {reader} and {} in {writer}", in_reader.name, in_writer.name);
            let advice = format!("keep the name, or add \"aliases\": [\"{}\"]", in_writer.name);
            self.add("NAME_MISMATCH", &format!("{path}/name"), problem, &advice, "keep the name");
        }
        is_same
    }

    /// Checks that each field of the reader's record can be read from the writer's record or has a default.
    fn compare_records(&mut self, in_reader: &Record, in_writer: &Record, path: &str) {
        self.spend_budget(in_reader.fields.len().max(in_writer.fields.len()));
        let by_name: HashMap<&String, &Field> = in_writer.fields.iter().map(|field| (&field.name, field)).collect();

        for (index, field) in in_reader.fields.iter().enumerate() {
            let path = format!("{path}/fields/{index}");
            match std::iter::once(&field.name).chain(&field.aliases).find_map(|name| by_name.get(name)) {
                Some(written) => self.compare_types(field.schema, written.schema, &format!("{path}/type")),
                None if field.default.is_some() => {}
                None => {
                    let reader = self.roles.reader();
                    let writer = self.roles.writer();
                    let name = &field.name;
                    let record = &in_reader.named.name;
                    let problem =
                        format!("field {name:?} of {record} has no default in {reader}, and {writer} lacks the field");
                    self.add(
                        "READER_FIELD_MISSING_DEFAULT_VALUE",
                        &path,
                        problem,
                        "give it a default, as in \"default\": null",
                        "keep the field",
                    );
                }
            }
        }
    }
}

const KEEP: &str = "keep the size";
const KEEP_TYPE: &str = "keep the type, or add a field with another name";

/// Returns whether the primitive type `writer` equals `reader` or can be promoted to it.
fn is_promoted(reader: &Kind, writer: &Kind) -> bool {
    use Kind::{Boolean, Bytes, Double, Float, Int, Long, Null, String};
    matches!(
        (reader, writer),
        (Null, Null)
            | (Boolean, Boolean)
            | (Int, Int)
            | (Long, Int | Long)
            | (Float, Int | Long | Float)
            | (Double, Int | Long | Float | Double)
            | (Bytes | String, Bytes | String)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(fields: &str) -> AvroSchema {
        AvroSchema::parse(&format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#), &[]).unwrap()
    }

    #[test]
    fn difference_message_suggests_fix() {
        let old = record(r#"{"name":"a","type":"int"}"#);
        let new = record(r#"{"name":"b","type":"int"}"#);
        let backward = differences(&new, &old, SchemaPair { old_label: "version 3", is_new_reader: true });
        assert_eq!(
            backward[0].message,
            "field \"b\" of R has no default in the new schema, and version 3 lacks the field: give it a default, as in \
             \"default\": null"
        );
        assert_eq!((backward.len(), backward[0].path.as_str()), (1, "/fields/0"));
        let forward = differences(&old, &new, SchemaPair { old_label: "version 3", is_new_reader: false });
        assert!(forward[0].message.ends_with("and the new schema lacks the field: keep the field"));
    }

    #[test]
    fn union_record_is_matched_by_name() {
        let next = |extra: &str| {
            let text =
                format!(r#"{{"type":"record","name":"T","fields":[{{"name":"next","type":["null","T"]}}{extra}]}}"#);
            AvroSchema::parse(&text, &[]).unwrap()
        };
        let old = next("");
        let new = next(r#",{"name":"n","type":"int"}"#);
        let found = differences(&new, &old, SchemaPair { old_label: "version 1", is_new_reader: true });
        assert_eq!(found.iter().map(|found| found.path.as_str()).collect::<Vec<_>>(), ["/fields/1"]);
        assert_eq!(differences(&new, &new, SchemaPair { old_label: "version 1", is_new_reader: true }), []);
    }
}
