//! Tests of how formats, schemas and column names resolve to columns.

use super::*;

fn request(format: ReadFormat, columns: &[&str]) -> ColumnRequest {
    ColumnRequest {
        key: PayloadDecoding { format: ReadFormat::BINARY, schemas: None },
        value: PayloadDecoding { format, schemas: None },
        catalog: Arc::new(|_| Ok(None)),
        declared: None,
        checks_spelling: true,
        columns: Some(columns.iter().map(|&name| (name.to_owned(), name.to_owned())).collect()),
        includes_headers: true,
        is_stream: false,
        partitions: None,
    }
}

fn resolve(request: ColumnRequest, values: &[&str]) -> Result<ResolvedColumns, ScanError> {
    let mut log = new_log(0);
    for value in values {
        append(&mut log, &[row(0, value.as_bytes())], Codec::None);
    }
    request.resolve(&scan(&[log], ScanOptions::default()))
}

#[test]
fn auto_chooses_the_format_that_all_values_have() {
    for (values, expected) in [(["{\"a\":1}", "{}"], "json"), (["{}", "text"], "text"), (["text", "\0"], "binary")] {
        let resolved = resolve(request(ReadFormat::Auto, &["value"]), &values).unwrap();
        assert_eq!(resolved.scan.scan_schema().formats().value, expected);
    }
}

#[test]
fn field_outside_the_range_is_found_in_the_whole_topic() {
    let mut log = new_log(0);
    append(&mut log, &[row(0, b"{\"rare\":1}")], Codec::None);
    append(&mut log, &[row(1, b"{\"common\":1}")], Codec::None);
    let options = ScanOptions { start: ScanBound::Offsets(BTreeMap::from([(0, 1)])), ..ScanOptions::default() };

    let resolved = request(ReadFormat::Json, &["rare"]).resolve(&scan(&[log], options)).unwrap();
    assert_eq!(resolved.scan.schema().field(0).data_type(), &DataType::Int64);
}

#[test]
fn misspelled_declared_field_is_a_warning() {
    let declared = Schema::new(vec![Field::new("amont", DataType::Int64, true)]);
    let request = ColumnRequest { declared: Some(declared), ..request(ReadFormat::Json, &["value"]) };

    let warnings = resolve(request, &["{\"amount\":1}"]).unwrap().warnings;
    assert_eq!(warnings.len(), 1);
    assert!(warnings[0].contains("\"amont\" was not found"), "{warnings:?}");
}

#[test]
fn stream_of_an_empty_topic_awaits_its_fields() {
    let request = ColumnRequest { is_stream: true, ..request(ReadFormat::Json, &["amount"]) };
    assert!(resolve(request, &[]).unwrap().lacks_fields);
}
