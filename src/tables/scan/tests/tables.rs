//! Tests for encoding table rows as records.

use arrow_array::builder::{MapBuilder, StringBuilder, StringDictionaryBuilder, StringRunBuilder};
use arrow_array::types::Int8Type;
use arrow_array::{
    ArrayRef, BinaryArray, FixedSizeBinaryArray, Float16Array, Float64Array, Int8Array, Int64Array, LargeStringArray,
    NullArray, StringArray, StringViewArray, TimestampMicrosecondArray, TimestampNanosecondArray, TimestampSecondArray,
    UInt16Array, UInt32Array, UInt64Array, new_null_array,
};
use arrow_schema::Fields;

use super::*;
use crate::encode::RowEncoder;
use crate::plan::{KeyOrValueColumnMapping, PartitioningStrategy};

/// The headers of a record.
type Pairs = Vec<(String, Option<Vec<u8>>)>;

fn table(columns: Vec<(&str, ArrayRef)>) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true))).unwrap()
}

fn column(name: &str) -> KeyOrValueColumnMapping {
    KeyOrValueColumnMapping::Column(name.to_owned())
}

/// Returns the record or the encoding error for each row.
fn records(batch: &RecordBatch, options: &ArrowProduceOptions) -> Vec<Result<Row, String>> {
    let plan = ArrowProducePlan::new(&batch.schema(), options).unwrap();
    let rows = RowEncoder::new(&plan, batch, 0).unwrap();
    let mut made = Vec::new();
    let mut start = 0;
    // Stop after every row, to exercise resuming.
    while start < rows.count() {
        let stop = rows.for_each_record(&plan, "t", start, |row, record| {
            if row > start {
                return false;
            }
            made.push(record.map_err(|error| error.to_string()).map(|record| {
                Row {
                    partition: record.partition.unwrap_or(-1),
                    offset: 0,
                    timestamp: record.timestamp.unwrap_or(-1),
                    key: record.key.map(<[u8]>::to_vec),
                    value: record.value.map(<[u8]>::to_vec),
                    headers: record
                        .headers
                        .iter()
                        .map(|header| {
                            (String::from_utf8(header.key.to_vec()).unwrap(), header.value.map(<[u8]>::to_vec))
                        })
                        .collect(),
                }
            }));
            true
        });
        start = stop.unwrap();
    }
    made
}

/// Encodes `array` as the value column, and returns the record values.
fn values(array: ArrayRef) -> Vec<Option<Vec<u8>>> {
    let options = ArrowProduceOptions { value: column("v"), ..ArrowProduceOptions::default() };
    records(&table(vec![("v", array)]), &options).into_iter().map(|row| row.unwrap().value).collect()
}

fn objects(batch: &RecordBatch) -> Vec<String> {
    let options = ArrowProduceOptions { value: KeyOrValueColumnMapping::Rest, ..ArrowProduceOptions::default() };
    let text = |row: Result<Row, String>| String::from_utf8(row.unwrap().value.unwrap()).unwrap();
    records(batch, &options).into_iter().map(text).collect()
}

fn plan_error(batch: &RecordBatch, options: ArrowProduceOptions) -> String {
    ArrowProducePlan::new(&batch.schema(), &options).unwrap_err().to_string()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn scanned_table_encodes_back_to_the_original_records(
        appends in prop::collection::vec(
            (prop::collection::vec(any_row(), 1..9), prop::sample::select(&Codec::ALL[..])), 1..12,
        ),
        from in 0usize..5, batch_rows in 1usize..50,
    ) {
        let mut log = new_log(3);
        let mut expected = Vec::new();
        for (rows, codec) in appends {
            append(&mut log, &rows, codec);
            expected.extend(rows.into_iter().map(|row| Row { partition: 3, ..row }));
        }
        let logs = [log];
        let options = ArrowProduceOptions {
            key: column("key"),
            value: column("value"),
            partition: PartitioningStrategy::Column("partition".to_owned()),
            timestamp: Some("timestamp".to_owned()),
            headers: Some("headers".to_owned()),
            ..ArrowProduceOptions::default()
        };
        for binary in [Binary::View, Binary::Large, Binary::Small] {
            let scan_schema = ScanSchema { binary, ..ScanSchema::default() };
            let scan = scan(&logs, ScanOptions { scan_schema, batch_rows, ..ScanOptions::default() });
            let whole = arrow_select::concat::concat_batches(&scan.schema(), &batches(&scan)).unwrap();
            let from = from.min(whole.num_rows());
            let sliced = whole.slice(from, whole.num_rows() - from);
            let made: Vec<Row> = records(&sliced, &options).into_iter().map(Result::unwrap).collect();
            prop_assert_eq!(&made, &expected[from..]);
        }
    }

    #[test]
    fn dictionaries_runs_and_views_are_encoded_as_their_values(
        words in prop::collection::vec(prop::option::of("[a-d]{0,20}"), 0..40), from in 0usize..40,
    ) {
        let expected: Vec<_> = words.iter().map(|word| word.clone().map(String::into_bytes)).collect();
        let mut dictionary = StringDictionaryBuilder::<Int8Type>::new();
        let mut runs = StringRunBuilder::<Int32Type>::new();
        for word in &words {
            dictionary.append_option(word.as_ref());
            runs.append_option(word.as_ref());
        }
        let arrays: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from(words.clone())),
            Arc::new(LargeStringArray::from(words.clone())),
            Arc::new(StringViewArray::from_iter(words.clone())),
            Arc::new(BinaryArray::from_iter(expected.clone())),
            Arc::new(dictionary.finish()),
            Arc::new(runs.finish()),
        ];
        let from = from.min(words.len());
        for array in arrays {
            let kind = array.data_type().clone();
            let sliced = array.slice(from, words.len() - from);
            prop_assert_eq!(&values(sliced.clone()), &expected[from..], "{}", kind);
            if !matches!(kind, DataType::Binary) {
                let json = |word: &Option<String>| serde_json::json!({ "v": word }).to_string();
                let expected: Vec<String> = words[from..].iter().map(json).collect();
                prop_assert_eq!(objects(&table(vec![("v", sliced)])), expected, "{}", kind);
            }
        }
    }
}

#[test]
fn numbers_are_encoded_like_kafka_serializers() {
    let cells = |array: ArrayRef| values(array).into_iter().map(Option::unwrap).collect::<Vec<_>>();
    assert_eq!(values(Arc::new(Int64Array::from(vec![Some(-2), None]))), [Some((-2i64).to_be_bytes().into()), None]);
    assert_eq!(cells(Arc::new(Int8Array::from(vec![-1]))), [(-1i16).to_be_bytes()]);
    assert_eq!(cells(Arc::new(UInt16Array::from(vec![65_535]))), [65_535i32.to_be_bytes()]);
    assert_eq!(cells(Arc::new(UInt32Array::from(vec![u32::MAX]))), [i64::from(u32::MAX).to_be_bytes()]);
    assert_eq!(cells(Arc::new(Float64Array::from(vec![1.5]))), [1.5f64.to_be_bytes()]);
    let half = arrow_cast::cast(&Float64Array::from(vec![0.5]), &DataType::Float16).unwrap();
    assert!(half.as_any().is::<Float16Array>());
    assert_eq!(cells(half), [0.5f32.to_be_bytes()]);
    assert_eq!(values(Arc::new(NullArray::new(2))), [None, None]);
}

#[test]
fn remaining_columns_become_a_json_object_with_nulls() {
    let words = StringDictionaryBuilder::<Int8Type>::new().finish();
    let moments =
        TimestampMicrosecondArray::from(vec![Some(1_357_034_400_000_000), None]).with_timezone("Europe/Berlin");
    let nested = Fields::from(vec![Field::new("x", DataType::Int64, true)]);
    let inner: ArrayRef = Arc::new(Int64Array::from(vec![None, Some(2)]));
    let batch = table(vec![
        ("a \"b\"", Arc::new(StringArray::from(vec![Some("t\u{e9}\n"), None]))),
        ("f", Arc::new(Float64Array::from(vec![1.5, f64::NAN]))),
        ("at", Arc::new(moments)),
        ("bytes", Arc::new(BinaryArray::from(vec![Some(&b"\x01\xff"[..]), None]))),
        ("s", Arc::new(arrow_array::StructArray::new(nested, vec![inner], None))),
        ("w", new_null_array(words.data_type(), 2)),
    ]);
    assert_eq!(
        objects(&batch),
        [
            "{\"a \\\"b\\\"\":\"t\u{e9}\\n\",\"f\":1.5,\"at\":\"2013-01-01T10:00:00+00:00\",\"bytes\":\"01ff\",\"s\":{\"x\":null},\"w\":null}",
            "{\"a \\\"b\\\"\":null,\"f\":null,\"at\":null,\"bytes\":null,\"s\":{\"x\":2},\"w\":null}",
        ]
    );
    // Null dictionary values are encoded as null, at any nesting depth.
    let words: ArrayRef = Arc::new(StringArray::from(vec![Some("one"), None]));
    let keys = Int8Array::from(vec![1, 0]);
    let dictionary: ArrayRef = Arc::new(arrow_array::DictionaryArray::new(keys, words));
    let fields = Fields::from(vec![Field::new("d", dictionary.data_type().clone(), true)]);
    let deep = arrow_array::StructArray::new(fields, vec![dictionary.clone()], None);
    assert_eq!(
        objects(&table(vec![("d", dictionary.clone()), ("s", Arc::new(deep))])),
        ["{\"d\":null,\"s\":{\"d\":null}}", "{\"d\":\"one\",\"s\":{\"d\":\"one\"}}"]
    );
    assert_eq!(values(dictionary), [None, Some(b"one".to_vec())]);
}

#[test]
fn extension_union_and_map_types_encode_as_natural_json() {
    let named =
        |name: &str, data_type| Field::new("v", data_type, true).with_metadata([("ARROW:extension:name", name)]);
    let json = |field: Field, array: ArrayRef| {
        let schema = Arc::new(Schema::new(vec![field]));
        objects(&RecordBatch::try_new(schema, vec![array]).unwrap())
    };
    let plain = |array: ArrayRef| json(Field::new("v", array.data_type().clone(), true), array);

    let id = 0x123e_4567_e89b_12d3_a456_4266_1417_4000_u128.to_be_bytes();
    let ids = FixedSizeBinaryArray::try_from_sparse_iter_with_size([Some(id), None].into_iter(), 16).unwrap();
    assert_eq!(
        json(named("arrow.uuid", DataType::FixedSizeBinary(16)), Arc::new(ids)),
        [r#"{"v":"123e4567-e89b-12d3-a456-426614174000"}"#, r#"{"v":null}"#]
    );
    let texts: ArrayRef = Arc::new(StringArray::from(vec![Some(" {\"a\": 1.50}\n"), None]));
    assert_eq!(json(named("arrow.json", DataType::Utf8), texts), [r#"{"v":{"a": 1.50}}"#, r#"{"v":null}"#]);
    assert_eq!(
        json(named("arrow.bool8", DataType::Int8), Arc::new(Int8Array::from(vec![0, 2]))),
        [r#"{"v":false}"#, r#"{"v":true}"#]
    );

    let mut union = arrow_array::builder::UnionBuilder::new_dense();
    union.append::<Int64Type>("n", 7).unwrap();
    union.append::<arrow_array::types::Float64Type>("x", 1.5).unwrap();
    union.append_null::<Int64Type>("n").unwrap();
    assert_eq!(plain(Arc::new(union.build().unwrap())), [r#"{"v":7}"#, r#"{"v":1.5}"#, r#"{"v":null}"#]);

    let mut map = MapBuilder::new(None, arrow_array::builder::Int64Builder::new(), StringBuilder::new());
    map.keys().append_value(7);
    map.values().append_value("seven");
    map.keys().append_value(8);
    map.values().append_null();
    map.append(true).unwrap();
    map.append(false).unwrap();
    assert_eq!(plain(Arc::new(map.finish())), [r#"{"v":{"7":"seven","8":null}}"#, r#"{"v":null}"#]);

    let times = TimestampSecondArray::from(vec![1_357_034_400]).with_timezone("Europe/Berlin");
    let item = Arc::new(Field::new("item", times.data_type().clone(), true));
    let offsets = arrow_buffer::OffsetBuffer::new(vec![0i32, 1].into());
    let list = arrow_array::ListArray::new(item, offsets, Arc::new(times), None);
    assert_eq!(plain(Arc::new(list)), [r#"{"v":["2013-01-01T10:00:00+00:00"]}"#]);
}

#[test]
fn invalid_text_in_json_column_fails_only_its_row() {
    let texts: ArrayRef = Arc::new(StringArray::from(vec!["{}", "{"]));
    let field = Field::new("v", DataType::Utf8, true).with_metadata([("ARROW:extension:name", "arrow.json")]);
    let schema = Arc::new(Schema::new(vec![field]));
    let options = ArrowProduceOptions { value: KeyOrValueColumnMapping::Rest, ..ArrowProduceOptions::default() };
    let rows = records(&RecordBatch::try_new(schema, vec![texts]).unwrap(), &options);
    assert!(rows[0].is_ok());
    assert!(rows[1].as_ref().unwrap_err().contains("is not valid JSON: it is incomplete"));
}

#[test]
fn timestamps_of_each_unit_become_milliseconds() {
    let times = |array: ArrayRef| -> Vec<i64> {
        let options = ArrowProduceOptions {
            value: KeyOrValueColumnMapping::Null,
            timestamp: Some("at".to_owned()),
            ..ArrowProduceOptions::default()
        };
        records(&table(vec![("at", array)]), &options).into_iter().map(|row| row.unwrap().timestamp).collect()
    };
    assert_eq!(times(Arc::new(TimestampSecondArray::from(vec![Some(7), None]))), [7000, -1]);
    assert_eq!(times(Arc::new(TimestampMicrosecondArray::from(vec![7_999]).with_timezone("America/New_York"))), [7]);
    assert_eq!(times(Arc::new(TimestampNanosecondArray::from(vec![7_999_999, -1]))), [7, -1]);
    assert_eq!(times(Arc::new(arrow_array::Date32Array::from(vec![15_706]))), [1_356_998_400_000]);
    assert_eq!(times(Arc::new(arrow_array::Date64Array::from(vec![86_400_000]))), [86_400_000]);
    assert_eq!(times(Arc::new(Int64Array::from(vec![5]))), [5]);
    let late = table(vec![("at", Arc::new(TimestampSecondArray::from(vec![i64::MAX])))]);
    let options = ArrowProduceOptions { timestamp: Some("at".to_owned()), ..ArrowProduceOptions::default() };
    let plan = ArrowProducePlan::new(&late.schema(), &options).unwrap();
    let error = RowEncoder::new(&plan, &late, 0).err().unwrap().to_string();
    assert!(error.contains("is out of range"), "{error}");
}

#[test]
fn partition_column_accepts_any_integer_type() {
    let partitions = |array: ArrayRef| -> Vec<Result<i32, String>> {
        let partition = PartitioningStrategy::Column("p".to_owned());
        let options = ArrowProduceOptions { partition, ..ArrowProduceOptions::default() };
        records(&table(vec![("p", array)]), &options).into_iter().map(|row| row.map(|row| row.partition)).collect()
    };
    assert_eq!(partitions(Arc::new(Int8Array::from(vec![Some(3), None]))), [Ok(3), Ok(-1)]);
    let out_of_range = |shown: &str| Err(format!("partition is {shown}: it must be from 0 to 2147483647"));
    let too_large = u64::MAX.to_string();
    assert_eq!(partitions(Arc::new(UInt64Array::from(vec![1, u64::MAX]))), [Ok(1), out_of_range(&too_large)]);
    assert_eq!(partitions(Arc::new(Int64Array::from(vec![-5_000_000_000]))), [out_of_range("-5000000000")]);
}

#[test]
fn header_lists_and_maps_encode_and_bad_headers_fail_their_row() {
    let mut map = MapBuilder::new(None, StringBuilder::new(), StringBuilder::new());
    map.keys().append_value("a");
    map.values().append_value("1");
    map.keys().append_value("b");
    map.values().append_null();
    map.append(true).unwrap();
    map.append(false).unwrap();
    map.append(true).unwrap();
    let options = ArrowProduceOptions { headers: Some("h".to_owned()), ..ArrowProduceOptions::default() };
    let made = |array: ArrayRef| -> Vec<Result<Pairs, String>> {
        records(&table(vec![("h", array)]), &options).into_iter().map(|row| row.map(|row| row.headers)).collect()
    };
    let pairs = vec![("a".to_owned(), Some(b"1".to_vec())), ("b".to_owned(), None)];
    assert_eq!(made(Arc::new(map.finish())), [Ok(pairs), Ok(vec![]), Ok(vec![])]);
    let empty = DataType::List(Arc::new(Field::new("item", DataType::Null, true)));
    assert_eq!(made(new_null_array(&empty, 2)), [Ok(vec![]), Ok(vec![])]);

    let keys: ArrayRef = Arc::new(StringViewArray::from(vec![Some("k"), None, Some("l")]));
    let values: ArrayRef = Arc::new(StringArray::from(vec![Some("v"), Some("w"), None]));
    let fields = Fields::from(vec![
        // The order of the fields does not matter.
        Field::new("value", DataType::Utf8, true),
        Field::new("key", DataType::Utf8View, true),
    ]);
    let nulls = arrow_buffer::NullBuffer::from(vec![true, true, false]);
    let pairs = arrow_array::StructArray::new(fields.clone(), vec![values, keys], Some(nulls));
    let item = Arc::new(Field::new("item", DataType::Struct(fields), true));
    let offsets = arrow_buffer::OffsetBuffer::new(vec![0i64, 1, 2, 3].into());
    let lists: ArrayRef = Arc::new(arrow_array::LargeListArray::new(item, offsets, Arc::new(pairs), None));
    let made = made(lists.slice(0, 3));
    assert_eq!(made[0], Ok(vec![("k".to_owned(), Some(b"v".to_vec()))]));
    assert_eq!(made[1], Err("the key of one of the headers is null: it must be text".to_owned()));
    assert_eq!(made[2], Err("one of the headers is null: omit it".to_owned()));
}

#[test]
fn invalid_options_are_rejected_before_any_row_is_read() {
    let batch = table(vec![
        ("a", Arc::new(StringArray::from(vec!["x"]))),
        ("big", Arc::new(UInt64Array::from(vec![1]))),
        ("yes", Arc::new(arrow_array::BooleanArray::from(vec![true]))),
        ("gap", new_null_array(&DataType::Interval(arrow_schema::IntervalUnit::DayTime), 1)),
        ("numbers", new_null_array(&DataType::List(Arc::new(Field::new("item", DataType::Int8, true))), 1)),
    ]);
    let default = ArrowProduceOptions::default;
    let names = |names: &[&str]| KeyOrValueColumnMapping::Object(names.iter().map(|name| (*name).to_owned()).collect());
    assert_eq!(
        plan_error(&batch, ArrowProduceOptions { key: column("b"), ..default() }),
        "key: there is no column \"b\": the columns are a, big, yes, gap, numbers"
    );
    assert!(
        plan_error(&batch, ArrowProduceOptions { key: column("big"), ..default() })
            .starts_with("key: column \"big\" is UInt64: Kafka's serializers have no unsigned 64-bit numbers")
    );
    assert_eq!(
        plan_error(&batch, ArrowProduceOptions { value: column("yes"), ..default() }),
        "value: column \"yes\" is Boolean: it must be bytes, text or numbers: cast it, or send it as JSON with value=[\"yes\"]"
    );
    assert_eq!(
        plan_error(&batch, ArrowProduceOptions { value: names(&["a", "a"]), ..default() }),
        "value has column \"a\" twice: name it once"
    );
    assert!(
        plan_error(&batch, ArrowProduceOptions { value: names(&[]), ..default() })
            .starts_with("value is an empty list")
    );
    let placed = PartitioningStrategy::Column("a".to_owned());
    assert_eq!(
        plan_error(&batch, ArrowProduceOptions { partition: placed, ..default() }),
        "partition: column \"a\" is Utf8: it must contain integers"
    );
    assert!(
        plan_error(&batch, ArrowProduceOptions { timestamp: Some("yes".to_owned()), ..default() })
            .starts_with("timestamp: column \"yes\" is Boolean: it must contain timestamps, dates")
    );
    assert!(
        plan_error(&batch, ArrowProduceOptions { headers: Some("numbers".to_owned()), ..default() })
            .contains("it must be list<struct<key: text, value: bytes>>")
    );
    let one = table(vec![("a", Arc::new(StringArray::from(vec!["x"])))]);
    assert_eq!(
        plan_error(&one, ArrowProduceOptions { key: column("a"), value: KeyOrValueColumnMapping::Rest, ..default() }),
        "no column is left for the value, because the other options use all of them: name a column for the value"
    );
    let twice = RecordBatch::try_new(
        Arc::new(Schema::new(vec![Field::new("a", DataType::Utf8, true), Field::new("a", DataType::Utf8, true)])),
        vec![one.column(0).clone(), one.column(0).clone()],
    );
    assert_eq!(
        plan_error(&twice.unwrap(), ArrowProduceOptions { key: column("a"), ..default() }),
        "key: two columns are named \"a\": rename one of them"
    );
}

#[test]
fn out_of_range_timestamp_in_json_fails_only_its_row() {
    let times: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![0, 8_825_501_086_245_354_100, 1_000_000]));
    let nested: ArrayRef = Arc::new(arrow_array::StructArray::from(vec![(
        Arc::new(Field::new("at", times.data_type().clone(), true)),
        times.clone(),
    )]));
    for column in [times, nested] {
        let options = ArrowProduceOptions { value: KeyOrValueColumnMapping::Rest, ..ArrowProduceOptions::default() };
        let rows = records(&table(vec![("v", column)]), &options);
        assert!(rows[0].is_ok() && rows[2].is_ok());
        let reason = rows[1].as_ref().unwrap_err();
        assert!(
            reason.contains("could not write a time as JSON") && reason.contains("8825501086245354100"),
            "{reason}"
        );
    }
}

#[test]
fn repeated_values_of_dictionaries_and_runs_are_not_copied() {
    const ROWS: usize = 8192;
    let word = vec![7u8; 1 << 20];
    let words: ArrayRef = Arc::new(BinaryArray::from_iter_values([&word]));
    let keys = arrow_array::Int8Array::from(vec![0; ROWS]);
    let dictionary = arrow_array::DictionaryArray::<Int8Type>::try_new(keys, words.clone()).unwrap();
    let ends = arrow_array::Int32Array::from(vec![ROWS as i32]);
    let runs = arrow_array::RunArray::<Int32Type>::try_new(&ends, &words).unwrap();
    let options = ArrowProduceOptions { value: column("v"), ..ArrowProduceOptions::default() };
    for array in [Arc::new(dictionary) as ArrayRef, Arc::new(runs)] {
        let batch = table(vec![("v", array)]);
        let plan = ArrowProducePlan::new(&batch.schema(), &options).unwrap();
        let mut bytes = 0;
        plan.each_record(&batch, "t", |_, record| bytes += record.unwrap().value.unwrap().len()).unwrap();
        assert_eq!(bytes, ROWS << 20);
    }
}
