//! Tests that each JSON value is either decoded exactly as it was sent, or reported as an error.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::Array;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type, UInt64Type};
use arrow_schema::{DataType, Field, Fields, Schema, TimeUnit};
use proptest::prelude::*;
use strandline_json::number;

use super::*;

fn decode(schema: Schema, values: &[Option<&str>]) -> DecodedJson {
    decode_as(schema, SchemaOrigin::No, values)
}

fn decode_as(schema: Schema, inferred: SchemaOrigin, values: &[Option<&str>]) -> DecodedJson {
    let mut builder = JsonBuilder::new(&schema, inferred);
    values.iter().for_each(|value| builder.push(value.map(str::as_bytes)));
    builder.finish().unwrap()
}

fn described(reason: &MismatchReason) -> String {
    match reason {
        MismatchReason::Value(reason) => reason.clone(),
        MismatchReason::Field(TypeMismatch { field, value, problem, .. }) => format!("{field} = {value}, {problem}"),
    }
}

fn infer<'a>(values: impl IntoIterator<Item = &'a str>) -> Schema {
    let mut inference = Inference::new([].into_iter());
    values.into_iter().for_each(|value| inference.push(value.as_bytes()));
    inference.finish(0, &Fields::empty()).unwrap().schema
}

fn single_column_schema(data_type: DataType) -> Schema {
    Schema::new(vec![Field::new("a", data_type, true)])
}

#[test]
fn null_values_and_missing_fields_decode_to_null() {
    let decoded =
        decode(single_column_schema(DataType::Int64), &[Some("{\"a\": 1}"), None, Some(" {\"b\": 2} "), Some("{}")]);
    assert!(decoded.bad_values.is_empty());
    let column = decoded.columns[0].as_primitive::<Int64Type>();
    assert_eq!(column.iter().collect::<Vec<_>>(), [Some(1), None, None, None]);
}

/// Generates valid and invalid field values, in the spellings that different producers use.
fn any_value() -> impl Strategy<Value = String> {
    prop_oneof![
        any::<i64>().prop_map(|number| number.to_string()),
        (-1e9..1e9f64).prop_map(|number| format!("{number:.2}")),
        any::<f64>().prop_map(|number| format!("{number:e}")),
        any::<String>().prop_map(|text| serde_json::to_string(&text).unwrap()),
        "\\PC{0,6}".prop_map(|text| format!("\"{text}\"")),
        prop::sample::select(vec![
            "null",
            "true",
            "false",
            "[1]",
            "{\"a\": 1}",
            "NaN",
            "-+1",
            "01",
            "2.0",
            "1e400",
            "\"\\ud83d\\ude00\"",
            "\"\\ud83d\"",
            "\"\\u00e9\\n\\/\"",
            "\"\\x\"",
            "nul",
            "18446744073709551615",
            "",
        ])
        .prop_map(str::to_owned),
    ]
}

/// Decodes `values`, and renders each row as JSON followed by its errors.
fn results(schema: &Schema, inferred: SchemaOrigin, values: &[String]) -> Vec<String> {
    let decoded = decode_as(schema.clone(), inferred, &values.iter().map(|value| Some(&**value)).collect::<Vec<_>>());
    let format = encoder::Format::from(strandline_json::write::Style::Value);
    let objects = encoder::ObjectEncoder::new(schema.fields(), &decoded.columns, format).unwrap();
    let shown = |row| {
        let mut out = Vec::new();
        let bad = decoded.bad_values.iter().filter(|bad| bad.row == row);
        objects.write(row, &mut out).unwrap();
        format!("{} {:?}", String::from_utf8(out).unwrap(), bad.map(|bad| described(&bad.reason)).collect::<Vec<_>>())
    };
    (0..values.len()).map(shown).collect()
}

/// Generates struct types with one to three fields, including nested structs and lists.
fn any_struct() -> impl Strategy<Value = DataType> {
    let make_struct = |types: Vec<DataType>| {
        DataType::Struct(
            types.into_iter().zip(["a", "b", "é"]).map(|(kind, name)| Field::new(name, kind, true)).collect(),
        )
    };
    let flat = [DataType::Int64, DataType::Float64, DataType::Utf8, DataType::Boolean, DataType::Null];
    let nested = prop::sample::select(flat.to_vec()).prop_recursive(3, 8, 3, move |inner| {
        let lists = inner.clone().prop_map(|item| DataType::new_list(item, true));
        prop_oneof![lists, prop::collection::vec(inner, 1..4).prop_map(make_struct)]
    });
    prop::collection::vec(nested, 1..4).prop_map(make_struct)
}

/// Generates JSON values of the given type. A few are null, have missing or extra fields, or have the wrong type.
fn value_of(kind: &DataType) -> BoxedStrategy<String> {
    let fitting = match kind {
        DataType::Int64 => (any::<i64>(), 0..64u32).prop_map(|(number, by)| (number >> by).to_string()).boxed(),
        DataType::Float64 => (-1e4..1e4f64).prop_map(|number| format!("{number:.2}")).boxed(),
        DataType::Utf8 => "[a\"\né]{0,40}".prop_map(|text| serde_json::to_string(&text).unwrap()).boxed(),
        DataType::Boolean => any::<bool>().prop_map(|flag| flag.to_string()).boxed(),
        DataType::List(item) => (prop::collection::vec(value_of(item.data_type()), 0..3), ", ?")
            .prop_map(|(items, comma)| format!("[{}]", items.join(&comma)))
            .boxed(),
        DataType::Struct(fields) => {
            let field = |field: &Arc<Field>| {
                let name = prop_oneof![60 => Just(field.name().clone()), 1 => "[abx]"];
                let text = (name, value_of(field.data_type())).prop_map(|(name, value)| format!("\"{name}\":{value}"));
                prop::option::weighted(0.9, text)
            };
            let fields: Vec<_> = fields.iter().map(field).collect();
            fields.prop_map(|fields| format!("{{{}}}", Vec::from_iter(fields.into_iter().flatten()).join(","))).boxed()
        }
        _ => Just("null".to_owned()).boxed(),
    };
    prop_oneof![60 => fitting, 6 => Just("null".to_owned()), 1 => any_value()].boxed()
}

#[test]
fn malformed_number_is_reported_as_invalid_json() {
    for kind in [DataType::Utf8, DataType::Int64, DataType::Float64] {
        let bad = decode(single_column_schema(kind), &[Some(r#"{"a": 01067}"#)]).bad_values;
        assert_eq!(described(&bad[0].reason), "a = 01067, which is not a valid JSON number");
    }
}

#[test]
fn large_printed_double_is_not_inferred_as_integer() {
    for (values, kind) in [
        (["4.323009524508719e+16", "1.5"], DataType::Float64),
        (["1.7672256001234568E18", "-4.323009524508719e16"], DataType::Float64),
        (["9.007199254740993e15", "1"], DataType::Int64),
        (["43230095245087190", "1"], DataType::Int64),
    ] {
        let values = values.map(|value| format!("{{\"a\": {value}}}"));
        assert_eq!(infer(values.iter().map(String::as_str)).field(0).data_type(), &kind, "{values:?}");
    }
}

proptest! {
    #[test]
    fn strings_decode_if_valid_utf8_and_are_reported_otherwise(
        texts in prop::collection::vec(prop::collection::vec(prop::sample::select(&b"aaa\xc3\xa9\xff"[..]), 0..4), 0..8),
        kind in prop::sample::select(vec![DataType::Utf8, DataType::LargeUtf8, DataType::Utf8View]),
    ) {
        let mut builder = JsonBuilder::new(&single_column_schema(kind), SchemaOrigin::No);
        texts.iter().for_each(|text| builder.push(Some(&[b"{\"a\":\"", &text[..], b"\"}"].concat())));
        let decoded = builder.finish().unwrap();
        let expected: Vec<_> = texts.iter().map(|text| str::from_utf8(text).ok()).collect();
        let column = arrow_cast::cast(&decoded.columns[0], &DataType::Utf8).unwrap();
        prop_assert_eq!(&column.as_string::<i32>().iter().collect::<Vec<_>>(), &expected);
        prop_assert!(decoded.bad_values.iter().map(|bad| bad.row).eq((0..texts.len()).filter(|row| expected[*row].is_none())));
    }

    #[test]
    fn a_missing_or_extra_comma_is_an_error(
        items in prop::collection::vec((r#"-7|true|false|null|"a,"|"\\""|"\\\\"|\[\]|\{"b":1\}"#, ", ?|,| |,,"), 0..4),
        between in ",|| ,,",
    ) {
        let items: String = items.iter().flat_map(|(item, after)| [item.as_str(), after]).collect();
        let value = format!("{{\"b\":[{items}0]{between}\"a\":1}}");
        let is_valid = serde_json::from_str::<serde_json::Value>(&value).is_ok();
        for kind in [DataType::Int64, DataType::Int32] {
            prop_assert_eq!(decode(single_column_schema(kind), &[Some(&value)]).bad_values.is_empty(), is_valid, "{}", value);
        }
    }
}

proptest! {
    #[test]
    fn row_decoding_is_independent_of_previous_rows(
        (kind, values) in any_struct().prop_flat_map(|kind| (Just(kind.clone()), prop::collection::vec(value_of(&kind), 0..10))),
        inferred in prop::sample::select(vec![SchemaOrigin::No, SchemaOrigin::Types, SchemaOrigin::Fields]),
    ) {
        let DataType::Struct(fields) = kind else { unreachable!() };
        let schema = Schema::new(fields);
        let alone: Vec<String> = values.chunks(1).flat_map(|value| results(&schema, inferred, value)).collect();
        prop_assert_eq!(results(&schema, inferred, &values), alone);
    }
}

#[test]
fn each_invalid_row_is_reported_without_affecting_others() {
    let values = [
        "{\"a\": 1}",
        "{\"a\": ",
        "2}",
        "{\"a\": 3} {\"a\": 4}",
        "",
        "{\"a\": \"five\"}",
        "[6]",
        "7",
        "{\"a\": 8}",
        "\u{0}",
    ];
    let decoded = decode(single_column_schema(DataType::Int64), &values.map(Some));
    let rows: Vec<usize> = decoded.bad_values.iter().map(|bad| bad.row).collect();
    assert_eq!(rows, [1, 2, 3, 4, 5, 6, 7, 9]);
    let described: Vec<String> = decoded.bad_values.iter().map(|bad| described(&bad.reason)).collect();
    assert_eq!(
        (&*described[0], &*described[2], &*described[5]),
        ("it is incomplete", "it contains more than one object", "it is [6], not an object")
    );
    assert_eq!(described[4], "a = \"five\", which is not int64");
    let column = decoded.columns[0].as_primitive::<Int64Type>();
    assert_eq!(column.len(), values.len());
    assert_eq!(column.iter().flatten().collect::<Vec<_>>(), [1, 8]);
}

#[test]
fn nested_utc_times_are_read_and_keep_their_time_zone_name() {
    let utc = DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into()));
    let list = DataType::List(Arc::new(Field::new("item", utc.clone(), true)));
    for (kind, value) in [
        (utc.clone(), "\"2013-01-01T05:00:00Z\""),
        (utc.clone(), "\"2013-01-01T06:00:00+01:00\""),
        (list.clone(), "[\"2013-01-01T05:00:00\"]"),
        (DataType::Struct(vec![Field::new("b", list, true)].into()), "{\"b\": [\"2013-01-01T05:00:00Z\"]}"),
    ] {
        let decoded = decode(single_column_schema(kind.clone()), &[Some(&format!("{{\"a\": {value}}}"))]);
        assert!(decoded.bad_values.is_empty(), "{}", described(&decoded.bad_values[0].reason));
        assert_eq!(decoded.columns[0].data_type(), &kind);
        let mut leaf = decoded.columns[0].to_data();
        while let Some(child) = leaf.child_data().first() {
            leaf = child.clone();
        }
        assert_eq!(leaf.buffers()[0].typed_data::<i64>(), [1_357_016_400_000]);
    }
}

#[test]
fn check_rejects_unsupported_column_types() {
    let error =
        check(&single_column_schema(DataType::Interval(arrow_schema::IntervalUnit::DayTime))).unwrap_err().to_string();
    assert!(error.contains("column \"a\"") && error.contains("Interval"), "{error}");
    assert!(check(&single_column_schema(DataType::Decimal128(10, 2))).is_ok());
}

#[test]
fn missing_non_nullable_field_rejects_whole_value() {
    let schema = single_column_schema(DataType::Struct(vec![Field::new("b", DataType::Int64, false)].into()));
    let decoded = decode(schema, &[r#"{"a":{"b":1}}"#, r#"{"a":{}}"#, r#"{"a":{"b":"x"}}"#, "{}"].map(Some));
    assert_eq!(decoded.bad_values.iter().map(|bad| bad.row).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(decoded.columns[0].null_count(), 3);
}

#[test]
fn large_sparse_object_is_inferred_as_string() {
    for (names, rows, is_text) in [(500, 1_000, false), (500, 1_000_000, true), (20, 1_000_000, false)] {
        let mut inference = Inference::default();
        (0..1_000).for_each(|row| inference.push(format!("{{\"a\":{{\"id{}\":1}}}}", row % names).as_bytes()));
        let schema = inference.finish(rows, &Fields::empty()).unwrap().schema;
        assert_eq!(*schema.field(0).data_type() == DataType::Utf8, is_text, "{names} {rows}");
    }
}

#[test]
fn inferred_schema_preserves_field_order() {
    let values = ["{\"z\": 1, \"a\": {\"y\": \"text\", \"b\": [1.5]}}", "no json", "{\"z\": 2.5, \"c\": null}"];
    let schema = infer(values);
    let columns: Vec<String> = schema.fields().iter().map(|f| format!("{} {}", f.name(), f.data_type())).collect();
    assert_eq!(columns[0], "z Float64");
    assert!(columns[1].starts_with("a Struct(\"y\": Utf8, \"b\": List("), "{columns:?}");
    assert_eq!(columns[2], "c Null");
}

/// Returns the type that is inferred for a field with these values.
fn kind_of(values: &[&str]) -> String {
    let objects: Vec<String> = values.iter().map(|value| format!("{{\"a\":{value}}}")).collect();
    infer(objects.iter().map(String::as_str)).field(0).data_type().to_string()
}

#[test]
fn inferred_type_represents_every_value() {
    for (values, expected) in [
        (&["null"][..], "Null"),
        (&["null", "true"], "Boolean"),
        (&["7", "-3"], "Int64"),
        (&["7", "18446744073709551615"], "UInt64"),
        (&["-7", "18446744073709551615"], "Utf8"),
        (&["18446744073709551616"], "Utf8"),
        (&["7", "1.5"], "Float64"),
        (&["7", "2.0"], "Float64"),
        (&["2.0", "9007199254740993"], "Int64"),
        (&["7", "NaN", "-Infinity"], "Float64"),
        (&["9007199254740993", "1.5"], "Utf8"),
        (&["9007199254740992", "1.5"], "Float64"),
        (&["90071992547409.93"], "Utf8"),
        (&["7", "\"007\""], "Utf8"),
        (&["true", "1"], "Utf8"),
        (&["7", "[7]"], "Utf8"),
        (&["{\"b\":1}", "\"x\""], "Utf8"),
        (&["[]"], "List(Null)"),
        (&["[1,null]", "[1.5]", "null"], "List(Float64)"),
        (&["{\"b\":1}", "{\"c\":[true]}"], "Struct(\"b\": Int64, \"c\": List(Boolean))"),
    ] {
        assert_eq!(kind_of(values), expected, "{values:?}");
    }
    // Many objects with one distinct key each are treated as a map.
    let names: Vec<String> = (0..infer::MANY_FIELDS + 1).map(|n| format!("{{\"user{n}\":{n}}}")).collect();
    assert_eq!(kind_of(&names.iter().map(String::as_str).collect::<Vec<_>>()), "Utf8");
    // A single object with many keys is treated as a wide table.
    let wide: Vec<String> = (0..infer::MANY_FIELDS + 1).map(|n| format!("\"gene{n}\":{n}")).collect();
    assert!(kind_of(&[&format!("{{{}}}", wide.join(",")), "{\"gene7\":1.5}"]).starts_with("Struct(\"gene0\": Int64"));
    let deep = format!("{}1{}", "[".repeat(10_000), "]".repeat(10_000));
    assert!(kind_of(&[&deep]).contains("List(Utf8)"));
}

#[test]
fn declared_schema_decodes_exactly_or_reports_error() {
    let utc = |unit| DataType::Timestamp(unit, Some("Europe/Amsterdam".into()));
    let words = DataType::Dictionary(Box::new(DataType::UInt32), Box::new(DataType::Utf8));
    for (kind, value, exact) in [
        (DataType::Int8, "127", true),
        (DataType::Int8, "128", false),
        (DataType::Int8, "1.5", false),
        (DataType::Int32, "2.0", true),
        (DataType::Int32, "\"12\"", true),
        (DataType::Int32, "\"012\"", false),
        (DataType::UInt64, "18446744073709551615", true),
        (DataType::UInt64, "-1", false),
        (DataType::Float64, "9007199254740993", false),
        (DataType::Float64, "\"1.5\"", true),
        (DataType::Float32, "16777217", false),
        (DataType::Float32, "0.1", true),
        (DataType::Decimal128(10, 2), "1.25", true),
        (DataType::Decimal128(10, 2), "1.255", false),
        (DataType::Decimal128(3, 2), "12.5", false),
        (DataType::Decimal256(40, 0), "1234567890123456789012345678901234567890", true),
        (DataType::Date32, "\"2024-01-31\"", true),
        (DataType::Date32, "\"2024-01-31T05:00:00\"", false),
        (utc(TimeUnit::Second), "\"2024-01-31T05:00:00Z\"", true),
        (utc(TimeUnit::Second), "\"2024-01-31T05:00:00.5Z\"", false),
        (utc(TimeUnit::Millisecond), "1.5", false),
        (DataType::Duration(TimeUnit::Millisecond), "\"PT1.5S\"", true),
        (DataType::Duration(TimeUnit::Second), "\"PT1.5S\"", false),
        (DataType::FixedSizeBinary(16), "\"123e4567-e89b-12d3-a456-426614174000\"", true),
        (DataType::FixedSizeBinary(16), "\"123e4567\"", false),
        (DataType::Binary, "\"00ff\"", true),
        (DataType::Binary, "\"+0ff\"", false),
        (words, "\"UA\"", true),
        (DataType::Boolean, "1", false),
        (DataType::Float16, "0.5", true),
        (DataType::Utf8View, "7", true),
        (DataType::BinaryView, "\"00\"", true),
        (DataType::new_large_list(DataType::Int8, true), "[1,]", true),
        (DataType::ListView(types::field("item", DataType::Int8)), "[1]", true),
        (types::map(DataType::Int8, DataType::Utf8), "{\"1\":2}", true),
        (types::map(DataType::Utf8, DataType::Utf8), "[]", false),
        (
            DataType::RunEndEncoded(
                Field::new("run_ends", DataType::Int32, false).into(),
                types::field("values", DataType::Int8),
            ),
            "1",
            true,
        ),
        (DataType::Utf8, "{ \"b\": [1.50, \"\\n\"] }", true),
        (DataType::FixedSizeList(Arc::new(Field::new("item", DataType::Int64, true)), 2), "[1,2]", true),
        (DataType::FixedSizeList(Arc::new(Field::new("item", DataType::Int64, true)), 2), "[1]", false),
    ] {
        let decoded = decode(single_column_schema(kind.clone()), &[Some(&format!("{{\"a\":{value}}}")), Some("{}")]);
        assert_eq!(decoded.columns[0].data_type(), &kind);
        assert_eq!(
            (decoded.bad_values.len(), decoded.columns[0].is_valid(0)),
            (usize::from(!exact), exact),
            "{kind} {value}"
        );
        assert!(decoded.columns[0].logical_nulls().unwrap().is_null(1));
        decoded.columns[0].to_data().validate_full().unwrap();
    }
}

#[test]
fn invalid_field_nulls_only_itself_and_new_fields_are_counted() {
    let schema = infer(["{\"id\":1,\"at\":{\"x\":1}}"]);
    let values = ["{\"id\":2,\"at\":{\"x\":\"seven\",\"y\":1}}", "{\"id\":3,\"new\":1}", "{\"id\":4,\"new\":[]}"];
    let decoded = decode_as(schema, SchemaOrigin::Fields, &values.map(Some));
    assert_eq!(decoded.columns[0].as_primitive::<Int64Type>().values(), &[2, 3, 4]);
    let [bad] = &decoded.bad_values[..] else { panic!("one is bad") };
    assert_eq!((bad.row, described(&bad.reason)), (0, "at.x = \"seven\", which is not int64".to_owned()));
    assert_eq!(decoded.omitted_fields, BTreeMap::from([("new".to_owned(), 2), ("at.y".to_owned(), 1)]));
}

#[test]
fn last_duplicate_field_wins() {
    let values = ["{\"a\":\"x\",\"b\":1,\"a\":1}", "{\"a\":2}"];
    let decoded = decode_as(infer(values), SchemaOrigin::Fields, &values.map(Some));
    assert_eq!(decoded.columns[0].as_primitive::<Int64Type>().values(), &[1, 2]);
}

#[test]
fn json_null_decodes_to_row_of_nulls() {
    let values = ["null", "{\"a\":1}", " null\n"];
    let decoded = decode_as(infer(values), SchemaOrigin::Fields, &values.map(Some));
    assert!(decoded.bad_values.is_empty());
    assert_eq!(decoded.columns[0].as_primitive::<Int64Type>().iter().collect::<Vec<_>>(), [None, Some(1), None]);
}

#[test]
fn non_utf8_string_nulls_only_its_own_field() {
    let values = [
        &b"{\"id\":1,\"city\":\"K\xf6ln\",\"n\":7}"[..],
        b"{\"id\":2,\"city\":\"Well done \\ud83d\",\"n\":\"x\xf6\"}",
        "{\"id\":3,\"city\":\"K\u{f6}ln\",\"n\":8}".as_bytes(),
    ];
    let mut inference = Inference::new([].into_iter());
    values.iter().for_each(|value| inference.push(value));
    let mut builder = JsonBuilder::new(&inference.finish(0, &Fields::empty()).unwrap().schema, SchemaOrigin::Fields);
    values.iter().for_each(|value| builder.push(Some(value)));
    let decoded = builder.finish().unwrap();
    assert_eq!(decoded.columns[0].as_primitive::<Int64Type>().values(), &[1, 2, 3]);
    let cities: Vec<_> = decoded.columns[1].as_string::<i32>().iter().collect();
    assert_eq!(cities, [None, Some("Well done \u{fffd}"), Some("K\u{f6}ln")]);
    assert_eq!(decoded.columns[2].as_primitive::<Int64Type>().iter().collect::<Vec<_>>(), [Some(7), None, Some(8)]);
    let bad: Vec<_> =
        decoded.bad_values.iter().map(|bad| (bad.row, described(&bad.reason), bad.bytes == values[bad.row])).collect();
    let reason = "which is not UTF-8: pass errors='null' to skip only this field";
    assert_eq!(
        bad,
        [(0, format!("city = \"K\u{fffd}ln\", {reason}"), true), (1, format!("n = \"x\u{fffd}\", {reason}"), true)]
    );
}

#[test]
fn decoder_accepts_bom_nan_and_infinity() {
    let values = ["\u{feff}{\"a\":1}", "{\"a\":NaN}", "{\"a\":-Infinity}", "{\"a\":-+1}", "{\"a\":2}"];
    let decoded = decode(single_column_schema(DataType::Float64), &values.map(Some));
    let read: Vec<Option<f64>> = decoded.columns[0].as_primitive::<Float64Type>().iter().collect();
    assert_eq!(format!("{read:?}"), "[Some(1.0), Some(NaN), Some(-inf), None, Some(2.0)]");
    assert_eq!(decoded.bad_values.iter().map(|bad| bad.row).collect::<Vec<_>>(), [3]);
    let text = decode(single_column_schema(DataType::Utf8), &values.map(Some));
    assert!(text.columns[0].is_null(1));
}

/// A JSON value that stores numbers as their original text.
#[derive(Debug, Clone)]
enum Json {
    Null,
    Bool(bool),
    Number(String),
    Text(String),
    List(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl Json {
    fn written(&self) -> String {
        match self {
            Json::Null => "null".to_owned(),
            Json::Bool(value) => value.to_string(),
            Json::Number(digits) => digits.clone(),
            Json::Text(text) => serde_json::Value::from(text.as_str()).to_string(),
            Json::List(items) => format!("[{}]", items.iter().map(Json::written).collect::<Vec<_>>().join(",")),
            Json::Object(fields) => {
                let fields = fields.iter().map(|(name, value)| format!("\"{name}\":{}", value.written()));
                format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
            }
        }
    }

    /// Returns whether the cell at `row` equals this value.
    fn is(&self, column: &dyn Array, row: usize) -> bool {
        if column.is_null(row) || column.data_type() == &DataType::Null {
            return matches!(self, Json::Null);
        }
        match (column.data_type(), self) {
            (DataType::Boolean, Json::Bool(value)) => column.as_boolean().value(row) == *value,
            (DataType::Int64, Json::Number(digits)) => {
                number::integer(digits.as_bytes()) == Some(column.as_primitive::<Int64Type>().value(row).into())
            }
            (DataType::UInt64, Json::Number(digits)) => {
                number::integer(digits.as_bytes()) == Some(column.as_primitive::<UInt64Type>().value(row).into())
            }
            (DataType::Float64, Json::Number(digits)) => {
                let value = column.as_primitive::<Float64Type>().value(row);
                let decimals = digits.split_once('.').map_or(0, |(_, decimals)| decimals.len());
                &format!("{value:.decimals$}") == digits || format!("{value:e}") == *digits
            }
            (DataType::Utf8, Json::Text(text)) => column.as_string::<i32>().value(row) == text,
            (DataType::Utf8, other) => column.as_string::<i32>().value(row) == other.written(),
            (DataType::List(_), Json::List(items)) => {
                let list = column.as_list::<i32>().value(row);
                list.len() == items.len() && items.iter().enumerate().all(|(row, item)| item.is(&list, row))
            }
            (DataType::Struct(_), Json::Object(fields)) => {
                let object = column.as_struct();
                object.column_names().iter().zip(object.columns()).all(|(name, column)| {
                    let field = fields.iter().rev().find(|(known, _)| known == name);
                    field.map_or(&Json::Null, |(_, value)| value).is(column, row)
                })
            }
            _ => false,
        }
    }
}

fn any_json() -> impl Strategy<Value = Json> {
    let number = prop_oneof![
        (-9i64..10).prop_map(|n| n.to_string()),
        any::<i64>().prop_map(|n| n.to_string()),
        any::<u64>().prop_map(|n| n.to_string()),
        any::<u128>().prop_map(|n| n.to_string()),
        (any::<i64>(), 0u8..100).prop_map(|(n, cents)| format!("{n}.{cents:02}")),
        (-99i32..100).prop_map(|n| format!("{n}.5")),
        any::<f64>().prop_filter("finite", |n| n.is_finite()).prop_map(|n| format!("{n:e}")),
    ];
    let leaf = prop_oneof![
        Just(Json::Null),
        any::<bool>().prop_map(Json::Bool),
        number.prop_map(Json::Number),
        "[a7\"\\\\\n\u{e9}]{0,3}".prop_map(Json::Text),
    ];
    leaf.prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Json::List),
            prop::collection::btree_map("[bc]", inner, 0..3).prop_map(|map| Json::Object(map.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn values_round_trip_through_inferred_schema(values in prop::collection::vec(any_json(), 1..6)) {
        let objects: Vec<String> = values.iter().map(|value| format!("{{\"a\":{}}}", value.written())).collect();
        let schema = infer(objects.iter().map(String::as_str));
        let back = infer(objects.iter().rev().chain(&objects).map(String::as_str));
        let shape = |schema: &Schema| {
            // Struct field order depends on record order, so compare the sorted characters of the type names.
            let mut letters: Vec<char> = format!("{}", schema.field(0).data_type()).chars().collect();
            letters.sort_unstable();
            letters
        };
        prop_assert_eq!(shape(&schema), shape(&back), "the order of the records counts");
        let objects: Vec<Option<&str>> = objects.iter().map(|object| Some(object.as_str())).collect();
        let decoded = decode_as(schema, SchemaOrigin::Fields, &objects);
        prop_assert!(decoded.bad_values.is_empty(), "{}", described(&decoded.bad_values[0].reason));
        prop_assert!(decoded.omitted_fields.is_empty());
        for (row, value) in values.iter().enumerate() {
            prop_assert!(value.is(&decoded.columns[0], row), "{} became {:?}", value.written(), decoded.columns[0]);
        }
    }
}
