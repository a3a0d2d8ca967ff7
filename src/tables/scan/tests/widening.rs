//! Tests that widening the rows already read gives the same table as inferring from all records and reading again.

use arrow_select::concat::concat_batches;

use super::*;
use crate::scan::INFERRED_FROM;
use crate::schema::SchemaOrigin;

const ROWS: usize = 2400;
/// A batch must fit in a segment of the test log.
const ROWS_PER_BATCH: usize = 25;
/// Offsets that the sample does not cover.
const UNSAMPLED: [std::ops::Range<usize>; 2] = [400..1000, 1400..2000];

/// Records that the sampled types can be widened for, without reading any other record again.
const ADDITIONS: [&str; 8] = [
    r#"{"n":1,"coupon":"spring"}"#,
    r#"{"coupon":7,"code":"A7"}"#,
    r#"{"n":1.5}"#,
    r#"{"late":[1,2]}"#,
    r#"{"inner":{"a":1.5,"b":{"c":true}}}"#,
    r#"{"items":[{"id":1,"note":"x"}]}"#,
    r#"{"n":null,"stamp":"2026-03-02T12:00:00Z"}"#,
    "null",
];
/// Records that conflict with the sampled types, or that fit them although inference would choose others.
const CONFLICTS: [&str; 9] = [
    r#"{"offset":"A7"}"#,
    r#"{"n":"none"}"#,
    r#"{"n":9007199254740993}"#,
    r#"{"n":2.0}"#,
    r#"{"n":18446744073709551615}"#,
    r#"{"inner":[]}"#,
    r#"{"day":"2026-03-02T00:00:00"}"#,
    r#"{"at":"2026-03-02T12:00:00+01:00"}"#,
    r#"{"day":"soon"}"#,
];

fn ordinary(number: usize) -> String {
    let times = r#""day":"2026-03-02","at":"2026-03-02T12:00:00""#;
    format!(r#"{{"n":{number},"late":null,"inner":{{"a":{number}}},"items":[{{"id":{number}}}],{times}}}"#)
}

/// Returns a scan with sampled types, of a topic that has the `rare` values at their offsets.
fn sampled_scan(rare: &[(usize, &str)], codec: Codec) -> TopicScan {
    let mut values: Vec<String> = (0..ROWS).map(ordinary).collect();
    for (offset, value) in rare {
        values[*offset] = (*value).to_owned();
    }
    let mut log = new_log(0);
    for chunk in values.chunks(ROWS_PER_BATCH) {
        append(&mut log, &chunk.iter().map(|value| row(0, value.as_bytes())).collect::<Vec<_>>(), codec);
    }

    let scan_schema = ScanSchema { date_fields: DateFields::All, ..ScanSchema::default() };
    let plain =
        scan(&[log], ScanOptions { scan_schema: scan_schema.clone(), batch_rows: 70, ..ScanOptions::default() });
    let json = Some(Arc::new(plain.infer_json(INFERRED_FROM).unwrap()));
    let scan_schema = ScanSchema { json, inferred: SchemaOrigin::Fields, ..scan_schema };
    plain.with_shape(scan_schema.choose(None).unwrap()).unwrap()
}

/// Reads a scan with one record batch per part. Returns `None` if every row fits.
fn widen(scan: &TopicScan) -> Option<Widening> {
    let mut reader = scan.widening_reader().with_part_bytes(1);
    let mut read = Vec::new();
    loop {
        match reader.next_batch() {
            Ok(Some(batch)) => read.push(batch),
            Ok(None) => return None,
            Err(ScanError::Outgrown) => return Some(reader.widen(scan, read).unwrap()),
            Err(error) => panic!("{error}"),
        }
    }
}

fn assert_same_as_reading_again(scan: &TopicScan, widened: &TopicScan, read: &[RecordBatch]) {
    let expected = scan.widened().unwrap();
    let schema = expected.schema();
    assert_eq!(widened.schema(), schema);
    assert_eq!(concat_batches(&schema, read).unwrap(), concat_batches(&schema, &batches(&expected)).unwrap());
    assert!(read.iter().all(|batch| batch.num_rows() <= scan.batch_rows));
}

fn rare_values(values: &'static [&'static str], count: usize) -> impl Strategy<Value = Vec<(usize, &'static str)>> {
    let [early, late] = UNSAMPLED;
    prop::collection::vec((prop_oneof![early, late], prop::sample::select(values)), 1..=count)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn missed_fields_are_added_without_reading_again(mut rare in rare_values(&ADDITIONS, 6), is_compressed: bool) {
        rare.push((700, ADDITIONS[0]));
        let scan = sampled_scan(&rare, if is_compressed { Codec::Lz4 } else { Codec::None });
        let Some(Widening::Complete(widened, read)) = widen(&scan) else { panic!("the scan must be read again") };
        assert_same_as_reading_again(&scan, &widened, &read);
    }
}

#[test]
fn conflicting_values_never_change_the_result() {
    for conflict in CONFLICTS {
        let scan = sampled_scan(&[(450, conflict), (1500, ADDITIONS[2])], Codec::None);
        match widen(&scan).unwrap() {
            Widening::Complete(widened, read) => assert_same_as_reading_again(&scan, &widened, &read),
            Widening::TypesOnly(widened) => {
                let fits = widened.reader_of_all().all(|batch| batch.is_ok());
                assert!(!fits || widened.schema() == scan.widened().unwrap().schema(), "{conflict}");
            }
            Widening::Inconclusive => {}
        }
    }
}

#[test]
fn an_invalid_record_in_an_outgrown_part_is_reported() {
    let scan = sampled_scan(&[(450, ADDITIONS[0]), (451, "not JSON")], Codec::None);
    let mut reader = scan.widening_reader().with_part_bytes(1);
    let read = std::iter::from_fn(|| reader.next_batch().ok().flatten()).collect();
    assert!(matches!(reader.widen(&scan, read), Err(ScanError::Decode { offset: 451, .. })));
}
