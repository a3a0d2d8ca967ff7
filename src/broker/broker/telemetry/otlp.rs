//! Decodes metrics in OpenTelemetry's protobuf format. Clients use this subset:
//!
//! ```text
//! MetricsData     { 1 ResourceMetrics* }
//! ResourceMetrics { 1 Resource { 1 KeyValue* }  2 ScopeMetrics { 2 Metric* }* }
//! Metric          { 1 name  5 Gauge { 1 Point* }  7 Sum { 1 Point*  2 temporality  3 is monotonic } }
//! Point           { 7 KeyValue*  4 double or 6 sfixed64 }
//! KeyValue        { 1 key  2 AnyValue { 1 string or 2 bool or 3 int or 4 double } }
//! ```
//! Other fields are skipped.

use std::borrow::Cow;

use strandline_registry::protobuf::wire::{self, Value as Field};

/// The aggregation temporality of a sum whose points are deltas since the last push.
const DELTA: u64 = 1;

/// Why metrics could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the metrics are not in OpenTelemetry's format: {0}")]
pub(super) struct OtlpDecodeError(&'static str);

/// Attribute key-value pairs, in message order.
pub(super) type OtlpAttributes<'a> = Vec<(&'a str, Cow<'a, str>)>;

/// One value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct OtlpDataPoint<'a> {
    /// The metric name, such as `org.apache.kafka.producer.record.send.total`.
    pub(super) metric: &'a str,
    /// The labels that distinguish this point from the metric's other points, such as a node id.
    pub(super) attributes: OtlpAttributes<'a>,
    /// The value.
    pub(super) value: f64,
    /// Whether the value is the change since the last push.
    pub(super) is_delta: bool,
    /// Whether the metric only increases.
    pub(super) is_counter: bool,
}

/// Passes each data point to `on_point`, and returns the client's resource attributes.
///
/// # Errors
/// The bytes are not a valid `MetricsData` message. Some points may already have been passed to `on_point`.
pub(super) fn read<'a>(
    bytes: &'a [u8],
    on_point: &mut dyn FnMut(OtlpDataPoint<'a>),
) -> Result<OtlpAttributes<'a>, OtlpDecodeError> {
    let mut client_attributes = Vec::new();
    // The numbers are protobuf fields: `MetricsData.resource_metrics` is 1, `ResourceMetrics.resource` 1,
    // `Resource.attributes` 1, `ResourceMetrics.scope_metrics` 2, and `ScopeMetrics.metrics` 2.
    for resource_metrics in submessages(bytes, 1) {
        for field in fields(resource_metrics?) {
            match field? {
                (1, Field::Bytes(resource)) => client_attributes = attributes(resource, 1)?,
                (2, Field::Bytes(scope)) => {
                    for metric in submessages(scope, 2) {
                        read_metric(metric?, on_point)?;
                    }
                }
                _ => {}
            }
        }
    }
    Ok(client_attributes)
}

/// Passes each data point of an OTLP `Metric` to `on_point`. Only gauges and sums are supported.
fn read_metric<'a>(metric: &'a [u8], on_point: &mut dyn FnMut(OtlpDataPoint<'a>)) -> Result<(), OtlpDecodeError> {
    // The protobuf fields of `Metric`: 1 is the name, 5 a gauge, and 7 a sum.
    let mut name = "";
    let mut data = None;
    for field in fields(metric) {
        match field? {
            (1, Field::Bytes(text)) => name = utf8(text)?,
            (number @ (5 | 7), Field::Bytes(points)) => data = Some((number == 7, points)),
            _ => {}
        }
    }
    let Some((is_sum, data)) = data else { return Ok(()) };

    // The fields of `Sum`: 1 is a data point (as in `Gauge`), 2 the aggregation temporality, and 3 `is_monotonic`.
    let mut is_delta = false;
    let mut is_monotonic = false;
    for field in fields(data) {
        match field? {
            (2, Field::Varint(temporality)) => is_delta = is_sum && temporality == DELTA,
            (3, Field::Varint(monotonic)) => is_monotonic = is_sum && monotonic != 0,
            _ => {}
        }
    }

    for point in submessages(data, 1) {
        let point = point?;
        // The fields of `NumberDataPoint`: 4 is a double value, 6 an integer value, and 7 an attribute.
        let mut value = None;
        for field in fields(point) {
            match field? {
                (4, Field::Fixed64(bits)) => value = Some(f64::from_bits(bits)),
                (6, Field::Fixed64(bits)) => value = Some(i64::from_le_bytes(bits.to_le_bytes()) as f64),
                _ => {}
            }
        }

        if let Some(value) = value {
            let attributes = attributes(point, 7)?;
            on_point(OtlpDataPoint { metric: name, attributes, value, is_delta, is_counter: is_monotonic });
        }
    }
    Ok(())
}

/// Reads the repeated `KeyValue` field `number` of a message. In each pair, field 1 is the key and field 2 the value.
fn attributes<'a>(message: &'a [u8], number: u32) -> Result<OtlpAttributes<'a>, OtlpDecodeError> {
    let mut attributes = Vec::new();
    for pair in submessages(message, number) {
        let mut key = "";
        let mut value = Cow::Borrowed("");
        for field in fields(pair?) {
            match field? {
                (1, Field::Bytes(text)) => key = utf8(text)?,
                (2, Field::Bytes(any_value)) => value = any_value_text(any_value)?.unwrap_or(value),
                _ => {}
            }
        }
        attributes.push((key, value));
    }
    Ok(attributes)
}

/// Formats an `AnyValue` message as text. Returns `None` if it contains no scalar.
fn any_value_text(message: &[u8]) -> Result<Option<Cow<'_, str>>, OtlpDecodeError> {
    let mut value = None;
    for field in fields(message) {
        value = Some(match field? {
            (1, Field::Bytes(text)) => Cow::Borrowed(utf8(text)?),
            (2, Field::Varint(flag)) => Cow::Owned((flag != 0).to_string()),
            (3, Field::Varint(int)) => Cow::Owned(i64::from_le_bytes(int.to_le_bytes()).to_string()),
            (4, Field::Fixed64(bits)) => Cow::Owned(f64::from_bits(bits).to_string()),
            _ => continue,
        });
    }
    Ok(value)
}

fn utf8(bytes: &[u8]) -> Result<&str, OtlpDecodeError> {
    std::str::from_utf8(bytes).map_err(|_| OtlpDecodeError("a string is not UTF-8"))
}

/// Iterates over a message's fields and their field numbers.
fn fields(message: &[u8]) -> impl Iterator<Item = Result<(u32, Field<'_>), OtlpDecodeError>> {
    wire::fields(message).map(|field| field.map_err(OtlpDecodeError))
}

/// Iterates over the embedded messages with this field number.
fn submessages(message: &[u8], number: u32) -> impl Iterator<Item = Result<&[u8], OtlpDecodeError>> {
    fields(message).filter_map(move |field| match field {
        Ok((found, Field::Bytes(bytes))) if found == number => Some(Ok(bytes)),
        Ok(_) => None,
        Err(error) => Some(Err(error)),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        let mut length = bytes.len();
        let mut out = vec![number << 3 | 2];
        while length >= 0x80 {
            out.push(length as u8 | 0x80);
            length >>= 7;
        }
        out.push(length as u8);
        [out, bytes.to_vec()].concat()
    }

    fn pair(key: &str, value: &str) -> Vec<u8> {
        [field(1, key.as_bytes()), field(2, &field(1, value.as_bytes()))].concat()
    }

    /// Encodes a message with one data point. A counter is encoded as a delta.
    pub(in super::super) fn message(metric: &str, node: &str, value: f64, is_counter: bool) -> Vec<u8> {
        let value = [&[4 << 3 | 1][..], &value.to_le_bytes()].concat();
        let point = [field(7, &pair("node_id", node)), value].concat();
        let (number, kind) = if is_counter { (7, &[2 << 3, 1, 3 << 3, 1][..]) } else { (5, &[][..]) };
        let data = [field(1, &point), kind.to_vec()].concat();
        let metric = [field(1, metric.as_bytes()), field(number, &data)].concat();
        let resource = field(1, &field(1, &pair("group_id", "billing")));
        field(1, &[resource, field(2, &field(2, &metric))].concat())
    }

    #[test]
    fn gauges_and_sums_are_read() {
        let bytes = [message("a", "1", 0.5, false), message("b", "2", 3.0, true)].concat();
        let mut points = Vec::new();
        let client = read(&bytes, &mut |point| points.push(point)).unwrap();
        assert_eq!(client, [("group_id", "billing".into())]);
        let point = |metric, node: &'static str, value, is_counter| OtlpDataPoint {
            metric,
            attributes: vec![("node_id", node.into())],
            value,
            is_delta: is_counter,
            is_counter,
        };
        assert_eq!(points, [point("a", "1", 0.5, false), point("b", "2", 3.0, true)]);
    }

    proptest! {
        #[test]
        fn arbitrary_or_truncated_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), cut in 0..60usize) {
            let _ = read(&bytes, &mut |_| {});
            let whole = message("metric", "1", 0.5, true);
            let _ = read(&whole[..whole.len().min(cut)], &mut |_| {});
        }
    }
}
