//! Checks compatibility results against those of other registries. `pairs.txt` lists the schema pairs and their
//! sources.

use super::difference::SchemaPair;
use super::{ParsedSchema, SchemaType};

/// Parses a schema from a column of `pairs.txt`.
fn schema(kind: SchemaType, text: &str) -> ParsedSchema {
    let text = match kind {
        SchemaType::Protobuf if !text.starts_with("syntax") => format!("syntax = \"proto3\"; {text}"),
        _ => text.to_owned(),
    };
    ParsedSchema::parse(kind, &text, &[]).unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn compatibility_results_match_other_registries() {
    let mut kind = SchemaType::Avro;
    let mut source = "";
    let mut count = 0;
    let mut mismatches = Vec::new();

    for line in include_str!("pairs.txt").lines().skip_while(|line| !line.is_empty()) {
        let [backward, forward, old, new] = line.split('\t').collect::<Vec<_>>()[..] else {
            if let Some((name, text)) = line.split_once('\t') {
                kind = SchemaType::named(name).unwrap();
                source = text;
            }
            continue;
        };

        count += 1;
        let old = schema(kind, old);
        let new = schema(kind, new);
        let is_lenient = false;
        let found = [
            (backward, new.differences(&old, SchemaPair { old_label: "version 1", is_new_reader: true }, is_lenient)),
            (forward, old.differences(&new, SchemaPair { old_label: "version 1", is_new_reader: false }, is_lenient)),
        ];
        for (expected, differences) in found {
            if expected != "-" && (expected == "yes") != differences.is_empty() {
                mismatches.push(format!("{line}\n  {source}\n  {differences:?}"));
            }
        }
    }

    assert!(mismatches.is_empty(), "{} of {count} pairs:\n{}", mismatches.len(), mismatches.join("\n"));
    assert!(count >= 200);
}
